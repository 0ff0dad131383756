//! The public API of the crate `coordination-client` at 0.5.0, beyond the earlier lists.

items! {
    coordination_client: admin batch calls failure raw;
    coordination_client::admin: Compaction Conversion Converted ETCD_SPACE Import ImportedChange
        ImportedVersion KeyId LevelInfo LimitsInfo Settings SpaceInfo SpaceKey SpaceLimits
        SpaceOptions Who capacity_for_data data_limit sealing_key;
    coordination_client::batch: BatchOutcome Compare Content Delete Executed Found Get LeaseChange
        Operation Outcome Put Subject Test;
    coordination_client::calls: Changes DeleteBuilder Deleted FieldPattern LeaseId LeaseInfo
        ListBuilder Listing LockBuilder Position PutBuilder Revisions Value WaitBuilder WatchBuilder
        Written boot_time persist;
    coordination_client::failure: Action Capacity ClientError Forgery Ignored Loss Measure Mistake
        Reach Taken;
    coordination_client::key_file: NEXT next_path spaces_with_next_key used_keys used_path;
    coordination_client::limits: BUNDLED_STEPS BUNDLED_WRITE_BYTES BUNDLE_REPLY_BYTES
        CAPACITY_PER_LEASE COMPACTION_DELAY EXAMINED_PER_COPY FEED_IDLE_US FEED_LAG_BYTES
        FEED_LAG_CHANGES FEED_LEVEL FEED_RANGES HOLD_US LEASES_PER_BUNDLE MANY_LEASES_LEVEL
        PLAIN_SPACE_TIME WRITES_PER_BUNDLE capacity_for_data data_limit lease_limit;
    coordination_client::raw: Answer ClientConfig Feed Guard Pages QueryReply Reply Request
        SpaceIdentity SpaceRequest Stamp;
}

methods! {
    coordination_client::Coordination: end_leases_on_time expects_encryption has_many_leases;
    coordination_client::Space: check_conversion feed next_key_id renew_together;
    coordination_client::raw::Feed: hurry_to is_within_revision newest next waits;
}
