//! The history of a run: a list of timed events and a hash of the run. The engine appends events,
//! and the checkers read them. Events are plain data, so tests can build invalid histories.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, ClientId, Micros, OrderId, OrderNumber, Seq, ServerId, Term};
use shared_registers::record::Checkpoint;

use crate::queries::Call;
use crate::service::Observation;

/// An entry of the history.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A client starts a session, its first or after a crash.
    ClientStarted {
        /// The client.
        client: ClientId,
        /// The session's number.
        session: u64,
    },
    /// A client crashed: nobody waits for its unanswered requests any more.
    ClientCrashed {
        /// The client.
        client: ClientId,
    },
    /// A crashed client will restart with its clock set back. Its sessions may then fail to
    /// increase as section 3 requires, so it may give two ids to one message.
    ClockWentBack {
        /// The client.
        client: ClientId,
    },
    /// A correct client's caller submitted a message, to be ordered after its earlier messages.
    Broadcast {
        /// The client.
        client: ClientId,
        /// The caller's id for the message. A client's tickets increase, also across restarts.
        ticket: u64,
        /// The message. Only clients of the coordination service repeat one.
        payload: Vec<u8>,
    },
    /// A correct client put its MACs on this request. One broadcast may lead to several, each in a
    /// later session than the one before.
    Sent {
        /// The request id.
        id: OrderId,
        /// The request's digest.
        digest: Digest,
    },
    /// A server reported a delivery to a correct client. The report may be false.
    ServerReported {
        /// The client.
        client: ClientId,
        /// The reporting server.
        server: ServerId,
        /// The request id.
        id: OrderId,
        /// The order number.
        order: OrderNumber,
        /// The digest of the reply or, in a delivery, of the request.
        digest: Digest,
        /// The time of a delivery; none in a reply.
        time: Option<Micros>,
    },
    /// `f + 1` servers told a correct client that a request was delivered.
    Answered {
        /// The client.
        client: ClientId,
        /// The ticket of the broadcast.
        ticket: u64,
        /// The request id.
        id: OrderId,
        /// The order number.
        order: OrderNumber,
        /// The reply; none if it is kept no longer.
        reply: Option<Vec<u8>>,
    },
    /// `f + 1` servers told a correct client that a request will not be delivered.
    Refused {
        /// The client.
        client: ClientId,
        /// The ticket of the broadcast.
        ticket: u64,
    },
    /// `f + 1` servers reported a later session of a correct client while a request of an earlier
    /// session was unanswered. The client cannot know whether that request was delivered.
    Overtaken {
        /// The client.
        client: ClientId,
        /// The ticket of the broadcast.
        ticket: u64,
    },
    /// A correct client learned that the servers lost answered requests, so the outcome of this
    /// broadcast is unknown. This event also replaces a reply that was lost later.
    Lost {
        /// The client.
        client: ClientId,
        /// The ticket of the broadcast.
        ticket: u64,
    },
    /// A correct client's listener delivered a message.
    ListenerDelivered {
        /// The client.
        client: ClientId,
        /// The order number.
        order: OrderNumber,
        /// The request id.
        id: OrderId,
        /// Delivery time (C2).
        time: Micros,
        /// The message.
        payload: Vec<u8>,
    },
    /// A listener starts or restarts.
    ListenerStarted {
        /// The client.
        client: ClientId,
        /// The first order number that it asks for.
        from: OrderNumber,
    },
    /// A guest starts and has read nothing yet.
    GuestStarted {
        /// The server.
        server: ServerId,
        /// Whether the process follows the protocol.
        correct: bool,
    },
    /// A guest is gone.
    GuestStopped {
        /// The server.
        server: ServerId,
    },
    /// A correct replica committed batches.
    Committed {
        /// The server.
        server: ServerId,
        /// The last committed batch.
        batch: Batch,
        /// The chain value after it.
        chain: Digest,
    },
    /// A correct replica delivered a request.
    Delivered {
        /// The server.
        server: ServerId,
        /// The order number.
        order: OrderNumber,
        /// The request id.
        id: OrderId,
        /// The request's digest.
        digest: Digest,
        /// Delivery time (C2).
        time: Micros,
        /// The message.
        payload: Vec<u8>,
    },
    /// A correct replica that is not the sequencer holds a request that its client sent, and has
    /// not forwarded it.
    KeptBack {
        /// The server.
        server: ServerId,
        /// The request id.
        id: OrderId,
    },
    /// A correct guest discarded frames of its predecessor that the host had not consumed.
    Emptied {
        /// The server.
        server: ServerId,
    },
    /// A correct guest wrote a frame while frames of its predecessor were still in the write file.
    WroteEarly {
        /// The guest's server.
        server: ServerId,
    },
    /// A correct guest sent a reply before its disk had the records for it.
    AnsweredEarly {
        /// The guest's server.
        server: ServerId,
    },
    /// A host agent starts.
    HostStarted {
        /// The host.
        host: ServerId,
        /// It has lost records, or may have, and recovers (R6).
        recovers: bool,
        /// Per stream, how many records its file holds.
        copied: Vec<u64>,
        /// Per stream, how many of them its guest may see.
        exposed: Vec<u64>,
        /// Per stream, the highest term of its CHANGEs among them, as the host has it (R1).
        changes: Vec<Option<Term>>,
    },
    /// A host agent died.
    HostCrashed {
        /// The host.
        host: ServerId,
    },
    /// All machines lost their power at once, with durability `process`: the last seconds may be
    /// lost.
    Blackout,
    /// A guest has concluded something from its own vote, which its host has not admitted yet (P8).
    Foresaw {
        /// The server.
        server: ServerId,
        /// The last record that it has written.
        upto: Seq,
    },
    /// A host has recovered (R6).
    HostRecovered {
        /// The host.
        host: ServerId,
        /// The length of its own stream.
        end: u64,
        /// Whether its copies of the other streams are on disk, where that is required.
        synced: bool,
    },
    /// An operator retired a server whose host is down (R6). The server can return by recovering.
    Retired {
        /// The server.
        server: ServerId,
    },
    /// A host stored one more record. For its own stream, this is an admission (R1).
    Copied {
        /// The host.
        host: ServerId,
        /// The record.
        record: Arc<RecordSeen>,
    },
    /// A host discarded records that it had not exposed (R6).
    Forgot {
        /// The host.
        host: ServerId,
        /// Per stream, how many records are left.
        copied: Vec<u64>,
    },
    /// A host admitted a record from its guest.
    Admitted {
        /// The host.
        host: ServerId,
        /// The record's position in its stream.
        seq: Seq,
        /// What its guest could have seen (R4).
        seen: Vec<u64>,
        /// The record's meaning for readers.
        says: Statement,
    },
    /// A host exposed records to its guest (R4).
    Exposed {
        /// The host.
        host: ServerId,
        /// Per stream, how many its guest may see now.
        upto: Vec<u64>,
    },
    /// A host reports records as synced, so its guest may send replies for them (R9).
    Synced {
        /// The host.
        host: ServerId,
        /// Per stream, how many.
        upto: Vec<u64>,
    },
    /// A host has jumped over records of streams, or begins to (section 6).
    Jumped {
        /// The host.
        host: ServerId,
        /// The writer of the stream.
        writer: ServerId,
        /// The host skips the records that it lacks, up to this position.
        to: u64,
        /// The highest term of the CHANGEs among them, as the host has it (R1).
        change: Option<Term>,
    },
    /// A host has reclaimed records (section 6).
    Reclaimed {
        /// The host.
        host: ServerId,
        /// Per stream, how many it has reclaimed.
        first: Vec<u64>,
    },
    /// A host admitted a record that claims a checkpoint (section 6).
    Claimed {
        /// The host.
        host: ServerId,
        /// The record's position in its stream.
        seq: Seq,
        /// What its guest could have seen (R4).
        seen: Vec<u64>,
        /// What is claimed.
        claim: Checkpoint,
    },
    /// A correct replica has read that a checkpoint is stable.
    Stable {
        /// The server.
        server: ServerId,
        /// The checkpoint.
        checkpoint: Checkpoint,
    },
    /// A correct guest lost its replica, because records that it needs were reclaimed.
    FellBehind {
        /// The server.
        server: ServerId,
    },
    /// A correct guest has caught up, and begins to act (P6).
    GuestActive {
        /// The server.
        server: ServerId,
    },
    /// A correct guest starts from a snapshot, and reads on from its cut.
    Restored {
        /// The server.
        server: ServerId,
        /// The snapshot's checkpoint.
        checkpoint: Checkpoint,
        /// The last order number in the snapshot.
        order: OrderNumber,
        /// The chain value after the checkpoint's batch.
        chain: Digest,
    },
    /// A host detected a fault in a peer. Hosts do not lie, so this must not happen.
    HostFault {
        /// The reporting host.
        host: ServerId,
        /// The peer.
        peer: ServerId,
        /// The error message.
        what: String,
    },
    /// A bounded queue reached a new maximum length, or exceeds its bound.
    Queue {
        /// The server's number, or 1000 plus the client's number.
        owner: u32,
        /// The name of the queue.
        name: &'static str,
        /// How long it is.
        length: u64,
        /// How long it may be.
        bound: u64,
    },
    /// The fault phase ended. The networks are reliable, and faulty servers stay faulty.
    Healed {
        /// The servers that must make progress from now on.
        correct: Vec<ServerId>,
    },
    /// The guards begin to replace their guests in turn.
    TurnsBegin,
    /// Faults resume after a fault-free period.
    FaultsResumed,
    /// Every record that was admitted, at the end of the run.
    Streams(Arc<Streams>),
    /// The run ended.
    Over {
        /// Per server: the records of each stream that its host has, if it is up.
        copied: Vec<Option<Vec<u64>>>,
    },
    /// A correct client of the coordination service did or learned something.
    Observed {
        /// The client.
        client: ClientId,
        /// What it was.
        what: Box<Observation>,
    },
    /// Something happened to a call of a correct client that reads without ordering.
    Called {
        /// The client.
        client: ClientId,
        /// The call's number. A client's numbers increase, also across restarts.
        number: u64,
        /// What it was.
        what: Call,
    },
}

