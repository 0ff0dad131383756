//! The public API of the crate `shared-registers` at 0.5.0, beyond the earlier lists.

items! {
    shared_registers: disk_space;
    shared_registers::advice: FREE_SPACE;
    shared_registers::cluster: marks;
    shared_registers::cluster::marks: check lacks_key strengths;
    shared_registers::crypto: HASHED_BYTES MACS;
    shared_registers::disk_space: disable_copy_on_write is_copy_on_write is_full is_out_of_space;
    shared_registers::layout: DISK_FULL sync_failure_mark;
    shared_registers::layout::write: DISK_OFFER;
    shared_registers::ticket: VOUCHER voucher;
    shared_registers::words: explain_full_disk;
}

methods! {
    shared_registers::cluster::Paths: had;
    shared_registers::layout::Geometry: held_word;
}
