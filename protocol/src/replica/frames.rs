//! Tracks the frames that are *in flight*: written by the replica, but not yet read back.
//!
//! A guest cannot append to its own stream. It hands a *frame* to its trusted host, which checks it
//! and appends it as a record. Until the replica reads that record, it must remember the frame, or
//! it would propose or vote for the same thing again. A frame becomes a PROPOSE, ACCEPT or CHANGE,
//! as in the paper, or an ECHO: a vote that holds its batch, and stands in for an ACCEPT (Y4).
//!
//! The frames in flight always have consecutive positions, right after the last own record that was
//! read. If the host *drops* a frame, for example for a wrong MAC, it drops all later ones too
//! (R1). The replica then forgets them. That is safe, because it can rebuild them from the pool of
//! requests and the streams (P6).
//!
//! `docs/internals/protocol` has the rules that labels such as Y4 name, and a glossary.

mod invariants;

use std::collections::VecDeque;

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::guest::registers::DropNotice;
use shared_registers::ids::{Batch, Micros, OrderId, Seq, Term};
use shared_registers::layout::DropReason;
use shared_registers::record::Body;

use super::{Action, Replica};
use crate::bodies::EncodeBody;
use crate::limits::{DROP_BACKOFF_US, OWN_FRAMES_IN_FLIGHT, OWN_FRAMES_WITH_CHANGES};
use crate::messages::{Refusal, ToClient};
use crate::pool::Source;

/// Room for a vote, or for the proposal of one small request. Such a frame is allocated once.
pub(super) const SMALL_FRAME_BYTES: usize = 256;

/// What the replica must remember of a frame in flight.
pub(super) enum FrameSummary {
    /// A PROPOSE, with the source of each request, so that a refused copy can be found.
    Propose { term: Term, orders: Vec<(Source, OrderId)>, weight: u64 },
    /// An ACCEPT with a vote, and perhaps the claim of a checkpoint.
    Vote { term: Term, upto: Batch, claim: Option<(Term, Batch)> },
    /// An ECHO. The host fills in the proposal, or leaves it empty if it no longer has it.
    Echo { term: Term, upto: Batch, written: Micros },
    /// An ACCEPT that only claims a checkpoint.
    Claim { at: (Term, Batch) },
    /// A CHANGE that leaves `term`.
    Change { term: Term },
    /// A heartbeat: an ACCEPT that counts as no vote (U4).
    Beat,
}

#[derive(Default)]
pub(super) struct Frames {
    /// Each frame's position, summary and body length, oldest first.
    in_flight: VecDeque<(Seq, FrameSummary, u64)>,
    /// The position of the last own vote that was counted before it was read back (P8).
    counted: Seq,
    /// Until when writing pauses, after a drop that rewriting the frame would not fix.
    hold: Option<Micros>,
}

impl Frames {
    /// The term after the last one that a CHANGE in flight leaves, or term 0 if there is none.
    pub(super) fn segment(&self) -> Term {
        let changes = self.in_flight.iter().filter_map(|(_, what, _)| match what {
            FrameSummary::Change { term } => Some(term.next()),
            _ => None,
        });
        changes.max().unwrap_or_default()
    }

    /// The highest vote of a term in flight.
    pub(super) fn voted(&self, in_term: Term) -> Option<Batch> {
        let votes = self.in_flight.iter().filter_map(|(_, what, _)| match what {
            FrameSummary::Vote { term, upto, .. } | FrameSummary::Echo { term, upto, .. }
                if *term == in_term =>
            {
                Some(*upto)
            }
            _ => None,
        });
        votes.max()
    }

    /// The requests of each proposal of a term in flight; an opening without a batch has none.
    pub(super) fn proposals(&self, in_term: Term) -> impl Iterator<Item = &[(Source, OrderId)]> {
        self.in_flight.iter().filter_map(move |(_, what, _)| match what {
            FrameSummary::Propose { term, orders, .. } if *term == in_term => Some(&orders[..]),
            _ => None,
        })
    }

    /// The weight of the requests in a term's in-flight proposals.
    pub(super) fn weight(&self, in_term: Term) -> u64 {
        let weights = self.in_flight.iter().map(|(_, what, _)| match what {
            FrameSummary::Propose { term, weight, .. } if *term == in_term => *weight,
            _ => 0,
        });
        weights.sum()
    }

