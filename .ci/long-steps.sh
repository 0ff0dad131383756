# shellcheck shell=bash
# The long steps, in the order in which they run. The comment above each is its line in
# `.ci/run --list`. `.ci/run --since` selects a step if the path of a changed file begins with a word
# of its `covers` lines. So `src/cli` covers both src/cli.rs and the folder src/cli.
# shellcheck disable=SC2154 # runner.sh and steps.sh set the variables

# the tests that take 15 s or more
# covers: protocol/src/ host-agent/src/ shared-registers/src/ guest-replica/src/ guard/src/
# covers: client/src/ coordination/src/ coordination/client/src/ coordination/etcd/src/ src/
# covers: tools/cluster/ tools/coordinate/ tools/folder/ tests/cluster/ tests/storm/
# covers: tests/simulator/ tests/support/src/ tests/faulty-guest/ tools/migrate/ .ci/ignored-tests
step_slow() {
    echo "the storm has the seed $seed"
    step_build
    STORM_SEED=$seed repeat_panics .ci/ignored-tests slow
}

# the packages: installing and deploying
# covers: packaging/ src/ tools/cluster/ tools/coordinate/ tools/folder/ guard/src/ vm/ Cargo.lock
# covers: tools/migrate/ docs/tasks/deploy.md tests/deploy/ .ci/install .ci/programs
step_install() { install_parts packages cluster; }

# guests in virtual machines
# covers: vm/ relay/ guard/src/ guest-replica/src/ host-agent/src/ shared-registers/src/
# covers: tools/cluster/src/local tools/coordinate/src/watchdog tests/sandbox/ tests/vm/ .ci/vm
# covers: .ci/programs docs/tasks/vm-scripts.md
step_vm() { vm_part basics; }

# Clippy, with the other sets of features
# covers: protocol/src/ host-agent/src/ shared-registers/src/ guest-replica/ client/ src/
# covers: bench/rivals/ tests/simulator/ tests/models/ Cargo.toml
step_lints_long() {
    need_component clippy clippy
    # With --workspace, third-party crates keep their features and are checked once.
    clippy --workspace --no-default-features --features difato/faulty-guest --bin difato
    clippy --workspace --features simulator/canaries --test={broken_rules,canaries,disks,models,runs}
    clippy --package client --features guest
}

# the linter of Ansible
# covers: packaging/ansible/ tools/cluster/src/remote/scripts/check- .ci/ansible-lint
step_ansible() { .ci/ansible-lint; }

# the front pages of the crates, as users get them
# covers: client/src/ coordination/client/src/ tests/front_pages.py
step_front_pages() {
    RUSTDOCFLAGS="-A warnings" cargo doc --quiet --locked --workspace --no-deps
    python3 tests/front_pages.py "$target/doc"
}

# the simulator must catch each rule that is broken on purpose
# covers: protocol/src/ host-agent/src/ shared-registers/src/ coordination/src/ guard/src/
# covers: bench/rivals/ tests/simulator/ tests/support/src/
step_canaries() {
    cargo test --release --locked -p simulator --features canaries --test broken_rules --test canaries
    cargo test --release --locked -p simulator --features canaries --test runs rivals::
}

# 500 seeds of the simulator, and all cases of slow sequencers
# covers: protocol/src/ host-agent/src/ shared-registers/src/ coordination/src/ tests/simulator/
# covers: .ci/simulate
step_simulate_long() {
    # This shares the build of the canaries, which are off until a test switches them on.
    cargo build --release --locked -p simulator --features canaries
    SIMULATOR=$target/release/simulator SEEDS=${SEEDS:-500} .ci/simulate "$seed"
    CI_LONG=1 cargo test --workspace --locked --test runs -- --include-ignored pace::
}

# for a release: 10,000 seeds of the simulator that have not run before
# covers: guest-replica/src/release.rs
step_new_seeds() {
    # Each second of the clock has its own range, which lies above the seeds of all other steps.
    local seeds=10000 first
    first=$(($(date +%s) * seeds))
    echo "seeds from $first on"
    cargo run --release --locked -p simulator --features canaries -- \
        --seeds "$seeds" --first-seed "$first"
}

