//! The complete logic of a guest, without I/O.
//!
//! A [`Guest`] has one entry, [`Guest::step`]: the time and an [`Event`] go in, and [`Action`]s
//! come out. All its other methods are queries, such as [`Guest::next_deadline`].
//!
//! | party | what goes in | what comes out |
//! |---|---|---|
//! | streams | records, reclaimed records, the end of a read | move the cursors |
//! | host | drop notices, hints, room in the ring, sync state | write this record, sync the disk |
//! | write file | a frame was written, or found no room | |
//! | clients | messages, connections, room on a connection | replies, deliveries, news |
//! | other guests | forwarded requests, fetches, snapshot pieces | the same |
//! | store | a snapshot is stored or loaded | store, load or delete a snapshot |
//! | operator | | notes for the log |
//!
//! Production, simulator, fuzzer and tests each supply a *driver*, which owns the network, the
//! clock and the snapshot store. They share the [`port`], which runs the guest's turn and moves
//! events and actions between the guest and its [`registers`]. No other module touches those.
//!
//! # Where each rule is
//!
//! `docs/internals/protocol.md` defines the rules. Paths are relative to `protocol/src`. The host
//! enforces R1 to R9; the table shows only the guest's part in them.
//!
//! | rule | subject | module |
//! |---|---|---|
//! | R1 | rewrite dropped frames | `guest/acting`, `replica/frames` |
//! | R6 | only read while the host recovers | `guest/acting`, `guest/answers` |
//! | R7 | keep room in the ring | `replica/room`, `replica/sequencing` |
//! | R8 | use hints about other hosts | `guest/acting`, `replica/suspicion` |
//! | R9 | hold answers until the disk sync | `guest/held` |
//! | Y4-Y9 | save syncs with marked votes | `reader/marked`, `replica/marks` |
//! | V0 | read in causal order | `guest/reading`, `reader` |
//! | V1-V3, B1, C1 | validate records, commit batches | `reader` |
//! | C2 | deliver each request once | `ledger` |
//! | P1 | take and propose requests | `guest/answers`, `replica/intake`, `replica/sequencing` |
//! | P2 | vote | [`replica`] |
//! | P3 | suspect the sequencer | `replica/suspicion` |
//! | P4 | change the term | `replica`, `replica/sequencing` |
//! | P5 | execute and reply | `replica/reading`, `replica/answers`, `guest/subscriptions` |
//! | P6 | restart | `guest/reading`, `guest/catch_up` |
//! | P7 | detect a slow sequencer | `replica/pace` |
//! | P8 | count the own vote early | `guest/acting`, `replica/frames` |
//! | L2 | advance the lease clock | `replica/reading` |
//! | L3 | tick while idle | `replica/ticks` |
//! | U1-U3 | end a useless term | `replica/repair/rejoining`, `replica/suspicion` |
//! | U4, U5 | show that the guest lives | `replica/repair/beats`, `guest/acting` |
//! | U7, U8 | check the state | `replica/repair/digests`, `replica/repair/scrubbing` |
//! | U14, U16 | spare memory and disk | `replica/checkpoints/pins`, `replica/repair/shrinking` |
//! | U17 | end what earlier guests have claimed | `replica/repair/open_claims` |
//! | N1 | send news | `replica/news`, `guest/answers` |
//! | N3 | keep the order private | `guest/answers` |
//! | N4 | hold polls | `guest/polls` |
//! | Q2, Q4 | answer queries | `guest/queries`, `replica/answers` |
//! | S16 | forget and erase old data | `replica/erasing` |
//! | G3, G4 | end the generation | `replica/sealing`, `guest/claims` |
//! | section 6 | checkpoints | `replica/checkpoints`, `guest/claims`, `reader/start`, `snapshot` |
//! | section 6 | state transfer | `guest/catch_up`, `guest/wanted`, `transfer` |
//! | section 7 | probation, signatures | `replica/probation`, `signing` |
//!
//! In addition, `frames` queues frames while the write file is full, `pulse` detects a stalled
//! host, and `status` builds the status report.

mod acting;
mod answers;
mod catch_up;
mod claims;
mod events;
mod frames;
mod held;
mod invariants;
mod polls;
pub mod port;
mod pulse;
mod queries;
mod reading;
pub mod registers;
mod status;
mod subscriptions;
mod wanted;

use std::collections::BTreeSet;

