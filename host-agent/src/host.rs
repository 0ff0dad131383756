//! The host's state machine, which keeps a compromised guest from equivocating.
//!
//! Each server's untrusted guest speaks only through its *stream*, an append-only log. Its trusted
//! host checks each frame of the guest, stamps it with a vector clock, and replicates the record to
//! the other hosts, its *peers*. A record is one of the paper's three (PROPOSE, ACCEPT, CHANGE), or
//! an ECHO, which is a vote that also holds the proposal. Each stream lies in a ring of fixed size,
//! whose room is reclaimed behind a checkpoint that `f + 1` guests have claimed (a *stable* one).
//!
//! What must always hold:
//!
//! * Each host's copy of a stream is a prefix of what the writer's host admitted (R3).
//! * A record is *exposed* (shown to the guest) only after all that its writer had seen (R4).
//! * A host that may have lost records of its own stream admits nothing (R6, R13).
//!
//! The state machine does no I/O and reads no clock, so that the simulator runs the same code. Each
//! `broken(..)` is a *canary*: a deliberate bug for the simulator, and false in production.
//!
//! The driver (the agent's event loop or a simulator) passes events to [`Host::step`]. It fetches
//! each peer's outgoing frames from [`Host::next_frame`], one at a time, while the link has room.
//! The registers are the only queue of records.
//!
//! `docs/internals/protocol` has the rules that labels such as R3 name, and a glossary.

mod admitting;
mod ahead;
mod confirmation;
mod histories;
mod invariants;
mod keys;
mod lengths;
mod marking;
mod outdated;
mod syncing;

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use shared_registers::canary::{Canary, broken};
use shared_registers::codec::Malformed;
use shared_registers::host_side::{Counter, Fingerprint, HostRegisters, StreamFull, Sync};
use shared_registers::ids::{Micros, Seq, ServerId};
use shared_registers::layout::read;
use shared_registers::order::OrderKey;
use shared_registers::record::{ACCEPT, Checkpoint, Record};
use shared_registers::words::{News, Words, WordsMut};

use self::ahead::Offer;
use self::confirmation::Confirmation;
use self::histories::PeerHistory;
use self::outdated::Start;
use crate::admission::Admission;
use crate::checkpoints::Checkpoints;
use crate::details::Refused;
use crate::peers::{Jump, Owed, OwnLengths, PeerFrame, Peers, RECORD};
use crate::recovery::Recovery;
use crate::sync_first::SyncFirst;

/// The current time on each clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// Microseconds since 1970, to stamp records. It may jump.
    pub wall: Micros,
    /// Monotonic microseconds since any fixed start, for silence detection and exchanges.
    pub mono: Micros,
    /// `CLOCK_MONOTONIC_RAW`, which no time service slews, for the lease clock (L1). Each
    /// [`Input::Guest`] needs a value that was read after the previous step.
    pub raw: Micros,
}

/// The configuration of a [`Host`].
pub struct HostConfig {
    /// The keys that authenticate requests, by client.
    pub order_keys: Vec<OrderKey>,
    /// How often [`Input::Tick`] comes: the period of the exchange of lengths.
    pub exchange: Micros,
    /// Whether to stamp each PROPOSE with the time since the previous one (L1).
    pub lease_clock: bool,
}

/// An event for [`Host::step`].
pub enum Input<'a> {
    /// The guest may have written frames.
    Guest,
    /// The guest has connected to the doorbell (`true`) or disconnected (R8).
    AtDoorbell(bool),
    /// The link to a peer is up. It replaces any earlier link.
    PeerUp(ServerId),
    /// The link to a peer is down.
    PeerDown(ServerId),
    /// A frame came from a peer, authenticated by its link.
    PeerFrame(ServerId, &'a [u8]),
    /// One exchange period has passed.
    Tick,
    /// An operator has retired the given server's incarnations below this number (R6).
    Floor(ServerId, u32),
    /// A guest has connected, possibly a new one. Pass this before ringing it.
    Greet,
    /// A background sync has finished. The value comes from [`Host::begin_sync`].
    Synced(Sync),
}

