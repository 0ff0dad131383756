//! The public API of the crate `shared-registers` at d0164e9, beyond the earlier lists.

items! {
    shared_registers: memory;
    shared_registers::cluster: Isolation;
    shared_registers::limits: SYNCS_PER_HEADER;
    shared_registers::memory: Spool release_freed;
    shared_registers::layout::read: MENDED MENDED_AT;
    shared_registers::layout::write: GUARD_NOTICE WAITS;
}

methods! {
    shared_registers::memory::Spool: new keep;
}
