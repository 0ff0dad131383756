//! Lets all hosts sync a proposal to disk at the same time, in place of one after the other (Y1 to
//! Y3).
//!
//! The proposer's host sends the PROPOSE to the other hosts ahead of its own sync. Each of them
//! *offers* it to its guest. The guest votes with an ECHO, a fourth kind of record beside the
//! paper's PROPOSE, ACCEPT and CHANGE. An ECHO counts like an ACCEPT, but holds the whole proposal.
//! Guests are untrusted, so only the host ever fills in that proposal.
//!
//! The proposer may lose the original in a power failure, and must not propose another batch under
//! the same number. So a copy never enters the proposer's stream (its log of records), and a host
//! that has started anew is *fenced*: it drops PROPOSEs until its guest has left the term.
//!
//! `docs/internals/protocol` has the rules that labels such as Y3 name, and a glossary.

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use shared_registers::canary::{Canary, broken};
use shared_registers::codec::Malformed;
use shared_registers::ids::{Seq, ServerId};
use shared_registers::layout::read;
use shared_registers::limits::{AHEAD_BYTES, AHEAD_BYTES_PER_US, AHEAD_FROM_US};
use shared_registers::record::{self, Body, ECHO, ECHO_BYTES, PROPOSE, Record, Stamp};
use shared_registers::words::{News, Words, WordsMut};

use super::{Host, Turn};
use crate::peers::AHEAD;

/// The last proposal that a peer has sent ahead.
#[derive(Clone)]
pub(super) struct Offer {
    /// The short name by which the guest asks for this proposal in its ECHO.
    word: u64,
    stamp: Stamp,
    bytes: Vec<u8>,
    /// The guest has been told of the offer.
    is_shown: bool,
}

impl<R: WordsMut, W: Words> Host<R, W> {
    /// Prepares the marked proposal in `self.bytes`, which was just appended, to go ahead (Y1).
    pub(super) fn note_proposal(&mut self, seq: Seq) {
        // All earlier records must be synced, so that a power failure takes at most one proposal
        // that others know.
        let follows_synced = self.registers.copied(self.me).next() == seq;
        // Each ECHO repeats the batch. That pays only if a sync takes longer than the transfer.
        let cost_us = AHEAD_FROM_US.max(self.bytes.len() as u64 / AHEAD_BYTES_PER_US);
        let pays = self.registers.header(read::USUAL_SYNC) >= cost_us;
        if (follows_synced || broken(Canary::Y1BehindUnsynced))
            && pays
            && self.bytes.len() <= AHEAD_BYTES
        {
            self.ahead = Some([&[AHEAD], &self.bytes[..]].concat());
        }
    }

    /// The frame to send to each peer that [takes it](Self::takes_ahead) (Y1). Call this before
    /// [`Self::next_frame`] and [`Self::must_ring`], which sync. The frame may be dropped.
    pub fn take_ahead(&mut self) -> Option<Vec<u8>> {
        self.ahead.take()
    }

    /// Whether `peer` may get the frame of [`Self::take_ahead`]: it was sent all records before the
    /// proposal, and has shown no other history.
    pub fn takes_ahead(&self, peer: ServerId) -> bool {
        self.peers.was_sent(peer, self.registers.copied(self.me)) && !self.contradicts_peer(peer)
    }

    /// Keeps a proposal that `peer` has sent ahead, as an offer to the guest (Y3).
    pub(super) fn on_ahead(&mut self, peer: ServerId, bytes: &[u8]) -> Result<Turn, Malformed> {
        let record = Record::decode(bytes, self.n)?;
        self.compare_with_offer(&record, bytes);
        let Record { stamp, body } = record;
        let Body::Propose(propose) = Body::decode(body, self.n)? else { return Err(Malformed) };
        if stamp.writer != peer || bytes.len() > AHEAD_BYTES {
            return Err(Malformed);
        }
        let word = record::offer(propose.term, propose.batch, stamp.seq);
        self.offers[peer.index()] =
            Some(Offer { word, stamp, bytes: bytes.into(), is_shown: false });
        self.show_offers();
        Ok(Turn::default())
    }

    /// Notes another history if the writer has given the offer's position to a different proposal
    /// (R12). A machine that was resumed from a memory snapshot does not start anew, so it is not
    /// fenced. Its offer may be the only evidence that is left.
    pub(super) fn compare_with_offer(&mut self, Record { stamp, body }: &Record<'_>, bytes: &[u8]) {
        let Some(offer) = &self.offers[stamp.writer.index()] else { return };
        let has_same_position =
            (offer.stamp.seq, offer.stamp.incarnation) == (stamp.seq, stamp.incarnation);
        let is_rival = has_same_position && body.first() == Some(&PROPOSE) && offer.bytes != bytes;
        if is_rival && !broken(Canary::Y3Uncompared) {
            self.note_difference(stamp.writer);
        }
    }

    /// Whether the guest may echo this offer now (Y3). All that the proposal has seen must be
    /// exposed, because readers of the ECHO judge the proposal by those records.
    fn is_offered(&self, Offer { stamp, .. }: &Offer) -> bool {
        let mut past = ServerId::all(self.n).zip(&stamp.seen);
        let has_past = past.all(|(writer, seen)| *seen <= self.registers.exposed(writer).0);
        let is_current = stamp.incarnation >= self.registers.floor(stamp.writer);
        (has_past || broken(Canary::Y3UnseenPast))
            && (is_current || broken(Canary::Y3OldIncarnation))
            && !self.differs_from(stamp.writer)
    }

    /// Tells the guest of each new offer that it may echo by now.
    pub(super) fn show_offers(&mut self) {
        for peer in ServerId::all(self.n) {
            let waiting = self.offers[peer.index()].as_ref().filter(|offer| !offer.is_shown);
            if waiting.is_some_and(|offer| self.is_offered(offer))
                && let Some(offer) = &mut self.offers[peer.index()]
            {
                offer.is_shown = true;
                self.registers.set_offer(peer, offer.word);
                self.news |= News::of(peer);
            }
        }
    }

    /// If the guest's frame is an ECHO, replaces its contents by the offered record (Y3). Returns
    /// whether the frame is an ECHO and this host admits those.
    ///
    /// An offer may end while a correct guest answers it. The ECHO then stays empty and is still
    /// admitted, because a drop would also void the guest's later frames.
    pub(super) fn fill_echo(&mut self) -> bool {
        let Some(&[ECHO, peer, ref word @ ..]) = self.body.first_chunk::<ECHO_BYTES>() else {
            return false;
        };
        let offer = self.offers.get(usize::from(peer)).and_then(Option::as_ref);
        let offer =
            offer.filter(|offer| offer.word.to_le_bytes() == *word && self.is_offered(offer));
        if !broken(Canary::Y3GuestsContent) {
            self.body.truncate(ECHO_BYTES);
        }
        self.body.extend_from_slice(offer.map_or(&[], |offer| &offer.bytes));
        self.registers.marks_votes()
    }

    /// Sets or lifts the fence (Y2). A host that does not mark votes has never sent a proposal
    /// ahead, and needs no fence.
    pub(super) fn set_fenced(&mut self, is_fenced: bool) {
        self.is_fenced = is_fenced && self.registers.marks_votes();
        self.registers.set_fenced(self.is_fenced);
    }
}