/// What a step asks of its caller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Turn {
    /// More guest frames can be processed now. Step with [`Input::Guest`] again.
    pub more: bool,
    /// A stream's ring has become full and waits for a checkpoint. Reported once each time.
    pub full: Option<StreamFull>,
}

/// What is wrong with a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerFault {
    /// The peer sent a malformed frame. Close the link.
    #[error("sent a malformed frame; check that it runs release 0.7.0 or later")]
    Malformed(#[from] Malformed),
    /// The other hosts no longer accept this incarnation (R6). This host must stop.
    #[error("incarnations of this server below {floor} are no longer accepted")]
    Over {
        /// The lowest accepted incarnation; odd if the server was retired.
        floor: u32,
    },
}

/// The state machine of one host.
pub struct Host<R: WordsMut, W: Words> {
    me: ServerId,
    n: usize,
    registers: HostRegisters<R, W>,
    admission: Admission,
    checkpoints: Checkpoints,
    peers: Peers,
    /// By peer: what this connection has shown of the peer's history (R12).
    histories: Vec<PeerHistory>,
    start: Start,
    confirmation: Confirmation,
    /// The frame with an own proposal that may go to the peers ahead of the next sync (Y1).
    ahead: Option<Vec<u8>>,
    /// PROPOSEs are dropped until a CHANGE is admitted, because an earlier process may have lost a
    /// proposal that it had sent ahead (Y2).
    is_fenced: bool,
    /// By peer: the last proposal that the peer has sent ahead of its sync (Y3).
    offers: Vec<Option<Offer>>,
    /// Present while the host is recovering (R6).
    recovery: Option<Recovery>,
    /// A copy of the guest's frame. The guest could alter the original after the check (R1).
    body: Vec<u8>,
    lease_clock: bool,
    /// The number and drop count of the PROPOSE in `body`, while it waits for the next step and
    /// thus for a fresh reading of the clock (L1).
    deferred: Option<(Seq, u64)>,
    /// When this process last admitted a PROPOSE of the guest's current term (L1).
    proposed_at: Option<Micros>,
    /// The record that is being admitted, encoded. The buffer is reused.
    bytes: Vec<u8>,
    /// Per stream: its ring is full, and this was reported to the caller (R7).
    full: Vec<bool>,
    /// The last stable checkpoint whose claims are on the disk. Records are reclaimed, and peers
    /// jump, no further than its cut: a power failure could undo a later checkpoint (R6).
    synced: Option<Checkpoint>,
    /// The checkpoint that was stable when the running sync began.
    syncing: Option<Checkpoint>,
    /// Whether a background sync is running.
    sync_runs: bool,
    sync_first: SyncFirst,
    /// Another server's vote has arrived, and the guest is about to ask for its sync (R10).
    commit_due: bool,
    /// The guest's frames had to wait and may go on now. The next [`Turn`] tells the driver.
    resumed: bool,
    /// Present if the agent logs the frames that this host refuses.
    pub(crate) refused: Option<Refused>,
    /// What was published that a sleeping guest may act on.
    news: News,
}

