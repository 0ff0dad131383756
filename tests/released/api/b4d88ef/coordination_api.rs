//! The public API of the crate `coordination` at b4d88ef, beyond the earlier lists.

items! {
    coordination: Compaction ImportStep ImportedChange ImportedVersion LargeRequest LimitsInfo
        QueryReply SpaceIdentity SpaceLimits StaleQuery StaleRead has_large_mark usage waiters
        with_large_mark;
    coordination::limits: BYTES_PER_SWEPT CHANGES_PER_COUNT CHANGE_COST_BYTES COMPACTIONS_PER_PERIOD
        ETCD_SPACE_BYTES EXPIRED_PER_REQUEST HISTORY_TOTAL_BYTES HISTORY_WARNING_US IMPORT_PAUSE_US
        LARGE_ENTRY_BYTES LARGE_MESSAGE_BYTES LARGE_TOTAL_BYTES MASS_DELETION_KEYS MAX_BOUNDARIES
        MAX_IMPORTED_NUMBER MAX_SPACE_BYTES PASSED_PER_DELETED QUERY_IDLE_US REPORTED_SPACES
        REPORTED_WAITS SMALLEST_MASS_PART SWEPT_PER_BATCH WAITS_PER_KEY WATCHES_PER_KEY;
    coordination::usage: Fill LARGE_LIMITS STORED_BYTES Usage;
    coordination::waiters: LOCK LockId Waits from_gauges;
}

structs! {
    coordination::ImportedChange: (key revision new);
    coordination::ImportedVersion: (value created version lease);
    coordination::QueryReply: (reply limits space);
    coordination::StaleQuery: (space is_marked read);
    coordination::usage::Fill: (used limit);
    coordination::usage::Usage: (space share drops_oldest);
}

methods! {
    coordination::Batch: only_reads;
    coordination::QueryReply: encode decode;
    coordination::Reply: decode_with_limits;
    coordination::Request: mark only_reads;
    coordination::SpaceLimits: validate;
    coordination::SpaceRequest: only_reads;
    coordination::ImportStep: validate;
    coordination::LargeRequest: encode;
    coordination::Service: raise_limits restore_clock with_large_limits warning_to;
    coordination::StaleQuery: encode decode;
    coordination::usage::Fill: percent;
    coordination::usage::Usage: urgency to_gauges;
    coordination::waiters::LockId: new;
}
