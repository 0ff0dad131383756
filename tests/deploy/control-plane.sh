# shellcheck shell=bash
# A Kubernetes control plane on three machines, made by `kubeadm init` and `kubeadm join`. On each,
# a kubelet and containerd run etcd and the three other static pods. Their images are built here,
# from the programs in $K8S_BIN and the etcd in $debian. The folder kubelet/ has the settings.
# shellcheck disable=SC2154,SC2034 # lib.sh, machines.sh and the test share the variables

nodes=(etcd0 etcd1 etcd2)
pki=/etc/kubernetes/pki
pause_image=images.invalid/pause:3.10.1

# usage: build_image NAME:TAG COMMAND PROGRAM...   COMMAND is a JSON list.
build_image() {
    local folder=$work/image library digest
    install -D -t "$folder/root/usr/local/bin" "${@:3}"
    for library in $(chroot "$debian" ldd /usr/bin/sleep | grep -o '/[^ ]*'); do
        chroot "$debian" cat "$library" | install -D /dev/stdin "$folder/root$library"
    done
    tar -cf "$folder/layer.tar" -C "$folder/root" .
    digest=$(sha256sum <"$folder/layer.tar")
    cat >"$folder/config.json" <<END
{"os": "linux", "architecture": "$(dpkg --print-architecture)",
 "config": {"Env": ["PATH=/usr/local/bin"], "Cmd": $2},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:${digest%% *}"]}}
END
    cat >"$folder/manifest.json" <<END
[{"Config": "config.json", "RepoTags": ["images.invalid/$1"], "Layers": ["layer.tar"]}]
END
    tar -cf "$work/images/${1%:*}.tar" -C "$folder" manifest.json config.json layer.tar
    rm -r "$folder"
}

build_images() {
    local name
    mkdir "$work/images"
    build_image "${pause_image#*/}" '["dash", "-c", "trap exit TERM; sleep infinity & wait"]' \
        "$debian"/usr/bin/{dash,sleep}
    build_image "etcd:$etcd_version" '["etcd"]' "$debian"/usr/bin/etcd*
    for name in kube-{apiserver,controller-manager,scheduler}; do
        build_image "$name:$kubernetes_version" "[\"$name\"]" "$K8S_BIN/$name"
    done
}

install_kubelet() {
    local root=$work/$1/root files=$top/tests/deploy/kubelet setting
    # As on a real node, only the image has etcd's programs.
    expect '' as_root "$1" dpkg --purge --force-depends etcd-server etcd-client
    as_root "$1" rm -rf /usr/bin/etcdutl /var/lib/etcd
    install -t "$root/usr/bin" "$K8S_BIN"/{kubeadm,kubectl,kubelet}
    install -t "$root/usr/local/bin" "$files/runc-without-limits"
    cp "$files/containerd.toml" "$root/etc/containerd/config.toml"
    cp "$files/kubelet.service" "$root/etc/systemd/system"
    sed -i /modprobe/d "$root/usr/lib/systemd/system/containerd.service"
    mkdir -p "$root"/etc/{kubelet,cni/net.d}
    for setting in overcommit_memory=1 panic_on_oom=0 panic=10 panic_on_oops=1 \
        root_maxkeys=1000000 root_maxbytes=25000000; do
        echo "${setting#*=}" >"$root/etc/kubelet/${setting%=*}"
    done
    # All pods use the machine's network. But a node is ready only if it has settings for another.
    echo '{"cniVersion": "0.4.0", "name": "none", "type": "loopback"}' \
        >"$root/etc/cni/net.d/none.conf"
    touch "$root/etc/resolv.conf"
    # kubeadm finds the machine's address by the default route. This one leads no further.
    echo "Gateway=${addresses[operator]}" >>"$root/etc/systemd/network/10-lan.network"
    as_root "$1" networkctl reload
    as_root "$1" systemctl --quiet enable containerd kubelet
    as_root "$1" systemctl start containerd
}

import_images() {
    local image
    for image in "$work"/images/*; do
        expect '' as_root "$1" ctr --namespace k8s.io images import --snapshotter native - <"$image"
    done
}

# usage: kubectl_at NODE ARGUMENT...   Asks that node's API server, from the operator's machine.
kubectl_at() {
    as_root operator env HOME=/root kubectl --kubeconfig /root/admin.conf \
        --server "https://${addresses[$1]}:6443" --request-timeout 20s "${@:2}"
}

start_control_plane() {
    local node join
    kubernetes_version=$("$K8S_BIN/kubeadm" version --output short)
    etcd_version=$(chroot "$debian" etcd --version | sed -n 's/^etcd Version: //p')-0
    build_images
    for node in "${nodes[@]}"; do
        install_kubelet "$node"
        import_images "$node"
    done
    rm -r "$work/images"

    say "kubeadm init"
    sed "s/KUBERNETES_VERSION/$kubernetes_version/; s/ETCD_VERSION/$etcd_version/" \
        "$top/tests/deploy/kubelet/kubeadm.yaml" >"$work/etcd0/root/root/kubeadm.yaml"
    expect 'kubeadm join' as_root etcd0 kubeadm init --config /root/kubeadm.yaml --upload-certs
    read -ra join < <(grep -m 1 -A 2 '^ *kubeadm join' <<<"${said//\\/}" | xargs)
    install -t "$work/operator/root/usr/bin" "$K8S_BIN/kubectl"
    cp "$work/etcd0/root/etc/kubernetes/admin.conf" "$work/operator/root/root"
    for node in "${nodes[@]:1}"; do
        say "kubeadm join on $node"
        expect 'has joined' as_root "$node" "${join[@]}" --skip-phases preflight
    done
}

show_pod_logs() {
    local node
    for node in "${nodes[@]}"; do
        [[ -n ${power[$node]:-} ]] || continue
        echo "--- the kubelet and the pods of $node"
        as_root "$node" journalctl --no-pager --lines 15 --unit kubelet
        as_root "$node" sh -c 'tail -n 5 /var/log/containers/*'
    done 2>&1 | cut -c -400 >&2 || true
}
