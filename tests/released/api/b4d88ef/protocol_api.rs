//! The public API of the crate `protocol` at b4d88ef, beyond the earlier lists.

items! {
    protocol: generation lanes percentile queries tickets;
    protocol::application: GAUGE_PREFIX Query;
    protocol::client_session: Fallback NoLane Said;
    protocol::generation: ADMIN_KEY Candidate Origin Plan PlannedServer SEALED_FOR SignedPlan
        fingerprint seal serves;
    protocol::guest: Receipt;
    protocol::lanes: BIND Control FIRST_LANE LAST OVER PROBE SHARES_KEYS TOKEN_BYTES Token
        addressed_by client_of is_lane named_by recipient shares_from_the_start
        sharing_from_the_start switch;
    protocol::limits: DOUBT_EVERY EARLIER_GENERATIONS ENDED_LANES_KEPT LANE_DOUBTED LANE_IDLE
        LANE_PATIENCE LANE_WINDOW LEASE_TICK MAX_LANES MAX_PLAN_BYTES MAX_QUERY_BYTES RENEWAL_GAP
        RENEWAL_SPREAD RENEW_AFTER SHARED_KEY_ORDERS SHARED_WINDOW SHORT_RESULT_BYTES
        TICKET_LIFETIME TICK_VARIABLE;
    protocol::percentile: percentile;
    protocol::queries: AnswerFrame Asker Freshness InFlight Input Output QUERIES_ANSWERED QueryFrame
        QueryResult;
    protocol::reader: Said;
    protocol::roster: GuestPublics;
    protocol::snapshot: NotContinued;
    protocol::tickets: Endpoint Expiry Handshake KeyKind NoHost Opened Opening Progress Question
        Questions Renewals Succession fixed_clients;
    protocol::generation::seal: BYTES payload;
    protocol::guest::port: Driver Turn;
    protocol::roster::slots: encode_without_replies;
    protocol::tickets::fixed_clients: named_by to_counters;
}

structs! {
    protocol::generation::Plan: (base origin time servers attachment);
    protocol::generation::PlannedServer: (trusted payload key);
    protocol::lanes::Control: (token window);
    protocol::queries::AnswerFrame: (number result);
    protocol::queries::QueryFrame: (number wants_bytes payload);
    protocol::queries::QueryResult: (order digest len bytes);
    protocol::tickets::Endpoint: (me cluster max_frame);
    protocol::tickets::NoHost: (still_ms sync_ms sync_hangs);
    protocol::tickets::Opened: (peer channel expiry);
    protocol::tickets::Question: (party digest);
}

enums! {
    protocol::generation::Origin: Seal(earlier) Backup(0) Nothing;
    protocol::queries::InFlight: Nothing Reads Writes;
    protocol::queries::Output: AskStatus(0) Send(0 1) Done(number order bytes)
        Order(number payload);
    protocol::tickets::KeyKind: Fixed Ticket;
}

methods! {
    protocol::application::Query: new;
    protocol::generation::Plan: id continues as_origin sign;
    protocol::generation::SignedPlan: encode decode of is_signed_by;
    protocol::client_session::ClientSession: follow in_lane want_room waits_for_a_lane close renewed
        sequencer oldest_unanswered;
    protocol::generation::Candidate: new signed on_status forget has_started;
    protocol::guest::Guest: host_stalled_for tick_every has_news_by_lane fetched_manifest;
    protocol::lanes::Control: encode decode;
    protocol::ledger::Ledger: in_cluster shares_keys successor open_lanes;
    protocol::listener::Listener: follow renewed;
    protocol::queries::AnswerFrame: carried_bytes encode_into decode;
    protocol::queries::Asker: new step follow on_reply next_deadline awaits_status
        waits_for_requests ignored;
    protocol::queries::QueryFrame: encode_into decode;
    protocol::queries::QueryResult: new;
    protocol::replica::Replica: shares_keys should_wait set_admin_key successor gauges;
    protocol::roster::GuestPublics: new has_secrets;
    protocol::signing::Verifier: with_admin_key;
    protocol::snapshot::Snapshot: successor continued_by restored_on;
    protocol::tickets::Expiry: NEVER after has_passed left;
    protocol::tickets::Handshake: accept set_succession dial wanted receive question use_key
        use_lasting_key;
    protocol::tickets::KeyKind: of lasting_keys;
    protocol::tickets::NoHost: encode;
    protocol::tickets::Renewals: new due take_due;
    protocol::tickets::Succession: new;
    protocol::transfer::Fetch: manifest;
}
