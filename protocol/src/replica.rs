//! The replica: the state machine with which one server takes part in ordering requests.
//!
//! A cluster has `2f + 1` servers. Each is a trusted *host* and an untrusted *guest*, which runs a
//! replica. A guest appends *records* to its own *stream*, a log that the hosts copy to all
//! servers. A guest can therefore neither tell two stories nor withdraw a record, and that is why
//! `f + 1` votes are enough although `f` guests may lie. There are four kinds of record:
//!
//! * PROPOSE: the *sequencer* proposes a batch of requests. The other servers are *followers*.
//! * ACCEPT: a server votes for batches, *claims* that it has stored a checkpoint, or both.
//! * CHANGE: a server leaves a *term*, the time under one sequencer. `f + 1` of them end the term.
//! * ECHO: a follower's vote that holds a copy of the proposal. The paper has only the first three.
//!   An ECHO stands in for an ACCEPT, so that all disks can sync a batch at the same time (Y4).
//!
//! What must always hold:
//!
//! * A replica neither proposes nor votes in a term that it has left (V1, P4).
//! * It enters a term only after `f + 1` CHANGEs, so liars alone cannot depose a sequencer (P4).
//! * It needs no memory beyond the streams and snapshots, so a new guest can replace it (P6).
//!
//! [`Replica::step`] does no I/O, so that the simulator runs the same code as a server. It returns
//! [`Action`]s instead, and `now` may come from any monotonic clock. Records are written only on
//! [`Input::Idle`], so that one record covers all the input that was ready.
//!
//! This file votes (P2) and follows term changes (P4). Labels such as P2 name rules of the
//! specification, `docs/internals/protocol.md`.
//!
//! | module | purpose | rules |
//! |---|---|---|
//! | `intake` | holds and forwards incoming requests | P1, P3, P5 |
//! | `answers` | sends replies, `STALE` and news, and executes queries | P1, P5, Q4 |
//! | `news` | decides when a client gets `NEWS` | N1 |
//! | `clients` | follows added, revoked and rotated clients | K3, K4 |
//! | `lanes` | executes `OPEN`, `KEEP` and `CLOSE`, and answers for lanes | M1 to M7 |
//! | `sealing` | ends the generation | G3 |
//! | `probation` | decides which clients must sign | section 7 |
//! | `reading` | reads records and executes deliveries | V0, C2, P5, L2 |
//! | `checkpoints` | takes snapshots, claims and prunes | section 6, U14 |
//! | `frames` | tracks frames in flight and handles drops | R1, P8 |
//! | `marks` | saves syncs with marked votes | Y1 to Y9 |
//! | `sequencing` | builds batches and openings | P1, P4 |
//! | `heavy` | lets light requests pass heavy ones | P1, P7 |
//! | `room` | reserves space in the own ring | R7 |
//! | `suspicion` | decides when to write a CHANGE | P3, P4, U2 |
//! | `lag` | measures the delay of disks and links | P9 |
//! | `pace` | detects a slow sequencer | P7 |
//! | `padding` | notices a sequencer that fills the window with skipped requests | P7 |
//! | `ticks` | proposes ticks while nothing else happens | L3 |
//! | `window_excuse` | limits what a full window excuses | U3 |
//! | `work_excuse` | excuses the time of heavy requests | P3 |
//! | `repair` | beats, checks the state, and ends a term to mend something | U1 to U8, U16 to U18 |
//! | `queues` | reports the sizes of collections | |
//! | `invariants` | lists what always holds, for tests | |

mod answers;
mod checkpoints;
mod clients;
mod erasing;
mod frames;
mod heavy;
mod intake;
mod invariants;
mod lag;
mod lanes;
mod marks;
mod news;
mod pace;
mod padding;
mod probation;
mod queues;
mod reading;
mod repair;
mod room;
mod sealing;
mod sequencing;
mod suspicion;
mod ticks;
mod window_excuse;
mod work_excuse;

use std::sync::Arc;

