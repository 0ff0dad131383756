//! Lists the stable checkpoints in a read file, for programs that may have to use an older one than
//! the newest, such as a backup (section 6, U17).
//!
//! `f + 1` equal claims do not suffice for that. An intruder can repeat an earlier intruder's claim
//! after a checkpoint has voided it.

use std::collections::VecDeque;

use shared_registers::checkpoint::Claims;
use shared_registers::ids::{Seq, ServerId};
use shared_registers::limits::CLAIMS_HELD;
use shared_registers::record::{ACCEPT, Accept, Body, Checkpoint, Stamp};
use shared_registers::words::{Words, WordsMut};

use super::{GuestRegisters, Next};

type Claim = (Stamp, Checkpoint);

impl<R: Words, W: WordsMut> GuestRegisters<R, W> {
    /// The last stable checkpoints, newest first. Reads each stream after the record that `start`
    /// names, which is [`Self::first`] or [`Self::stable`], and leaves the cursors anywhere.
    pub fn stable_checkpoints(&mut self, start: fn(&Self, ServerId) -> Seq) -> Vec<Checkpoint> {
        let writers = Vec::from_iter(ServerId::all(self.geometry.n));
        let starts = Vec::from_iter(writers.iter().map(|writer| start(self, *writer)));
        // A record has seen more than any record in its past. In this order, void claims stay void.
        let mut stable = self.count_claims(&starts, |(stamp, _)| stamp.seen.iter().sum());
        // In this order, no flood of claims hides the newest checkpoint.
        let newest = self.count_claims(&starts, |(_, claim)| claim.height()).pop_front();
        stable.retain(|older| Some(older) != newest.as_ref());
        // The claims that void a checkpoint lie after its cut, so all of that must have been read.
        let is_sure = |checkpoint: &Checkpoint| {
            let unread = |writer: &ServerId| starts[writer.index()].max(self.first(*writer));
            writers.iter().zip(&checkpoint.cut).all(|(writer, cut)| unread(writer).0 <= *cut)
        };
        newest.into_iter().chain(stable).filter(is_sure).collect()
    }

    /// Counts the claims by `rank`, lowest first. Returns what became stable last, newest first.
    fn count_claims(&mut self, starts: &[Seq], rank: fn(&Claim) -> u64) -> VecDeque<Checkpoint> {
        let n = self.geometry.n;
        let ends = Vec::from_iter(ServerId::all(n).map(|writer| self.copied(writer)));
        let mut next = Vec::new();
        for writer in ServerId::all(n) {
            // `next_claim` goes on with what is left.
            let _ = self.seek(writer, starts[writer.index()]);
            next.extend(self.next_claim(writer, ends[writer.index()]));
        }
        let mut claims = Claims::new(n, None);
        let mut stable = VecDeque::new();
        // A claim that counts for nothing must not hold up its stream.
        let place =
            |claims: &Claims, it: &Claim| claims.says_something(&it.0, &it.1).then(|| rank(it));
        while let Some(lowest) = (0..next.len()).min_by_key(|at| place(&claims, &next[*at])) {
            let (stamp, claim) = next.swap_remove(lowest);
            if claims.count(&stamp, &claim).is_some() {
                stable.push_front(claim);
                stable.truncate(CLAIMS_HELD);
            }
            next.extend(self.next_claim(stamp.writer, ends[stamp.writer.index()]));
        }
        stable
    }

    fn next_claim(&mut self, writer: ServerId, end: Seq) -> Option<Claim> {
        loop {
            let record = match self.next(writer) {
                Next::Record(record) if record.stamp.seq <= end => record,
                Next::Reclaimed => {
                    self.rewind(writer);
                    continue;
                }
                _ => return None,
            };
            let stamp = record.stamp;
            let accept = Some(record.body).filter(|body| body.first() == Some(&ACCEPT));
            let claim = match accept.map(|body| Body::decode(body, stamp.seen.len())) {
                Some(Ok(Body::Accept(Accept { checkpoint, .. }))) => checkpoint,
                _ => None,
            };
            self.advance(writer);
            if let Some(claim) = claim {
                return Some((stamp, claim));
            }
        }
    }
}
