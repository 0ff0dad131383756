//! The fixed bounds of replicas and clients. Configurable values are in [`crate::replica::Config`].

use shared_registers::ids::Micros;

/// Direct requests held per client. The same limit applies separately to signed requests.
pub const DIRECT_ORDERS: usize = 512;
/// A source whose requests are all gone keeps memory for at most this many.
pub(crate) const SPARE_COPIES: usize = 16;
/// Payload bytes held per client. One request is always allowed.
pub const DIRECT_BYTES: usize = 4 << 20;
/// Payload bytes held for all clients, divided into equal shares.
pub(crate) const DIRECT_TOTAL_BYTES: usize = 512 << 20;
/// Payload bytes that a client may have in flight; one request is always allowed. This is half of
/// what a server holds per client, which leaves a margin for lagging servers. A server drops the
/// excess, and the client must resend it.
pub fn bytes_in_flight(clients: u32) -> usize {
    DIRECT_BYTES.min(DIRECT_TOTAL_BYTES / (clients as usize).max(1)) / 2
}

/// How often `difato client` can give one client new keys. A reader may have to try each of its own
/// keys with each of the writer's to open a secret.
pub const MAX_ROTATIONS: usize = 100;
/// The longest contents of a slot for clients in the read file.
pub(crate) const MAX_SLOT_BYTES: usize = 768 << 10;

/// Requests held that one other server forwarded.
pub(crate) const FORWARDED_ORDERS: usize = 1024;
/// Payload bytes held per forwarding server. One request is always allowed.
pub(crate) const FORWARDED_BYTES: usize = 8 << 20;
/// Requests forwarded to a new sequencer when its term begins. Clients resend the rest.
pub(crate) const FORWARDED_AT_ONCE: usize = 1024;
/// Payload bytes forwarded to a new sequencer when its term begins.
pub(crate) const FORWARDED_AT_ONCE_BYTES: usize = 8 << 20;
/// A resent request is forwarded again if its previous copy is at least this many microseconds old.
pub(crate) const FORWARD_AGAIN_US: u64 = 100_000;
/// A waiting signed request is forwarded again every `T_change / REMIND_PART`.
pub(crate) const REMIND_PART: u64 = 4;
/// A request is held only if its count is at most this far ahead of its client's last delivery.
pub(crate) const EARLY_ORDERS: u64 = 512;
/// Requests of one client that one batch takes before the others get their turn.
pub const ORDERS_PER_CLIENT_TURN: usize = 64;
/// Requests that one signature covers.
pub(crate) const SIGNED_TOGETHER: usize = 1 << shared_registers::limits::MAX_PATH;
/// For how long a client signs each request alone, after one with a shared signature timed out.
pub(crate) const SIGN_ALONE_FOR: Micros = Micros::from_ms(5_000);
/// Signatures per batch. The host verifies them all before it exposes the batch, and later
/// requests wait for all checks in flight.
/// The limit is low, so that a flood of signed requests delays other clients only briefly.
pub(crate) const SIGNATURES_PER_BATCH: usize = 4;
/// Payload bytes per client turn; one request is always allowed. Clients get another turn if the
/// batch still has room after a round.
pub(crate) const BYTES_PER_CLIENT_TURN: usize = 64 << 10;
/// P1: a batch takes no further heavy request of a client whose requests in it have this much
/// [work](crate::application::Application::work_of).
pub const WORK_PER_CLIENT_TURN: u64 = 8 << 20;
/// P3: the time of so many of the latest heavy executions does not count against the sequencer.
pub(crate) const EXCUSED_EXECUTIONS: usize = 8;
/// P3: another server may need so many times as long for the same requests.
pub(crate) const SLOWER_SERVER_FACTOR: u64 = 2;
/// U5: a guest ends a series of records after this time, so that it can show that it still works.
pub(crate) const LONGEST_READ: Micros = Micros::from_ms(1000);
/// Uncommitted batches in flight. Further requests wait and form larger batches. `window` should
/// not exceed this, because backups attribute a larger burst to a pause of their own (P7).
pub const PIPELINE: u64 = 4;
/// Distrusted copies go first in one of this many batches.
pub(crate) const DISTRUSTED_TURN: u64 = 4;
/// Replies kept per client.
pub(crate) const KEPT_REPLIES: usize = 256;
/// A cached reply of at most this size always keeps its bytes.
pub const SMALL_REPLY_BYTES: usize = 4 << 10;
/// Each client's share of the cache for larger replies, in bytes. Its newest reply is always kept.
pub(crate) const KEPT_REPLY_BYTES: usize = 1 << 20;
/// Clients may exceed their share while all large replies together fit into this many bytes.
pub const KEPT_REPLY_TOTAL_BYTES: usize = 32 << 20;
/// A request that is not resent for this many microseconds no longer causes suspicion. Its client
/// has crashed or given up.
pub(crate) const ABANDONED_US: u64 = 60_000_000;
/// `M`: deliveries within one term after which the change time-out halves.
pub(crate) const HALVE_AFTER_DELIVERIES: u64 = 100;
/// P7: the tolerated wait, as a multiple of the fair wait.
/// It is strict because short delays do harm too. A sequencer that delays each proposal by a few
/// milliseconds takes most of the clients' throughput.
pub(crate) const WAITS_TOLERATED: u64 = 2;
/// P7: a single client is starved if it waits this many times as long as others.
pub(crate) const STARVED_TIMES: u64 = 4;
/// P7: microseconds of work per request on a slow machine. The fair wait is one round of votes plus
/// the work proposed in the meantime.
pub(crate) const ORDER_WORK_US: u64 = 10;
/// P7: microseconds of work per signature, which both a guest and a host verify.
pub(crate) const SIGNATURE_WORK_US: u64 = 400;
/// P7: payload bytes per microsecond of work.
pub(crate) const BYTES_PER_WORK_US: u64 = 32;
/// The most batches that a client waits for, besides those in flight. That many turns cover all
/// requests that it may have in flight.
pub(crate) const TURN_WITHIN: usize =
    DIRECT_BYTES / 2 / BYTES_PER_CLIENT_TURN + EARLY_ORDERS as usize / ORDERS_PER_CLIENT_TURN;
