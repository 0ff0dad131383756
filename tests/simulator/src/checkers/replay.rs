//! Executes the delivered order again and checks that it reproduces every reply that a client
//! accepted. A reply may be unavailable only if another process of that client had a later session.

use std::collections::BTreeMap;

use protocol::application::{Application, Delivered};
use shared_registers::ids::{ClientId, OrderNumber};

use super::{Events, Facts};
use crate::application::Tally;
use crate::history::Event;

/// Returns the first violation of the properties in the [module](self) documentation.
pub fn check(events: &Events, facts: &Facts) -> Result<(), String> {
    if facts.coordination {
        // That replay needs the lease clock. The checker `service` does it.
        return Ok(());
    }
    let mut order = BTreeMap::new();
    for (_, event) in events {
        if let Event::Delivered { order: place, id, time, payload, .. } = event {
            order.entry(*place).or_insert((*id, *time, payload));
        }
    }
    let mut application = Tally::default();
    let execute = |(order, (id, time, payload)): (&_, &(_, _, &Vec<u8>))| {
        let message = Delivered { order: *order, id: *id, time: *time, payload };
        (*order, application.execute(&message))
    };
    compare(events, &order.iter().map(execute).collect())
}

/// Compares the replies that clients accepted with those of a replay.
pub(super) fn compare(
    events: &Events,
    replies: &BTreeMap<OrderNumber, Vec<u8>>,
) -> Result<(), String> {
    let mut newest: BTreeMap<ClientId, u64> = BTreeMap::new();
    for (_, event) in events {
        if let Event::Delivered { id, .. } = event {
            let newest = newest.entry(id.client).or_default();
            *newest = id.session.max(*newest);
        }
        if let Event::Answered { client, order, reply, id, .. } = event
            && reply.as_ref() != replies.get(order)
            && !(reply.is_none() && newest.get(client).is_some_and(|newest| id.session < *newest))
        {
            return Err(format!(
                "client {client} accepted the wrong reply {reply:?} for order number {order}"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::made_up::{answered, delivered, id, judge};
    use super::*;
    use shared_registers::ids::{Micros, OrderId};

    #[test]
    fn a_reply_that_no_execution_gives_is_rejected() {
        let (order, id, time) = (OrderNumber(1), id(0, 1), Micros(1));
        let message = Delivered { order, id, time, payload: b"a" };
        let reply = Tally::default().execute(&message);
        let one = delivered(0, 1, id, b"a");
        assert_eq!(judge(check, &[one.clone(), answered(1, id, 1, &reply)]), Ok(()));
        assert!(judge(check, &[one, answered(1, id, 1, b"other")]).is_err());
    }

    #[test]
    fn a_reply_that_is_gone_without_a_later_session_is_rejected() {
        let id = id(0, 1);
        let one = delivered(0, 1, id, b"a");
        let gone = match answered(1, id, 1, b"") {
            Event::Answered { client, ticket, id, order, .. } => {
                Event::Answered { client, ticket, id, order, reply: None }
            }
            other => panic!("{other:?}"),
        };
        assert!(judge(check, &[one.clone(), gone.clone()]).is_err());
        let later = delivered(0, 2, OrderId { session: id.session + 1, ..id }, b"b");
        assert!(judge(check, &[one.clone(), gone.clone(), later.clone()]).is_err());
        assert_eq!(judge(check, &[one, later, gone]), Ok(()));
    }
}