use shared_registers::crypto::{ClusterId, PublicKey};
use shared_registers::ids::{Batch, Micros, OrderId, OrderNumber, ServerId, Term};
use shared_registers::limits::RegisterLimits;
use shared_registers::record::{Accept, Body, Change, Reason, Record, Stamp, Vote};
use shared_registers::words::News;

use crate::application::{Application, Footprint};
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::counters::ReplicaCounters;
use crate::guest::Action;
use crate::guest::registers::{DropNotice, HostHint};
use crate::history::History;
use crate::ledger::Ledger;
use crate::messages::{self, Status, ToClient};
use crate::pool::Pool;
use crate::reader::Reader;
use crate::roster::slots::Standing;
use crate::signing::CheckedOrder;
use checkpoints::Checkpoints;
use frames::{FrameSummary, Frames};
use heavy::HeavyTurns;
pub(crate) use marks::HostMarks;
use marks::Marks;
use pace::Pace;
use padding::Padding;
use probation::Probation;
pub use queues::Queue;
use repair::Repair;
use room::Room;
use sequencing::Sequencing;
use suspicion::Suspicion;
pub(crate) use ticks::TickSettings;

/// The settings of the replica.
#[derive(Clone, Debug)]
pub struct Config {
    /// The id of this server.
    pub me: ServerId,
    /// How many servers there are: `2f + 1`.
    pub n: usize,
    /// How many clients the cluster was created with.
    pub clients: u32,
    /// The cluster's id. Digests include it, so that they are valid in no other cluster.
    pub cluster: ClusterId,
    /// Largest payload of a request, and largest reply.
    pub max_payload_bytes: usize,
    /// `W`: how many batches a sequencer may propose beyond the last one that its term's votes have
    /// committed (V2). This is not the checkpoint window of [`Replica::window`].
    pub window: u64,
    /// `K`: weight of requests from one checkpoint to the next (section 6): see
    /// [`checkpoint_weight`](shared_registers::limits::RegisterLimits::checkpoint_weight).
    pub checkpoint_weight: u64,
    /// A batch takes no further request once its payloads are past this many bytes: see
    /// [`soft_batch_bytes`](shared_registers::limits::RegisterLimits::soft_batch_bytes).
    pub soft_batch_bytes: usize,
    /// Most requests of a batch that this replica proposes: as many as a record holds
    /// ([`MAX_ORDERS_PER_BATCH`](shared_registers::limits::MAX_ORDERS_PER_BATCH)), or fewer where
    /// rings are so small that such a batch would take most of one (R7).
    pub orders_per_batch: usize,
    /// The initial `T_change`: how long a replica waits before it suspects the sequencer (P3).
    pub change: Micros,
    /// The upper limit for `T_change` as it doubles.
    pub change_cap: Micros,
    /// How long the link to a host must be broken for it to count as down.
    pub host_down: Micros,
    /// Whether clients sign all their requests (section 7).
    pub signatures: bool,
    /// The most delivered requests that are kept for listeners.
    pub retain_messages: usize,
    /// The most payload bytes that are kept for listeners.
    pub retain_bytes: usize,
}

/// An input to [`Replica::step`].
pub enum Input<'a> {
    /// A request from its authenticated client.
    Order(CheckedOrder),
    /// An authenticated [`ToServer::FetchReply`](crate::messages::ToServer::FetchReply).
    FetchReply(OrderId),
    /// An authenticated [`ToServer::Sent`](crate::messages::ToServer::Sent), with the request's
    /// age.
    Sent(OrderId, Micros),
    /// A request that another guest forwards.
    Forward(ServerId, CheckedOrder),
    /// A stream's next record, for which [`Replica::can_read`] must hold.
    Record(Record<'a>),
    /// The host refused a frame of this replica, and dropped all later ones with it (R1).
    Dropped(DropNotice),
    /// The state of the own host's link to each host (R8).
    Hints(&'a [HostHint]),
    /// Lets the replica act: no more input is ready, or [`Replica::next_deadline`] has passed.
    Idle,
}

/// What is known of a delivery.
#[derive(Debug)]
pub enum Lookup {
    /// No request has this order number yet.
    Future,
    /// The request was delivered, but is no longer kept.
    TooOld {
        /// The oldest available order number.
        first: OrderNumber,
    },
    /// The delivery.
    Found(ToClient),
}

/// Why a replica's state cannot be trusted any more. Its guest must be replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StateFault {
    /// `f + 1` servers agree on another state after this batch (U7).
    #[error("this guest's state differs from that of the other servers after batch {0}")]
    Differs(Batch),
    /// A part of the state in memory no longer matches its digest (U8).
    #[error("a part of this guest's state was damaged in memory")]
    Damaged,
}

