//! Checks liveness (DA1 and the end of section 8). After the fault phase, every message of a client
//! that did not crash must be answered, and delivered at every correct server, in bounded time.
//!
//! A client may get an unknown outcome instead only if its clock went back, or if all servers lost
//! power at once.

use std::collections::BTreeMap;

use shared_registers::ids::{ClientId, Micros, OrderNumber, ServerId};

use super::{Events, Facts};
use crate::history::Event;

#[derive(Default)]
struct State {
    healed: Option<Micros>,
    correct: Vec<ServerId>,
    /// Unanswered messages of running clients, by client and ticket, with their submission times.
    waiting: BTreeMap<(ClientId, u64), Micros>,
    places: BTreeMap<OrderNumber, (ClientId, u64)>,
    delivered: BTreeMap<ServerId, OrderNumber>,
}

impl State {
    /// Whether a message submitted at `wanted` is overdue at `now`. Only fault-free time counts.
    fn is_late(&self, wanted: Micros, now: Micros, facts: &Facts) -> bool {
        let waited = |healed: Micros| now.since(healed.max(wanted));
        self.healed.is_some_and(|healed| waited(healed) > facts.liveness_bound)
    }

    /// Records that a client got an outcome. Returns the message if the outcome was late.
    fn end_of_wait(
        &mut self,
        message: (ClientId, u64),
        now: Micros,
        facts: &Facts,
    ) -> Option<(ClientId, u64)> {
        let wanted = self.waiting.remove(&message)?;
        self.is_late(wanted, now, facts).then_some(message)
    }
}

