//! A guest's debug log of requests: taken or dropped, proposed, committed, held and answered. Each
//! line names the request by its [`Tag`], as its client and the hosts do, and shows no payload.

use protocol::guest::{Action, Receipt};
use protocol::messages::ToClient;
use shared_registers::details::{Tag, describe};
use shared_registers::ids::{ClientId, OrderId};
use shared_registers::record::{ACCEPT, Record};
use tracing::{Level, debug};

use crate::trace::replied;

/// Whether debug lines are logged.
pub(super) fn are_on() -> bool {
    tracing::enabled!(Level::DEBUG)
}

/// `from` is "its client" or "another guest". `is_active` is false while this guest catches up.
pub(super) fn received(id: OrderId, from: &str, receipt: Receipt, is_active: bool) {
    let tag = Tag(id);
    match receipt {
        Receipt::Taken => debug!("took {tag} from {from}"),
        Receipt::Useless => debug!("dropped {tag} from {from}: it is known, or over a limit"),
        Receipt::Forged => debug!("dropped {tag} from {from}: its signature is wrong"),
        _ if !is_active => debug!("dropped {tag} from {from}: this guest is catching up"),
        _ => debug!("got {tag} from {from}"),
    }
}

/// Logs a record that the replica is about to read. Votes are left to the hosts' logs.
pub(super) fn reading(record: &Record<'_>) {
    if are_on() && record.body.first() != Some(&ACCEPT) {
        let stamp = &record.stamp;
        describe(record.body, stamp.seen.len(), |what| {
            debug!("read record {} of server {}: {what}", stamp.seq, stamp.writer);
        });
    }
}

/// Logs the request, if `action` is the reply to one that the replica has just executed.
pub(super) fn committed(action: &Action) {
    if let Action::ToClient(client, answer @ ToClient::Reply(reply)) = action
        && let Some(id) = replied(*client, answer)
    {
        debug!("committed {} as number {}", Tag(id), reply.order);
    }
}

/// Logs the request, if `action` is a reply that has to wait.
pub(super) fn held(action: &Action) {
    if let Action::ToClient(client, answer) = action
        && let Some(id) = replied(*client, answer)
    {
        debug!("holds the reply to {} until its records are on the disks", Tag(id));
    }
}

/// `is_sent` says whether a connection of the client has taken the answer.
pub(super) fn answered(client: ClientId, answer: &ToClient, is_sent: bool) {
    match *answer {
        ToClient::Refused { session, count, reason } => {
            debug!("refused {}: {reason:?}", Tag(OrderId { client, session, count }));
        }
        _ => match replied(client, answer).map(Tag) {
            Some(tag) if is_sent => debug!("replied to {tag}"),
            Some(tag) => debug!("dropped the reply to {tag}: no connection takes it"),
            None => {}
        },
    }
}