# exhaustive checks of the reader and of models of the protocol
# covers: protocol/src/ shared-registers/src/ tests/models/ .ci/models
step_models() { .ci/models; }

# those checks with larger bounds
# covers: protocol/src/reader tests/models/
step_models_long() { CI_LONG=1 .ci/models; }

# the benchmarks that load the whole machine
# covers: bench/src/ tools/cluster/src/local tests/cluster/bench.rs tests/cluster/figures.rs
step_benchmarks() { ignored_tests benchmarks; }

# the bytes that large values take on a slow link
# covers: client/src/ coordination/client/src/ coordination/etcd/src/ guest-replica/src/
# covers: protocol/src/ tests/cluster/etcd
step_slow_link() { RUST_TEST_THREADS=1 ignored_tests slow-link; }

# browser, terminal and alerts
# covers: coordination/chat/ src/team_chat.rs tools/local-web/ tools/cluster/src/commands/demo
# covers: tools/cluster/src/commands/monitor tools/cluster/src/health protocol/src/counters
# covers: packaging/monitoring/ tests/browser/ tests/support/python/ .ci/browser
step_browser() { build; .ci/browser; }

# the etcd API with more data, callers and seeds, and with etcd's Rust client
# covers: coordination/src/ coordination/client/ coordination/etcd/ coordination/etcd-snapshot/
# covers: tests/etcd/ .ci/etcd
step_etcd_long() {
    build
    CI_LONG=1 DIFFERENTIAL_SEEDS=${DIFFERENTIAL_SEEDS:-$seed-$((seed + 7))} \
        .ci/etcd large differential leases catching_up admission new_key rust
}

# Patroni moves from etcd to DifATo and back
# covers: coordination/etcd-snapshot/ tools/coordinate/src/etcd/import examples/postgres-failover/
# covers: tests/etcd/move_patroni.py
step_patroni_long() { build; CI_LONG=1 .ci/etcd patroni; }

# all checks of Kubernetes, and its example
# covers: coordination/etcd/ coordination/etcd-snapshot/ examples/kubernetes/ tests/kubernetes/
# covers: .ci/kubernetes
step_kubernetes_long() { build; CI_LONG=1 .ci/kubernetes; }

# 60 seeds of the random operator, and 20 with several folders
# covers: tools/cluster/src/catch_up
# covers: tools/cluster/src/commands/ tools/folder/ tests/random-operator/ .ci/random-operator
step_operator_long() {
    build
    need strace strace || true # The script says so.
    .ci/random-operator 1-39 3836511981 "$seed-$((seed + 19))"
    .ci/random-operator --team "$seed-$((seed + 19))"
}

# the container image
# covers: packaging/build-container packaging/container/ tools/cluster/src/commands/server
# covers: tools/cluster/src/commands/up docs/tasks/deploy.md tests/deploy/ .ci/install
step_containers() { install_parts containers; }

# the guide's commands on several machines
# covers: docs/guide/ src/cli tools/cluster/src/ tools/coordinate/src/ packaging/difato/
# covers: tests/manual/guide_steps.py tests/deploy/ .ci/install
step_guide() { install_parts guide; }

# take-overs from Patroni's etcd and from other units, cut-off ones, and etcd 3.4's data
# covers: tools/coordinate/src/etcd tools/cluster/src/remote coordination/etcd-snapshot/
# covers: coordination/etcd/ packaging/difato/ docs/tasks/moving-from-etcd.md tests/deploy/
# covers: .ci/install
step_take_over() {
    take_over_data /usr/bin
    install_parts patroni etcd-units interruptions abandoned stalled failed-etcd last-resort from-previous
}

# the take-over from kubeadm
# covers: tools/coordinate/src/etcd/takeover tools/cluster/src/remote docs/tasks/moving-from-etcd.md
# covers: coordination/etcd-snapshot/ docs/tasks/kubernetes.md tests/deploy/ .ci/install
step_kubeadm() {
    # The front end of the tests' build is not optimised, so it gets less data.
    [[ -n $dist ]] || local -x DATA_MIB=${DATA_MIB:-2}
    CI_LONG=1 install_parts kubeadm
}

