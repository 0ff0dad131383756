//! The public API of the crate `client` at 937869b.

items! {
    client: Application Bytes Client ClientConfig ClientError ClientId ConfigError Delivered Ignored
        MAX_IN_FLIGHT Malformed Message Micros News NoAnswer OrderId OrderNumber Outcome Pending
        Reach Refusal Reply ServerAccount ServerId Status StatusError Subscription Witness
        application cluster directory messages name_liars query_server query_status query_trace
        tokio;
    client::directory: Directory FormerKeys SealingKey find former_keys former_keys_path load path;
    client::cluster: ClientAuth ClientKeys Cluster ClusterId Durability OperatorKeys Paths Secret
        load_keys parse_keys;
    client::messages: Batch Body CatchingUp ChannelError Delivery Digest Held Moment Point Points
        Reply StableAt Stage Term ToClient;
}

structs! {
    client::Message: (order client session count time payload);
    client::Delivered: (order id);
    client::Reply: (order id bytes);
}

enums! {
    client::ClientError: Deadline(0) WrongKey(servers n key_file) Refused(servers reason key_file)
        TooLarge(size limit) Gone(0) TooOld(first) Replaced Closed;
    client::ServerAccount: NotReached Unreachable(0) ClosedInHandshake SilentInHandshake
        BadHandshake(0) WrongKey BadMac Lost(0) Silent Replied(0) Refused(0) Stale(0);
    client::Outcome: NotOrdered Ordered(order) Unknown(id);
    client::StatusError: NoKey Unreachable(0) WrongKey Ended TimedOut;
}

methods! {
    client::ClientConfig: load new resume;
    client::ClientError: outcome;
    client::Reach: connected is_enough;
    client::Subscription: next;
    client::Client: connect submit invoke broadcast subscribe subscribe_oldest subscribe_now news
        unanswered reach give_up ignored close;
}