use shared_registers::ids::{Batch, ClientId, Micros, ServerId, Term};
use shared_registers::limits::RegisterLimits;
use shared_registers::words::News;

use crate::application::Application;
use crate::replica::{self, Replica, TickSettings};
use crate::signing::Verifier;
use crate::transfer::Progress;
use catch_up::CatchUp;
use claims::PendingClaims;
pub use events::{Action, Command, Event, Note, Receipt};
use frames::Frames;
use held::HeldAnswers;
use polls::Polls;
use pulse::Pulse;
use queries::QueryAnswers;
pub use reading::{NotRestored, Read};
use subscriptions::Subscriptions;

/// Identifies an incoming connection.
pub type Connection = u64;

/// Creates a new application instance for each replica.
pub type Applications<'a> = Box<dyn FnMut() -> Box<dyn Application> + 'a>;

/// The settings of a [`Guest`].
#[derive(Clone)]
pub struct Config {
    /// The settings of the replica.
    pub replica: replica::Config,
    /// Verifies clients' signatures.
    pub verifier: Verifier,
    /// The interval at which the host updates its hints.
    pub exchange: Micros,
    /// The time-out for a snapshot source. After a time-out, other sources are used for the same
    /// length of time.
    pub silence: Micros,
    /// Records per call of [`port::Port::read`]. The last pass over the streams may exceed it.
    pub records_at_once: usize,
    /// Whether the guest has a snapshot store. Without one (in tests) it claims checkpoints at
    /// once.
    pub stores: bool,
}

/// What a guest counts, besides what its replica does.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counters {
    /// Direct or forwarded requests with an invalid signature.
    pub orders_forged: u64,
    /// Forwarded signed requests that were already held or delivered.
    pub forwards_known: u64,
    /// Requests and reply fetches that arrived while this guest was catching up.
    pub not_at_work: u64,
    /// Subscriptions and delivery fetches that were refused because the order is private.
    pub subscriptions_refused: u64,
    /// Times that records to be read were reclaimed.
    pub times_behind: u64,
    /// Snapshots that this guest restored.
    pub snapshots_restored: u64,
    /// Bytes of snapshots that were fetched.
    pub snapshot_bytes_fetched: u64,
    /// Answers of other guests that were not what was asked for.
    pub snapshot_lies: u64,
    /// Frames written for the host.
    pub frames_written: u64,
    /// Frames given up because too many waited for the host; they are written again.
    pub frames_given_up: u64,
}

/// The guest's phase (P6).
enum Core {
    /// The guest has a replica. It acts (`active`) once the host has consumed all frames of an
    /// earlier guest and all exposed records are read. Its own stream shows what it did before.
    Replica { replica: Box<Replica>, active: bool },
    /// Records that it needs are reclaimed, and it has no replica until it has a snapshot.
    CatchingUp(Box<CatchUp>),
}

/// A guest.
pub struct Guest<'a> {
    config: Config,
    limits: RegisterLimits,
    application: Applications<'a>,
    core: Core,
    /// R6: the host is recovering, so the guest may read but not write.
    reads_only: bool,
    /// There may be more to read.
    unread: bool,
    frames: Frames,
    held: HeldAnswers,
    polls: Polls,
    queries: QueryAnswers,
    claims: PendingClaims,
    subscriptions: Subscriptions,
    order_is_public: bool,
    has_news_by_lane: bool,
    /// The clients that have a connection. A replica learns of them when it may act.
    connected: BTreeSet<ClientId>,
    pulse: Pulse,
    /// The port reads the hints into this, which saves an allocation in each turn.
    hints: Vec<registers::HostHint>,
    ticks: TickSettings,
    /// U5: when the guest last decided whether to raise its wait word.
    wait_checked: Option<Micros>,
    replays_cautiously: bool,
    counters: Counters,
    /// The checkpoint of the last [`Action::Settle`].
    settled: Option<(Term, Batch)>,
    settling: Option<Settling>,
}

/// A pending [`Action::Settle`], and the record count per stream that must be synced first.
type Settling = ((Term, Batch), Box<[u64]>);