# on machines: listed clients, new keys, backups, Ansible, and other servers under load
# covers: tools/cluster/src/commands/ tools/cluster/src/remote tools/folder/ packaging/ansible/
# covers: tools/cluster/src/catch_up packaging/difato/ docs/tasks/ tests/deploy/ .ci/install
step_deploy() { install_parts machines team backups ansible generations; }

# the page on your own application, from `cargo new` to a restore
# covers: docs/tasks/clients.md client/Cargo.toml client/src/lib.rs protocol/src/application
# covers: guest-replica/src/named guest-replica/src/program.rs tools/cluster/src/ tools/folder/
# covers: tests/manual/project.py tests/manual/guide_steps.py tests/deploy/ .ci/install
step_application() { install_parts application; }

# on machines, a user's program: changes under load, killed ones, disasters, Ansible, the wall vm
# covers: guard/src/ guest-replica/src/named tools/cluster/src/commands/ tools/cluster/src/remote
# covers: tools/cluster/src/catch_up tools/folder/ packaging/ansible/ packaging/difato/
# covers: tests/programs/ tests/deploy/ .ci/install
step_ledger() { install_parts ledger ledger-kills ledger-ansible ledger-vm; }

# on machines: the migration of the data of 0.3, and the upgrade from 0.7.0
# covers: tools/cluster/src/commands/finish_upgrade tools/cluster/src/local/finishing
# covers: tools/cluster/src/commands/server
# covers: tools/cluster/src/remote tools/folder/ packaging/difato/ packaging/maintainer-script
# covers: tools/cluster/src/commands/migrate tools/cluster/src/health/last_upgrade.rs tools/migrate/
# covers: docs/tasks/upgrading.md packaging/ansible/ tests/deploy/ .ci/install
# covers: .ci/previous-release
step_upgrades() { install_parts released previous previous-program previous-ansible; }

# on machines, with virtual ones: upgrades, all units under KVM, a new machine, and Ansible
# covers: vm/ relay/src/ guard/src/ tools/cluster/src/local/machine
# covers: tools/cluster/src/commands/trial_boot.rs tools/cluster/src/remote packaging/ansible/
# covers: packaging/difato docs/tasks/vm-scripts.md tests/deploy/ .ci/install
step_deploy_vm() { install_parts vm vm-unit vm-scripts vm-long vm-ansible; }

# all cluster tests in the sandbox, with a release's static and dynamic guests
# covers: guard/src/sandbox guest-replica/src/ Cargo.lock .ci/sandbox .ci/programs
step_sandbox_long() {
    local guest slow
    mapfile -t slow < <(xargs -n 1 .ci/ignored-tests --list <<<'slow stored-data benchmarks')
    use_dist
    step_build
    programs
    for guest in "$target"/{static,dynamic}/guest-replica; do
        .ci/sandbox "$guest"
        .ci/sandbox "$guest" --ignored "${slow[@]}"
    done
}

# the guest image: forged downloads, two equal builds, and the network's unit under systemd
# covers: vm/ Cargo.toml tests/vm/download tests/vm/try-units .ci/vm
step_vm_image() { use_dist; vm_part image; }

# behind the wall vm: the demo, the benchmark, guests under KVM, and cluster tests
# covers: vm/ relay/src/ guard/src/ guest-replica/src/ tools/cluster/src/local/machine
# covers: tests/cluster/vm_wall tests/vm/ .ci/vm
step_vm_wall() { use_dist; vm_part wall; }

# virtual machines that are replaced, or lose their disk, power, host agent or firewall
# covers: vm/ guard/src/ guest-replica/src/ host-agent/src/ tests/vm/ .ci/vm
step_vm_failures() { use_dist; vm_part failures; }

# both kinds of virtual machine under this machine's own KVM, and their figures for 0/4 KB
# covers: vm/ guard/src/machine guest-replica/src/machine tools/cluster/src/local/machine .ci/vm
step_kvm() { use_dist; vm_part kvm; }

