//! The status counters that are shown and exported, each with its meaning.
//!
//! A guest chooses the names in its report. Only the names listed here are looked up, so a guest
//! can add neither a time series nor a word to the page.

/// Input that points to an attack or a wrong key. No crash, pause or overload causes it.
pub(super) const REFUSALS: &[(&str, &str)] = &[
    ("host_dropped_framing", "The register file held noise instead of a record"),
    ("host_bad_heads", "The register file had an impossible write position"),
    ("host_dropped_malformed", "A record was malformed"),
    ("host_dropped_too_large", "A proposed request was too large"),
    ("host_dropped_order_mac", "A proposed request did not match its client's current key"),
    ("host_dropped_change", "A call for a new sequencer broke the rules"),
    ("host_links_refused", "A peer on the trusted network had a wrong key or sent noise"),
    ("refused_connections", "A connection had a wrong key or sent noise"),
    ("bad_frames", "An authenticated connection sent invalid data"),
    ("orders_forged", "A request's signature did not match its client's current key"),
    ("subscriptions_refused", "A client asked to read private requests"),
    ("forwards_unheard", "A request came from a guest that had forwarded forgeries"),
];

/// Input that was refused too, but that ordinary faults also cause.
pub(super) const DROPS: &[(&str, &str)] = &[
    ("host_dropped_number", "A record did not continue the stream, as after a lost write"),
    ("host_dropped_unknown_client", "A proposed request named an unknown or revoked client"),
    ("host_dropped_unacknowledged", "A record followed one that was dropped"),
    ("host_dropped_stale", "A record came twice, as after a restart of the host agent"),
    ("orders_over_limit", "A request was malformed, too far ahead, or found no room"),
    ("snapshot_lies", "Another guest sent wrong snapshot data; its disk may be damaged"),
];

/// The records of a server's stream: counter and kind.
pub(super) const RECORDS: [(&str, &str); 3] = [
    ("host_records_propose", "propose"),
    ("host_records_accept", "accept"),
    ("host_records_change", "change"),
];

/// All other counts of events.
pub(super) const EVENTS: &[(&str, &str)] = &[
    ("orders_taken", "Requests added to the pool of waiting requests"),
    ("orders_known", "Requests that were already in the pool"),
    ("orders_forwarded", "Requests passed on to the sequencer, including repeats"),
    ("orders_refused", "Requests in this guest's proposals that its host refused"),
    ("orders_skipped", "Committed requests skipped as duplicates or out of sequence, and ticks"),
    ("replies_repeated", "Stored replies sent again for a repeated request"),
    ("replies_too_large", "Replies over max_payload_bytes, replaced by empty ones"),
    ("previews_too_large", "Previews over 8 KiB, left out of their news"),
    ("batches_proposed", "Batches that this guest proposed"),
    ("votes_written", "Votes that the guest wrote"),
    ("records_read", "Records that the guest read from all streams"),
    ("drops_noticed", "Dropped writes that the guest noticed"),
    ("changes_written", "CHANGE records that the guest wrote to leave a term"),
    ("changes_as_slow", "Terms left because the sequencer was slow"),
    ("checkpoints_claimed", "Checkpoints that the guest claimed"),
    ("checkpoints_differing", "Own snapshots that differed from the stable checkpoint"),
    ("orders_received", "Requests received directly from clients"),
    ("requests_timed", "Requests that were timed from their arrival to their reply"),
    ("requests_timed_us", "The sum of those times"),
    ("not_at_work", "Requests that arrived while the guest was catching up"),
    ("rests", "Times that a connection waited because of a rate limit"),
    ("signatures_checked", "Request signatures checked, from clients or other guests"),
    ("replies_sent", "Answers sent to single clients"),
    ("reply_bytes_sent", "Bytes of answers to single clients"),
    ("dropped_replies", "Answers dropped because the client's connection was missing or full"),
    ("queries_answered", "Reads that were answered without ordering"),
    ("queries_declined", "Reads that were declined, so that their clients had them ordered"),
    ("answers_given_up", "Answers dropped because too many were waiting for a disk sync"),
    ("deliveries_sent", "Messages sent to listeners"),
    ("delivery_bytes_sent", "Bytes sent to listeners"),
    ("news_sent", "News frames sent to clients"),
    ("news_dropped", "News frames for a connection that was full"),
    ("status_sent", "Status queries answered"),
    ("traces_sent", "Trace queries answered (difato bench load --trace)"),
    ("connections_accepted", "Connections accepted"),
    ("handshake_timeouts", "Connections that did not authenticate in time"),
    ("handshakes_abandoned", "Connections that the other end gave up before authenticating"),
    ("connections_dropped", "Connections closed at a limit, for a changed key, or without a host"),
    ("connections_expired", "Connections closed because their key had expired"),
    ("tickets_used", "Keys for single connections that the host has given"),
    ("forwards_sent", "Requests sent to another guest"),
    ("forwards_dropped", "Requests dropped while they waited to be sent to another guest"),
    ("forwards_received", "Requests received from other guests"),
    ("forwards_known", "Forwarded signed requests that were already known"),
    ("snapshots_stored", "Snapshots written to the guest's disk"),
    ("snapshot_bytes_stored", "Snapshot bytes written to the guest's disk"),
    ("snapshot_store_failures", "Failed attempts to store a snapshot"),
    ("snapshot_bytes_loaded", "Snapshot bytes loaded from the guest's disk"),
    ("snapshot_files_damaged", "Snapshot files that did not match their digests"),
    ("times_behind", "Times that records were reclaimed before the guest had read them"),
    ("snapshots_restored", "Times that the guest continued from a snapshot"),
    ("snapshot_bytes_fetched", "Snapshot bytes fetched from other guests"),
    ("pieces_sent", "Snapshot pieces sent to other guests"),
    ("piece_bytes_sent", "Snapshot bytes sent to other guests"),
    ("pieces_dropped", "Pieces not sent because the connection was full"),
    ("frames_written", "Frames that the guest wrote"),
    ("frames_given_up", "Frames discarded because too many were waiting"),
    ("bells_rung", "Times that the guest woke the host agent through the doorbell"),
    ("bells_lost", "Times that the guest lost the doorbell connection"),
    ("host_admitted_bytes", "Bytes of all admitted records"),
    ("host_orders_mac_failed", "Requests with a wrong MAC or digest"),
    ("host_checkpoints", "Checkpoints that became stable on this host"),
    ("host_jumps", "Skips over records that other hosts had reclaimed"),
    ("host_record_frames_sent", "Record frames sent to other hosts"),
    ("host_record_frames_received", "Record frames received from other hosts"),
    ("host_records_duplicate", "Received records that the host already had"),
    ("host_records_out_of_order", "Received records that did not continue a stream"),
    ("host_link_bytes_sent", "Bytes sent to other hosts"),
    ("host_link_bytes_received", "Bytes received from other hosts"),
    ("host_link_ups", "Times that a link to another host came up"),
    ("host_earlier_incarnation", "Frames ignored as from a host's earlier incarnation"),
];

