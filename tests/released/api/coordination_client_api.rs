//! The public API of the crate `coordination-client` at 937869b.

items! {
    coordination_client: Action Answer Batch BatchOutcome Bytes Capacity Changes ClientConfig
        ClientError Compare Config Content Coordination DEFAULT_SPACE Delete DeleteBuilder Deleted
        ETCD_SPACE Entry Error Event Executed Field FieldPattern Found Get Ignored Key Lease
        LeaseChange LeaseId LeaseInfo ListBuilder Listing Lock LockBuilder Loss Measure Mistake
        Operation Outcome Position Put PutBuilder Range Reach Refusal Reply Request Result Revision
        Revisions SecretValue Settings Space SpaceInfo SpaceOptions SpaceRequest Subject Taken Test
        Tuples Value WaitBuilder Watch WatchBuilder Who Written boot_time escape key key_text limits
        lock_key pattern persist sealing_key secret;
    coordination_client::escape: escape;
    coordination_client::key_text: parse pattern prefix to_text;
    coordination_client::limits: DEFAULT_LEASE LOCK_WATCHES WATCH_BUFFER_BYTES;
}

structs! {
    coordination_client::Listing: (revision entries);
    coordination_client::Revisions: (events complete initial);
    coordination_client::Deleted: (revision count old);
    coordination_client::Written: (revision key old);
}

enums! {
    coordination_client::Value: Plain(0) Secret(0);
}

methods! {
    coordination_client::Config: default_lease number_leases_from deadline;
    coordination_client::Coordination: with_config client_id shortest_lease default_lease
        answer_time check_sealing_key space space_unchecked create_space delete_space spaces
        settings set_settings request request_within reach ignored close;
    coordination_client::Error: may_have_happened is_transient;
    coordination_client::Lease: id ttl valid_until remaining is_valid renewed_beyond lost end;
    coordination_client::Lock: token key lease test is_held lost release;
    coordination_client::LockBuilder: shared ttl lease timeout try_now;
    coordination_client::ListBuilder: limit at backwards keys_only next_page count;
    coordination_client::SecretValue: expose;
    coordination_client::Space: grant_lease keep_lease end_lease lease_info leases lock get
        get_secret open name coordination info set_options batch forget tuples wait;
    coordination_client::Tuples: readers out;
    coordination_client::Watch: next next_revisions;
    coordination_client::WatchBuilder: after changes_only old lease;
    coordination_client::DeleteBuilder: limit old;
    coordination_client::PutBuilder: readers keep_lease numbered old operation;
}
