# shellcheck shell=bash
# The ordinary steps, and what they share with the long ones. The comment above each step is its line
# in `.ci/run --list`.
# shellcheck disable=SC2154 # runner.sh sets $target and $for_release

# Each commit uses different seeds. A failure prints the command that reproduces it.
seed=$((16#$(git rev-parse --short=8 HEAD 2>/dev/null || echo 1)))
export DIFATO_FAULTY=$target/debug/examples/faulty-guest
etcd_suites=(etcdctl python node tls settings failover moving large monitoring
    details differential users rights revocation policy leases catching_up admission
    bundles feeds access_log answers version steady_change sorting refused_key addresses websockets
    transactions logs)
# Whether the sandbox, virtual machines and packages get programs of the profile dist.
dist='' image=$target/test-image

# This holds for the rest of the run, because those programs replace the ones of the tests' build.
# Scripts for users take the image in target/vm-image, so only a release's programs go there.
use_dist() { dist=1 image=$PWD/target/vm-image; }
[[ -z $for_release ]] || use_dist

# usage: need COMMAND PACKAGE   Installs the Debian package unless the command is there.
need() {
    command -v "$1" || { apt-get update -q && DEBIAN_FRONTEND=noninteractive apt-get install -q -y \
        -o DPkg::Lock::Timeout=300 --no-install-recommends "$2"; }
} >/dev/null 2>&1
need_component() { cargo "$1" --version >/dev/null 2>&1 || rustup component add "$2"; }
build() { once cargo build --workspace --locked --quiet --bin difato --bin replicated-sqlite --example faulty-guest; }
programs() { once env "CI_LONG=$dist" .ci/programs; }
clippy() { cargo clippy --quiet --locked "$@" -- -D warnings; }
ignored_tests() { step_build; .ci/ignored-tests "$1" --nocapture; }

# usage: repeat_panics COMMAND...   Runs it. If it fails, its panics are shown again at the end.
repeat_panics() {
    mkdir -p "$target"
    "$@" | tee "$target/tests.log" && return
    say "why they failed"
    grep -a -m 8 -A 5 "^thread '.* panicked at" "$target/tests.log" | cut -c -300
    return 1
}

# usage: build_image FOLDER   If this machine cannot build it, there is no image.txt afterwards.
build_image() {
    local options=() status=0
    rm -f "$1/image.txt"
    apt-cache show linux-image-cloud-amd64 >/dev/null 2>&1 || apt-get update -q >/dev/null 2>&1 || true
    [[ -n $dist ]] || options=(--programs "$target/dynamic" --binary "$target/static/guest-replica")
    vm/build-image --out "$1" "${options[@]}" || status=$?
    [[ $status -eq 3 ]] || return "$status"
    .ci/not-checked "virtual machines and packages (the kernel package cannot be fetched here)"
}

# usage: install_parts PART...
install_parts() {
    step_image
    [[ ! -f $image/image.txt ]] || .ci/install --image "$image" "$@"
}

# usage: vm_part PART
vm_part() {
    step_build
    step_image
    [[ ! -f $image/image.txt ]] || .ci/vm "$image" "$1"
}

# usage: take_over_data FOLDER   The folder has the programs of etcd.
take_over_data() {
    .ci/etcd --build moving tls
    if [[ -x $1/etcd ]]; then
        ETCD_PROGRAMS=$1 ignored_tests take-over-data
    else
        .ci/not-checked "the data of a take-over (there is no $1/etcd)"
    fi
}

# Updates cargo-deny's copy of the advisory database: from the clone that ADVISORY_DB names, or else
# over the network. A wrong ADVISORY_DB ends the run, because its user counts on the check.
fetch_advisories() {
    if [[ -z ${ADVISORY_DB:-} ]]; then
        cargo deny fetch db >/dev/null 2>&1
        return
    fi
    GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0="url.$(realpath -m "$ADVISORY_DB").insteadOf" \
        GIT_CONFIG_VALUE_0=https://github.com/RustSec/advisory-db cargo deny fetch db || exit
}

# takes the builds of third-party crates from the last run
step_restore_cache() { .ci/crate-cache restore; }

# keeps them for the next run
step_save_cache() { .ci/crate-cache save || echo "the next run will build these crates again"; }

# the format of Rust
step_format() { need_component fmt rustfmt; cargo fmt --all --check; }

# shell scripts
step_shell() {
    if ! need shellcheck shellcheck; then
        .ci/not-checked "shell scripts (shellcheck is missing and cannot be installed here)"
        return
    fi
    # The pieces of these two scripts share variables, so they are checked where they are sourced.
    shellcheck --check-sourced {examples,tests}/kubernetes/run
    .ci/sources shell ':!'{examples,tests}/kubernetes/{run,'*.sh'} | xargs -d '\n' shellcheck
}

# the format, the linter and the types of Python
step_python_lints() { .ci/python --lint; }

# the linter of the workflow file
step_workflow() {
    local PATH=$PATH:$target/actionlint/bin
    if command -v actionlint >/dev/null ||
        micromamba create -q -y -p "$target/actionlint" -c conda-forge actionlint >/dev/null; then
        actionlint
    else
        .ci/not-checked "the workflow file (actionlint cannot be installed here)"
    fi
}

# how --since selects long steps, how the linters find their files, and how a run ends
step_selection() { tests/ci/selection; tests/ci/verdict; }

# the size of the trusted code
step_trusted_base() { .ci/trusted-base; }

# features, lock files, licences, sources and known vulnerabilities
step_dependencies() {
    local lock
    .ci/same-features
    # Only long steps build these packages, but a new dependency of our crates can outdate them.
    for lock in $(git ls-files '*/Cargo.lock'); do
        cargo update --quiet --workspace --locked --manifest-path "${lock%.lock}.toml"
    done
    PATH=$PATH:$target/cargo-deny/bin
    # conda-forge's build saves minutes of compiling.
    cargo deny --version >/dev/null 2>&1 ||
        micromamba create -q -y -p "$target/cargo-deny" -c conda-forge cargo-deny >/dev/null 2>&1 ||
        cargo install cargo-deny --version 0.20.2 --locked --debug
    cargo deny --log-level error check bans licenses sources
    # Only this feature brings in the model checker.
    cargo deny --log-level error --manifest-path tests/simulator/Cargo.toml --features canaries \
        check bans licenses sources
    if ! fetch_advisories; then
        .ci/not-checked "known vulnerabilities (set ADVISORY_DB to a clone of rustsec/advisory-db)"
        return
    fi
    for lock in $(git ls-files '*Cargo.lock'); do
        cargo deny --log-level error --manifest-path "${lock%.lock}.toml" --workspace --all-features \
            check --config deny.toml --disable-fetch advisories
    done
}

# builds the tests
step_build() { once cargo test --workspace --locked --no-run --quiet; build; }

# installs the tools of later steps
step_tools() {
    .ci/debian-packages
    .ci/go --install || true # The steps that need it say so.
    .ci/etcd --build "${etcd_suites[@]}" alerts patroni
    .ci/kubernetes --install
}

# builds the guest image and the programs of the packages
step_image() { build; programs; once build_image "$image"; }

# builds the programs of the previous release
step_old_programs() { .ci/previous-release --build; }

# Clippy
step_lints() { need_component clippy clippy; clippy --workspace --all-targets; }

# the documentation of the crates
step_docs() {
    RUSTDOCFLAGS="-D warnings" cargo doc --quiet --locked --workspace --no-deps
}

# the format, the linter and the tests of Go, with the spoiled histories of the crowd's checker
step_go() {
    local folders
    if ! .ci/go --install; then
        .ci/not-checked "the Go code (etcd's Go client cannot be installed here)"
        return
    fi
    mapfile -t folders < <(git ls-files '*.go' | sed 's|^|./|; s|/[^/]*$||' | sort -u)
    gofmt -d "${folders[@]}" | diff /dev/null -
    .ci/go vet "${folders[@]}"
    .ci/go test "${folders[@]}"
}

# new seeds in each mode of the simulator
step_simulate() { step_build; .ci/simulate "$seed"; }

# unit, scenario and process tests, by the README's command
step_tests() { repeat_panics cargo test --workspace --locked --no-fail-fast; }

# the slow tests on stored data of earlier releases; `tests` has the others
step_stored_data() { step_build; repeat_panics .ci/ignored-tests stored-data; }

# the tests that need root or namespaces
step_privileged() { step_build; repeat_panics .ci/privileged; }

# the etcd API with real clients
step_etcd() {
    build
    .ci/etcd "${etcd_suites[@]}"
    # Beside the other suites, every call may be slow enough to raise etcd's alert.
    .ci/etcd alerts
}

# the data of a take-over, with real members of etcd 3.5
step_take_over_data() { take_over_data "$target/newer-etcd/usr/bin"; }

# a Kubernetes control plane
step_kubernetes() { build; .ci/kubernetes; }

# links and examples of the manual
step_manual() { build; .ci/manual; }

# the manual and the internals as books, without a broken link
step_books() { .ci/books; }

# the manual's commands in a random order
step_random_operator() {
    build
    need strace strace || true # The script says so.
    .ci/random-operator 18 22
    .ci/random-operator --team 1 2
}

# replicated SQLite
step_sqlite() {
    build
    DIFATO=$target/debug/difato REPLICATED_SQLITE=$target/debug/replicated-sqlite \
        examples/replicated-sqlite/run --ttl 5
}

# the Python package
step_python() { build; .ci/go --install || true; .ci/python; }

# systemd units
step_units() { need systemd-analyze systemd || true; .ci/units; }

# the programs of the packages in the sandbox: the demo, and cluster tests
step_sandbox() {
    step_build
    programs
    "$target/dynamic/difato" demo --requests 500
    .ci/sandbox "$target/dynamic/guest-replica" rejoin:: failures::
}

# clusters on three machines that repair themselves, and a crowd under faults
step_unattended() { build; UNATTENDED_SEED=${UNATTENDED_SEED:-$seed} .ci/unattended; }

# Patroni
step_patroni() { build; .ci/etcd patroni; }

# servers and clients of release 0.7.0 beside new ones
step_mixed() { step_build; .ci/previous-release; }
