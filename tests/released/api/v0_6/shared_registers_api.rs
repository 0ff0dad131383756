//! The public API of the crate `shared-registers` at 0.6.0, beyond the earlier lists.

items! {
    shared_registers::host_side: Fingerprint;
    shared_registers::layout: MARKED_VERSION OUTDATED;
    shared_registers::layout::read: DIFFERING FENCED USUAL_SYNC;
    shared_registers::layout::write: ALLOWS_MARKS BACKUP_NOTICE BACKUP_NOTICE_WORDS BACKUP_PERIOD
        CATALOG_NOTICE CATALOG_NOTICE_WORDS ENDED_IN EXECUTED EXECUTING GUARD_NOTICE_WORDS MENDED
        MENDED_AT QUESTIONS RANGES;
    shared_registers::limits: AHEAD_BYTES AHEAD_BYTES_PER_US AHEAD_FROM_US;
    shared_registers::record: ECHO ECHO_BYTES MARKED is_marked offer;
}

structs! {
    shared_registers::host_side::Fingerprint: (0);
}

methods! {
    shared_registers::host_side::Fingerprint: UNKNOWN of;
    shared_registers::layout::Geometry: offer_word;
}