/// One server's state in the protocol. Drive it with [`Replica::step`].
pub struct Replica {
    config: Config,
    /// Works out from the streams which proposals and votes count, and what is committed.
    reader: Reader,
    /// Each client's last delivered request and kept replies, so that nothing is executed twice.
    ledger: Ledger,
    /// The latest delivered requests, for listeners.
    history: History,
    /// The requests that have arrived and are not delivered yet.
    pool: Pool,
    /// What the hosts know of each client's key, by client id. Empty until a client is changed.
    standings: Arc<[Standing]>,
    admin_key: Option<PublicKey>,
    application: Box<dyn Application>,
    frames: Frames,
    sequencing: Sequencing,
    heavy_turns: HeavyTurns,
    suspicion: Suspicion,
    probation: Probation,
    pace: Pace,
    padding: Padding,
    ticks: ticks::Ticks,
    repair: Repair,
    /// The half-executed batch, while execution waits for the snapshot store (U14).
    paused: Option<reading::Running>,
    /// Whether the guest has replayed the records that were there at its start (P6).
    has_started: bool,
    marks: Marks,
    news: news::NewsSchedule,
    unasked: answers::UnaskedBudget,
    checkpoints: Checkpoints,
    room: Room,
    /// The current term: the highest one for which `f + 1` servers have left the term before.
    term: Term,
    /// The term that this replica gives up because, at its start, it was the sequencer and another
    /// server had left already (P6).
    deserted: Option<Term>,
    /// The last term left and the reason, until `take_left` returns them.
    left: Option<(Term, Reason)>,
    /// When the last batch was executed.
    executed_at: Micros,
    erasures: erasing::Erasures,
    /// The counts of events. [`Replica::status`] fills in the other fields, in a copy.
    counters: ReplicaCounters,
}

impl Replica {
    /// A replica that has read nothing. A restarted one reads its own stream like all others (P6).
    pub fn new(config: Config, application: Box<dyn Application>) -> Replica {
        let ledger = Ledger::new(config.clients);
        Replica::with_ledger(config, application, ledger)
    }

    fn with_ledger(config: Config, application: Box<dyn Application>, ledger: Ledger) -> Replica {
        let ledger = ledger.in_cluster(&config.cluster);
        let mut pool = Pool::new(config.clients, config.n);
        if ledger.shares_keys() {
            pool.share_keys();
        }
        Replica {
            reader: Reader::new(config.cluster, config.n, config.window, config.checkpoint_weight),
            ledger,
            history: History::new(config.retain_messages, config.retain_bytes),
            pool,
            standings: Arc::default(),
            admin_key: None,
            application,
            frames: Frames::default(),
            sequencing: Sequencing::default(),
            heavy_turns: HeavyTurns::default(),
            suspicion: Suspicion::new(&config),
            probation: Probation::new(&config),
            pace: Pace::new(&config),
            padding: Padding::new(&config),
            ticks: ticks::Ticks::default(),
            repair: Repair::new(&config),
            paused: None,
            has_started: false,
            marks: Marks::default(),
            news: news::NewsSchedule::default(),
            unasked: answers::UnaskedBudget::new(config.clients),
            checkpoints: Checkpoints::default(),
            room: Room::new(&config),
            term: Term(0),
            deserted: None,
            left: None,
            executed_at: Micros(0),
            erasures: erasing::Erasures::default(),
            counters: ReplicaCounters::default(),
            config,
        }
    }

