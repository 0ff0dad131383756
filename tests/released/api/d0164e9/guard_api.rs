//! The public API of the crate `guard` at d0164e9, beyond the earlier lists.

items! {
    guard: machine notice replacement;
    guard::limits: GUEST_PERCENT HOST_MEMORY KERNEL_MEMORY LONG_STEP MACHINE_MEMORY SILENCE;
    guard::machine: FOLDER HELLO IMAGE_VARIABLE INIT_VARIABLE INSTALLED_IMAGE Machine archive
        check_kvm;
    guard::notice: COUNTERS Cause;
    guard::replacement: Replacement Turns Watch;
    guard::report: running_isolation;
    guard::sandbox: lock_with_holes;
}

methods! {
    guard::machine::Machine: bare_command find;
    guard::replacement::Turns: new tick;
    guard::server::Server: set_machine;
    guard::settings::Settings: keep_wall;
}
