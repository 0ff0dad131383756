//! The public API of the crate `client` at 0.5.0, beyond the earlier lists.

items! {
    client: admin raw;
    client::admin: Ignored SHARE_KEYS Status StatusError name_liars query_plans query_server
        query_status query_trace;
    client::application: Part Polled;
    client::directory: check_present;
    client::raw: Batch Body CatchingUp ChannelError Delivery Digest Held Moment Point Points PollEnd
        Reply StableAt Stage Term ToClient Witness;
}

methods! {
    client::Client: poll;
    client::application::Part: placeholder;
}