    /// Handles an input and appends the actions to `out`, in execution order.
    pub fn step(&mut self, now: Micros, input: Input<'_>, out: &mut Vec<Action>) {
        self.repair.on_time(now);
        match input {
            Input::Order(order) => _ = self.on_order(now, order, out),
            Input::FetchReply(id) => self.on_fetch_reply(id, out),
            // The client may have waited for its own heavy requests. That is not the sequencer's
            // fault, so the report is ignored (P7).
            Input::Sent(id, ago) if self.heavy_turns.explains_wait(id.client, now, ago) => {}
            Input::Sent(id, ago) => self.on_sent(now, id, ago),
            Input::Forward(server, order) => self.on_forward(now, server, order.into_inner(), out),
            Input::Record(record) => self.on_record(now, &record, out),
            Input::Dropped(notice) => self.on_drop(now, &notice, out),
            Input::Hints(hints) => self.suspicion.on_hints(now, hints),
            Input::Idle => self.act(now, out),
        }
    }

    /// Called once the guest has read all records that were there at its start (P6).
    pub(crate) fn on_start(&mut self) {
        self.has_started = true;
        self.marks.on_start(&self.reader);
        // A follower may have been the only one to suspect this sequencer while it restarted. That
        // follower cannot vote until the term ends, so the sequencer ends it (P6).
        let is_deserted = self.is_sequencer() && self.some_server_has_left();
        self.deserted = (is_deserted && !broken(Canary::P6Stays)).then_some(self.term);
    }

    /// Sets the free bytes in the own ring. Call this before [`Input::Idle`]. If it is never
    /// called, the replica assumes that there is room.
    pub(crate) fn on_room(&mut self, free: u64, limits: &RegisterLimits) {
        self.room.set_own(free, limits, &self.config);
    }

    /// Sets the free bytes in the fullest ring of any server.
    pub(crate) fn on_least_room(&mut self, free: u64) {
        self.room.set_least(free);
    }

    /// Updates what the host says about marked votes, which hold their whole batch. `read` gets the
    /// sequencer's id. Returns whether the guest has yet to allow such votes (Y9).
    pub(crate) fn on_host_marks(&mut self, read: impl FnOnce(ServerId) -> HostMarks) -> bool {
        self.marks.host = read(self.term.sequencer(self.config.n));
        !self.marks.host.are_on && self.application.allows_marks()
    }

    pub(crate) fn marks(&self) -> &Marks {
        &self.marks
    }

    /// Whether the host will sync anyway, for a frame in flight. A request for another sync could
    /// reach the host after that one, and delay the next write (Y7).
    pub(crate) fn expects_sync(&self) -> bool {
        self.marks.host_marks_votes() && self.frames.in_flight() > 0
    }

    /// Whether a record may be passed in now (V0). If not, other streams must be read first.
    pub fn can_read(&self, stamp: &Stamp) -> bool {
        !self.is_paused() && self.reader.can_read(stamp)
    }

    /// Writes whatever is due, now that all available input has been read.
    fn act(&mut self, now: Micros, out: &mut Vec<Action>) {
        if self.is_paused() || self.frames.on_hold(now) {
            return;
        }
        let window_full = self.window_full();
        self.suspicion.window.on_window(now, window_full);
        // A full checkpoint window stops a correct sequencer too, so it excuses slow service. It is
        // no excuse if the sequencer has filled it with requests that are skipped (P7).
        self.pace.on_act(now, window_full && !self.padding.fills_window());
        self.follow(now, out);
        self.note_who_is_out(now);
        self.note_takeover();
        self.beat_if_due(now, out);
        self.act_in_term(now, out);
        // A replica that has left its term still claims checkpoints. They need `f + 1` claims to
        // free room in the streams (P4).
        self.write_claim(out);
        self.scrub_if_due(now);
    }