/// The complete streams and the settings needed to read them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Streams {
    /// By server, its records, as hosts encode them.
    pub streams: Vec<Vec<Vec<u8>>>,
    /// `W` (V2).
    pub window: u64,
    /// `K` (section 6).
    pub checkpoint_weight: u64,
    /// The number of clients.
    pub clients: usize,
    /// Largest payload, and reply.
    pub max_payload_bytes: usize,
}

/// A record, as a host's registers hold it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RecordSeen {
    /// The writer of the stream.
    pub writer: ServerId,
    /// The record's position in its stream.
    pub seq: Seq,
    /// The writer that its stamp names (R2).
    pub stamped: ServerId,
    /// What its guest could have seen (R4).
    pub seen: Vec<u64>,
    /// Digest of all its bytes.
    pub digest: Digest,
    /// A summary of the body.
    pub said: BodySummary,
}

/// A record's body, reduced to what the register and integrity checks need.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum BodySummary {
    /// A batch of requests, each with its digest; none in an empty opening.
    Propose(Vec<(OrderId, Digest)>),
    /// A vote, a checkpoint or both.
    Accept,
    /// The writer leaves this term.
    Change(Term),
    /// Not a body that may be in a stream.
    Malformed,
}

/// A record's meaning for readers: a proposal, a vote or a CHANGE.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Statement {
    /// A batch, or an empty opening.
    Propose {
        /// The term.
        term: Term,
        /// Its number; 0 without requests.
        batch: Batch,
        /// It cites CHANGEs.
        opens: bool,
        /// The digest of its requests' digests, as the chain takes it.
        content: Digest,
    },
    /// A vote.
    Vote {
        /// The term.
        term: Term,
        /// The vote covers all batches up to this one.
        upto: Batch,
        /// The chain value there.
        chain: Digest,
    },
    /// The writer leaves this term.
    Change(Term),
    /// A vote that carries its batch (Y4).
    Echo {
        /// The term.
        term: Term,
        /// The batch's number.
        batch: Batch,
        /// As in a proposal.
        content: Digest,
    },
    /// Nothing that counts.
    Nothing,
}