/// Client turns that fill a batch. [`TURN_WITHIN`] applies once per this many clients.
pub(crate) const TURNS_PER_BATCH: usize = 16;
/// The minimum number of measured waits to judge a sequencer slow.
pub(crate) const LEAST_WAITS: usize = 8;
/// The minimum time that these waits must span, since a machine may be busy for a while.
pub const PACE_SPAN: Micros = Micros::from_ms(3_000);
/// This many of a client's longest waits are ignored, up to a quarter, because machines stall.
pub(crate) const LONGEST_WAITS: usize = 2;
/// One in this many waits is ignored if that exceeds [`LONGEST_WAITS`], because lost packets are
/// resent much later.
pub(crate) const LONGEST_IN: usize = 32;
/// How long measured waits are kept.
pub(crate) const PACE_WINDOW: Micros = Micros::from_ms(20_000);
/// How many waits are kept. This covers several seconds even if every client reports too often.
pub(crate) const WAITS_KEPT: usize = 4096;
/// With many clients, the window grows to this many reports per client, and the capacity to four
/// times that.
pub(crate) const WAITS_OF_EACH: u64 = 16;
/// The interval between evaluations. With many clients it is a quarter of [`note_every`].
pub(crate) const PACE_JUDGED_EVERY: Micros = Micros::from_ms(100);
/// The most doublings of the time for which a sequencer must look slow. It doubles with each term
/// left as slow, except for the first `f + 1`.
pub(crate) const PACE_DOUBLINGS: u64 = 8;
/// One term left as slow is forgiven per this interval.
pub(crate) const PACE_FORGIVEN: Micros = Micros::from_ms(600_000);
/// Proposals whose arrival time is kept. Those that have delivered nothing do not count.
pub const PROPOSALS_TIMED: usize = 2048;
/// A client reports a request if fewer bytes than this were in flight before it, or if all earlier
/// requests have left. Delay inside the client is not the sequencer's fault.
pub(crate) const SAMPLED_BEHIND_BYTES: usize = 64 << 10;
/// Like [`SAMPLED_BEHIND_BYTES`], for the number of signed requests in flight.
pub(crate) const SAMPLED_BEHIND_SIGNED: usize = 8;
/// The assumed speed of the slowest client, in bytes per microsecond (8 Mbit/s).
pub(crate) const CLIENT_BYTES_PER_US: u64 = 1;
/// Z7: a client pings a connection that is silent for this long, and waits as long for the answer.
pub(crate) const SILENCE: Micros = Micros::from_ms(500);
/// Z7: it also waits this long for each byte that may be ahead of the ping (1 Mbit/s).
pub(crate) const SILENCE_US_PER_BYTE: u64 = 8;
/// Z8: a slow server sends no long results for this time. The time doubles while it stays slow.
pub(crate) const AVOID_FIRST: Micros = Micros::from_ms(10_000);
/// Z8: the longest such time.
pub(crate) const AVOID_CAP: Micros = Micros::from_ms(160_000);
/// Z8: a server takes the place of another slow one when it has been late so often.
pub(crate) const AVOID_STRIKES: u32 = 4;
/// Z8: all that is late within this time counts once.
pub(crate) const AVOID_STRIKE_GAP: Micros = Micros::from_ms(250);
/// Z8: after a needless race, so many bytes of results pass for each of its bytes before the next.
pub(crate) const BYTES_PER_RACED_BYTE: u64 = 16;
/// Z8: a result is raced anyway if its bytes take so many times as long as those of the last.
pub(crate) const UNUSUALLY_LATE: u64 = 3;
/// Z8: a sender is slow only if a rival's bytes come more than so many times as fast as its own.
pub(crate) const OUTPACED_BY: u64 = 3;
/// Z9: a listener asks a stand-in for about so many bytes of payloads ahead.
pub(crate) const STAND_IN_BYTES: u64 = 256 << 10;
/// M2: answers to the probe count for this long, because slow servers answer far apart.
pub(crate) const OFFERS_KEPT: Micros = Micros::from_ms(10_000);
/// Microseconds that the slowest client needs per signature.
pub(crate) const CLIENT_SIGNATURE_US: u64 = 500;
/// The interval over which a client measures its actual speed.
pub(crate) const OWN_END_OVER: Micros = Micros::from_ms(100);
/// A client remembers its peak speed for between one and two times this long.
pub(crate) const OWN_END_KEPT: Micros = Micros::from_ms(300_000);
/// The longest delay that a client attributes to its own rate limit.
pub(crate) const READ_WITHIN: Micros = Micros::from_ms(10_000);
/// The interval between a client's `SENT` reports. All clients together send at most 200 a second.
/// More reports would cost throughput, and the backups do not need them.
pub fn note_every(clients: usize) -> Micros {
    Micros(5_000 * clients as u64).max(Micros::from_ms(50))
}
/// The minimum interval between accepted reports of a client, so that it cannot displace the
/// reports of others.
pub(crate) fn heard_every(note_every: Micros) -> Micros {
    Micros(note_every.0 / 4)
}

