//! Checks integrity (DA3). A request delivered under a correct client's id was sent by that client.
//! It is delivered once, and in the order in which the client sent it.
//!
//! The client must also have sent every request that any host's registers hold under its id (R1).
//! Integrity therefore depends only on the hosts.

use std::collections::{BTreeMap, BTreeSet};

use protocol::lanes::{is_lane, shares_from_the_start};
use shared_registers::crypto::Digest;
use shared_registers::ids::{ClientId, OrderId, OrderNumber};

use super::{Events, Facts};
use crate::history::{BodySummary, Event};

#[derive(Default)]
struct State {
    sent: BTreeSet<(OrderId, Digest)>,
    /// By client and payload: the client's start count at submission, and the ticket.
    broadcast: BTreeMap<(ClientId, Vec<u8>), (u64, u64)>,
    /// Every payload that a client has submitted.
    payloads: BTreeSet<(ClientId, Vec<u8>)>,
    incarnations: BTreeMap<ClientId, u64>,
    /// Clients whose clock went back. Their earlier messages must still be delivered at most once.
    unsteady: BTreeSet<ClientId>,
    /// The one order, as far as it was delivered anywhere.
    delivered: BTreeMap<OrderNumber, OrderId>,
    names: BTreeMap<OrderId, OrderNumber>,
    /// By client and ticket: the order number.
    tickets: BTreeMap<(ClientId, u64), OrderNumber>,
    has_lanes: bool,
    /// By client and lane: the last request.
    last: BTreeMap<(ClientId, Option<u64>), (u64, u64)>,
    last_ticket: BTreeMap<(ClientId, u64), u64>,
}

impl State {
    fn was_sent(&self, id: OrderId, digest: Digest, facts: &Facts) -> Result<(), String> {
        match !facts.is_correct(id.client) || self.sent.contains(&(id, digest)) {
            true => Ok(()),
            false => Err(format!("{id} was never sent with digest {digest}")),
        }
    }

    fn deliver(&mut self, order: OrderNumber, id: OrderId, payload: &[u8]) -> Result<(), String> {
        if let Some(known) = self.delivered.insert(order, id) {
            // Another server delivered this order number first. Other checkers compare the
            // payloads.
            return if known == id {
                Ok(())
            } else {
                Err(format!("{id} and {known} were both delivered with order number {order}"))
            };
        }
        if let Some(twice) = self.names.insert(id, order) {
            return Err(format!(
                "{id} was delivered twice, with order numbers {twice} and {order}"
            ));
        }
        let name = (id.session, id.count);
        let lane = (self.has_lanes && is_lane(id.session)).then_some(id.session);
        if self.last.insert((id.client, lane), name).is_some_and(|last| last >= name) {
            return Err(format!("{id} was delivered after a later request of its client"));
        }
        let Some(&(incarnation, ticket)) = self.broadcast.get(&(id.client, payload.to_vec()))
        else {
            return Ok(());
        };
        if let Some(twice) = self.tickets.insert((id.client, ticket), order) {
            return Err(format!(
                "message {ticket} of client {} was delivered twice, with order numbers {twice} and \
                 {order}",
                id.client
            ));
        }
        let last = self.last_ticket.insert((id.client, incarnation), ticket);
        if last.is_some_and(|last| last > ticket) {
            return Err(format!(
                "message {ticket} of client {} was delivered after a later message",
                id.client
            ));
        }
        Ok(())
    }
}