    /// Whether a claim of this checkpoint is in flight.
    pub(super) fn claimed(&self, wanted: (Term, Batch)) -> bool {
        self.in_flight.iter().any(|(_, what, _)| match what {
            FrameSummary::Vote { claim, .. } => *claim == Some(wanted),
            FrameSummary::Claim { at } => *at == wanted,
            _ => false,
        })
    }

    /// Whether a beat is in flight. There is never more than one.
    pub(super) fn has_beat(&self) -> bool {
        self.in_flight.iter().any(|(_, what, _)| matches!(what, FrameSummary::Beat))
    }

    pub(super) fn echoes(&self) -> usize {
        self.in_flight
            .iter()
            .filter(|(_, what, _)| matches!(what, FrameSummary::Echo { .. }))
            .count()
    }

    /// If the frame in flight at `seq` is an ECHO: its batch, and when it was written.
    pub(super) fn echo_at(&self, seq: Seq) -> Option<(Batch, Micros)> {
        self.in_flight.iter().find_map(|(at, what, _)| match what {
            FrameSummary::Echo { upto, written, .. } if *at == seq => Some((*upto, *written)),
            _ => None,
        })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.in_flight.iter().map(|(_, _, bytes)| bytes).sum()
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Whether all frames in flight are already counted (P8).
    pub(super) fn settled(&self) -> bool {
        self.in_flight.back().is_none_or(|(seq, ..)| *seq <= self.counted)
    }

    /// Marks as counted, and returns, the last new vote up to `written` that is certain to become a
    /// record (P8). A vote behind a PROPOSE or CHANGE is not certain: the host may drop those, and
    /// the vote with them. An ECHO is never counted early, because it may come back empty.
    fn count(&mut self, written: Seq) -> Option<(Term, Batch)> {
        let mut last = None;
        for (seq, what, _) in self.in_flight.iter().take_while(|(seq, ..)| *seq <= written) {
            match what {
                FrameSummary::Vote { term, upto, .. } => last = Some((*seq, (*term, *upto))),
                FrameSummary::Echo { .. } | FrameSummary::Claim { .. } | FrameSummary::Beat => {}
                FrameSummary::Propose { .. } | FrameSummary::Change { .. }
                    if broken(Canary::P8Behind) => {}
                FrameSummary::Propose { .. } | FrameSummary::Change { .. } => break,
            }
        }
        let (seq, vote) = last.filter(|(seq, _)| *seq > self.counted)?;
        self.counted = seq;
        Some(vote)
    }

    pub(super) fn full(&self) -> bool {
        self.in_flight() >= OWN_FRAMES_IN_FLIGHT
    }

    /// Whether another CHANGE may be written. A host that admits nothing still shows its guest how
    /// the others change terms. Without this bound, a CHANGE would queue up for each of those
    /// terms.
    pub(super) fn has_room_for_change(&self) -> bool {
        self.in_flight() < OWN_FRAMES_WITH_CHANGES
    }

    /// Forgets the frames up to `seq`, which was just read back as a record.
    pub(super) fn on_own_record(&mut self, seq: Seq) {
        while self.in_flight.front().is_some_and(|(sent, ..)| *sent <= seq) {
            self.in_flight.pop_front();
        }
    }

    /// Whether writing is paused after a drop that rewriting would not fix.
    pub(super) fn on_hold(&mut self, now: Micros) -> bool {
        if self.hold.is_some_and(|until| now >= until) {
            self.hold = None;
        }
        self.hold.is_some()
    }

    pub(super) fn held_until(&self) -> Option<Micros> {
        self.hold
    }

    /// Forgets the frames from `seq` on; returns the first, which is the one that was dropped.
    fn discard_from(&mut self, seq: Seq) -> Option<FrameSummary> {
        let keep = self.in_flight.partition_point(|(sent, ..)| *sent < seq);
        self.counted = self.counted.min(Seq(seq.0.saturating_sub(1)));
        self.in_flight.drain(keep..).next().map(|(_, what, _)| what)
    }
}

impl Replica {
    /// Writes a frame behind those in flight.
    pub(super) fn write(&mut self, what: FrameSummary, body: &Body<'_>, out: &mut Vec<Action>) {
        let mut bytes = Vec::with_capacity(SMALL_FRAME_BYTES);
        body.encode(&mut bytes);
        self.write_bytes(what, bytes, out);
    }