/// Reply bytes that a server sends unasked after a client had to fetch a reply.
pub const UNASKED_BYTES: usize = 1 << 20;
/// The overhead per reply that is charged to [`UNASKED_BYTES`].
pub const UNASKED_REPLY: usize = 1 << 10;

/// Own frames written and not yet read back.
pub const OWN_FRAMES_IN_FLIGHT: usize = 64;
/// The same for a CHANGE, which does not wait for the votes before it. One CHANGE can follow the
/// other servers into their term, and one more can leave that term.
pub(crate) const OWN_FRAMES_WITH_CHANGES: usize = OWN_FRAMES_IN_FLIGHT + 2;
/// Microseconds to wait after a drop that rewriting the frame cannot fix.
pub(crate) const DROP_BACKOFF_US: u64 = 10_000;
/// Messages per history segment. Each segment is one part of a snapshot (section 6).
pub const SEGMENT_MESSAGES: usize = 1024;
/// Payload bytes per history segment. A segment closes when it reaches either limit.
pub const SEGMENT_BYTES: usize = 1 << 20;
/// The payloads of a batch share one buffer if they are at most this long.
pub(crate) const SHARED_PAYLOAD_BYTES: usize = 1 << 10;
/// Clients whose table entries make a part of a snapshot.
pub(crate) const CLIENTS_PER_PART: usize = 16;
/// Parts of a snapshot.
pub const MAX_PARTS: usize = 1 << 17;
/// Bytes of a part: a group of clients whose newest replies all are of the largest size.
pub const MAX_PART_BYTES: u64 = 512 << 20;
/// Bytes of a snapshot.
pub const MAX_SNAPSHOT_BYTES: u64 = 1 << 36;
/// Bytes of a manifest, which holds each part's entry and the reader's starting state.
pub const MAX_MANIFEST_BYTES: u64 = (64 * MAX_PARTS) as u64;
/// Bytes of a snapshot piece on the payload network. A piece fits any cluster's frames.
pub const PIECE_BYTES: usize = 8 << 10;
/// Pieces that one source was asked for and has not sent yet.
pub(crate) const PIECES_IN_FLIGHT: usize = 16;
/// R7: `1 / LAST_PART` of the own ring is reserved. It takes no batches, and one vote per term.
pub const LAST_PART: u64 = 16;
/// R9: answers that wait for a sync. On overflow the oldest is dropped, and its client asks again.
pub const ANSWERS_HELD: usize = 1 << 16;
/// R9: bytes of the answers that wait for a sync.
pub(crate) const ANSWER_BYTES_HELD: usize = 64 << 20;
/// R9: a backup follows closely if its vote is at most this many batches behind.
pub(crate) const BATCHES_NEAR: u64 = 8;
/// R9: how long a closely followed sequencer waits after a delivery before it requests a sync.
pub(crate) const SYNC_PATIENCE: Micros = Micros::from_ms(5);
/// R9: points up to which deliveries wait for the disk.
pub(crate) const DELIVERIES_MARKED: usize = 64;
/// Snapshots that wait for their checkpoint to become stable; the oldest goes first.
pub(crate) const PENDING_SNAPSHOTS: usize = 4;
/// The sequencer pauses when the requests since the stable checkpoint weigh this multiple of `K`
/// (R7). Its ring is then three quarters full.
pub const WINDOW_CHECKPOINTS: u64 = 3;