impl<'a> Guest<'a> {
    /// Creates a guest for registers with these limits. `reads_only` says that the host is
    /// recovering. The driver must replace the guest when a recovery begins or ends (R6).
    pub fn new(
        config: Config,
        mut application: Applications<'a>,
        limits: RegisterLimits,
        reads_only: bool,
    ) -> Guest<'a> {
        let first = application();
        let (order_is_public, has_news_by_lane) =
            (first.order_is_public(), first.has_news_by_lane());
        let replica = Replica::new(config.replica.clone(), first);
        Guest {
            core: Core::reading(replica, &config),
            limits,
            config,
            application,
            reads_only,
            unread: true,
            frames: Frames::default(),
            held: HeldAnswers::default(),
            polls: Polls::default(),
            queries: QueryAnswers::default(),
            claims: PendingClaims::default(),
            subscriptions: Subscriptions::default(),
            order_is_public,
            has_news_by_lane,
            connected: BTreeSet::new(),
            pulse: Pulse::default(),
            hints: Vec::new(),
            ticks: TickSettings::default(),
            wait_checked: None,
            replays_cautiously: false,
            counters: Counters::default(),
            settled: None,
            settling: None,
        }
    }

    /// L3: lets an idle cluster write records this often, so that guards see which guests work.
    pub fn tick_every(&mut self, period: Option<Micros>) {
        self.ticks.for_guard = period;
    }

    /// Makes this guest propose no ticks, for the simulator's compromised guests.
    pub fn withhold_ticks(&mut self) {
        self.ticks.are_withheld = true;
    }

    /// U14: lets no snapshot pin memory while old records are replayed. Call this if earlier guests
    /// have ended in a request, since a single one may replace much of the state.
    pub fn replay_cautiously(&mut self) {
        self.replays_cautiously = true;
        if let Core::Replica { replica, .. } = &mut self.core {
            replica.replay_cautiously();
        }
    }

    /// Flips a bit of the state, for the simulator to test U8.
    #[cfg(feature = "canaries")]
    pub fn damage_memory(&mut self) {
        self.core.active_replica().expect("the guest is active").damage_memory();
    }

    /// Handles an event and appends actions to `out`, in execution order. `out` must hold all
    /// pending actions, because this call removes those that became obsolete.
    pub fn step(&mut self, now: Micros, event: Event<'_>, out: &mut Vec<Action>) {
        self.handle(now, event, out);
    }

    /// [`Self::step`], which also says what became of a request in the event.
    fn handle(&mut self, now: Micros, event: Event<'_>, out: &mut Vec<Action>) -> Receipt {
        let (from, mut receipt) = (out.len(), Receipt::Other);
        match event {
            Event::Client(on, client, message) => {
                receipt = self.on_client(now, (on, client), message, out);
            }
            Event::Guest(on, server, message) => {
                receipt = self.on_guest(now, (on, server), message, out);
            }
            Event::Closed(on) => self.subscriptions.remove(on),
            Event::Connected(client) => self.on_connected(client),
            Event::Disconnected(client) => self.on_disconnected(client),
            Event::Clients(standings) => self.set_clients(now, standings),
            Event::NewsDropped(client) => {
                if let Some(replica) = self.core.active_replica() {
                    replica.repeat_news(client);
                }
            }
            Event::Answer(source, answer) => {
                if let Core::CatchingUp(catch_up) = &mut self.core {
                    catch_up.on_answer(now, source, answer, &mut self.counters);
                }
            }
            Event::SourceLost(source) => {
                if let Core::CatchingUp(catch_up) = &mut self.core {
                    catch_up.on_lost(now, source);
                }
            }
            Event::Stored(checkpoint) => self.on_stored(checkpoint),
            Event::Loaded(digest, bytes) => {
                if let Core::CatchingUp(catch_up) = &mut self.core {
                    catch_up.on_loaded(digest, bytes, out);
                }
            }
            Event::Record(record) => self.on_record(now, record, out),
            Event::Reclaimed(writer) => self.on_reclaimed(writer, out),
            Event::Exhausted => {
                if let Core::CatchingUp(catch_up) = &mut self.core {
                    catch_up.wanted.count_lowest();
                }
            }
            Event::Read { read, drained } => self.on_read(read, drained, out),
            Event::Scanned { more, reclaimed } => self.on_scanned(now, more, reclaimed, out),
            Event::Dropped(notice) => self.on_dropped(now, notice, out),
            Event::Hints(hints) => self.on_hints(now, hints, out),
            Event::Room(free) => self.on_room(free),
            Event::Idle => self.on_idle(now, out),
            Event::MaySync => self.request_syncs(now, out),
            Event::Written(seq) => self.frames.on_written(seq, &mut self.counters),
            Event::Unwritten(seq, body) => self.frames.keep(seq, body, &mut self.counters),
            Event::Rung { votes_count } => self.count_written(now, votes_count, out),
            // R9: these two produce only answers that need not wait for the disk.
            Event::Synced { counts, answers_wait } => {
                self.held.on_synced(counts, answers_wait);
                self.held.release_synced(self.config.replica.me, self.core.replica(), out);
                return receipt;
            }
            Event::Writable(on, max_bytes) => {
                self.on_writable(on, max_bytes, out);
                return receipt;
            }
        }
        if let Some(replica) = self.core.replica() {
            self.held.hold_unsynced(replica, out, from);
        }
        receipt
    }

    /// See [`Application::has_news_by_lane`].
    pub fn has_news_by_lane(&self) -> bool {
        self.has_news_by_lane
    }

    /// The replica; `None` while the guest needs a snapshot.
    pub fn replica(&self) -> Option<&Replica> {
        self.core.replica()
    }

    /// Whether the guest has read all exposed records, and so may act (P6).
    pub fn is_active(&self) -> bool {
        matches!(self.core, Core::Replica { active: true, .. })
    }

    /// R6: whether the host is recovering, so that the guest may read but not write.
    pub fn reads_only(&self) -> bool {
        self.reads_only
    }

    /// The progress and last source of the snapshot transfer, if there is one.
    pub fn transfer(&self) -> Option<(Progress, Option<ServerId>)> {
        match &self.core {
            Core::CatchingUp(catch_up) => catch_up.progress(),
            Core::Replica { .. } => None,
        }
    }

    /// The manifest of the snapshot that is being fetched, once it is there.
    pub fn fetched_manifest(&self) -> Option<&[u8]> {
        match &self.core {
            Core::CatchingUp(catch_up) => catch_up.manifest(),
            Core::Replica { .. } => None,
        }
    }

    /// See [`Application::order_is_public`].
    pub fn order_is_public(&self) -> bool {
        self.order_is_public
    }

    /// The checkpoint before which the store was last told to delete its snapshots.
    pub fn settled(&self) -> Option<(Term, Batch)> {
        self.settled
    }

    /// The guest's counters.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Each subscriber's remaining credit, in messages and bytes.
    pub fn credits(&self) -> impl Iterator<Item = (u64, i64)> + '_ {
        self.subscriptions.credits()
    }

    /// The events for which the host should ring the doorbell. A guest that is catching up wants
    /// all.
    pub fn wanted(&self) -> News {
        match &self.core {
            Core::Replica { replica, .. } if replica.is_paused() => News::ELSE,
            Core::Replica { replica, active: true } if self.frames.is_empty() => {
                let mut wanted = replica.wanted();
                if replica.expects_sync() && !self.held.covers(replica.reader().taken().0) {
                    wanted |= News::of(self.config.replica.me);
                }
                wanted
            }
            Core::Replica { .. } | Core::CatchingUp(_) => News::ALL,
        }
    }

    /// When the next [`Event::Idle`] is due. A replica that may not act yet has no deadline.
    pub fn next_deadline(&self) -> Option<Micros> {
        match &self.core {
            Core::Replica { replica, .. } if replica.is_paused() => None,
            Core::Replica { replica, active: true } => {
                let (news, sync) = (replica.news_deadline(), self.held.next_deadline());
                // R6: a replica that may not act would leave its deadline in the past.
                let act = replica.next_deadline().filter(|_| !self.reads_only);
                [act, news, sync].into_iter().flatten().min()
            }
            Core::Replica { .. } => None,
            Core::CatchingUp(catch_up) => catch_up.wanted.next_deadline(),
        }
    }
}

impl Core {
    /// A replica that reads, and does not act yet.
    fn reading(mut replica: Replica, config: &Config) -> Core {
        replica.set_admin_key(config.verifier.admin_key);
        if config.stores {
            replica.claim_after_store();
        }
        Core::Replica { replica: Box::new(replica), active: false }
    }

    fn replica(&self) -> Option<&Replica> {
        match self {
            Core::Replica { replica, .. } => Some(replica),
            Core::CatchingUp(_) => None,
        }
    }

    fn active_replica(&mut self) -> Option<&mut Replica> {
        match self {
            Core::Replica { replica, active: true } => Some(replica),
            Core::Replica { .. } | Core::CatchingUp(_) => None,
        }
    }
}