impl<R: WordsMut, W: Words> Host<R, W> {
    /// Starts or resumes a host from the contents of its registers.
    pub fn new(config: HostConfig, registers: HostRegisters<R, W>, now: Now) -> Self {
        let me = registers.geometry().server;
        let n = registers.geometry().n;
        let has_records = ServerId::all(n).any(|writer| registers.copied(writer) > Seq(0));
        let mut this = Host {
            me,
            n,
            admission: Admission::new(registers.geometry(), config.order_keys),
            checkpoints: Checkpoints::new(n),
            peers: Peers::new(me, n, config.exchange, now.mono),
            histories: vec![PeerHistory::default(); n],
            start: Start::new(registers.floor(me)),
            confirmation: Confirmation::new(registers.exposed_all()),
            ahead: None,
            is_fenced: false,
            offers: vec![None; n],
            recovery: registers.recovering().then(|| Recovery::new(me, n, has_records)),
            registers,
            body: Vec::new(),
            lease_clock: config.lease_clock,
            deferred: None,
            proposed_at: broken(Canary::ClockAcrossRestart).then_some(Micros(0)),
            bytes: Vec::new(),
            full: vec![false; n],
            synced: None,
            syncing: None,
            sync_runs: false,
            commit_due: false,
            sync_first: SyncFirst::new(config.exchange, now.mono),
            resumed: false,
            refused: None,
            news: News::ALL,
        };
        this.registers.set_stream_full(false);
        this.registers.set_header(read::TAKES_TICKS, 1);
        this.set_fenced(!broken(Canary::Y2AfterStart));
        // An earlier process has exposed and counted these records, or could have. So this first
        // pass bypasses `Self::expose`, which would count their checkpoints again.
        this.registers.expose();
        this.checkpoints.scan(&this.registers);
        this.reclaim();
        // The file was synced when it was opened.
        this.release(this.checkpoints.stable().cloned());
        this.expose();
        this.publish_hints(now);
        this
    }

    /// Handles one event. Only [`Input::PeerFrame`] and [`Input::Floor`] can fail.
    pub fn step(&mut self, now: Now, input: Input<'_>) -> Result<Turn, PeerFault> {
        match input {
            Input::Guest => return Ok(self.admit_frames(now)),
            Input::PeerUp(peer) => {
                self.peers.up(peer, now.mono);
                self.histories[peer.index()] = PeerHistory::default();
                self.registers.count(Counter::LinkUps, 1);
                self.news |= News::ELSE;
            }
            Input::PeerDown(peer) => {
                self.peers.down(peer);
                self.news |= News::ELSE;
            }
            Input::PeerFrame(peer, bytes) => return self.on_peer_frame(now, peer, bytes),
            Input::AtDoorbell(here) => self.peers.set_guest_absent(!here),
            Input::Tick => {
                self.end_waits(now);
                self.peers.announce();
            }
            Input::Greet => {
                self.registers.reset_sync_mode();
                self.reclaim();
            }
            Input::Synced(sync) => self.end_sync(now, &sync),
            Input::Floor(server, floor) => {
                match &mut self.recovery {
                    None => self.raise_floor(server, floor)?,
                    Some(recovery) => {
                        // The server may have returned since its retirement, and this host may have
                        // lost that knowledge. So the floor waits for the peers' answers (R6).
                        recovery.retire(server, floor);
                        self.apply_retirements()?;
                    }
                }
                self.advance_recovery();
            }
        }
        self.check_sync_mode(now);
        self.publish_hints(now);
        Ok(self.take_resumed())
    }

    /// Ends the waits that no frame of a peer will end.
    fn end_waits(&mut self, now: Now) {
        self.confirm_if_waited_enough(now.mono);
        // A single server has no peer whose answer would advance its recovery.
        if self.n == 1 {
            self.advance_recovery();
        }
    }