/// Returns the first violation of the properties in the [module](self) documentation.
pub fn check(events: &Events, facts: &Facts) -> Result<(), String> {
    let mut seen = State::default();
    let mut late = None;
    for (at, event) in events {
        match event {
            Event::Broadcast { client, ticket, .. } => {
                seen.waiting.insert((*client, *ticket), *at);
            }
            Event::ClientCrashed { client } => seen.waiting.retain(|(c, _), _| c != client),
            Event::Answered { client, ticket, order, .. } => {
                seen.places.insert(*order, (*client, *ticket));
                late = seen.end_of_wait((*client, *ticket), *at, facts).or(late);
            }
            // Another checker decides whether this outcome is justified.
            Event::Overtaken { client, ticket } | Event::Lost { client, ticket } => {
                late = seen.end_of_wait((*client, *ticket), *at, facts).or(late);
            }
            Event::GuestStarted { server, .. } => {
                seen.delivered.remove(server);
            }
            Event::Delivered { server, order, .. } | Event::Restored { server, order, .. } => {
                seen.delivered.insert(*server, *order);
            }
            Event::Healed { correct } => {
                seen.healed = Some(*at);
                seen.correct = correct.clone();
            }
            Event::FaultsResumed => {
                let old = |(_, wanted): &(_, &Micros)| seen.is_late(**wanted, *at, facts);
                late = late.or(seen.waiting.iter().find(old).map(|(message, _)| *message));
                seen.healed = None;
            }
            _ => {}
        }
    }
    let said = facts.complaint.as_deref().unwrap_or("nothing was pending at the end");
    // Clients with pending work go on sending after the run has stopped all guests. To name such a
    // message would hide the real failure, which is the pending work.
    let end = events.last().map_or(Micros(0), |(at, _)| *at);
    let is_to_blame = |wanted| facts.complaint.is_none() || seen.is_late(wanted, end, facts);
    let unanswered = seen.waiting.iter().find(|(_, wanted)| is_to_blame(**wanted));
    if let Some((client, ticket)) = unanswered.map(|(message, _)| *message).or(late) {
        let all = seen.waiting.len();
        return Err(format!(
            "message {ticket} of client {client} was not answered in time ({all} still \
             unanswered): {said}"
        ));
    }
    for server in &seen.correct {
        let upto = seen.delivered.get(server).copied().unwrap_or_default();
        if let Some((place, (client, _))) = seen.places.range(upto.next()..).next() {
            return Err(format!(
                "server {server} did not deliver order number {place}, although client {client} \
                 got a reply for it: {said}"
            ));
        }
    }
    match &facts.complaint {
        Some(complaint) => Err(complaint.clone()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::made_up::{answered, broadcast, delivered, facts, id, judge, restored};
    use super::*;
    use crate::phases::LIVENESS_BOUND;
    use shared_registers::crypto::Digest;

    #[test]
    fn a_message_that_nobody_answers_is_rejected_unless_its_client_crashed() {
        let wanted = broadcast(0, 1, b"a");
        assert!(judge(check, std::slice::from_ref(&wanted)).is_err());
        let crashed = Event::ClientCrashed { client: ClientId(0) };
        assert_eq!(judge(check, &[wanted.clone(), crashed]), Ok(()));
        let overtaken = Event::Overtaken { client: ClientId(0), ticket: 1 };
        assert_eq!(judge(check, &[wanted, overtaken]), Ok(()));
    }

    #[test]
    fn a_correct_server_that_never_delivers_is_rejected() {
        let correct = vec![ServerId(0), ServerId(1)];
        let rest =
            [Event::Healed { correct }, broadcast(0, 1, b"a"), answered(1, id(0, 1), 1, b"")];
        let one = |server| delivered(server, 1, id(0, 1), b"a");
        assert_eq!(judge(check, &[&rest[..], &[one(0), one(1)]].concat()), Ok(()));
        assert!(judge(check, &[&rest[..], &[one(0)]].concat()).is_err());
        let from = |order| restored(1, 1, order, Digest::default());
        assert_eq!(judge(check, &[&rest[..], &[one(0), from(1)]].concat()), Ok(()));
        assert!(judge(check, &[&rest[..], &[one(0), from(0)]].concat()).is_err());
    }

    #[test]
    fn an_answer_that_comes_too_late_is_rejected() {
        let healed = Event::Healed { correct: vec![] };
        let answer = answered(1, id(0, 1), 1, b"");
        let late = LIVENESS_BOUND.plus(Micros(3));
        let events = [(Micros(1), healed), (Micros(2), broadcast(0, 1, b"a")), (late, answer)];
        assert!(check(&events, &facts()).is_err());
    }

    #[test]
    fn pending_work_is_not_blamed_on_a_message_from_the_end_of_the_run() {
        let facts = Facts { complaint: Some("a lock is missing".to_owned()), ..facts() };
        let end = LIVENESS_BOUND.plus(Micros(9));
        let verdict = |sent| {
            let (healed, over) =
                (Event::Healed { correct: vec![] }, Event::Over { copied: vec![] });
            check(&[(Micros(1), healed), (sent, broadcast(0, 1, b"a")), (end, over)], &facts)
        };
        assert_eq!(verdict(end), Err("a lock is missing".to_owned()));
        assert!(verdict(Micros(2)).unwrap_err().starts_with("message 1 of client 0"));
    }

    #[test]
    fn faults_excuse_who_waits_but_not_who_waited_through_a_calm() {
        let healed = || Event::Healed { correct: vec![] };
        let wanted = broadcast(0, 1, b"a");
        let answer = answered(1, id(0, 1), 1, b"");
        let late = |times: u64| Micros(times * LIVENESS_BOUND.0 + 9);
        let judge = |shaken, again, answered| {
            let events = [
                (Micros(1), wanted.clone()),
                (Micros(2), healed()),
                (shaken, Event::FaultsResumed),
                (again, healed()),
                (answered, answer.clone()),
            ];
            check(&events, &facts())
        };
        assert_eq!(judge(Micros(3), late(2), late(2).plus(Micros(1))), Ok(()));
        assert!(judge(Micros(3), late(2), late(3).plus(Micros(1))).is_err());
        assert!(judge(late(1), late(2), late(2).plus(Micros(1))).is_err());
    }
}
