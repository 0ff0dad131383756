//! Chooses the reads that ask for vouchers (Q10). A read that cannot follow Q3 goes in, and its
//! nonce comes out.

use shared_registers::ids::Micros;

use super::{Asker, Freshness, Read, Server};
use crate::queries::pauses::Pauses;
use crate::queries::vouchers::{VoucherKeys, Vouching};

impl Read {
    /// Whether it follows Q3.
    pub(super) fn needs_all(&self) -> bool {
        self.freshness != Freshness::Any && self.vouching.is_none()
    }
}

impl Server {
    /// Whether nothing is known that keeps it from answering a query.
    pub(super) fn may_answer(self) -> bool {
        !matches!(self, Server::Unusable)
    }
}

impl Asker {
    /// Lets reads do without `f` servers (Q10). The caller must call this again after
    /// [`Self::follow`]. The numbers of reads must be below 2^62.
    pub fn use_vouchers(&mut self, keys: VoucherKeys) {
        self.voucher_keys = Some(keys);
    }

    /// Returns `None` if the read is to be ordered instead.
    pub(super) fn begin_vouching(
        &self,
        now: Micros,
        number: u64,
        freshness: Freshness,
    ) -> Option<Vouching> {
        let keys = self.voucher_keys.as_ref()?;
        let is_suited = match freshness {
            Freshness::Current => true,
            // Q13 compares its lengths with those of the read before it.
            Freshness::InOrder => self.in_order.back().is_none_or(|it| !self.reads[it].needs_all()),
            Freshness::Any => false,
        };
        let usable = self.servers.iter().filter(|server| server.may_answer()).count();
        let may_ask = usable > self.servers.len() / 2
            && !self.has_backlog(now)
            && !self.vouched_pauses.is_paused(now);
        (is_suited && may_ask).then(|| Vouching::new(keys.nonce(number)))
    }

    /// The pauses on which the outcome of an open read counts.
    pub(super) fn pauses_of(&mut self, number: u64) -> &mut Pauses {
        let is_vouched = self.reads.get(&number).is_some_and(|read| read.vouching.is_some());
        if is_vouched { &mut self.vouched_pauses } else { &mut self.pauses }
    }

    /// Q13: hands the lengths of an accepted read to its caller's next one.
    pub(super) fn pass_lengths_on(&mut self, accepted: &Read) {
        if accepted.freshness == Freshness::InOrder
            && let Some(previous) = &accepted.vouching
            && let Some(next) = self.in_order.get(1).and_then(|next| self.reads.get_mut(next))
            && let Some(vouching) = &mut next.vouching
        {
            vouching.follow(previous, &accepted.said);
        }
    }
}