    /// Leaves the term if there is a reason to. Otherwise proposes or votes.
    fn act_in_term(&mut self, now: Micros, out: &mut Vec<Action>) {
        if !self.is_active() {
            // A replica that has left the term waits until f + 1 servers have. If its timers ran
            // meanwhile, it could run ahead through the terms alone (P4).
            if broken(Canary::P4VoteAfterChange) && !self.is_sequencer() {
                self.vote(out);
            }
            return;
        }
        // These reasons blame nobody, so they are all reported as `Follow`.
        let needs_new_term = self.deserted == Some(self.term)
            || self.is_term_fenced()
            || self.repair_wants_new_term(now);
        if let Some(reason) = self.suspects(now).or(needs_new_term.then_some(Reason::Follow)) {
            self.write_change(self.term, reason, out);
            return self.probation.ask_to_sign(out);
        }
        if self.is_sequencer() {
            self.propose(out);
        } else {
            self.forward_signed_again(now, out);
            self.echo(now, out);
            self.vote(out);
        }
        self.tick_if_due(now, out);
    }

    /// The first term that this replica has not left, counting CHANGEs in flight. CHANGEs split a
    /// stream into one *segment* per term, and votes count only in their term's segment (V1).
    fn segment(&self) -> Term {
        self.reader.segment(self.config.me).max(self.frames.segment())
    }

    /// Whether this replica takes part in its term: it has closed all earlier terms, but not this
    /// one, and could still close it.
    fn is_active(&self) -> bool {
        self.segment() == self.term && self.frames.has_room_for_change()
    }

    fn is_sequencer(&self) -> bool {
        self.term.sequencer(self.config.n) == self.config.me
    }

    /// Whether no further proposal can come in this term. A restarted host may have lost a proposal
    /// that others have echoed, so it is *fenced*: it admits none until its guest has left the
    /// term. Followers see that CHANGE, and leave too (Y2).
    fn is_term_fenced(&self) -> bool {
        if self.is_sequencer() {
            self.marks.is_fenced(&self.frames)
        } else {
            self.marks.host.are_on && self.sequencer_has_left()
        }
    }

    fn some_server_has_left(&self) -> bool {
        ServerId::all(self.config.n).any(|server| self.reader.segment(server) > self.term)
    }

    /// Joins the term that `f + 1` servers have begun, by leaving the previous one too. A CHANGE
    /// also closes all earlier terms, so one is enough after missing several (P4).
    fn follow(&mut self, now: Micros, out: &mut Vec<Action>) {
        if self.segment() < self.term && self.frames.has_room_for_change() {
            let left = Term(self.term.0 - 1);
            // Report a dead term as dead, even if this replica only follows the others.
            let dead = self.reader.term(left).is_some_and(|state| state.is_dead());
            self.write_change(left, if dead { Reason::Dead } else { Reason::Follow }, out);
        }
        if self.suspicion.take_term_changed() {
            self.forward_held(out);
            self.sequencing.reset();
        }
        self.suspicion.on_act(now);
    }

    fn write_change(&mut self, term: Term, reason: Reason, out: &mut Vec<Action>) {
        self.counters.changes_written += 1;
        self.left = Some((term, reason));
        self.counters.changes_as_slow += u64::from(reason == Reason::Slow);
        self.write(FrameSummary::Change { term }, &Body::Change(Change { term, reason }), out);
    }

    /// Votes for the term's next batch with an ECHO, while the sequencer's host still syncs the
    /// proposal. That host has sent it ahead, and the own host *offers* to copy it in (Y4).
    fn echo(&mut self, now: Micros, out: &mut Vec<Action>) {
        let (term, sequencer) = (self.term, self.term.sequencer(self.config.n));
        let Some(upto) = self.marks.offered(&self.reader, term, sequencer) else { return };
        let has_voted = self.reader.vote(self.config.me, term) >= Some(upto);
        let has_room = !self.frames.full() && self.room.fits_echo(&self.frames);
        // An ECHO carries the whole batch. On a slow link it would delay the small votes behind it,
        // so a replica that lags waits for the original, and writes an ACCEPT instead (P9).
        if has_voted || !has_room || self.suspicion.lags() {
            return;
        }
        self.counters.votes_written += 1;
        self.counters.votes_echoed += 1;
        // No timer starts here. The offer may stand for a proposal that readers ignore, and only
        // reading the ECHO back will tell.
        if broken(Canary::Y4AnyEchoStartsRound) {
            self.pace.on_proposal(now, upto);
        }
        let frame = self.marks.take_offer(sequencer);
        self.write_bytes(FrameSummary::Echo { term, upto, written: now }, frame, out);
    }