    /// Replaces the contents of `out` by the next frame for `peer`. Returns false if there is none
    /// now. The frame counts as sent: drop the link rather than the frame.
    pub fn next_frame(&mut self, peer: ServerId, out: &mut Vec<u8>) -> bool {
        self.commit_if_due();
        out.clear();
        // An unexposed record may depend on lost ones, so it is neither counted nor forwarded (R6).
        let held = |writer| {
            let exposed = if broken(Canary::R6Unexposed) {
                self.registers.copied(writer)
            } else {
                self.registers.exposed(writer)
            };
            (self.registers.first(writer), exposed)
        };
        // A peer can jump only to a checkpoint that covers all that is reclaimed here. After a
        // restart or a jump, the synced checkpoint may be too old for that.
        let covers = |(writer, cut): (ServerId, &u64)| self.registers.first(writer).0 <= *cut;
        let stable = self
            .synced
            .as_ref()
            .filter(|synced| ServerId::all(self.n).zip(&synced.cut).all(covers));
        let unnamed = self.recovery.as_ref().is_some_and(Recovery::unnamed);
        if unnamed && !self.peers.owes_lengths(peer) {
            return false; // Peers ignore the records of a host without an incarnation (R6).
        }
        let owed = self.peers.owed(peer, held, stable.map(|stable| &stable.cut[..]));
        let Some(owed) = owed else { return false };
        // Since the peer named its last records, a third host may have sent this host different
        // ones. The peer must then get LENGTHS that report the difference, and no record (R12).
        if owed != Owed::Lengths
            && !broken(Canary::R12SendsUnchecked)
            && self.contradicts_peer(peer)
        {
            self.note_difference(peer);
            return self.next_frame(peer, out);
        }
        // Whatever a peer learns must be on this disk (R10). An own record is synced already, with
        // all that it has seen. Other frames may tell of unsynced copies of other streams. Those
        // are exposed already, so this commit changes nothing but the disk.
        let is_own = matches!(owed, Owed::Record(writer, _) if writer == self.me);
        if !is_own && !broken(Canary::R10PassesCopy) && self.registers.commit() {
            self.registers.publish_commit();
        }
        match owed {
            Owed::Lengths => {
                let held = if broken(Canary::R6Unexposed) {
                    self.copied_all()
                } else {
                    self.registers.exposed_all()
                };
                let floors = self.registers.floors();
                let recovering = self.recovery.is_some();
                let own = OwnLengths { held: &held, floors: &floors, recovering, unnamed };
                // A recovering host accepts no records until it knows which incarnations are
                // obsolete. It reports all rings as full, so that the peers resend later (R6).
                let knows_floors = self.recovery.as_ref().is_none_or(Recovery::knows_floors);
                let full: Vec<bool> = self.full.iter().map(|full| *full || !knows_floors).collect();
                self.peers.encode_lengths(peer, &own, &full, out);
                self.encode_comparison(peer, &held, out);
            }
            Owed::Record(writer, seq) => {
                out.push(RECORD);
                assert!(self.registers.record(writer, seq, out), "owed, and not here");
                self.registers.count(Counter::RecordFramesSent, 1);
            }
            Owed::Jump => {
                let checkpoint = stable.expect("its cut was given").clone();
                let last = |(writer, cut)| self.registers.last_change(writer, Seq(cut));
                let cut = checkpoint.cut.iter().copied();
                let changes = ServerId::all(self.n).zip(cut).map(last);
                let changes = changes.map(|last| last.filter(|_| !broken(Canary::S6JumpChanges)));
                Jump { changes: changes.collect(), checkpoint }.encode(out);
            }
        }
        true
    }

    /// Whether the guest sleeps and must be rung, because something was published for it.
    pub fn must_ring(&mut self) -> bool {
        self.commit_if_due();
        let news = std::mem::take(&mut self.news);
        self.registers.must_ring(news)
    }

    /// Whether the guest has written frames that this host could take.
    pub fn has_frames(&self) -> bool {
        !self.guest_must_wait() && (self.deferred.is_some() || self.registers.has_frames())
    }

    /// Whether guest frames must wait, because the ring is full until the next stable checkpoint
    /// (R7) or because the end of the stream is unknown (R6, R13).
    fn guest_must_wait(&self) -> bool {
        let recovers = self.recovery.is_some() && !broken(Canary::R6Early);
        self.full[self.me.index()] || recovers || self.is_unconfirmed()
    }

    /// During recovery, a bit mask of the hosts that this one waits for (R6).
    pub fn waits_for(&self) -> Option<u64> {
        self.recovery.is_some().then(|| self.registers.header(read::WAITS))
    }

    /// The registers, for reading.
    pub fn registers(&self) -> &HostRegisters<R, W> {
        &self.registers
    }

    /// The registers, for their doorbell and header words.
    pub fn registers_mut(&mut self) -> &mut HostRegisters<R, W> {
        &mut self.registers
    }

