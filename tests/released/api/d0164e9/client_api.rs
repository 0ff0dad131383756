//! The public API of the crate `client` at d0164e9, beyond the earlier lists.

items! {
    client: query_plans;
    client::application: Footprint;
}

methods! {
    client::Client: is_transferring second_lane;
}
