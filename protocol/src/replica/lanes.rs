//! The replica's part in sharing keys. Committed `OPEN`, `KEEP` and `CLOSE` requests go in, and
//! their answers come out (M1 to M7).

use shared_registers::ids::{ClientId, Micros, OrderId};

use super::{Action, Replica};
use crate::lanes::{Control, OVER, Sender, recipient};
use crate::ledger::Verdict;
use crate::limits::SENDERS_SAMPLED;
use crate::messages::{OrderMessage, ToClient};
use crate::pool::Source;
use crate::reader::ReadOrder;

impl Replica {
    /// M1: whether processes can share a key.
    pub fn shares_keys(&self) -> bool {
        self.ledger.shares_keys()
    }

    /// M2: the answer to a probe. Without lanes, it is that of earlier releases.
    pub(crate) fn answer_probe(&self, client: ClientId) -> Option<ToClient> {
        if self.verdict(OrderId { client, session: 0, count: 1 }) == Verdict::Unknown {
            return None;
        }
        let (session, count) = match self.shares_keys() {
            true => (self.ledger.floor(client), 0),
            false => self.ledger.last(client),
        };
        Some(ToClient::Stale { session, count })
    }

    /// Executes a committed request if it concerns only the lanes. Returns whether it did.
    pub(super) fn deliver_control(
        &mut self,
        now: Micros,
        order: &ReadOrder,
        proposed: Micros,
        out: &mut Vec<Action>,
    ) -> bool {
        let (id, shared) = (order.id, self.shares_keys());
        let request = (id, &order.payload[..]);
        let Some(closed) = self.ledger.deliver_control(request, proposed, &self.config.cluster)
        else {
            return false;
        };
        if !shared {
            self.pool.share_keys();
            self.sequencing.reset();
        }
        for session in closed {
            self.application.on_lane_closed(recipient(id.client, session));
            let sender = Sender::of(OrderId { session, ..id });
            self.pool.forget_of(sender, (session, OVER));
            self.suspicion.on_sender_served(now, sender, false);
        }
        self.pool.forget_below_floor(id.client, &self.ledger);
        self.sequencing.forget_delivered(id.client, &self.ledger);
        self.note_delivery(now, order);
        let is_close = Control::decode(&order.payload).is_some_and(|it| it.window == 0);
        if !self.answer(id, false, out) && !is_close {
            self.send_stale(id, out);
        }
        true
    }

    /// M2: whether this is the `OPEN` of a lane that has gone on so far that its reply is gone.
    pub(super) fn is_passed_open(&self, id: OrderId) -> bool {
        id.count == 1
            && self.lane_of(id).is_some()
            && self.ledger.verdict(id) == Verdict::Delivered
            && self.ledger.reply(id).is_none()
    }

    /// The lane of a request, by the name that the application gets.
    pub(super) fn lane_of(&self, id: OrderId) -> Option<ClientId> {
        self.ledger.sender(id).lane().map(|session| recipient(id.client, session))
    }

    /// M7: whether other requests of its key leave the sequencer no room for a forwarded request
    /// that backups may time.
    pub(super) fn is_crowded_out(&self, order: &OrderMessage) -> bool {
        self.shares_keys()
            && self.is_sequencer()
            && self.pool.is_full_for(Source::own(order), order)
            && self.ledger.verdict(order.id) == Verdict::Next
    }

    /// M7: whether a lane's request should stay unread, because its key has no room now and will
    /// have some when its held requests are delivered.
    pub fn should_wait(&self, order: &OrderMessage) -> bool {
        let (client, source) = (order.id.client, Source::own(order));
        let has_next = |of| self.pool.next_of_sender(source, of, self.ledger.last_of(of)).is_some();
        self.lane_of(order.id).is_some()
            && self.pool.is_full_for(source, order)
            && self.pool.senders(source, client, &self.ledger).take(SENDERS_SAMPLED).any(has_next)
    }
}