# the manual's sender and listener in Python, each killed a hundred times
# covers: client/src/ protocol/src/ python/ docs/tasks/messages.md
step_exactly_once() { build; CI_LONG=1 .ci/python tests/test_exactly_once.py; }

# processes that are killed and stopped
# covers: protocol/src/ host-agent/src/ shared-registers/src/ guest-replica/src/ client/src/
# covers: tests/storm/
step_storm() {
    echo "seeds from $seed on"
    STORM_SEED=$seed STORM_SECONDS=${STORM_SECONDS:-20} STORM_ROUND_SECONDS=12 \
        cargo test --workspace --locked --test storm -- --ignored --nocapture a_storm_from_a_seed
}

# ten minutes in which every guest is replaced
# covers: client/src/ guard/src/ guest-replica/src/ tests/cluster/renewals.rs
step_renewals() { ignored_tests renewals; }

# 100,000 short commands with one key
# covers: client/src/ protocol/src/ tests/cluster/coordinate/sharing.rs
step_sharing() { ignored_tests sharing; }

# 2 GiB in the sandbox, and guests that catch up with a large state
# covers: guest-replica/src/ protocol/src/ coordination/src/ guest-replica/tests/guest/catch_up.rs
# covers: tests/cluster/large_state.rs
step_large_state() { ignored_tests large-state; }

# five million requests, during which no process grows
# covers: protocol/src/ host-agent/src/ shared-registers/src/ guest-replica/src/
# covers: tests/cluster/soak.rs
step_soak() { ignored_tests soak; }

# ten times a larger capacity, peak memory, and the default capacity
# covers: coordination/src/ guest-replica/src/ tests/cluster/capacity.rs
# covers: tests/cluster/capacity/peaks.rs
step_capacity() { RUST_TEST_THREADS=1 ignored_tests capacity; }

# the files of a release, on Debian 12, 13 and testing, and the upgrade from 0.7.0
# covers: packaging/ vm/programs.sh python/pyproject.toml Cargo.toml Cargo.lock
# covers: tests/deploy/named.sh .ci/install
step_release() { packaging/build-release; .ci/install debians; }

# the demo with virtual machines on Debian 12, 13 and testing, and without apt
# covers: vm/ tools/cluster/src/local/machine tests/vm/distributions
step_distributions() {
    if [[ $EUID -ne 0 ]] || ! need debootstrap debootstrap; then
        .ci/not-checked "virtual machines on other systems (they need root and debootstrap)"
        return
    fi
    build
    use_dist
    programs
    tests/vm/distributions "$target/dynamic/difato"
}

# the package for arm64, with the sandbox, on emulated machines
# covers: guard/src/sandbox shared-registers/src/ packaging/build-debs Cargo.lock tests/arm64/
# covers: tests/sandbox/ tests/cluster/released/encrypted.rs tests/cluster/sandbox .ci/arm64
step_arm64() { .ci/arm64; }

# the examples of the manual that build or measure
# covers: README.md docs/guide/ docs/reference/ docs/tasks/ bench/ examples/ vm/
# covers: tests/manual/test_examples.py .ci/manual
step_checkout() {
    if [[ $EUID -ne 0 ]] || ! hash micromamba 2>/dev/null; then
        .ci/not-checked "the manual's examples that build or measure (they need root and micromamba)"
        return
    fi
    build
    CI_LONG=1 .ci/manual -k checkout
}

# installing the command and the Python package from a git URL
# covers: Cargo.toml Cargo.lock src/build.rs python/Cargo.toml python/pyproject.toml .ci/install
# covers: .ci/python
step_git_install() { .ci/install git; build; .ci/python --git; }

# the demo, built by the oldest Rust that Cargo.toml allows
# covers: Cargo.toml Cargo.lock .cargo/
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

# fuzzing
# covers: protocol/src/ host-agent/src/ shared-registers/src/ coordination/src/
# covers: coordination/etcd-snapshot/ relay/src/ tests/fuzz/ .ci/fuzz
# covers: coordination/etcd/src/ guest-replica/src/
step_fuzz() { FUZZ_SECONDS=${FUZZ_SECONDS:-5} .ci/fuzz; }
