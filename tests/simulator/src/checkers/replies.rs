//! Checks the replies and deliveries that correct clients accepted (P5).
//!
//! * `f + 1` distinct servers sent each accepted reply or delivery.
//! * Each reply matches the request that was delivered with its order number.
//! * Real-time order holds across all clients: a request submitted after another one was answered
//!   has a higher order number.
//! * No request of a correct client is refused.
//! * A request fails as overtaken only if an earlier process of its client had a clock that was
//!   ahead.

use std::collections::{BTreeMap, BTreeSet};

use shared_registers::crypto::Digest;
use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber, ServerId};
use shared_registers::order;

use super::{Events, Facts};
use crate::history::Event;

/// A server's report: request id, order number, digest and, for a delivery, the time.
type ServerReport = (OrderId, OrderNumber, Digest, Option<Micros>);

#[derive(Default)]
struct State<'a> {
    /// By client: the reports received since it started, and their senders.
    told: BTreeMap<ClientId, BTreeMap<ServerReport, BTreeSet<ServerId>>>,
    /// Clients whose clock has gone back: one of their messages may be delivered twice.
    unsteady: BTreeSet<ClientId>,
    messages: BTreeMap<(ClientId, u64), &'a [u8]>,
    /// The highest order number answered so far.
    answered: OrderNumber,
    /// By broadcast: the value of `answered` at submission.
    wanted: BTreeMap<(ClientId, u64), OrderNumber>,
    delivered: BTreeMap<OrderNumber, (OrderId, &'a [u8])>,
    /// By client and ticket: the order number.
    places: BTreeMap<(ClientId, u64), OrderNumber>,
}

impl State<'_> {
    /// P5: checks that `f + 1` servers sent what a client accepted. If the reply has expired, the
    /// client has no bytes, and any digest matches.
    fn check_quorum(
        &self,
        client: ClientId,
        (id, order): (OrderId, OrderNumber),
        digest: Option<Digest>,
        time: Option<Micros>,
        f: usize,
    ) -> Result<(), String> {
        let words = self.told.get(&client).into_iter().flatten();
        let same = words.filter(|((i, o, d, t), _)| {
            (*i, *o, *t) == (id, order, time) && digest.is_none_or(|digest| digest == *d)
        });
        match same.map(|(_, servers)| servers.len()).max().unwrap_or(0) {
            most if most > f => Ok(()),
            most => Err(format!(
                "client {client} accepted order number {order} for {id} from only {most} servers"
            )),
        }
    }

    /// Checks that an answered request was delivered. One of the `f + 1` senders is correct and
    /// delivered it before replying. The payload must be the client's own even if its clock went
    /// back, because two processes of a client never use one id for two messages (section 3).
    fn check_delivered(&self, id: OrderId, order: OrderNumber, ticket: u64) -> Result<(), String> {
        match self.delivered.get(&order) {
            Some((name, payload)) if *name == id => {
                match self.messages.get(&(id.client, ticket)).is_none_or(|own| own == payload) {
                    true => Ok(()),
                    false => Err(format!(
                        "message {ticket} was answered as {id}, which is another message"
                    )),
                }
            }
            _ => Err(format!(
                "{id} was answered with order number {order}, but not delivered with it"
            )),
        }
    }

    fn answer(&mut self, client: ClientId, ticket: u64, order: OrderNumber) -> Result<(), String> {
        match self.wanted.get(&(client, ticket)) {
            None => {
                return Err(format!(
                    "client {client} got a reply for a message that it never submitted"
                ));
            }
            Some(before) if *before >= order => {
                return Err(format!(
                    "message {ticket} of client {client} has order number {order}, but was \
                     submitted after order number {before} was answered"
                ));
            }
            Some(_) => {}
        }
        self.answered = self.answered.max(order);
        if self.places.insert((client, ticket), order).is_some() {
            return Err(format!("message {ticket} of client {client} was answered twice"));
        }
        Ok(())
    }

    /// Checks that a client's order numbers increase with its tickets.
    fn check_fifo(&self) -> Result<(), String> {
        let all: Vec<_> = self.places.iter().collect();
        for two in all.windows(2) {
            let [((client, ticket), order), ((other, _), later)] = two else { continue };
            if client == other && order >= later {
                return Err(format!("message {ticket} of client {client} was overtaken"));
            }
        }
        Ok(())
    }
}

