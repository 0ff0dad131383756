//! The replica's part in letting several processes share one client key (M1 to M7).
//!
//! A client's new session normally ends its earlier one, so two processes with one key would stop
//! each other. A *lane* is a session that ends no other. A process manages its lane with the
//! control requests `OPEN`, `KEEP` and `CLOSE`.
//!
//! Control requests are committed like any other, so that all replicas agree on which lanes are
//! open. But they get no order number, and are not executed by the application. A lane that is over
//! stays so, or its requests could be replayed (M4). Limits apply per key, but no lane may starve
//! (M7).
//!
//! `docs/internals/protocol` has the rules that labels such as M7 name, and a glossary.

use shared_registers::ids::{ClientId, Micros, OrderId};

use super::{Action, Replica};
use crate::lanes::{Control, OVER, Sender, recipient};
use crate::ledger::Verdict;
use crate::limits::SENDERS_SAMPLED;
use crate::messages::{OrderMessage, ToClient};
use crate::pool::Source;
use crate::reader::ReadOrder;

impl Replica {
    /// Whether lanes are switched on, so that processes can share a key (M1).
    pub fn shares_keys(&self) -> bool {
        self.ledger.shares_keys()
    }

    /// Answers a process that asks whether it can open a lane (M2). With lanes, the answer is the
    /// client's *floor*, which a new lane's number must exceed. Without lanes, it names the
    /// client's last request.
    pub(crate) fn answer_probe(&self, client: ClientId) -> Option<ToClient> {
        if self.verdict(OrderId { client, session: 0, count: 1 }) == Verdict::Unknown {
            return None;
        }
        let (session, count) = if self.shares_keys() {
            (self.ledger.floor(client), 0)
        } else {
            self.ledger.last(client)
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
        // Without lanes, the only control request is the one that switches them on (M1). Held
        // requests belong to lanes from now on, so the sequencer's plan is out of date.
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
        // Without a kept reply the lane is over, and `STALE` tells its process so. A process that
        // has sent `CLOSE`, which asks for a window of 0, waits for no answer (M4).
        let is_close = Control::decode(&order.payload).is_some_and(|control| control.window == 0);
        if !self.answer(id, false, out) && !is_close {
            self.send_stale(id, out);
        }
        true
    }

    /// Whether this is the `OPEN` of a lane that has gone on so far that its reply is gone (M2).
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

    /// Whether other requests of its key leave the sequencer no room for a forwarded request that
    /// followers may be timing. Dropping it would get a correct sequencer suspected (M7).
    pub(super) fn is_crowded_out(&self, order: &OrderMessage) -> bool {
        self.shares_keys()
            && self.is_sequencer()
            && self.pool.is_full_for(Source::own(order), order)
            && self.ledger.verdict(order.id) == Verdict::Next
    }

    /// Whether a lane's request should stay unread in its connection, because its key has no room
    /// now (M7). It waits only if a held request can be delivered, or room might never come.
    pub fn should_wait(&self, order: &OrderMessage) -> bool {
        let (client, source) = (order.id.client, Source::own(order));
        let has_next = |of| self.pool.next_of_sender(source, of, self.ledger.last_of(of)).is_some();
        self.lane_of(order.id).is_some()
            && self.pool.is_full_for(source, order)
            && self.pool.senders(source, client, &self.ledger).take(SENDERS_SAMPLED).any(has_next)
    }
}
