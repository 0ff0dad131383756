//! Decides what to send to each peer (each other host), so that a record that one running host has
//! reaches all of them (R5). Every host keeps a copy of each server's log, its *stream*, in a ring
//! of fixed size. The technique is push with anti-entropy: in each period, called an *exchange*,
//! hosts tell each other their record counts. The same frames give the guest its hints about which
//! peers are up (R8).
//!
//! The records of a stream go to a peer in order, and only after the peer has said what it has.
//!
//! Nothing is queued here. One number per peer and stream says how many records the peer has, or
//! was sent on this connection. The next record is looked up when the link has room. So a slow peer
//! delays only itself.
//!
//! These frames pass between hosts, besides the NOTICE that `net` handles:
//!
//! ```text
//! LENGTHS  1 u8 | linked u32, one bit per host the sender is connected to; its own bit says that
//!               its guest was at its doorbell and has left (R8)
//!               | full u32, one bit per stream whose ring is full
//!               | recovering u8: 1 if it lacks records of its own stream, 2 if it has no
//!               incarnation yet either (R6)
//!               | n x (its records u64 | the lowest accepted incarnation u32; for the sender,
//!               its own incarnation)
//!               | fingerprints (R12, see `comparison`)
//! RECORD   2 u8 | a record: the paper's PROPOSE, ACCEPT or CHANGE, or an ECHO (a vote like ACCEPT,
//!               which also holds the proposal)
//! JUMP     3 u8 | a stable checkpoint: term u64 | batch u64 | digest 32 u8
//!               | n x (cut u64 | term + 1 of the last CHANGE at the cut u64, 0 for none)
//! AHEAD    5 u8 | an own PROPOSE that is not synced yet (Y1)
//! ```
//!
//! A host sends its own records to every peer at once. It forwards a third host's records only if
//! the peer reports no connection to their writer, or lacks records that this host already had one
//! exchange earlier. Normally no peer receives a record twice.
//!
//! A peer whose ring is full refuses records (R7) and sets the stream's `full` bit in LENGTHS.
//! Records sent beyond that length are lost, and the peer accepts no more until it clears the bit.
//! A peer that lacks reclaimed records gets a JUMP (section 6). So does a peer that stays full,
//! because it may have missed the stable checkpoint.
//!
//! LENGTHS also carry everything that recovery needs (R6, see `recovery`). A connection begins with
//! LENGTHS. If they come from an obsolete incarnation, its other frames are ignored.
//!
//! `docs/internals/protocol` has the rules that labels such as R5 name, and a glossary.

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use shared_registers::canary::{Canary, broken};
use shared_registers::codec::{Malformed, Put, Reader};
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, Micros, Seq, ServerId, Term};
use shared_registers::layout::LinkState;
use shared_registers::limits::MAX_RECORDS;
use shared_registers::record::Checkpoint;

use crate::comparison::Comparison;
use crate::limits::MAX_INCARNATION;

const LENGTHS: u8 = 1;
/// First byte of a RECORD frame.
pub(crate) const RECORD: u8 = 2;
const JUMP: u8 = 3;
/// A notice about clients (K2). The agent sends and takes these frames, not the core.
pub(crate) const NOTICE: u8 = 4;
/// First byte of an AHEAD frame.
pub(crate) const AHEAD: u8 = 5;
/// A peer whose ring stays full for this many exchanges is sent the stable checkpoint.
const FULL_FOR: u32 = 8;
/// The silence that is shown for a peer that has never connected begins at this value (R8).
const NEVER_HEARD: Micros = Micros::from_ms(3_600_000);
/// No limit: send every record of the stream.
const ALL: u64 = u64::MAX;