/// Returns the first violation of the properties in the [module](self) documentation.
pub fn check(events: &Events, facts: &Facts) -> Result<(), String> {
    let mut seen = State::default();
    let blackout = events.iter().any(|(_, event)| *event == Event::Blackout);
    for (_, event) in events.iter().filter(|_| blackout) {
        // The first server to deliver it may have lost the delivery and repeated it later.
        if let Event::Delivered { order, id, payload, .. } = event {
            seen.delivered.insert(*order, (*id, payload));
        }
    }
    for (_, event) in events {
        match event {
            Event::Broadcast { client, ticket, payload } => {
                seen.messages.insert((*client, *ticket), payload);
                seen.wanted.insert((*client, *ticket), seen.answered);
            }
            Event::Delivered { order, id, payload, .. } => {
                seen.delivered.insert(*order, (*id, payload));
            }
            // A restarted client has forgotten earlier reports.
            Event::ClientStarted { client, .. } => {
                seen.told.remove(client);
            }
            Event::ClockWentBack { client } => {
                seen.unsteady.insert(*client);
            }
            Event::ServerReported { client, server, id, order, digest, time } => {
                let words = seen.told.entry(*client).or_default();
                words.entry((*id, *order, *digest, *time)).or_default().insert(*server);
            }
            Event::ListenerDelivered { client, order, id, time, payload } => {
                let digest = order::digest(&facts.cluster, *id, payload);
                seen.check_quorum(*client, (*id, *order), Some(digest), Some(*time), facts.f)?;
            }
            Event::Answered { client, ticket, id, order, reply } => {
                let digest = reply.as_ref().map(|reply| Digest::of(&[reply]));
                seen.check_quorum(*client, (*id, *order), digest, None, facts.f)?;
                seen.check_delivered(*id, *order, *ticket)?;
                if !seen.unsteady.contains(client) {
                    seen.answer(*client, *ticket, *order)?;
                }
            }
            Event::Refused { client, ticket } => {
                return Err(format!("message {ticket} of client {client} was refused"));
            }
            Event::Overtaken { client, ticket } if !seen.unsteady.contains(client) => {
                return Err(format!(
                    "message {ticket} of client {client} failed as overtaken, but the client's \
                     clock never went back"
                ));
            }
            Event::Lost { client, ticket } if !blackout => {
                return Err(format!(
                    "message {ticket} of client {client} failed as lost, but there was no blackout"
                ));
            }
            _ => {}
        }
    }
    seen.check_fifo()
}

#[cfg(test)]
mod tests {
    use super::super::made_up::{answered, broadcast, delivered, digest, id, judge, server_reply};
    use super::*;

    /// Two of three servers tell a client something, and it believes them.
    fn accepted_reply(ticket: u64, id: OrderId, order: u64) -> [Event; 3] {
        [
            server_reply(0, id, order, b""),
            server_reply(1, id, order, b""),
            answered(ticket, id, order, b""),
        ]
    }

    #[test]
    fn an_answer_that_nobody_delivered_is_rejected() {
        let (wanted, answer) = ([broadcast(0, 1, b"a")], accepted_reply(1, id(0, 1), 1));
        let right = [delivered(0, 1, id(0, 1), b"a")];
        let history = |parts: &[&[Event]]| judge(check, &parts.concat());
        assert_eq!(history(&[&wanted, &right, &answer]), Ok(()));
        assert!(history(&[&wanted, &answer]).is_err());
        let other = [delivered(0, 1, id(1, 1), b"a")];
        assert!(history(&[&wanted, &other, &answer]).is_err());
        assert!(history(&[&right, &answer]).is_err(), "it was never submitted");
        // This also holds for a client whose clock went back, but it may be answered twice.
        let back = [Event::ClockWentBack { client: ClientId(0) }];
        assert!(history(&[&back, &wanted, &other, &answer]).is_err());
        assert_eq!(history(&[&back, &wanted, &right, &answer, &answer]), Ok(()));
    }