    /// Writes one ACCEPT for all valid proposals of the term that this replica has not voted for
    /// (P2). An empty opening, a term's first PROPOSE, gets a vote too, which commits the batches
    /// that the term inherits (P4).
    fn vote(&mut self, out: &mut Vec<Action>) {
        let term = self.term;
        let Some(state) = self.reader.term(term).filter(|state| state.is_open()) else { return };
        // An ACCEPT counts only if its writer has seen the PROPOSE itself, not just an ECHO (Y4).
        let upto = state.last_original();
        // Term 0 has no opening and inherits nothing, so its first vote needs a batch.
        let nothing_yet =
            (term == Term(0) || broken(Canary::P4BaseVote)) && upto == state.base().batch;
        let voted = self.reader.vote(self.config.me, term).max(self.frames.voted(term));
        if nothing_yet || voted >= Some(upto) || self.frames.full() {
            return;
        }
        if !self.room.fits_vote(&self.frames, voted.is_some()) {
            return;
        }
        let Some(chain) = state.chain_at(upto) else { return };
        let vote = Some(Vote { upto, chain });
        self.counters.votes_written += 1;
        let checkpoint = self.due_claim();
        self.counters.checkpoints_claimed += u64::from(checkpoint.is_some());
        let claim = checkpoint.as_ref().map(|claim| (claim.term, claim.batch));
        let accept = Accept { term, vote, checkpoint };
        self.write(FrameSummary::Vote { term, upto, claim }, &Body::Accept(accept), out);
    }

    /// The last term left since the previous call, and the reason, for logging.
    pub fn take_left(&mut self) -> Option<(Term, Reason)> {
        self.left.take()
    }

    /// The events for which the host should wake this guest: those that may make the replica act or
    /// deliver. A wake-up costs as much as a network hop, so other records wait for the next one.
    /// Examples are the sequencer's own proposal, and votes when everything is committed.
    pub fn wanted(&self) -> News {
        let Config { me, n, .. } = self.config;
        let term = self.term;
        // Only the normal case is filtered. Otherwise any record may be the one that unblocks.
        let calm = self.is_active()
            && !self.window_full()
            && !self.frames.full()
            && self.room.fits_batch(&self.frames)
            && !self.suspicion.misses_host(term.sequencer(n))
            && !self.pace.is_timing_round();
        let state =
            self.reader.term(term).filter(|state| calm && state.is_open() && !state.is_dead());
        let Some(state) = state else { return News::ALL };
        let untouched = term == Term(0) && state.last() == state.base().batch;
        let committed = untouched || state.committed() == Some(state.last());
        let (idle, sequencer) = (committed && self.frames.settled(), self.is_sequencer());
        // Whether `f` others have voted, so that the own vote completes a batch's `f + 1` (C1).
        let decides = || {
            let others = ServerId::all(n).filter(|writer| *writer != me);
            let voters = others.filter(|other| self.reader.vote(*other, term) > state.committed());
            voters.count() >= n / 2
        };
        let wants = |writer: &ServerId| match (sequencer, idle) {
            (true, true) => false,
            // The sequencer waits for votes. Its own proposal matters only if it commits alone, or
            // if it reads each proposal back before it writes the next (Y1).
            (true, false) => {
                *writer != me || n == 1 || self.marks.gathers_requests(&self.frames, term)
            }
            (false, true) => *writer == term.sequencer(n),
            // An ECHO may come back empty, and an ACCEPT must then follow.
            (false, false) => *writer != me || decides() || self.frames.echoes() > 0,
        };
        let mut wanted = News::ELSE;
        ServerId::all(n).filter(wants).for_each(|writer| wanted |= News::of(writer));
        wanted
    }

