//! Every counter of a status that has a fixed name. A row has the fields of a [`Declaration`]:
//!
//! ```text
//! name: kind, section, first release, meaning[, details];
//! ```
//!
//! After a change, `UPDATE_DOCS=1 cargo test -p protocol --lib counters` writes the manual's page.

use super::{Declaration, Kind, Section, by_name};
use crate::messages::Status;

counters! {
    /// What a replica reports.
    struct ReplicaCounters {
        sequencer_changes: StatusGauge, Ordering, "0.1",
            "The same as `term`";
        orders_skipped: Event, Ordering, "0.1",
            "Committed requests skipped as duplicates or out of sequence, and ticks",
            "It covers all history.";
        orders_taken: Event, Ordering, "0.1",
            "Requests added to the pool of waiting requests";
        orders_known: Event, Ordering, "0.1",
            "Requests that were already in the pool";
        orders_over_limit: Drop(5), Ordering, "0.1",
            "A request was malformed, too far ahead, or found no room",
            "A request that is too large counts too.";
        orders_forwarded: Event, Ordering, "0.1",
            "Requests passed on to the sequencer, including repeats";
        orders_refused: Event, Ordering, "0.1",
            "Requests in this guest's proposals that its host refused";
        replies_repeated: Event, Ordering, "0.1",
            "Stored replies sent again for a repeated request";
        replies_too_large: Event, Ordering, "0.1",
            "Replies over max_payload_bytes, replaced by empty ones";
        previews_too_large: Event, Ordering, "0.2",
            "Previews over 8 KiB, left out of their news";
        clients_on_probation: Gauge, Ordering, "0.1",
            "Clients that this server asks to sign",
            "See [signatures](../reference/configuration.md#signatures).";
        shares_keys: StatusGauge, Ordering, "0.3",
            "1 if processes can share a key";
        lanes_open: StatusGauge, Ordering, "0.3",
            "The lanes of all keys, one for each process that shares one";
        batches_proposed: Event, Ordering, "0.1",
            "Batches that this guest proposed";
        votes_written: Event, Ordering, "0.1",
            "Votes that the guest wrote";
        votes_echoed: Event, Ordering, "0.6",
            "Those of the votes that did not wait for the sequencer's sync";
        changes_written: Event, Ordering, "0.1",
            "CHANGE records that the guest wrote to leave a term";
        changes_as_slow: Event, Ordering, "0.1",
            "Terms left because the sequencer was slow";
        drops_noticed: Event, Ordering, "0.1",
            "Dropped writes that the guest noticed";
        records_read: Event, Ordering, "0.1",
            "Records that the guest read from all streams";
        checkpoints_claimed: Event, Ordering, "0.1",
            "Checkpoints that the guest claimed";
        checkpoints_differing: Event, Ordering, "0.1",
            "Own snapshots that differed from the stable checkpoint",
            "It should be 0.";
        beats_written: Event, Repair, "0.4",
            "Records that the guest wrote to show that it is active",
            "See U4.";
        state_digests: Event, Repair, "0.4",
            "Digests of its state that the guest took, to compare them with others",
            "See U7.";
        parts_checked: Event, Repair, "0.4",
            "Parts of its state that the guest hashed again",
            "These parts were unchanged (U8).";
        stable_batch: Gauge, Ordering, "0.1",
            "The batch of the last stable checkpoint",
            "It is the same as `stable.batch`, or 0.";
        window_used: StatusGauge, Ordering, "0.1",
            "The same as `window.used`";
        register_round_us: Gauge, Ordering, "0.1",
            "Typical time that servers take to vote on a proposal";
        order_wait_us: Gauge, Ordering, "0.1",
            "Mean time from sending a request to its proposal";
        order_wait_fair_us: Gauge, Ordering, "0.1",
            "The wait that a correct sequencer may cause under this load";
        lag_ms: Gauge, Ordering, "0.5",
            "How long this server's last records took to be confirmed by a majority of hosts",
            "The sequencer gets at least four times as long.";
    }

    /// What the guest process has counted since it started.
    struct ProcessCounters {
        orders_received: Event, Clients, "0.1",
            "Requests received directly from clients";
        rests: Event, Clients, "0.1",
            "Times that a connection waited because of a rate limit",
            "See [rate limits](../reference/configuration.md#rate-limits).";
        forwards_received: Event, Forwarding, "0.1",
            "Requests received from other guests";
        forwards_unheard: Refusal(12), Forwarding, "0.1",
            "A request came from a guest that had forwarded forgeries",
            "It was signed, and the guest ignored it.";
        signatures_checked: Event, Clients, "0.1",
            "Request signatures checked, from clients or other guests";
        snapshots_stored: Event, Snapshots, "0.1",
            "Snapshots written to the guest's disk";
        snapshot_bytes_stored: Event, Snapshots, "0.1",
            "Snapshot bytes written to the guest's disk",
            "Parts that were already there do not count.";
        snapshot_store_failures: Event, Snapshots, "0.1",
            "Failed attempts to store a snapshot";
        snapshots_fail: Flag, Snapshots, "0.2",
            "1 while the guest cannot store snapshots";
        snapshot_bytes_loaded: Event, Snapshots, "0.1",
            "Snapshot bytes loaded from the guest's disk";
        snapshot_files_damaged: Event, Snapshots, "0.1",
            "Snapshot files that this guest has found damaged",
            "These are parts, manifests and indexes.";
        pieces_sent: Event, Snapshots, "0.1",
            "Snapshot pieces sent to other guests";
        piece_bytes_sent: Event, Snapshots, "0.1",
            "Snapshot bytes sent to other guests";
        pieces_dropped: Event, Snapshots, "0.1",
            "Pieces not sent because the connection was full";
        forwards_sent: Event, Forwarding, "0.1",
            "Requests sent to another guest";
        forwards_dropped: Event, Forwarding, "0.1",
            "Requests dropped while they waited to be sent to another guest";
        replies_sent: Event, Clients, "0.1",
            "Answers sent to single clients";
        reply_bytes_sent: Event, Clients, "0.1",
            "Bytes of answers to single clients";
        dropped_replies: Event, Clients, "0.1",
            "Answers dropped because the client's connection was missing or full";
        deliveries_sent: Event, Clients, "0.1",
            "Messages sent to listeners";
        delivery_bytes_sent: Event, Clients, "0.1",
            "Bytes sent to listeners";
        news_sent: Event, Clients, "0.2",
            "News frames sent to clients",
            "See [news](../tasks/clients.md#leases-news-and-private-requests).";
        news_dropped: Event, Clients, "0.2",
            "News frames for a connection that was full",
            "The server tries again.";
        status_sent: Event, Clients, "0.1",
            "Status queries answered";
        brief_statuses: Event, Clients, "0.7",
            "Status queries that asked only for the few counters of a roll call";
        traces_sent: Event, Clients, "0.1",
            "Trace queries answered (difato bench load --trace)";
        connections_accepted: Event, Clients, "0.1",
            "Connections accepted";
        refused_connections: Refusal(8), Clients, "0.1",
            "A connection had a wrong key or sent noise";
        handshake_timeouts: Event, Clients, "0.1",
            "Connections that did not authenticate in time";
        handshakes_abandoned: Event, Clients, "0.3",
            "Connections that the other end gave up before authenticating",
            "That happens during a pause.";
        connections_dropped: Event, Clients, "0.3",
            "Connections closed at a limit, for a changed key, or without a host";
        connections_expired: Event, Clients, "0.3",
            "Connections closed because their key had expired";
        tickets_used: Event, Clients, "0.3",
            "Keys for single connections that the host has given";
        bad_frames: Refusal(9), Clients, "0.1",
            "An authenticated connection sent invalid data",
            "The guest closed it.";
        bells_rung: Event, Frames, "0.1",
            "Times that the guest woke the host agent through the doorbell";
        bells_lost: Event, Frames, "0.1",
            "Times that the guest lost the doorbell connection";
    }

    // These have no field here. They are computed for a status, or kept by the host, the guard or
    // the guest's core. The code that has the value adds it to the status by name.
    by_name {
        client_list: Gauge, Ordering, "0.2",
            "The version of the client list that this guest uses",
            "See [client keys](../tasks/client-keys.md).";
        client_list_id: StatusGauge, Ordering, "0.6",
            "A fingerprint of that client list";
        catalog: StatusGauge, Ordering, "0.6",
            "The version of the [catalog](../tasks/team.md) that this server's host keeps, or 0";
        catalog_id: StatusGauge, Ordering, "0.6",
            "A fingerprint of that catalog, or 0";
        admin_key: StatusGauge, Ordering, "0.3",
            "A fingerprint of the admin key that this guest has, or 0";
        sealed_for: StatusGauge, Ordering, "0.3",
            "A fingerprint of the next [generation's](../tasks/new-keys.md) id, or 0 before the seal";
        stalled_ms: Gauge, Ordering, "0.2",
            "How long a deliverable request has waited with nothing delivered";
        not_voting: StatusGauge, Resources, "0.3",
            "Bit mask of the servers whose vote this guest has missed for 2 s";
        term_left: Flag, Resources, "0.3",
            "1 while the guest has left its term, and does not vote";
        host_sync_ms: Gauge, Resources, "0.3",
            "The longest recent sync to the host's disk",
            "It covers the last 15 to 30 s, and a sync that still runs.";
        snapshot_write_ms: Gauge, Resources, "0.3",
            "The longest recent write to the guest's disk",
            "It covers the last 15 to 30 s, and a write that still runs.";
        host_sync_hangs: Flag, Resources, "0.3",
            "1 while a sync to the host's disk does not end",
            "The limit is 5 s.";
        snapshot_write_hangs: Flag, Resources, "0.3",
            "1 while a write to the guest's disk does not end",
            "The limit is 5 s.";
        answers_wait_for_disk: StatusFlag, Resources, "0.3",
            "1 with durability `disk`";
        wall: StatusGauge, Resources, "0.3",
            "The wall that the guest claims: 0 none, 1 sandbox, 2 virtual machine, 3 emulator";
        memory_bytes: Gauge, Resources, "0.3",
            "The memory that the guest uses, or 0 without a limit",
            "This is its address space, less register files.";
        memory_limit_bytes: Gauge, Resources, "0.3",
            "The limit of the guest's memory, or 0";
        memory_capacity_bytes: StatusGauge, Resources, "0.3",
            "The guest's limit in the sandbox, and otherwise the machine's memory";
        max_payload_bytes: StatusGauge, Resources, "0.3",
            "The guest's setting of that name";
        host_max_payload_bytes: StatusGauge, Resources, "0.3",
            "The host agent's `max_payload_bytes`";
        retain_messages: StatusGauge, Resources, "0.7",
            "The guest's setting of that name";
        retain_bytes: StatusGauge, Resources, "0.7",
            "The guest's setting of that name";
        oldest_message_at_ms: Gauge, Resources, "0.7",
            "When the oldest message that the guest keeps for listeners was delivered, or 0",
            "It is in milliseconds since 1970.";
        disk_bytes: Gauge, Resources, "0.3",
            "The used part of the guest's snapshot disk, or 0 without a limit";
        disk_limit_bytes: Gauge, Resources, "0.3",
            "The limit of the guest's snapshot disk, or 0";
        disk_offer_bytes: Gauge, Resources, "0.5",
            "The limit that the free space would allow now, or 0",
            "A new guest would get it (U15). It is 0 if `disk` is set.";
        uptime_ms: Gauge, Resources, "0.3",
            "The time since the guest was started or replaced";
        version: Gauge, Resources, "0.4",
            "The guest's version: 1002003 for 1.2.3";
        requests_timed: Event, Resources, "0.3",
            "Requests that were timed from their arrival to their reply",
            "The guest times one at a time.";
        requests_timed_us: Event, Resources, "0.3",
            "Total time from arrival to reply of the timed requests";
        rejuvenate_ms: Gauge, Repair, "0.4",
            "The period in which the guard replaces its guest, or 0",
            "It comes from the guard.";
        turns_missed: Gauge, Repair, "0.4",
            "Turns in which this guest should have been replaced",
            "It comes from the guard.";
        turn_blocked_by: StatusGauge, Repair, "0.4",
            "After a missed turn, bit mask of the servers that are away",
            "It comes from the guard.";
        forced_turn_at_ms: Gauge, Repair, "0.5",
            "When the guard will stop waiting for other servers, or 0",
            "It is set after a missed turn (U18). It comes from the guard.";
        replaced_for: StatusGauge, Repair, "0.4",
            "The code of the last replacement's [reason](../reference/status.md#columns)",
            "It comes from the guard.";
        host_agent_hangs: Event, Repair, "0.4",
            "Times that the guard has restarted a host agent that hung",
            "It comes from the guard.";
        backup_mode: Gauge, Repair, "0.5",
            "Daily backups: 0 not set up, 1 off, 2 kept on the host, 3 also shipped",
            "It comes from the host's timer.";
        backup_at_ms: Gauge, Repair, "0.5",
            "When the host's newest daily backup of this generation began, or 0";
        backup_shipped_at_ms: Gauge, Repair, "0.5",
            "When the newest backup that the host has shipped began, or 0";
        backup_failure: Gauge, Repair, "0.5",
            "The last backup: 0 fine, 1 not made, 2 no room, 3 not shipped, 4 left on the host";
        backup_period_ms: Gauge, Repair, "0.6",
            "The time between two backups of the host, or 0 if the host does not say";
        open_claims: Gauge, Repair, "0.5",
            "A bit for each server whose stream holds a false checkpoint claim",
            "U17 calls that an open claim.";
        active_ms: Gauge, Repair, "0.5",
            "The time since the guest has caught up and begun to act";
        taken_over: Gauge, Repair, "0.5",
            "1 once the records and snapshots of earlier guests count no more",
            "See U17.";
        snapshots_differ: Flag, Repair, "0.7",
            "1 while most other guests have another state than this one",
            "See J9.";
        has_panicked: StatusFlag, Repair, "0.7",
            "1 while the guest only answers status queries, because its application has panicked",
            "See U10.";
        crashed_in_order: StatusGauge, Repair, "0.4",
            "The request in which the guests before this one kept ending, or 0 (U10)";
        crashed_by_client: StatusGauge, Repair, "0.4",
            "The client of that request";
        crash_note: StatusGauge, Repair, "0.6",
            "The call of the application in which the guests before this one kept ending, or 0",
            "It is encoded as in U10.";
        snapshot_files_mended: Event, Repair, "0.4",
            "Damaged snapshot files that this server's guests have replaced",
            "These are parts, manifests and indexes. The write file keeps the count.";
        host_files_mended: Event, Repair, "0.4",
            "Damaged register files that the host agent has mended";
        snapshot_mended_at_ms: Gauge, Repair, "0.4",
            "When a damaged snapshot file was last replaced, or 0",
            "It is in milliseconds since 1970.";
        host_mended_at_ms: Gauge, Repair, "0.4",
            "When a damaged register file was last mended, or 0",
            "It is in milliseconds since 1970.";
        not_at_work: Event, Clients, "0.1",
            "Requests that arrived while the guest was catching up",
            "Queries for replies count too.";
        orders_forged: Refusal(10), Clients, "0.1",
            "A request's signature did not match its client's current key";
        queries_answered: Event, Clients, "0.3",
            "Reads that were answered without ordering";
        queries_declined: Event, Clients, "0.3",
            "Reads that were declined, so that their clients had them ordered",
            "Clients order reads for other reasons too.";
        polls_answered: Event, Clients, "0.5",
            "Pages of changes that were sent to watching front ends without ordering";
        polls_declined: Event, Clients, "0.5",
            "Declined requests for a page of changes";
        queries_vouched: Event, Clients, "0.5",
            "Reads that were answered with a voucher of the host",
            "Clients ask for one when they cannot use the answers of all servers.";
        answers_given_up: Event, Clients, "0.2",
            "Answers dropped because too many were waiting for a disk sync";
        subscriptions_refused: Refusal(11), Clients, "0.2",
            "A client asked to read private requests",
            "Subscriptions and fetches count.";
        connections: Gauge, Clients, "0.1",
            "Open incoming connections";
        listener_buffer_bytes: Gauge, Clients, "0.8",
            "Memory in the buffers of all listeners",
            "From 24 MiB on, stalled listeners get nothing more.";
        accepts_fixed_keys: Gauge, Clients, "0.3",
            "Always 0: the guest accepts only keys that expire";
        forwards_known: Event, Forwarding, "0.1",
            "Forwarded signed requests that were already known";
        times_behind: Event, Snapshots, "0.1",
            "Times that records were reclaimed before the guest had read them";
        snapshots_restored: Event, Snapshots, "0.1",
            "Times that the guest continued from a snapshot";
        snapshot_bytes_fetched: Event, Snapshots, "0.1",
            "Snapshot bytes fetched from other guests";
        snapshot_lies: Drop(6), Snapshots, "0.1",
            "Another guest sent wrong snapshot data; its disk may be damaged";
        frames_written: Event, Frames, "0.1",
            "Frames that the guest wrote";
        frames_given_up: Event, Frames, "0.1",
            "Frames discarded because too many were waiting",
            "The guest writes them again.";
        host_records_propose: Record("propose"), Frames, "0.1",
            "PROPOSE records admitted";
        host_records_accept: Record("accept"), Frames, "0.1",
            "ACCEPT and ECHO records admitted";
        host_records_change: Record("change"), Frames, "0.1",
            "CHANGE records admitted";
        host_admitted_bytes: Event, Frames, "0.1",
            "Bytes of all admitted records";
        host_orders_mac_failed: Event, Frames, "0.1",
            "Requests with a wrong MAC or digest";
        host_bad_heads: Refusal(2), Frames, "0.1",
            "The register file had an impossible write position";
        host_dropped_framing: Refusal(1), Frames, "0.1",
            "The register file held noise instead of a record";
        host_dropped_malformed: Refusal(3), Frames, "0.1",
            "A record was malformed";
        host_dropped_number: Drop(1), Frames, "0.1",
            "A record did not continue the stream, as after a lost write";
        host_dropped_too_large: Refusal(4), Frames, "0.1",
            "A proposed request was too large",
            "It exceeded `max_payload_bytes`.";
        host_dropped_unknown_client: Drop(2), Frames, "0.1",
            "A proposed request named an unknown or revoked client";
        host_dropped_order_mac: Refusal(5), Frames, "0.1",
            "A proposed request did not match its client's current key",
            "It had a wrong MAC or digest.";
        host_dropped_change: Refusal(6), Frames, "0.1",
            "A call for a new sequencer broke the rules",
            "See R1.";
        host_dropped_unacknowledged: Drop(3), Frames, "0.1",
            "A record followed one that was dropped",
            "Its frame did not acknowledge that drop.";
        host_dropped_stale: Drop(4), Frames, "0.1",
            "A record came twice, as after a restart of the host agent";
        host_connected_to: StatusGauge, Host, "0.2",
            "Bit mask of the other hosts that are connected";
        host_recovers: Flag, Host, "0.1",
            "1 while the host recovers",
            "See [recovery](../tasks/operations.md#self-repair).";
        host_waits_for: StatusGauge, Host, "0.1",
            "Bit mask of the hosts that the recovery waits for";
        host_unconfirmed: Flag, Host, "0.7",
            "1 from the host's start until the other hosts have confirmed its files";
        host_differs_from: StatusGauge, Host, "0.6",
            "Bit mask of the hosts that have another history";
        host_marks_votes: StatusGauge, Host, "0.6",
            "1 once the hosts use marked records, which save syncs";
        one_sync: StatusGauge, Host, "0.7",
            "2 if the guest allows marked records whatever its application says, else 0";
        host_has_reclaimed: StatusGauge, Host, "0.5",
            "1 if a stream has lost its first record, so a new guest needs a snapshot";
        erased_through: StatusGauge, Host, "0.8",
            "The order number up to which this server has erased old data, or 0",
            "See rule S16.";
        host_stream_full: Flag, Host, "0.1",
            "1 while this server's own ring is full";
        host_still_ms: Gauge, Host, "0.2",
            "How long the host agent has been unresponsive";
        host_lost_at_ms: Gauge, Host, "0.2",
            "The last recovery that may have lost answered requests, or 0";
        host_checkpoints: Event, Host, "0.1",
            "Checkpoints that became stable on this host";
        host_jumps: Event, Host, "0.1",
            "Skips over records that other hosts had reclaimed";
        host_record_frames_sent: Event, Links, "0.1",
            "Record frames sent to other hosts";
        host_record_frames_received: Event, Links, "0.1",
            "Record frames received from other hosts";
        host_records_duplicate: Event, Links, "0.1",
            "Received records that the host already had";
        host_records_out_of_order: Event, Links, "0.1",
            "Received records that did not continue a stream";
        host_link_bytes_sent: Event, Links, "0.1",
            "Bytes sent to other hosts";
        host_link_bytes_received: Event, Links, "0.1",
            "Bytes received from other hosts";
        host_link_ups: Event, Links, "0.1",
            "Times that a link to another host came up";
        host_links_refused: Refusal(7), Links, "0.1",
            "A peer on the trusted network had a wrong key or sent noise",
            "Time-outs do not count.";
        host_earlier_incarnation: Event, Links, "0.1",
            "Frames ignored as from a host's earlier incarnation";
        unverified: StatusFlag, Host, "0.3",
            "1 in a status that nothing authenticates",
            "The client library adds it if the guest gets no ticket from its host.";
    }
}