    pub(super) fn write_bytes(&mut self, what: FrameSummary, body: Vec<u8>, out: &mut Vec<Action>) {
        let read = self.reader.read_count(self.config.me).0;
        let seq = Seq(read + self.frames.in_flight.len() as u64 + 1);
        self.frames.in_flight.push_back((seq, what, body.len() as u64));
        out.push(Action::Write { seq, body });
    }

    /// Counts own votes without waiting to read them back, and delivers what they commit (P8). All
    /// frames up to `written` must be in the write file, where they outlive this guest. Returns
    /// whether a vote was counted.
    pub(crate) fn count_written(
        &mut self,
        now: Micros,
        written: Seq,
        out: &mut Vec<Action>,
    ) -> bool {
        let Some((term, upto)) = self.frames.count(written) else { return false };
        self.reader.foresee((self.config.me, term, upto));
        self.deliver_committed(now, out);
        true
    }

    /// Handles a frame that the host has dropped, together with all later ones (R1). Only the
    /// copies of requests that the host names are given up, not their ids, because another copy may
    /// have a correct MAC. The other requests are proposed again (P1).
    pub(super) fn on_drop(&mut self, now: Micros, notice: &DropNotice, out: &mut Vec<Action>) {
        self.counters.drops_noticed += 1;
        let dropped = self.frames.discard_from(notice.seq);
        self.sequencing.reset();
        let orders = match dropped {
            Some(FrameSummary::Propose { orders, .. }) => orders,
            _ => Vec::new(),
        };
        let failed: Vec<_> = notice.orders.iter().filter_map(|i| orders.get(*i)).collect();
        // With no request to leave out, the same frame would be dropped again at once.
        if failed.is_empty() {
            self.frames.hold = Some(now.plus(Micros(DROP_BACKOFF_US)));
        }
        let reason = match notice.reason {
            Some(DropReason::TooLarge) => Refusal::TooLarge,
            _ => Refusal::BadMac,
        };
        for (source, id) in failed {
            self.pool.fail(*source, *id);
            self.counters.orders_refused += 1;
            // Only a client's direct copy earns a refusal. A forwarded copy may have been damaged
            // by its forwarder, and a signed one fails only if guest and host have different keys
            // for the client.
            if let Source::Client(client) = source {
                let (session, count) = (id.session, id.count);
                let refused = ToClient::Refused { session, count, reason };
                out.push(Action::ToClient(*client, refused));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames(sent: impl IntoIterator<Item = FrameSummary>) -> Frames {
        let in_flight = (1..).map(Seq).zip(sent).map(|(seq, what)| (seq, what, 8)).collect();
        Frames { in_flight, ..Frames::default() }
    }

    fn vote(upto: u64) -> FrameSummary {
        FrameSummary::Vote { term: Term(0), upto: Batch(upto), claim: None }
    }

    #[test]
    fn p8_a_vote_counts_once_when_it_is_written() {
        let mut frames = frames([vote(1), vote(2), vote(3)]);
        assert_eq!(frames.count(Seq(2)), Some((Term(0), Batch(2))));
        assert!(!frames.settled());
        assert_eq!(frames.count(Seq(2)), None);
        assert_eq!(frames.count(Seq(9)), Some((Term(0), Batch(3))));
        assert!(frames.settled());
    }

    #[test]
    fn p8_no_vote_counts_behind_what_the_host_may_drop() {
        let propose = FrameSummary::Propose { term: Term(0), orders: Vec::new(), weight: 0 };
        for before in [propose, FrameSummary::Change { term: Term(0) }] {
            let mut frames = frames([vote(1), before, vote(2)]);
            assert_eq!(frames.count(Seq(3)), Some((Term(0), Batch(1))));
            assert!(!frames.settled());
            frames.on_own_record(Seq(2));
            assert_eq!(frames.count(Seq(3)), Some((Term(0), Batch(2))));
        }
    }

    #[test]
    fn p8_a_vote_that_was_lost_with_a_drop_counts_anew() {
        let mut frames = frames([vote(1), vote(2)]);
        assert!(frames.count(Seq(2)).is_some());
        assert!(frames.discard_from(Seq(2)).is_some());
        frames.in_flight.push_back((Seq(2), vote(2), 8));
        assert_eq!(frames.count(Seq(2)), Some((Term(0), Batch(2))));
    }
}
