# shellcheck shell=bash
# Finds the programs of Kubernetes, or installs them. It needs $root, the checkout.

target=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}")
KUBERNETES_VERSION=1.34.3

# Ends the script with exit code 2: nothing was tried.
refuse() { echo "$*" >&2; exit 2; }
need() {
    local program
    for program; do command -v "$program" >/dev/null || refuse "cannot find $program"; done
}

has_kubernetes() {
    local program
    for program in kubectl kube-{apiserver,controller-manager,scheduler}; do
        [[ -x $1/$program ]] || return
    done
}

# Sets K8S_BIN, unless it is set. Fails if the programs are not there, and cannot be installed.
find_kubernetes() {
    local prefix=$target/kubernetes/$KUBERNETES_VERSION
    if [[ -z ${K8S_BIN:-} ]]; then
        K8S_BIN=$prefix/bin
        mkdir -p "$target/kubernetes" || return
        {
            flock 9 # Another script may be installing them.
            if [[ ! -e $prefix/installed ]]; then
                echo "installing Kubernetes $KUBERNETES_VERSION from conda-forge into $prefix" >&2
                rm -rf "$prefix"
                micromamba create -q -y -p "$prefix" -c conda-forge \
                    kubernetes-{server,client}="$KUBERNETES_VERSION" >&2 &&
                        touch "$prefix/installed"
            fi
        } 9>"$target/kubernetes/lock"
    fi
    has_kubernetes "$K8S_BIN"
}

need_kubernetes() {
    need curl jq openssl flock pgrep ps
    find_kubernetes || refuse "cannot find Kubernetes in $K8S_BIN; install micromamba, or set" \
        "K8S_BIN to a folder with kubectl and the three programs of a control plane"
}
