# shellcheck shell=bash
# The steps of .ci/run. The comment above each is its line in `.ci/run --list`.
# shellcheck disable=SC2154 # runner.sh sets $target

# Each commit uses different seeds. A failure prints the command that reproduces it.
seed=$((16#$(git rev-parse --short=8 HEAD 2>/dev/null || echo 1)))
export DIFATO_FAULTY=$target/debug/examples/faulty-guest
etcd_suites=(etcdctl python node tls settings failover moving large monitoring
    details differential users rights revocation policy leases catching_up admission
    bundles feeds access_log answers)
# Scripts for users take the image in target/vm-image, so only a release's programs go there.
if long; then image=$PWD/target/vm-image; else image=$target/test-image; fi

# usage: need COMMAND PACKAGE   Installs the Debian package unless the command is there.
need() {
    command -v "$1" || { apt-get update -q && DEBIAN_FRONTEND=noninteractive apt-get install -q -y \
        -o DPkg::Lock::Timeout=300 --no-install-recommends "$2"; }
} >/dev/null 2>&1
need_component() { cargo "$1" --version >/dev/null 2>&1 || rustup component add "$2"; }
build() { once cargo build --workspace --locked --quiet --bin difato --bin replicated-sqlite --example faulty-guest; }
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

# If this machine cannot build it, $image has no image.txt afterwards.
build_image() {
    local options=() status=0
    rm -f "$image/image.txt"
    apt-cache show linux-image-cloud-amd64 >/dev/null 2>&1 || apt-get update -q >/dev/null 2>&1 || true
    long || options=(--programs "$target/dynamic" --binary "$target/static/guest-replica")
    vm/build-image --out "$image" "${options[@]}" || status=$?
    [[ $status -eq 3 ]] || return "$status"
    .ci/not-checked "virtual machines and packages (the kernel package cannot be fetched here)"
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
    shellcheck -x .ci/* .cargo/with-threads packaging/{add-notices,build-*,maintainer-script,test/*} \
        tests/deploy/{containers,etcd-units,from-*,guide,three-machines,unit-under-kvm,*.sh} \
        tests/arm64/* tests/vm/{distributions,download} \
        tests/vm/{build-intruder,cluster-tests,nested-kvm,on-debian-kernel,try-units*,wall,wall-under-kvm} \
        vm/{build-image,cluster,demo,network,run-guest,*.sh}
    shellcheck -x --check-sourced examples/kubernetes/run tests/kubernetes/run
}

# the size of the trusted code
step_trusted_base() { .ci/trusted-base; }

# features, licences, sources and known vulnerabilities
step_dependencies() {
    .ci/same-features
    PATH=$PATH:$target/cargo-deny/bin
    # conda-forge's build saves minutes of compiling.
    cargo deny --version >/dev/null 2>&1 ||
        micromamba create -q -y -p "$target/cargo-deny" -c conda-forge cargo-deny >/dev/null 2>&1 ||
        cargo install cargo-deny --version 0.20.2 --locked --debug
    cargo deny --log-level error check bans licenses sources
    # Only this feature brings in the model checker.
    cargo deny --log-level error --manifest-path tests/simulator/Cargo.toml --features canaries \
        check bans licenses sources
    if cargo deny fetch db >/dev/null 2>&1; then
        cargo deny --log-level error check advisories
    else
        .ci/not-checked "known vulnerabilities (the advisory database cannot be fetched here)"
    fi
}

# builds the tests
step_build() { once cargo test --workspace --locked --no-run --quiet; build; }

# installs the tools of later steps
step_tools() {
    .ci/debian-packages
    .ci/go --install || true # The steps that need it say so.
    .ci/etcd --build "${etcd_suites[@]}" patroni
    .ci/kubernetes --install
}

# builds the guest image and the programs of the packages
step_image() { build; once .ci/programs; once build_image; }

# builds the programs of earlier releases
step_old_programs() {
    .ci/previous-release --build
    if long; then .ci/released --build; fi
}

# Clippy, with each set of features
step_lints() {
    need_component clippy clippy
    # With --workspace, third-party crates keep their features and are checked once.
    clippy --workspace --all-targets
    clippy --workspace --no-default-features --features difato/faulty-guest --bin difato
    clippy --workspace --features simulator/canaries --test={broken_rules,canaries,models,runs}
    clippy --package client --features guest
}

# the documentation of the crates
step_docs() {
    RUSTDOCFLAGS="-D warnings --cfg internals" cargo doc --quiet --locked --workspace --no-deps
    if ! long; then
        .ci/not-checked "the front pages of the crates (CI_LONG=1)"
        return
    fi
    # The pages as users get them.
    RUSTDOCFLAGS="-A warnings" cargo doc --quiet --locked --workspace --no-deps
    python3 tests/front_pages.py "$target/doc"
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

# the linter of Ansible
step_ansible() { .ci/ansible-lint; }

# canaries and simulation
step_simulate() { .ci/simulate "$seed"; }

# exhaustive checks of the reader and of models of the protocol
step_models() { .ci/models; }

# unit, scenario and process tests, by the README's command
step_tests() { repeat_panics cargo test --workspace --locked --no-fail-fast; }

# the tests that take 15 s or more, or hold up all others
step_slow() {
    echo "the storm has the seed $seed"
    step_build
    STORM_SEED=$seed repeat_panics .ci/ignored-tests slow
}

# the tests that need root or namespaces
step_privileged() { step_build; repeat_panics .ci/privileged; }

# the etcd API with real clients
step_etcd() {
    local suites=("${etcd_suites[@]}")
    if long; then
        suites+=(rust)
        export DIFFERENTIAL_SEEDS=${DIFFERENTIAL_SEEDS:-$seed-$((seed + 7))}
    fi
    build
    .ci/etcd "${suites[@]}"
}

# the data of a take-over, with real members of etcd
step_take_over_data() {
    .ci/etcd --build moving tls
    local programs folders=("$target/newer-etcd/usr/bin")
    if long; then
        folders+=(/usr/bin)
    else
        .ci/not-checked "the data of a take-over from this machine's own etcd (CI_LONG=1)"
    fi
    for programs in "${folders[@]}"; do
        if [[ -x $programs/etcd ]]; then
            ETCD_PROGRAMS=$programs ignored_tests take-over-data
        else
            .ci/not-checked "the data of a take-over (there is no $programs/etcd)"
        fi
    done
}

# a Kubernetes control plane
step_kubernetes() { build; .ci/kubernetes; }

# links and examples of the manual
step_manual() { build; CI_LONG='' .ci/manual; }

# the manual's commands in a random order
step_random_operator() {
    build
    need strace strace || true # The script says so.
    if long; then .ci/random-operator 1-40 "$seed-$((seed + 19))"; else .ci/random-operator 18 22; fi
}

# replicated SQLite
step_sqlite() {
    build
    DIFATO=$target/debug/difato REPLICATED_SQLITE=$target/debug/replicated-sqlite \
        examples/replicated-sqlite/run --ttl 5
}

# browser, terminal and alerts
step_browser() { build; .ci/browser; }

# the Python package, and the linters of all Python
step_python() { build; .ci/go --install || true; .ci/python; }

# systemd units
step_units() { need systemd-analyze systemd || true; .ci/units; }

# the programs of the packages in the sandbox: the demo, and cluster tests
step_sandbox() {
    local guest slow
    mapfile -t slow < <(.ci/ignored-tests --list slow)
    step_build
    once .ci/programs
    "$target/dynamic/difato" demo --requests 500
    if ! long; then
        .ci/sandbox "$target/dynamic/guest-replica" rejoin:: failures::
        .ci/not-checked "in the sandbox: the static guest, and most cluster tests (CI_LONG=1)"
        return
    fi
    for guest in "$target"/{static,dynamic}/guest-replica; do
        .ci/sandbox "$guest"
        .ci/sandbox "$guest" --ignored "${slow[@]}"
    done
}

# guests in virtual machines
step_vm() {
    step_build
    step_image
    [[ ! -f $image/image.txt ]] || .ci/vm "$image"
}

# clusters on three machines that repair themselves, and a crowd under faults
step_unattended() { build; UNATTENDED_SEED=${UNATTENDED_SEED:-$seed} .ci/unattended; }

# Patroni
step_patroni() { build; .ci/etcd patroni; }

# servers and clients of release 0.5.0 beside new ones
step_mixed() { step_build; .ci/previous-release; }

# the packages: installing and deploying
step_install() {
    step_image
    [[ ! -f $image/image.txt ]] || .ci/install --image "$image" packages cluster patroni containers
}

# the bytes that large values take on a slow link
step_slow_link() { RUST_TEST_THREADS=1 ignored_tests slow-link; }

# long: programs, examples and Python tests of releases 0.1 to 0.5; `tests` opens their data
step_released() { step_build; .ci/released; }

# long: processes that are killed and stopped
step_storm() {
    echo "seeds from $seed on"
    STORM_SEED=$seed STORM_SECONDS=${STORM_SECONDS:-20} STORM_ROUND_SECONDS=12 \
        cargo test --workspace --locked --test storm -- --ignored --nocapture a_storm_from_a_seed
}

# long: ten minutes in which every guest is replaced
step_renewals() { ignored_tests renewals; }

# long: 100,000 short commands with one key
step_sharing() { ignored_tests sharing; }

# long: 2 GiB in the sandbox, and guests that catch up with a large state
step_large_state() { ignored_tests large-state; }

# long: five million requests, during which no process grows
step_soak() { ignored_tests soak; }

# long: ten times a larger capacity, peak memory, and the default capacity
step_capacity() { RUST_TEST_THREADS=1 ignored_tests capacity; }

# long: the files of a release, on Debian 12, 13 and testing, and the upgrade from 0.3
step_release() { packaging/build-release; .ci/install debians; }

# long: the demo with virtual machines on Debian 12, 13 and testing, and without apt
step_distributions() {
    if [[ $EUID -ne 0 ]] || ! need debootstrap debootstrap; then
        .ci/not-checked "virtual machines on other systems (they need root and debootstrap)"
        return
    fi
    build
    once .ci/programs
    tests/vm/distributions "$target/dynamic/difato"
}

# long: the package for arm64, with the sandbox, on emulated machines
step_arm64() { .ci/arm64; }

# long: the examples of the manual that build or measure
step_checkout() {
    if [[ $EUID -ne 0 ]] || ! hash micromamba 2>/dev/null; then
        .ci/not-checked "the manual's examples that build or measure (they need root and micromamba)"
        return
    fi
    build
    CI_LONG=1 .ci/manual -k checkout
}

# long: installing the command and the Python package from a git URL
step_git_install() { .ci/install git; build; .ci/python --git; }

# long: the demo, built by the oldest Rust that Cargo.toml allows
step_oldest_rust() {
    local version folder=$target/oldest-rust
    version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    if ! micromamba create -q -y -p "$folder/toolchain" -c conda-forge "rust=$version" >/dev/null; then
        .ci/not-checked "Rust $version (it cannot be fetched here)"
        return
    fi
    local -x PATH=$folder/toolchain/bin:$PATH CARGO_TARGET_DIR=$folder
    rustc --version
    cargo check --quiet --locked --workspace --all-targets
    cargo run --quiet --locked -- demo --requests 500
}

# long: fuzzing
step_fuzz() { FUZZ_SECONDS=${FUZZ_SECONDS:-5} .ci/fuzz; }