/// Returns the first violation of the properties in the [module](self) documentation.
pub fn check(events: &Events, facts: &Facts) -> Result<(), String> {
    let mut seen = State { has_lanes: shares_from_the_start(&facts.cluster), ..State::default() };
    for (_, event) in events {
        match event {
            Event::ClientStarted { client, .. } => {
                *seen.incarnations.entry(*client).or_default() += 1;
            }
            Event::ClockWentBack { client } => {
                seen.unsteady.insert(*client);
            }
            // A payload that repeats, such as a renewal, no longer identifies its message.
            Event::Broadcast { client, payload, .. }
                if facts.coordination && !seen.payloads.insert((*client, payload.clone())) =>
            {
                seen.broadcast.remove(&(*client, payload.clone()));
            }
            Event::Broadcast { client, ticket, payload } if !seen.unsteady.contains(client) => {
                let incarnation = seen.incarnations.get(client).copied().unwrap_or(0);
                seen.broadcast.insert((*client, payload.clone()), (incarnation, *ticket));
            }
            Event::Sent { id, digest } => {
                seen.sent.insert((*id, *digest));
            }
            Event::Copied { record, .. } => {
                if let BodySummary::Propose(orders) = &record.said {
                    for (id, digest) in orders {
                        seen.was_sent(*id, *digest, facts)?;
                    }
                }
            }
            Event::Delivered { order, id, digest, payload, .. } => {
                if shared_registers::order::digest(&facts.cluster, *id, payload) != *digest {
                    return Err(format!("{id} was delivered with a wrong digest"));
                }
                seen.was_sent(*id, *digest, facts)?;
                seen.deliver(*order, *id, payload)?;
            }
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shared_registers::ids::{Seq, ServerId};

    use super::super::made_up::{broadcast, delivered, digest, id, judge, sent};
    use super::*;
    use crate::history::RecordSeen;

    #[test]
    fn a_forged_order_is_rejected_where_it_is_admitted_and_where_it_is_delivered() {
        let one = delivered(0, 1, id(0, 1), b"a");
        assert_eq!(judge(check, &[sent(id(0, 1), b"a"), one.clone()]), Ok(()));
        assert!(judge(check, std::slice::from_ref(&one)).is_err());
        assert!(judge(check, &[sent(id(0, 1), b"b"), one]).is_err());
        let lie = delivered(0, 1, id(1, 1), b"a");
        assert_eq!(judge(check, &[lie]), Ok(()), "a lying client is exempt");
        let record = Arc::new(RecordSeen {
            writer: ServerId(0),
            seq: Seq(1),
            stamped: ServerId(0),
            seen: vec![0; 3],
            digest: Digest::default(),
            said: BodySummary::Propose(vec![(id(0, 1), digest(id(0, 1), b"a"))]),
        });
        let copied = Event::Copied { host: ServerId(0), record };
        assert!(judge(check, &[copied]).is_err());
    }

    #[test]
    fn a_message_that_comes_twice_is_rejected() {
        let sent = [sent(id(0, 1), b"a"), sent(id(0, 2), b"a"), broadcast(0, 1, b"a")];
        let judge = |order, again, payload: &[u8]| {
            let twice = [delivered(0, 1, id(0, 1), b"a"), delivered(0, order, again, payload)];
            judge(check, &[&sent[..], &twice].concat())
        };
        assert!(judge(2, id(0, 1), b"a").is_err(), "one id with two order numbers");
        assert!(judge(2, id(0, 2), b"a").is_err(), "one message under two ids");
        assert_eq!(judge(1, id(0, 1), b"a"), Ok(()), "another server's delivery");
    }

    #[test]
    fn a_clock_that_goes_back_excuses_what_is_wanted_after_it() {
        let sent = [sent(id(0, 1), b"a"), sent(id(0, 2), b"a")];
        let twice = [delivered(0, 1, id(0, 1), b"a"), delivered(0, 2, id(0, 2), b"a")];
        let back = Event::ClockWentBack { client: ClientId(0) };
        let wanted = broadcast(0, 1, b"a");
        let after = [&[back.clone(), wanted.clone()], &sent[..], &twice].concat();
        assert_eq!(judge(check, &after), Ok(()));
        let before = [&[wanted, back], &sent[..], &twice].concat();
        assert!(judge(check, &before).is_err());
    }

    #[test]
    fn a_client_whose_messages_overtake_each_other_is_rejected() {
        let late = OrderId { session: 2, ..id(0, 1) };
        let sent = [sent(late, b"a"), sent(id(0, 1), b"b")];
        let two = [delivered(0, 1, late, b"a"), delivered(0, 2, id(0, 1), b"b")];
        assert!(judge(check, &[&sent[..], &two].concat()).is_err());
        let wanted = [broadcast(0, 1, b"b"), broadcast(0, 2, b"a")];
        let two = [delivered(0, 1, id(0, 1), b"a"), delivered(0, 2, id(0, 2), b"b")];
        let sent = [
            super::super::made_up::sent(id(0, 1), b"a"),
            super::super::made_up::sent(id(0, 2), b"b"),
        ];
        assert!(judge(check, &[&wanted[..], &sent, &two].concat()).is_err());
    }
}