/// Most requests of a session that may be unanswered at a time: as many as servers keep replies for
/// (P1).
pub const MAX_IN_FLIGHT: usize = KEPT_REPLIES;
/// E3: a connection with a ticket ends this long after its nonce was drawn.
pub const TICKET_LIFETIME: Micros = Micros::from_ms(90_000);
/// E4: a dialer renews its connections after this time, or up to `RENEWAL_SPREAD` later.
pub const RENEW_AFTER: Micros = Micros::from_ms(45_000);
/// It keeps clients that started together from renewing together.
pub(crate) const RENEWAL_SPREAD: Micros = Micros::from_ms(8_000);
/// The time between a client's renewals at two servers.
pub(crate) const RENEWAL_GAP: Micros = Micros::from_ms(200);
/// The longest time from the first of these renewals to the last.
pub(crate) const RENEWAL_ROUND: u64 = RENEWAL_GAP.0 * shared_registers::limits::MAX_SERVERS as u64;
const _: () = assert!(RENEW_AFTER.0 + RENEWAL_SPREAD.0 + RENEWAL_ROUND <= 60_000_000);
/// The longest time between two queries for a client's last request. All of them must fit between
/// two rounds of renewals, because a renewal makes the client forget the answers (E5).
pub(crate) const DOUBT_EVERY: Micros = Micros::from_ms(4_000);
const _: () =
    assert!(DOUBT_EVERY.0 * (SAME_BEFORE_DOUBT as u64 + 1) + RENEWAL_ROUND < RENEW_AFTER.0);
/// Resends of a request before the client checks whether servers have lost answered requests.
pub(crate) const RESENDS_BEFORE_DOUBT: u32 = 3;
/// Identical reports after which a server counts as having lost what others answered, rather than
/// lagging.
pub(crate) const SAME_BEFORE_DOUBT: u32 = 8;
/// Deliveries that a server repeats after a listener connects, to show that it still has them.
pub const REPEATED: u64 = 16;
/// Agreed answers or deliveries that a client remembers, to detect late contradictions.
pub(crate) const DECISIONS_KEPT: usize = 256;
/// A server is reported as faulty if its term exceeds that of `f + 1` servers by more than this.
pub(crate) const TERMS_AHEAD: u64 = 64;
/// Bytes that a client holds per server. A session holds replies that lack agreement, and fetches
/// the excess after agreement. A listener holds payloads after the next wanted one. The limit
/// exceeds the listener's window, to leave room for fetched payloads.
pub const HELD_BYTES_PER_SERVER: usize = 32 << 20;
/// A listener's message credit per server. It also tracks this many order numbers, starting at the
/// next wanted one.
pub const WINDOW_MESSAGES: u64 = 1024;
/// A listener's byte credit per server, measured by
/// [`Delivery::cost`](crate::messages::Delivery::cost). The last delivery may exceed it.
pub(crate) const WINDOW_BYTES: u64 = 8 << 20;
/// A listener fetches payloads only within this distance of the next wanted order number.
pub(crate) const FETCH_AHEAD: u64 = 64;
/// The maximum credit in messages. A server ignores credit beyond this.
pub const MAX_CREDIT_MESSAGES: u64 = 1 << 16;
/// The maximum credit in bytes. A server ignores credit beyond this.
pub const MAX_CREDIT_BYTES: u64 = 1 << 28;
const _: () = assert!(WINDOW_MESSAGES <= MAX_CREDIT_MESSAGES && WINDOW_BYTES <= MAX_CREDIT_BYTES);
const _: () = assert!(
    WINDOW_BYTES as usize + shared_registers::limits::MAX_PAYLOAD_BYTES <= HELD_BYTES_PER_SERVER
);