/// A peer's LENGTHS frame.
pub(crate) struct Lengths {
    /// Per stream, how many records the peer has.
    pub(crate) counts: Box<[u64]>,
    /// Per host, the lowest incarnation that the peer accepts. Each recovery gives a host a higher
    /// incarnation (R6). The peer's own entry is its incarnation.
    pub(crate) floors: Box<[u32]>,
    /// The peer may have lost records, and is fetching them from the others (R6).
    pub(crate) recovering: bool,
    /// The peer is recovering, and has not chosen its incarnation yet (R6).
    pub(crate) unnamed: bool,
    /// What the peer says about its history (R12).
    pub(crate) comparison: Comparison,
    /// One bit per host that the peer is connected to, and the peer's own bit if its guest has
    /// left.
    linked: u32,
    /// One bit per stream whose ring is full at the peer.
    full: u32,
}

/// The contents of this host's LENGTHS frame.
pub(crate) struct OwnLengths<'a> {
    /// As [`Lengths::counts`].
    pub(crate) held: &'a [u64],
    /// As [`Lengths::floors`].
    pub(crate) floors: &'a [u32],
    /// As [`Lengths::recovering`].
    pub(crate) recovering: bool,
    /// As [`Lengths::unnamed`].
    pub(crate) unnamed: bool,
}

/// A JUMP frame: where a peer that lacks reclaimed records continues.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Jump {
    /// The stable checkpoint.
    pub(crate) checkpoint: Checkpoint,
    /// Per writer, the term of its last CHANGE at the cut. The receiver skips those records, but
    /// needs the terms to judge its guest's next CHANGE (R1).
    pub(crate) changes: Vec<Option<Term>>,
}

impl Jump {
    /// Appends the frame to `out`.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let Checkpoint { term, batch, digest, cut } = &self.checkpoint;
        out.push(JUMP);
        out.put_u64(term.0);
        out.put_u64(batch.0);
        out.extend_from_slice(&digest.0);
        for (cut, change) in cut.iter().zip(&self.changes) {
            out.put_u64(*cut);
            out.put_u64(change.map_or(0, |term| term.next().0));
        }
    }

    fn decode(from: &mut Reader<'_>, n: usize) -> Result<Jump, Malformed> {
        let term = Term(from.u64()?);
        let batch = Batch(from.u64()?);
        let digest = Digest(*from.array()?);
        let mut cut = Vec::with_capacity(n);
        let mut changes = Vec::with_capacity(n);
        for _ in 0..n {
            cut.push(Some(from.u64()?).filter(|cut| *cut <= MAX_RECORDS).ok_or(Malformed)?);
            changes.push(from.u64()?.checked_sub(1).map(Term));
        }
        Ok(Jump { checkpoint: Checkpoint { term, batch, digest, cut }, changes })
    }
}

