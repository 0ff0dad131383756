//! The public API of the crate `coordination` at d0164e9, beyond the earlier lists.

items! {
    coordination: ENCRYPTION_BYTES Envelope Guard KeyId LevelInfo Objection Protection Stamp
        encryption first_settings level;
    coordination::encryption: Comparison Forgery Nonces SpaceKey tests_of_values;
    coordination::first_settings: FIRST_SPACES FirstSettings FirstSettingsError PREFIX first_state
        inherit;
    coordination::level: ENCRYPTION_LEVEL LEVEL LevelInfo capacity_for_data data_limit
        history_limit;
    coordination::limits: DEFAULT_CAPACITY DEFRAGMENTED_PER_BATCH DEFRAGMENT_AFTER_PART
        DEFRAGMENT_AFTER_SEGMENTS FREED_SEGMENTS INDEX_CHARGE KEPT_DEAD_PART KEPT_REVISION_SEGMENTS
        MAX_CAPACITY MAX_ENVELOPE_BYTES MAX_POLICY_BYTES MIN_CAPACITY RIGHT_CHARGE SWEPT_PER_STEP
        TABLE_CHARGE WIDE_OPERATIONS;
    coordination::usage: CAPACITY_BYTES DATA_BYTES FOOTPRINT_BYTES KNOWN_LEVEL LEVEL;
}

methods! {
    coordination::Guard: new;
    coordination::Reply: decode_with_protection decode_with_level;
    coordination::Request: validate_wide;
    coordination::encryption::SpaceKey: open_answer open_batch open_events open_page seal_request
        seal_batch new id secret for_tokens seal_value seal_policy open_policy;
    coordination::Stamp: of;
    coordination::Envelope: encode split;
    coordination::Objection: to_error of;
    coordination::Service: at_level raise_level capacity level_info encrypted_spaces capacity_in;
    coordination::encryption::Comparison: new next_read take verdict;
    coordination::encryption::Nonces: new;
    coordination::first_settings::FirstSettings: new read bind;
    coordination::session::Session: on_renewed_elsewhere;
}