/// Frames that a guest queues while its write file is full.
pub const FRAMES_QUEUED: usize = 1024;
/// Bytes of such frames, give or take one frame.
pub(crate) const FRAME_BYTES_QUEUED: usize = 64 << 20;
/// Records of one stream that are read before the next stream has its turn.
pub(crate) const RECORDS_PER_PASS: usize = 64;
/// Actions that accumulate during reading before the driver carries them out.
pub(crate) const ACTIONS_HELD: usize = 256;
/// Bytes that a guest loads from its own store at a time, give or take a part. It asks for more
/// while the store has none of them.
pub(crate) const LOADED_AT_ONCE: u64 = 8 << 20;
/// P3: the least time for the first link to the sequencer's host. It covers that host's pause
/// between dials, and the second after which TCP repeats a lost first packet.
pub(crate) const FIRST_LINK: Micros = Micros::from_ms(2_500);
/// The interval at which a guest reads R8's hints. This is also its longest sleep.
pub const HINTS_EVERY: Micros = Micros::from_ms(10);
/// P9: `T_change` is at least this many times the lag. A request may wait for a round of votes
/// before its own, and each round may find the disks busy.
pub(crate) const LAGS_PER_TIMEOUT: u64 = 4;
/// P9: at most this much of the time between two looks at the hints counts as lag.
pub(crate) const LAG_STEP: Micros = Micros::from_ms(100);
/// P9: the slowest backup counts in a term if the `n` terms before it took less than this.
pub(crate) const UNSETTLED_WITHIN: Micros = Micros::from_ms(600_000);
/// P9: it stops counting once no batch has waited for it for this long.
pub(crate) const SLOWEST_COUNTS_FOR: Micros = Micros::from_ms(60_000);
/// A host agent is stalled if its hints are unchanged for this long and for four exchanges.
pub(crate) const HOST_STILL: Micros = Micros::from_ms(1_000);

/// Deliveries that one subscriber is sent before others have their turn.
pub(crate) const DELIVERIES_PER_TURN: usize = 64;

/// Trace points that a guest keeps while tracing. The oldest is dropped first.
pub const TRACE_POINTS: usize = 8192;
/// Trace points per answer. This fits the frame limit of any cluster.
pub const TRACE_PAGE_POINTS: usize = 192;

/// Bytes of all keys and values together that the application `kv` holds.
pub(crate) const KV_BYTES: usize = 1 << 30;
/// The largest reply that the application `echo-sized` gives.
pub(crate) const ECHO_REPLY_BYTES: usize = 16 << 20;

