//! Lets all hosts sync a proposal at the same time (Y1 to Y3). Its host sends it ahead of the sync,
//! and each peer puts it into its own guest's vote, an ECHO.
//!
//! The proposer may lose the original in a power failure. So a copy never enters the proposer's
//! stream, and a host that has started anew is *fenced* until its guest has left the term.

use shared_registers::canary::HostCanary;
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
    word: u64,
    stamp: Stamp,
    bytes: Vec<u8>,
    is_shown: bool,
}

impl<R: WordsMut, W: Words> Host<R, W> {
    /// Y1: notes the marked proposal in `self.bytes`, which was just appended.
    pub(super) fn note_proposal(&mut self, seq: Seq) {
        let follows_synced = self.registers.copied(self.me).next() == seq;
        let cost_us = AHEAD_FROM_US.max(self.bytes.len() as u64 / AHEAD_BYTES_PER_US);
        let pays = self.registers.header(read::USUAL_SYNC) >= cost_us;
        if (follows_synced || HostCanary::Y1BehindUnsynced.is_broken())
            && pays
            && self.bytes.len() <= AHEAD_BYTES
        {
            self.ahead = Some([&[AHEAD], &self.bytes[..]].concat());
        }
    }

    /// Y1: the frame to send to each peer that [takes it](Self::takes_ahead). Call this before
    /// [`Self::next_frame`] and [`Self::must_ring`], which sync. The frame may be dropped.
    pub fn take_ahead(&mut self) -> Option<Vec<u8>> {
        self.ahead.take()
    }

    /// Whether a peer has been sent all records before that proposal.
    pub fn takes_ahead(&self, peer: ServerId) -> bool {
        self.peers.was_sent(peer, self.registers.copied(self.me))
            && !self.shuts_out(peer)
            && !self.contradicts_peer(peer)
    }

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

    /// R12: a host that was put back with its memory is not fenced. Only its offer may be left to
    /// show that it has given one position to two proposals.
    pub(super) fn compare_with_offer(&mut self, Record { stamp, body }: &Record<'_>, bytes: &[u8]) {
        let Some(offer) = &self.offers[stamp.writer.index()] else { return };
        let is_there = (offer.stamp.seq, offer.stamp.incarnation) == (stamp.seq, stamp.incarnation);
        let is_rival = is_there && body.first() == Some(&PROPOSE) && offer.bytes != bytes;
        if is_rival && !HostCanary::Y3Uncompared.is_broken() {
            self.note_difference(stamp.writer);
        }
    }

    /// Y3: whether the guest may echo this now.
    fn is_offered(&self, Offer { stamp, .. }: &Offer) -> bool {
        let mut past = ServerId::all(self.n).zip(&stamp.seen);
        let has_past = past.all(|(writer, seen)| *seen <= self.registers.exposed(writer).0);
        let is_current = stamp.incarnation >= self.registers.floor(stamp.writer);
        (has_past || HostCanary::Y3UnseenPast.is_broken())
            && (is_current || HostCanary::Y3OldIncarnation.is_broken())
            && !self.differs_from(stamp.writer)
    }

    pub(super) fn show_offers(&mut self) {
        for peer in ServerId::all(self.n) {
            let waiting = self.offers[peer.index()].as_ref().filter(|it| !it.is_shown);
            if waiting.is_some_and(|offer| self.is_offered(offer))
                && let Some(offer) = &mut self.offers[peer.index()]
            {
                offer.is_shown = true;
                self.registers.set_offer(peer, offer.word);
                self.news |= News::of(peer);
            }
        }
    }

    /// Y3: if the guest's frame is an ECHO, replaces its contents by the offered record, and returns
    /// true. An offer may end while a correct guest answers it. The ECHO then stays empty.
    pub(super) fn fill_echo(&mut self) -> bool {
        let Some(&[ECHO, peer, ref word @ ..]) = self.body.first_chunk::<ECHO_BYTES>() else {
            return false;
        };
        let offer = self.offers.get(usize::from(peer)).and_then(Option::as_ref);
        let offer = offer.filter(|it| it.word.to_le_bytes() == *word && self.is_offered(it));
        if !HostCanary::Y3GuestsContent.is_broken() {
            self.body.truncate(ECHO_BYTES);
        }
        self.body.extend_from_slice(offer.map_or(&[], |offer| &offer.bytes));
        self.registers.marks_votes()
    }

    /// Y2: an earlier process may have lost a proposal that it had sent ahead.
    pub(super) fn set_fenced(&mut self, is_fenced: bool) {
        self.is_fenced = is_fenced && self.registers.marks_votes();
        self.registers.set_fenced(self.is_fenced);
    }
}
