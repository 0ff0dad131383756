//! The public API of the crate `client` at b4d88ef, beyond the earlier lists.

items! {
    client: Fallback Freshness NoLane Read SHARE_KEYS generation;
    client::application: ClientId GAUGE_PREFIX MAX_PREVIEW_BYTES Malformed Micros OrderId
        OrderNumber Query UNNAMED by_name;
    client::generation: HostSecret Origin Plan PlannedServer SignedPlan advance has_only_clients
        request_keys;
}

structs! {
    client::generation::HostSecret: (0);
}

methods! {
    client::Client: read query f;
    client::ClientConfig: max_payload_bytes saving_in without_following in_lane;
    client::Reach: key_trouble;
    client::StatusError: is_mismatch;
    client::generation::HostSecret: public is_public_half request_key link_key;
}