    /// The name, length and bound of each collection that the host keeps outside the registers.
    pub fn queues(&self) -> [(&'static str, usize, usize); 5] {
        let geometry = self.registers.geometry();
        let [here, waiting, changes] = self.registers.longest();
        let records = geometry.max_records();
        let body = geometry.limits.max_body_bytes();
        [
            ("records of one stream", here, records),
            ("records that are not exposed", waiting, here),
            ("CHANGEs of one stream", changes, here),
            ("bytes of a frame copied out", self.body.len(), body),
            ("bytes of a record", self.bytes.len(), geometry.max_record_bytes()),
        ]
    }

    fn on_peer_frame(&mut self, now: Now, peer: ServerId, bytes: &[u8]) -> Result<Turn, PeerFault> {
        if !self.peers.is_up(peer) {
            return Ok(Turn::default());
        }
        let knows_floors = self.recovery.as_ref().is_none_or(Recovery::knows_floors);
        let accepts_records =
            knows_floors && self.peers.accepts_from(peer, self.registers.floor(peer));
        let done = match PeerFrame::decode(bytes, self.n) {
            Ok(PeerFrame::Lengths(lengths)) => return self.on_lengths(now, peer, &lengths),
            // An obsolete incarnation of the peer may hold records that this host has promised a
            // recovering host not to accept (R6).
            Ok(_) if !accepts_records => {
                self.registers.count(Counter::EarlierIncarnation, 1);
                return Ok(Turn::default());
            }
            Ok(PeerFrame::Jump(jump)) => return Ok(self.on_jump(now, peer, &jump)),
            Ok(PeerFrame::Record(bytes)) => self.on_record(now, peer, bytes),
            Ok(PeerFrame::Ahead(bytes)) => self.on_ahead(peer, bytes),
            Err(error) => Err(error),
        };
        if done.is_err() {
            self.registers.count(Counter::LinkRefused, 1);
        }
        Ok(done?)
    }

    /// Handles a record from a peer. It may belong to any stream.
    fn on_record(&mut self, now: Now, peer: ServerId, bytes: &[u8]) -> Result<Turn, Malformed> {
        let record = Record::decode(bytes, self.n)?;
        self.peers.note_activity(peer, now.mono);
        self.registers.count(Counter::RecordFramesReceived, 1);
        self.compare_with_offer(&record, bytes);
        let writer = record.stamp.writer;
        let seq = record.stamp.seq;
        let next = self.registers.appended(writer).next();
        if seq < next {
            self.registers.count(Counter::RecordsDuplicate, 1);
            let differs = self.registers.contradicts(writer, seq, Fingerprint::of(&record, bytes));
            if differs && !broken(Canary::R12Duplicate) {
                self.note_difference(peer);
            }
        } else if seq > next || (writer == self.me && self.recovery.is_none()) {
            // Outside recovery, this host's stream grows only by admission (R6).
            self.registers.count(Counter::RecordsOutOfOrder, 1);
        } else if let Err(full) = self.registers.append(&record, bytes) {
            // The ring is full. The peers hear of the refusal, and resend when there is room (R7).
            let full = self.note_full(full);
            if full.is_some() {
                self.peers.refuse(writer);
            }
            return Ok(Turn { more: false, full });
        } else {
            // With one of three servers away, each vote commits a batch, and the guest would ask
            // for a sync at once. Syncing unasked saves two wake-ups (R10).
            let is_vote = record.body.first() == Some(&ACCEPT);
            let is_needed = is_vote && !self.registers.marks_votes();
            self.commit_due |= is_needed && self.n == 3 && self.sync_first.lingers(now.mono);
            self.expose();
            self.advance_recovery();
        }
        Ok(self.take_resumed())
    }

    /// Skips to a peer's stable checkpoint, because the peer has reclaimed records that this host
    /// lacks (section 6).
    fn on_jump(&mut self, now: Now, peer: ServerId, jump: &Jump) -> Turn {
        self.peers.note_activity(peer, now.mono);
        // `registers.jump` syncs pending records without exposing them, so commit them first.
        self.commit();
        let cut = &jump.checkpoint.cut;
        let theirs = Seq(cut[self.me.index()]);
        // A cut beyond the end of the own stream shows that this host's file is outdated (R13).
        if theirs > self.registers.copied(self.me) && self.recovery.is_none() {
            self.on_missing_records(now, peer);
            return Turn::default();
        }
        let jumped = self.registers.jump(cut, &jump.changes);
        if jumped {
            self.registers.count(Counter::Jumps, 1);
            self.news |= News::ELSE;
            // Nobody needs to send what lies before the cut.
            self.peers.announce();
        }
        if self.checkpoints.adopt(&jump.checkpoint) || jumped {
            // The cut is causally closed: what is here of it can be exposed now.
            self.expose();
            self.reclaim();
        }
        self.advance_recovery();
        self.take_resumed()
    }

    /// Shows the guest each record whose causal past is complete (R4), and acts on the checkpoints
    /// that become stable by it.
    fn expose(&mut self) {
        let exposed = self.registers.expose();
        self.news |= exposed;
        self.show_offers();
        let stable = self.checkpoints.scan(&self.registers);
        if stable > 0 {
            self.registers.count(Counter::Checkpoints, stable);
            // The claims may be unsynced copies. A power failure must not take them after the
            // records before their cut are gone (R10).
            if self.registers.syncs_first() && !broken(Canary::R10ReclaimsEarly) {
                self.commit();
            }
            self.reclaim();
        }
        self.registers.publish_commit();
        let copied = self.registers.copied(self.me);
        let exposed = self.registers.exposed(self.me);
        let whole = copied == exposed || self.recovery.is_some();
        assert!(whole, "own records see nothing that is not exposed");
    }

    /// Frees the records that the last stable checkpoint covers (section 6), and resumes full
    /// streams (R7).
    fn reclaim(&mut self) {
        let Some(stable) = self.checkpoints.stable() else { return };
        self.registers.set_stable(&stable.cut);
        // With background syncs, `end_sync` releases the records once the claims are on the disk.
        if !self.registers.syncs_later() {
            self.release(Some(stable.clone()));
        }
        self.resume_full_streams();
    }

    /// Allows the records before this checkpoint's cut to be overwritten. The checkpoint's claims
    /// must be on the disk (R6).
    fn release(&mut self, checkpoint: Option<Checkpoint>) {
        let Some(checkpoint) = checkpoint else { return };
        self.registers.release(&checkpoint.cut);
        self.synced = Some(checkpoint);
        self.syncing = None;
    }

    /// Lets the streams that waited for room try again.
    fn resume_full_streams(&mut self) {
        if self.full.contains(&true) {
            self.resumed |= self.full[self.me.index()];
            self.full.fill(false);
            self.registers.set_stream_full(false);
            self.peers.announce();
        }
    }

    /// Returns a [`Turn`] that asks for the guest's frames again, if they have just been unblocked.
    fn take_resumed(&mut self) -> Turn {
        Turn { more: std::mem::take(&mut self.resumed), full: None }
    }

    /// Marks a ring as full. Returns it only the first time, for the caller to report.
    fn note_full(&mut self, full: StreamFull) -> Option<StreamFull> {
        let told = std::mem::replace(&mut self.full[full.0.index()], true);
        (!told).then_some(full)
    }

    fn copied_all(&self) -> Box<[u64]> {
        ServerId::all(self.n).map(|writer| self.registers.copied(writer).0).collect()
    }

    /// Shows the guest each peer's link state and silence, so that it can replace a crashed
    /// sequencer without waiting for a time-out (R8).
    pub(crate) fn publish_hints(&self, now: Now) {
        // The hint about this host itself shows the guest that its host is running.
        for peer in ServerId::all(self.n) {
            let (state, silence) = self.peers.hint(peer, now.mono);
            self.registers.hint(peer, state, silence);
        }
    }
}