/// A frame from a peer.
#[expect(clippy::large_enum_variant, reason = "it lives on the stack for one step")]
pub(crate) enum PeerFrame<'a> {
    Lengths(Lengths),
    /// A record for a stream, not decoded yet.
    Record(&'a [u8]),
    Jump(Jump),
    /// A proposal that its host has not synced, not decoded yet (Y1).
    Ahead(&'a [u8]),
}

impl<'a> PeerFrame<'a> {
    pub(crate) fn decode(bytes: &'a [u8], n: usize) -> Result<PeerFrame<'a>, Malformed> {
        let mut from = Reader::new(bytes);
        match from.u8()? {
            LENGTHS => {
                let linked = from.u32()?;
                let full = from.u32()?;
                let recovering = from.u8()?;
                let each = (0..n).map(|_| Ok((from.u64()?, from.u32()?)));
                let (counts, floors): (Vec<u64>, Vec<u32>) =
                    each.collect::<Result<Vec<_>, Malformed>>()?.into_iter().unzip();
                let comparison = Comparison::decode(&mut from, n)?;
                from.end()?;
                let names_unknown_server = (linked | full) >> n != 0;
                if names_unknown_server || recovering > 2 || !floors.iter().all(in_range) {
                    return Err(Malformed);
                }
                let counts = counts.into();
                let floors = floors.into();
                let unnamed = recovering > 1;
                let recovering = recovering > 0;
                let lengths =
                    Lengths { counts, floors, recovering, unnamed, comparison, linked, full };
                Ok(PeerFrame::Lengths(lengths))
            }
            RECORD => Ok(PeerFrame::Record(&bytes[1..])),
            AHEAD => Ok(PeerFrame::Ahead(&bytes[1..])),
            JUMP => {
                let jump = Jump::decode(&mut from, n)?;
                from.end()?;
                Ok(PeerFrame::Jump(jump))
            }
            _ => Err(Malformed),
        }
    }
}

/// Whether a floor leaves room for a higher one. No real host reaches the limit.
fn in_range(floor: &u32) -> bool {
    *floor <= MAX_INCARNATION
}

/// What to send next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Owed {
    Lengths,
    Record(ServerId, Seq),
    /// A JUMP to the stable cut that [`Peers::owed`] was given.
    Jump,
}

/// Whether a peer could answer a recovery of this host (R10).
pub(crate) enum Presence {
    Ready,
    /// The peer has sent no LENGTHS since this host started.
    NotHeardYet,
    /// The peer has no link, is silent, or is recovering.
    Failed,
}

/// A connection on which the peer's LENGTHS came.
struct Session {
    /// Per stream, the records that the peer has or was sent on this connection. Only grows,
    /// unless the peer refuses what was sent.
    has: Box<[u64]>,
    /// Per stream, the last record to send.
    upto: Box<[u64]>,
    /// One bit per stream whose ring is full at the peer.
    full: u32,
    /// The number of consecutive exchanges in which the peer had a full ring.
    filled: u32,
    /// When the peer's lag was last checked.
    judged: Micros,
    /// This host's record counts at that check.
    held: Box<[u64]>,
    /// The stream of which a record was sent last. Streams take turns, so that none starves.
    last: usize,
}

struct Peer {
    state: LinkState,
    heard: Micros,
    /// The guest is told that this peer is lost, although the link is up: the peer's own guest has
    /// disconnected (R8), or the peer has another history (R12).
    deserted: bool,
    owes_lengths: bool,
    /// One bit per stream in which this host refused a record since its last LENGTHS to the peer.
    /// The next LENGTHS must report the refusal, even if there is room by then.
    refused: u32,
    /// The peer's incarnation on this connection, once it is known (R6).
    incarnation: Option<u32>,
    /// Whether the peer's last LENGTHS, on any connection, said that it is recovering.
    recovering: Option<bool>,
    /// As [`Lengths::linked`], from its last LENGTHS.
    linked: u32,
    session: Option<Session>,
}

/// All peers of a host.
pub(crate) struct Peers {
    me: ServerId,
    exchange: Micros,
    /// This host's guest has disconnected from the doorbell, the socket that wakes it (R8).
    deserted: bool,
    /// See [`Self::give_up_on_absent`].
    has_given_up: bool,
    peers: Vec<Peer>,
}

impl Peers {
    pub(crate) fn new(me: ServerId, n: usize, exchange: Micros, now: Micros) -> Peers {
        let peer = |_| Peer {
            state: LinkState::Never,
            heard: now,
            deserted: false,
            owes_lengths: false,
            refused: 0,
            incarnation: None,
            recovering: None,
            linked: 0,
            session: None,
        };
        Peers {
            me,
            exchange,
            deserted: false,
            has_given_up: false,
            peers: (0..n).map(peer).collect(),
        }
    }

    pub(crate) fn up(&mut self, peer: ServerId, now: Micros) {
        let entry = &mut self.peers[peer.index()];
        entry.state = LinkState::Up;
        entry.heard = now;
        entry.deserted = false;
        entry.incarnation = None;
        entry.session = None;
        self.announce();
    }

    pub(crate) fn down(&mut self, peer: ServerId) {
        let entry = &mut self.peers[peer.index()];
        entry.state = LinkState::Lost;
        entry.incarnation = None;
        entry.session = None;
        self.announce();
    }

    /// Notes that the starting host has stopped waiting for its peers (R13). One that no connected
    /// host reaches now counts as lost, so that the guest does not wait for it a second time (P3).
    pub(crate) fn give_up_on_absent(&mut self) {
        self.has_given_up = true;
    }

    /// Notes whether this host's guest has disconnected, and announces it (R8).
    pub(crate) fn set_guest_absent(&mut self, deserted: bool) {
        self.deserted = deserted;
        self.announce();
    }

    /// Makes LENGTHS the next frame for every connected peer.
    pub(crate) fn announce(&mut self) {
        for peer in &mut self.peers {
            peer.owes_lengths = peer.state == LinkState::Up;
        }
    }

    /// Tells all peers that a record of `writer` was discarded, so that they send it again (R7).
    pub(crate) fn refuse(&mut self, writer: ServerId) {
        for peer in &mut self.peers {
            peer.refused |= 1 << writer.index();
        }
        self.announce();
    }

    pub(crate) fn is_up(&self, peer: ServerId) -> bool {
        self.peers[peer.index()].state == LinkState::Up
    }

    /// Resets all sessions for a new incarnation. Peers may have ignored what was sent before (R6).
    pub(crate) fn reset_sessions(&mut self) {
        self.peers.iter_mut().for_each(|peer| peer.session = None);
        self.announce();
    }

    /// Whether the incarnation of `peer` is known and at least `floor` (R6).
    pub(crate) fn accepts_from(&self, peer: ServerId, floor: u32) -> bool {
        self.peers[peer.index()].incarnation.is_some_and(|incarnation| incarnation >= floor)
    }

    /// Notes a peer's incarnation, and returns false if it is obsolete (R6). An obsolete peer is
    /// ignored and gets only LENGTHS, which inform it. A peer without an incarnation is not
    /// obsolete, but its records are ignored too.
    pub(crate) fn note_incarnation(&mut self, peer: ServerId, said: &Lengths, floor: u32) -> bool {
        let entry = &mut self.peers[peer.index()];
        entry.incarnation = (!said.unnamed).then_some(said.floors[peer.index()]);
        let over = entry.incarnation.is_some_and(|incarnation| incarnation < floor);
        if over {
            entry.session = None;
        }
        !over
    }

    pub(crate) fn note_activity(&mut self, peer: ServerId, now: Micros) {
        self.peers[peer.index()].heard = now;
    }

    /// A peer's link state and how long it has been silent (R8). A peer whose guest has
    /// disconnected counts as lost.
    pub(crate) fn hint(&self, peer: ServerId, now: Micros) -> (LinkState, Micros) {
        let is_absent = self.is_absent(peer);
        let peer = &self.peers[peer.index()];
        if is_absent {
            // The time since this host's start would look like a recent contact.
            return (LinkState::Lost, NEVER_HEARD.plus(now.since(peer.heard)));
        }
        let deserted = peer.deserted && peer.state == LinkState::Up;
        let state = if deserted { LinkState::Lost } else { peer.state };
        (state, now.since(peer.heard))
    }

    /// Whether this host has waited in vain for a peer's first link. If another host reaches that
    /// peer, the guest must go on waiting, or it would be the only one to leave the peer's term.
    fn is_absent(&self, peer: ServerId) -> bool {
        let reaches =
            |other: &Peer| other.state == LinkState::Up && other.linked >> peer.0 & 1 == 1;
        self.has_given_up
            && peer != self.me
            && self.peers[peer.index()].state == LinkState::Never
            && !self.peers.iter().any(reaches)
    }

    /// Whether `peer` could answer a recovery of this host (R10). Unlike the hints, this does not
    /// depend on any guest, because a compromised one could then choose the sync mode.
    pub(crate) fn presence(&self, peer: ServerId, now: Micros, patience: Micros) -> Presence {
        let peer = &self.peers[peer.index()];
        let answers = peer.session.is_some() && now.since(peer.heard) < patience;
        match peer.recovering {
            None => Presence::NotHeardYet,
            Some(false) if answers => Presence::Ready,
            Some(_) => Presence::Failed,
        }
    }

    /// Cuts off a peer with another history: only LENGTHS pass, and the guest sees it as lost
    /// (R12).
    pub(crate) fn separate(&mut self, peer: ServerId) {
        let entry = &mut self.peers[peer.index()];
        entry.incarnation = None;
        entry.session = None;
        entry.deserted = true;
    }

    /// Handles a peer's LENGTHS. `held` holds this host's record counts.
    pub(crate) fn lengths(
        &mut self,
        peer: ServerId,
        lengths: &Lengths,
        held: Box<[u64]>,
        now: Micros,
    ) {
        let me = self.me.index();
        let exchange = self.exchange;
        self.peers[peer.index()].deserted = lengths.linked >> peer.index() & 1 == 1;
        self.peers[peer.index()].recovering = Some(lengths.recovering);
        self.peers[peer.index()].linked = lengths.linked;
        let session = self.peers[peer.index()].session.get_or_insert_with(|| Session {
            has: lengths.counts.clone(),
            upto: held.iter().map(|_| 0).collect(),
            full: 0,
            filled: 0,
            judged: now,
            held: held.clone(),
            last: me,
        });
        // Lag is judged once per exchange, so that the writer has had time to send its records.
        let is_lag_check_due = now.since(session.judged) >= exchange;
        session.full = lengths.full;
        for (k, count) in lengths.counts.iter().enumerate() {
            let refused = lengths.full >> k & 1 == 1;
            // Records beyond the count are normally in transit. After a refusal they are lost.
            session.has[k] = if refused { *count } else { session.has[k].max(*count) };
            let upto = &mut session.upto[k];
            if k == peer.index() {
                // The peer has all of its own stream, unless it is recovering (R6).
                *upto = if lengths.recovering { ALL } else { 0 };
            } else if k != me && broken(Canary::R5ThirdParties) {
                continue;
            } else if k == me || lengths.linked >> k & 1 == 0 {
                // No other host is sure to send these records.
                *upto = ALL;
            } else if is_lag_check_due {
                // The writer reaches the peer, so forward only what the peer still lacks of the
                // records that were here at the last exchange.
                *upto = if *count < session.held[k] { session.held[k] } else { 0 };
            } else if *upto == ALL {
                *upto = 0; // The peer is connected to the writer again.
            }
        }
        if is_lag_check_due {
            session.filled = if lengths.full == 0 { 0 } else { session.filled.saturating_add(1) };
            session.judged = now;
            session.held = held;
        }
    }

    /// Whether the peer has, or was sent, the first `records` of this host's stream (Y1).
    pub(crate) fn was_sent(&self, peer: ServerId, records: Seq) -> bool {
        let session = self.peers[peer.index()].session.as_ref();
        session.is_some_and(|session| session.has[self.me.index()] >= records.0)
    }

    /// Whether [`Self::owed`] begins with LENGTHS.
    pub(crate) fn owes_lengths(&self, peer: ServerId) -> bool {
        self.peers[peer.index()].owes_lengths
    }

    /// The next frame to send to `peer`, which then counts as sent. `held` gives each stream's
    /// reclaimed and total record counts. `cut` is a stable cut that covers all reclaimed records.
    pub(crate) fn owed(
        &mut self,
        peer: ServerId,
        held: impl Fn(ServerId) -> (Seq, Seq),
        cut: Option<&[u64]>,
    ) -> Option<Owed> {
        let peer = &mut self.peers[peer.index()];
        if std::mem::take(&mut peer.owes_lengths) {
            return Some(Owed::Lengths);
        }
        // Nothing is sent to a peer that has not said what it has.
        let session = peer.session.as_mut()?;
        // A peer that stays full may have missed the stable checkpoint, and have no room for the
        // records that would show it.
        if cut.is_some() && session.filled >= FULL_FOR {
            session.filled = 0;
            return Some(Owed::Jump);
        }
        let n = session.has.len();
        for k in (1..=n).map(|i| (session.last + i) % n) {
            let writer = ServerId(k as u16);
            let (first, copied) = held(writer);
            if session.has[k] >= session.upto[k].min(copied.0) {
                continue;
            }
            if session.has[k] < first.0 {
                // The peer's next record is reclaimed here, so the peer must jump (section 6).
                // Without a suitable cut, it has to wait for the next checkpoint. A recovering peer
                // that accepts no records reports all rings as full, and would drop a JUMP (R6).
                let takes_jump = (session.full.count_ones() as usize) < n;
                let Some(cut) = cut.filter(|_| takes_jump) else { continue };
                for (has, cut) in session.has.iter_mut().zip(cut) {
                    *has = (*has).max(*cut);
                }
                return Some(Owed::Jump);
            }
            if session.full >> k & 1 == 0 {
                session.has[k] += 1;
                session.last = k;
                return Some(Owed::Record(writer, Seq(session.has[k])));
            }
        }
        None
    }

    /// Encodes this host's LENGTHS for `peer`, which then count as sent. `full` marks the streams
    /// that accept no records.
    pub(crate) fn encode_lengths(
        &mut self,
        peer: ServerId,
        own: &OwnLengths<'_>,
        full: &[bool],
        out: &mut Vec<u8>,
    ) {
        let OwnLengths { held, floors, recovering, unnamed } = *own;
        let bits = |of: &dyn Fn(usize) -> bool| {
            (0..held.len()).filter(|k| of(*k)).fold(0, |bits, k| bits | 1_u32 << k)
        };
        // A host has no link to itself, so its own bit is free to say that its guest has left.
        let is_own_and_deserted = |k| k == self.me.index() && self.deserted;
        let linked = bits(&|k| is_own_and_deserted(k) || self.peers[k].state == LinkState::Up);
        let full = bits(&|k| full[k]);
        let peer = &mut self.peers[peer.index()];
        let refused = std::mem::take(&mut peer.refused);
        // If a refused record fits now, two LENGTHS are needed: one to rewind and one to resume.
        peer.owes_lengths |= refused & !full != 0;
        out.push(LENGTHS);
        out.put_u32(linked);
        out.put_u32(full | refused);
        out.push(u8::from(recovering) + u8::from(unnamed));
        for (count, floor) in held.iter().zip(floors) {
            out.put_u64(*count);
            out.put_u32(*floor);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The comparison of a peer that knows nothing about any history.
    fn nothing() -> Comparison {
        Comparison::decode(&mut Reader::new(&[0; 29]), 3).unwrap()
    }

    #[test]
    fn a_jump_comes_back_as_it_went_and_no_other_bytes_are_one() {
        let term = Term(3);
        let batch = Batch(9);
        let digest = Digest([7; 32]);
        let checkpoint = Checkpoint { term, batch, digest, cut: vec![5, MAX_RECORDS, 0] };
        let jump = Jump { checkpoint, changes: vec![None, Some(Term(0)), Some(Term(8))] };
        let mut bytes = Vec::new();
        jump.encode(&mut bytes);
        let decoded = |bytes: &[u8]| match PeerFrame::decode(bytes, 3) {
            Ok(PeerFrame::Jump(jump)) => Some(jump),
            _ => None,
        };
        assert_eq!(decoded(&bytes), Some(jump));
        assert!((0..bytes.len()).all(|len| PeerFrame::decode(&bytes[..len], 3).is_err()));
        // No stream is so long that its counts could overflow.
        bytes[65] += 1;
        assert!(PeerFrame::decode(&bytes, 3).is_err());
        bytes[65] -= 1;
        bytes.push(0);
        assert!(PeerFrame::decode(&bytes, 3).is_err());
    }

    #[test]
    fn what_a_peer_refused_is_sent_again_once_it_has_room() {
        let me = ServerId(0);
        let peer = ServerId(1);
        let mut peers = Peers::new(me, 3, Micros(10), Micros(0));
        peers.up(peer, Micros(0));
        let mut say = |count, full| {
            let counts = [count, 0, 0].into();
            let floors = [0; 3].into();
            let recovering = false;
            let unnamed = false;
            let linked = 0b101;
            let lengths = Lengths {
                counts,
                floors,
                recovering,
                unnamed,
                comparison: nothing(),
                linked,
                full,
            };
            peers.lengths(peer, &lengths, [9, 0, 0].into(), Micros(0));
            let mut sent = Vec::new();
            while let Some(owed) = peers.owed(peer, |w| (Seq(0), Seq([9, 0, 0][w.index()])), None) {
                if let Owed::Record(_, seq) = owed {
                    sent.push(seq.0);
                }
            }
            sent
        };
        assert_eq!(say(5, 0), [6, 7, 8, 9]);
        assert_eq!(say(7, 0), [0; 0], "on its way");
        assert!(say(7, 1).is_empty() && say(7, 1).is_empty());
        assert_eq!(say(7, 0), [8, 9]);
    }

    /// Simulator, seed 3100620682.
    #[test]
    fn a_peer_that_stays_full_is_told_of_the_stable_checkpoint_now_and_then() {
        let me = ServerId(0);
        let peer = ServerId(1);
        let exchange = Micros(10);
        let mut peers = Peers::new(me, 3, exchange, Micros(0));
        peers.up(peer, Micros(0));
        let mut jumps = |from: u64, full| {
            let mut jumps = Vec::new();
            for i in from..from + 30 {
                let counts = [5, 0, 0].into();
                let floors = [0; 3].into();
                let recovering = false;
                let unnamed = false;
                let linked = 0b101;
                let lengths = Lengths {
                    counts,
                    floors,
                    recovering,
                    unnamed,
                    comparison: nothing(),
                    linked,
                    full,
                };
                peers.lengths(peer, &lengths, [9, 0, 0].into(), Micros(i * exchange.0));
                let held = |w: ServerId| (Seq(0), Seq([9, 0, 0][w.index()]));
                while let Some(owed) = peers.owed(peer, held, Some(&[2, 0, 0])) {
                    if owed == Owed::Jump {
                        jumps.push(i - from);
                    }
                }
            }
            jumps
        };
        assert_eq!(jumps(0, 0), []);
        assert_eq!(jumps(30, 1), [7, 15, 23]);
    }

    #[test]
    fn a_refusal_is_told_though_there_is_room_again() {
        let mut peers = Peers::new(ServerId(0), 3, Micros(10), Micros(0));
        peers.up(ServerId(1), Micros(0));
        let told = |peers: &mut Peers, full| {
            let mut bits = Vec::new();
            let held = |_| (Seq(0), Seq(0));
            while peers.owed(ServerId(1), held, None) == Some(Owed::Lengths) {
                let mut out = Vec::new();
                let recovering = false;
                let unnamed = false;
                let own = OwnLengths { held: &[0; 3], floors: &[0; 3], recovering, unnamed };
                peers.encode_lengths(ServerId(1), &own, full, &mut out);
                nothing().encode(3, &mut out);
                match PeerFrame::decode(&out, 3) {
                    Ok(PeerFrame::Lengths(lengths)) => bits.push(lengths.full),
                    _ => panic!("not LENGTHS"),
                }
            }
            bits
        };
        assert_eq!(told(&mut peers, &[false; 3]), [0]);
        peers.refuse(ServerId(2));
        assert_eq!(told(&mut peers, &[false; 3]), [0b100, 0]);
        peers.refuse(ServerId(2));
        assert_eq!(told(&mut peers, &[false, false, true]), [0b100]);
        peers.announce();
        assert_eq!(told(&mut peers, &[false; 3]), [0]);
    }
}
