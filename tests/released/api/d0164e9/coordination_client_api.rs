//! The public API of the crate `coordination-client` at d0164e9, beyond the earlier lists.

items! {
    coordination_client: Conversion Forgery Guard KeyId LevelInfo SpaceKey Stamp capacity_for_data
        data_limit key_file;
    coordination_client::key_file: FOLDER KeyFile PRESENT SPARE path spaces spare_path;
    coordination_client::limits: DEFAULT_CAPACITY DEFRAGMENTED_PER_BATCH DEFRAGMENT_AFTER_PART
        DEFRAGMENT_AFTER_SEGMENTS ENCRYPTION_BYTES ENCRYPTION_LEVEL FREED_SEGMENTS INDEX_CHARGE
        KEPT_DEAD_PART KEPT_REVISION_SEGMENTS MAX_CAPACITY MAX_ENVELOPE_BYTES MAX_POLICY_BYTES
        MIN_CAPACITY RIGHT_CHARGE SWEPT_PER_STEP TABLE_CHARGE WIDE_OPERATIONS;
}

methods! {
    coordination_client::Coordination: await_transfers level raise_level set_capacity;
    coordination_client::Import: set_policy;
    coordination_client::Space: begin_conversion is_encrypted guarded key_id policy replace_policy
        token_key request;
    coordination_client::key_file::KeyFile: generate blocking to_text parse load;
}