/// M3: the open lanes of one key.
pub const MAX_LANES: usize = 256;
/// M3: a lane may be closed for another's sake once it has had no request for this long.
pub const LANE_IDLE: Micros = Micros::from_ms(60_000);
/// M4: ended lanes of one key that are known by their session. The floor stands for the others.
pub const ENDED_LANES_KEPT: usize = 256;
/// M5: a process sends `KEEP` before it uses a lane that has been idle for this long.
pub(crate) const LANE_DOUBTED: Micros = Micros::from_ms(20_000);
/// M6: every lane may have this many requests in flight.
pub const LANE_WINDOW: usize = 4;
/// M6: the further requests in flight that the lanes of a key share.
pub const SHARED_WINDOW: usize = 1024;
/// M6: how long a process that got less than it asked for waits before it asks again.
pub(crate) const WINDOW_PAUSE: Micros = Micros::from_ms(5_000);
/// M2: the first pause after a refused `OPEN`. It doubles up to six times.
pub(crate) const OPEN_PAUSE: Micros = Micros::from_ms(10);
/// M7: a request is overdue after this many times `T_change`, even if other lanes of its key are
/// served. It doubles for a key with each term that a replica leaves for this reason.
pub const LANE_PATIENCE: u64 = 4;
/// M7: the senders of a key that are examined to see whether its held requests can be delivered.
pub(crate) const SENDERS_SAMPLED: usize = 16;
/// Requests held per key if keys can be shared: all that its lanes and its own session may have in
/// flight. It replaces [`DIRECT_ORDERS`].
pub(crate) const SHARED_KEY_ORDERS: usize = MAX_LANES * LANE_WINDOW + SHARED_WINDOW + DIRECT_ORDERS;

/// N1: the pause between two NEWS frames for a client that sends no request.
pub const NEWS_PAUSE: Micros = Micros::from_ms(50);
/// N2: the NEWS frames that a client keeps of each server, to compare servers that are out of step.
pub const NEWS_KEPT: usize = 4;

/// L3: the time between ticks while the application waits for the lease clock.
pub const LEASE_TICK: Micros = Micros::from_ms(2_000);
/// L3: the same while the application has upkeep.
pub(crate) const UPKEEP_TICK: Micros = Micros::from_ms(2);
/// L3: the environment variable in which a guard tells its guest how often it wants a tick, in
/// milliseconds.
pub const TICK_VARIABLE: &str = "DIFATO_TICK_MS";

/// U1: how long a server is out before the others end the term for it.
pub const OUT_FOR: Micros = Micros::from_ms(10_000);
/// U1: the first `R`, the age from which such a term ends.
pub(crate) const REJOIN_AGE: Micros = Micros::from_ms(30_000);
/// U1: `R` doubles up to this.
pub const REJOIN_AGE_CAP: Micros = Micros::from_ms(600_000);
/// U1: `R` starts again after this time without such a term.
pub(crate) const REJOIN_FORGOTTEN: Micros = Micros::from_ms(3_600_000);
/// U2: how often the wait for an opening doubles, at most.
pub(crate) const OPENING_DOUBLINGS: u32 = 6;
/// U3: the stable checkpoints after which a full window no longer excuses a request.
pub(crate) const EXCUSED_CHECKPOINTS: usize = 4;
/// U3: that number doubles up to this.
pub(crate) const EXCUSED_CHECKPOINTS_CAP: usize = 256;
/// U3: the checkpoints whose times are kept. More become stable while a request's timer runs.
pub(crate) const STABLE_TIMES_KEPT: usize = 4 * EXCUSED_CHECKPOINTS_CAP;
/// U4: the longest time between two beats.
pub(crate) const BEAT_EVERY: Micros = Micros::from_ms(10_000);
/// U4: the body of a beat is shorter than this.
pub(crate) const BEAT_BYTES: u64 = 64;
/// U5: how often a guest that cannot beat raises its wait word.
pub(crate) const WAIT_WORD_EVERY: Micros = Micros::from_ms(1_000);
/// U6: the wait word in a new file, and of a guest that has let go of its files.
pub const WAIT_OFF: u64 = 0;
/// U7: the wait word of a guest that has exited because of its state.
pub const WAIT_BAD_STATE: u64 = 2;
/// U7: the shortest period of the state's digests, by the batches' time stamps.
pub(crate) const DIGEST_EVERY: Micros = Micros::from_ms(20_000);
/// U7: digests are at least this many times as far apart as one takes.
pub(crate) const DIGEST_PAUSE_FACTOR: u64 = 100;
/// U7: the digests that are kept of each server.
pub(crate) const DIGESTS_KEPT: usize = 4;
/// U17: how long another guest's digest counts (U7), and its lie as the source of a snapshot. Both
/// end before that guest's tickets do.
pub(crate) const GUEST_REMEMBERED: Micros = Micros::from_ms(60_000);
const _: () = assert!(GUEST_REMEMBERED.0 < TICKET_LIFETIME.0);
/// U17: how long a guest with an open claim in its stream stays in a term.
pub(crate) const OPEN_CLAIM_FOR: Micros = Micros::from_ms(10_000);
/// U8: the shortest time between the starts of two passes over the state.
pub(crate) const SCRUB_EVERY: Micros = Micros::from_ms(60_000);
/// U8: 50 MB a second.
pub(crate) const SCRUB_BYTES_PER_US: u64 = 50;
/// U8: the bytes that are hashed between two requests. The bodies of one part may exceed it.
pub(crate) const SCRUB_STEP_BYTES: usize = 512 << 10;
/// U14: the replaced bytes that snapshots may pin, give or take one request.
pub fn pinned_bytes(capacity: u64) -> u64 {
    (capacity / 4).min(256 << 20)
}
/// U14: a larger snapshot of a restored cluster is dropped before its backlog runs.
pub(crate) const PINNED_BY_BACKLOG: u64 = 8 << 20;
/// U16: a state has shrunk if it has lost one of so many parts.
pub const SHRUNK_PART: u64 = 4;
/// U16: it must also have lost this much.
pub const SHRUNK_BYTES: u64 = 4 << 20;
/// U16: how long a replica then waits for a checkpoint that comes anyway.
pub(crate) const SHRUNK_FOR: Micros = Micros::from_ms(3_000);
/// U16: no younger term ends for this reason, except the first.
pub(crate) const SHRUNK_AGE: Micros = Micros::from_ms(30_000);