/// The maximum length so far of each bounded queue.
#[derive(Clone, Debug, Default)]
pub struct HighWaterMarks(BTreeMap<&'static str, u64>);

impl HighWaterMarks {
    /// Records the current length of a queue. Returns an event if the length is a new maximum or
    /// exceeds the bound. A bound may shrink between calls.
    pub fn update(
        &mut self,
        owner: u32,
        (name, length, bound): (&'static str, usize, usize),
    ) -> Option<Event> {
        if length == 0 {
            return None;
        }
        let (length, bound) = (length as u64, bound as u64);
        let longest = self.0.entry(name).or_default();
        let news = length > *longest || length > bound;
        *longest = length.max(*longest);
        news.then_some(Event::Queue { owner, name, length, bound })
    }
}

/// All events of a run, in their order, and the hash of everything that happened in it.
pub struct History {
    events: Vec<(Micros, Event)>,
    hash: DefaultHasher,
    verbose: bool,
}

impl History {
    /// Creates an empty history. With `verbose`, each event is printed when it is added.
    pub fn new(verbose: bool) -> History {
        History { events: Vec::new(), hash: DefaultHasher::new(), verbose }
    }

    /// Appends an event at simulation time `at`.
    pub fn push(&mut self, at: Micros, event: Event) {
        if self.verbose && !matches!(event, Event::Streams(_)) {
            println!("{:>12} {event:?}", at.0);
        }
        (at, &event).hash(&mut self.hash);
        self.events.push((at, event));
    }

    /// Adds a value to the hash only. No checker needs it, but two runs of a seed must agree on it.
    pub fn trace(&mut self, what: impl Hash) {
        what.hash(&mut self.hash);
    }

    /// All events.
    pub fn events(&self) -> &[(Micros, Event)] {
        &self.events
    }

    /// The hash of the run. Two runs of one seed have the same hash.
    pub fn hash(&self) -> u64 {
        self.hash.finish()
    }
}