    #[test]
    fn a_client_that_takes_the_answer_to_another_message_for_its_own_is_rejected() {
        // A message from before the restart has the same id as the current message.
        let lives = [broadcast(0, 1, b"a"), broadcast(0, 2, b"b")];
        let back = [Event::ClockWentBack { client: ClientId(0) }];
        let history = |payload, ticket| {
            let delivered = [delivered(0, 1, id(0, 1), payload)];
            let answer = accepted_reply(ticket, id(0, 1), 1);
            judge(check, &[&lives[..], &back, &delivered, &answer].concat())
        };
        assert_eq!(history(b"b", 2), Ok(()));
        assert!(history(b"a", 2).expect_err("it is not its own").contains("which is another"));
    }

    #[test]
    fn a_client_that_believes_f_servers_is_rejected() {
        let history = |words: &[Event]| {
            let known = [broadcast(0, 1, b"a"), delivered(0, 1, id(0, 1), b"a")];
            judge(check, &[&known, words, &[answered(1, id(0, 1), 1, b"")]].concat())
        };
        let word = |server| server_reply(server, id(0, 1), 1, b"");
        assert_eq!(history(&[word(0), word(1)]), Ok(()));
        assert!(history(&[word(0)]).is_err());
        assert!(history(&[word(0), word(0)]).is_err(), "one of them twice");
        assert!(history(&[word(0), server_reply(1, id(0, 1), 1, b"b")]).is_err(), "another reply");
        assert!(
            history(&[word(0), server_reply(1, id(0, 1), 2, b"")]).is_err(),
            "another order number"
        );
        let again = Event::ClientStarted { client: ClientId(0), session: 2 };
        assert!(history(&[word(0), again, word(1)]).is_err(), "one came before the restart");
    }

    #[test]
    fn a_listener_that_believes_f_servers_is_rejected() {
        let (client, order, time, id) = (ClientId(0), OrderNumber(1), Micros(1), id(1, 1));
        let word = |server, time| {
            let (server, time) = (ServerId(server), Some(Micros(time)));
            Event::ServerReported { client, server, id, order, digest: digest(id, b"a"), time }
        };
        let heard = Event::ListenerDelivered { client, order, id, time, payload: b"a".to_vec() };
        assert_eq!(judge(check, &[word(0, 1), word(1, 1), heard.clone()]), Ok(()));
        assert!(judge(check, &[word(0, 1), word(1, 2), heard.clone()]).is_err(), "another time");
        assert!(judge(check, &[word(0, 1), heard]).is_err());
    }

    #[test]
    fn breaking_real_time_order_is_rejected() {
        let two = [delivered(0, 1, id(0, 1), b"a"), delivered(0, 2, id(0, 2), b"b")];
        let wants = [broadcast(0, 1, b"a"), broadcast(0, 2, b"b")];
        let answers = [accepted_reply(1, id(0, 1), 1), accepted_reply(2, id(0, 2), 2)];
        let right = [&two[..], &wants, &answers[0], &answers[1]].concat();
        assert_eq!(judge(check, &right), Ok(()));
        // The second was answered before the first was submitted.
        let wrong = [&two[..], &wants[1..], &answers[1], &wants[..1], &answers[0]].concat();
        assert!(judge(check, &wrong).is_err());
    }

    #[test]
    fn a_client_whose_messages_are_answered_out_of_order_is_rejected() {
        let wanted = [broadcast(0, 1, b"1"), broadcast(0, 2, b"2")];
        let history = |first: u64, second: u64| {
            let message = |order, ticket: u64| {
                delivered(0, order, id(0, order), ticket.to_string().as_bytes())
            };
            let delivered = [message(1, first), message(2, second)];
            let answers =
                [accepted_reply(first, id(0, 1), 1), accepted_reply(second, id(0, 2), 2)].concat();
            judge(check, &[&wanted[..], &delivered, &answers].concat())
        };
        assert_eq!(history(1, 2), Ok(()));
        assert!(history(2, 1).expect_err("2 came first").contains("overtaken"));
    }

    #[test]
    fn a_refused_order_of_a_correct_client_is_rejected() {
        assert!(judge(check, &[Event::Refused { client: ClientId(0), ticket: 1 }]).is_err());
        let overtaken = Event::Overtaken { client: ClientId(0), ticket: 1 };
        assert!(judge(check, std::slice::from_ref(&overtaken)).is_err());
        let back = Event::ClockWentBack { client: ClientId(0) };
        assert_eq!(judge(check, &[back, overtaken]), Ok(()));
    }
}