/// Q1: the longest payload of a query. A longer read is ordered.
pub(crate) const MAX_QUERY_BYTES: usize = 64 << 10;
/// Q2: every server sends the bytes of a result up to this length.
pub const SHORT_RESULT_BYTES: usize = 1 << 10;
/// Q2: bytes of the answers to queries that a guest holds, give or take one answer.
pub(crate) const QUERY_BYTES_HELD: usize = 32 << 20;
/// Q7: one client gets one of this many shares of the answers and bytes that a guest holds.
pub(crate) const QUERY_SHARES: usize = 4;
/// Q12: so many of the slots of E2 are for vouchers. They come after those for handshakes.
pub(crate) const VOUCHER_SLOTS: usize = shared_registers::ticket::SLOTS / 2;
/// Q2: a guest discards an answer that could not leave for this long.
pub(crate) const QUERY_HELD_FOR: Micros = Micros::from_ms(3_000);
/// The polls that wait in a guest (N4). One client gets one of [`QUERY_SHARES`].
pub(crate) const POLLS_HELD: usize = 256;
/// So many late answers to polls are not taken for a flood.
pub(crate) const POLL_ANSWERS_OWED: u32 = 1024;
/// N5: once `f + 1` servers have answered a poll and differ, the others get this long.
pub(crate) const POLL_STRAGGLER_TIME: Micros = Micros::from_ms(2_000);
/// How long a poll's result may wait for slow disks and links (N4, N5).
pub const LONGEST_POLL: Micros = Micros::from_ms(6_000);
/// U20: queries whose answers a client compares at a time.
pub(crate) const QUERIES_COMPARED: u64 = MAX_IN_FLIGHT as u64;
/// Q3: a query is ordered if its last answer is this much overdue.
pub(crate) const QUERY_GRACE: Micros = Micros::from_ms(20);
/// Q15: queries get more time for this long after a slow request.
pub(crate) const SLOW_ORDER_COUNTS_FOR: Micros = Micros::from_ms(5_000);
/// Q3: long results are overdue only if they travel more slowly than this.
pub(crate) const QUERY_BYTES_PER_US: u64 = 16;
/// Q3: a client pauses its queries if their last answers are this much overdue on average.
pub(crate) const QUERY_LAG: Micros = Micros::from_ms(2);
/// Q3: it also pauses at this debt. A failed query adds 2, and an accepted one pays 1.
pub(crate) const QUERY_DEBT: u32 = 16;
/// Q3: the first pause. It doubles while queries do not work.
pub(crate) const QUERY_PAUSE: Micros = Micros::from_ms(100);
/// Q3: the longest pause.
pub(crate) const QUERY_PAUSE_CAP: Micros = Micros::from_ms(10_000);

/// A plan names this many generations before the one that it replaces. Clients of those can follow.
pub(crate) const EARLIER_GENERATIONS: usize = 63;
/// The largest plan, which has room for the longest names of all servers.
pub const MAX_PLAN_BYTES: usize = 32 << 10;
