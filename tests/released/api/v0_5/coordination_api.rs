//! The public API of the crate `coordination` at 0.5.0, beyond the earlier lists.

items! {
    coordination: CopyPage CopyStage CopyStep FeedCursor FeedPage FeedPoll StoredValue;
    coordination::first_settings: COPY ClusterOrigin;
    coordination::level: LIVE_CONVERSION_LEVEL MANY_LEASES_LEVEL lease_limit;
    coordination::limits: BUNDLED_STEPS BUNDLED_WRITE_BYTES BUNDLE_REPLY_BYTES CAPACITY_PER_LEASE
        EXAMINED_PER_COPY FEED_IDLE_US FEED_LAG_BYTES FEED_LAG_CHANGES FEED_LEVEL FEED_RANGES
        HOLD_US LEASES_PER_BUNDLE WRITES_PER_BUNDLE;
}

structs! {
    coordination::FeedPage: (space_id stamp from changes);
    coordination::FeedPoll: (space space_id is_marked ranges old from until waits);
}

methods! {
    coordination::Batch: fits_bundle;
    coordination::Compare: holds;
    coordination::FeedCursor: hurry_to is_behind is_next new on_idle pass patience;
    coordination::FeedPage: decode encode;
    coordination::FeedPoll: decode encode;
    coordination::Key: only_bytes;
    coordination::QueryReply: decode_shared;
    coordination::Reply: decode_with_bundle decode_with_copy;
    coordination::encryption::Comparison: has_passed;
    coordination::encryption::SpaceKey: open_result;
    coordination::first_settings::ClusterOrigin: began_encrypted copy_from first_settings
        first_state has_large_limits id is_same_but_for_settings lacks_first_settings mend of
        pass_on shares_keys with_service with_shared_keys;
}