    /// When [`Input::Idle`] must be given even if nothing happens before. The slow timers of U1,
    /// U4 and U8 are left out, because a guest acts [often](crate::limits::HINTS_EVERY) anyway.
    pub fn next_deadline(&self) -> Option<Micros> {
        let hold = self.frames.held_until();
        if !self.is_active() {
            return hold;
        }
        let sequencer = self.term.sequencer(self.config.n);
        let holding = self.pool.holding().next().is_some();
        let suspicion = self.suspicion.next_deadline(sequencer, holding);
        let tick = self.tick_deadline().filter(|_| hold.is_none());
        let opening = self.opening_deadline().filter(|_| hold.is_none());
        [hold, suspicion, opening, self.forward_again_deadline(), tick].into_iter().flatten().min()
    }

    /// Whether this server sends the payloads to subscribers (section 3). The sequencer does,
    /// unless answers wait `for_disks` (R9). In that case the other servers have them earlier.
    pub(crate) fn sends_payloads(&self, for_disks: bool) -> bool {
        if for_disks { self.sends_bytes() } else { self.is_sequencer() }
    }

    /// Looks up a delivery for a subscriber. It includes the payload if `bytes` is set.
    pub fn delivery(&self, order: OrderNumber, bytes: bool) -> Lookup {
        if order > self.ledger.delivered() {
            return Lookup::Future;
        }
        let Some(kept) = self.history.get(order) else {
            return Lookup::TooOld { first: self.history.first() };
        };
        let payload = if bytes {
            messages::Body::Here(kept.payload.clone())
        } else {
            messages::Body::Elsewhere
        };
        Lookup::Found(ToClient::Delivery(messages::Delivery {
            order,
            id: kept.id,
            digest: kept.digest,
            time: kept.time,
            payload,
        }))
    }

    /// The last order number delivered.
    pub fn last_delivered(&self) -> OrderNumber {
        self.ledger.delivered()
    }

    /// See [`Application::footprint`].
    pub fn footprint(&self) -> Option<Footprint> {
        self.application.footprint()
    }

    /// See [`Application::gauges`].
    pub fn gauges(&self) -> Vec<(String, u64)> {
        self.application.gauges()
    }

    /// The replica's status report.
    pub fn status(&self) -> Status {
        let [round, wait, fair] = self.pace.measured();
        let own = ReplicaCounters {
            sequencer_changes: self.term.0,
            orders_skipped: self.ledger.skipped(),
            clients_on_probation: self.probation.len() as u64,
            shares_keys: u64::from(self.ledger.shares_keys()),
            lanes_open: self.ledger.open_lanes() as u64,
            checkpoints_differing: self.checkpoints.differing(),
            parts_checked: self.repair.parts_checked(),
            stable_batch: self.reader.stable().map_or(0, |stable| stable.batch.0),
            window_used: self.window().0,
            register_round_us: round,
            order_wait_us: wait,
            order_wait_fair_us: fair,
            lag_ms: self.lag().0 / 1_000,
            ..self.counters
        };
        let mut counters = Vec::new();
        own.list(&mut counters);
        let oldest = self.history.get(self.history.first());
        let computed = [
            ("snapshots_differ", self.snapshots_differ().into()),
            ("oldest_message_at_ms", oldest.map_or(0, |oldest| oldest.time.0 / 1_000)),
        ];
        let named = self.seal_counters().into_iter().chain(self.leftover_counters());
        let named = named.chain(computed);
        counters.extend(named.map(|(name, value)| (name.to_owned(), value)));
        let (_, chain) = self.reader.taken();
        Status {
            id: self.config.me,
            host_up: true,
            term: self.term,
            committed: self.reader.committed().0,
            delivered: self.ledger.delivered(),
            chain,
            stable: self.stable_at(),
            window: self.window(),
            rings: Vec::new(),
            held: self.held(),
            catching_up: None,
            counters,
        }
    }
}
