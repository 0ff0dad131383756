//! The public API of the crate `guest-replica` at b4d88ef, beyond the earlier lists.

items! {
    guest_replica: INVALID_PROPOSAL SLOW_WRITE_MS sandbox;
    guest_replica::offline: StoreWriter;
    guest_replica::program: launch_sandboxed;
    guest_replica::sandbox: Step run run_with;
}

methods! {
    guest_replica::offline::StoreWriter: folder disk put;
}