/// Current values.
pub(super) const LEVELS: &[(&str, &str)] = &[
    ("stalled_ms", "How long a deliverable request has waited with nothing delivered"),
    ("order_wait_us", "Mean time from sending a request to its proposal"),
    ("order_wait_fair_us", "The wait that a correct sequencer may cause under this load"),
    ("register_round_us", "Typical time that servers take to vote on a proposal"),
    ("stable_batch", "The batch of the last stable checkpoint"),
    ("client_list", "The version of the client list that this guest uses"),
    ("clients_on_probation", "Clients that this server asks to sign"),
    ("uptime_ms", "The time since the guest was started or replaced"),
    ("connections", "Open incoming connections"),
    ("memory_bytes", "The memory that the guest uses, or 0 without a limit"),
    ("memory_limit_bytes", "The most memory that it may use, or 0 without a limit"),
    ("disk_bytes", "The used part of the guest's snapshot disk, or 0 without a limit"),
    ("disk_limit_bytes", "The most of it that it may use, or 0 without a limit"),
    ("snapshots_fail", "1 while the guest cannot store snapshots"),
    ("snapshot_write_ms", "The longest recent write to the guest's disk"),
    ("snapshot_write_hangs", "1 while a write to the guest's disk does not end"),
    ("term_left", "1 while the guest has left its term, and does not vote"),
    ("durability_unset", "1 if the coordination service runs without a durability line"),
    ("accepts_fixed_keys", "1 while the guest accepts keys that never expire"),
    ("host_sync_ms", "The longest recent sync to the host's disk"),
    ("host_sync_hangs", "1 while a sync to the host's disk does not end"),
    ("host_recovers", "1 while the host recovers"),
    ("host_stream_full", "1 while this server's own ring is full"),
    ("host_still_ms", "How long the host agent has been unresponsive"),
    ("host_lost_at_ms", "The last recovery that may have lost answered requests, or 0"),
];

/// Who counts a counter, `host` or `guest`, and the rest of its name.
pub(super) fn split(counter: &str) -> (&'static str, &str) {
    counter.strip_prefix("host_").map_or(("guest", counter), |rest| ("host", rest))
}
