//! Lets a listener resume where it has stopped, and notice if the log is no longer the same.
//!
//! An order number alone is not enough for that. A restore takes messages back, and later ones get
//! their numbers. So a position also has the message's id and time, and a listener that resumes
//! fetches that message again, and compares it. A position names no server and no cluster id, so it
//! outlasts a change of servers, and a restore that has kept its message.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber};
use tokio::time::sleep;

use crate::{Client, ClientError, Message, Subscription};

/// The pause between two looks at the log's end while a position's message does not come.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// A position must leave room for the number of the next message.
const MAX_ORDER: u64 = u64::MAX - 1;

/// Where a listener is: the order number, the id and the time of its last message. Store its text
/// together with that message's effect, and pass it to [`Client::subscribe_after`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    order: OrderNumber,
    id: OrderId,
    time: Micros,
}

impl Position {
    /// The order number of the position's message.
    pub fn order(&self) -> OrderNumber {
        self.order
    }
}

impl Message {
    /// The position of a listener for which this message has taken effect.
    pub fn position(&self) -> Position {
        let id = OrderId { client: self.client, session: self.session, count: self.count };
        Position { order: self.order, id, time: self.time }
    }
}

/// Users store this text, so its form never changes.
impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Position { order, id: OrderId { client, session, count }, time } = self;
        write!(f, "{}.{}.{session}.{count}.{}", order.0, client.0, time.0)
    }
}

impl FromStr for Position {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Position, Self::Err> {
        let parse = || {
            // A script may have kept the line break of its file, or the quotes of JSON.
            let parts = text.trim().trim_matches('"').split('.').map(|part| part.parse().ok());
            let numbers: Vec<u64> = parts.collect::<Option<_>>()?;
            let [order @ 1..=MAX_ORDER, client, session, count, time] = numbers[..] else {
                return None;
            };
            let id = OrderId { client: ClientId(client.try_into().ok()?), session, count };
            Some(Position { order: OrderNumber(order), id, time: Micros(time) })
        };
        parse().ok_or("expected the position of a message, which is five numbers with dots between")
    }
}

/// Why a listener cannot go on after its [`Position`].
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ResumeError {
    /// The log has another message at this order number, or ends before it.
    #[error(
        "the cluster no longer has the position's message {0}: it was restored, has lost data, or \
         is another cluster; undo the effects of the lost messages, and resume after one that it \
         has"
    )]
    Lost(OrderNumber),
    /// The position's message has expired, so it cannot be compared, and later ones may be gone.
    #[error("the position's message {order} has expired; the oldest available is {first}")]
    Expired {
        /// The order number of the position.
        order: OrderNumber,
        /// The oldest available message.
        first: OrderNumber,
    },
    /// The subscription has failed for another reason.
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl Client {
    /// Like [`Self::subscribe`], but starts after a position, once `f + 1` servers have shown that
    /// the log still has its message. While servers are unreachable, the call waits without a time
    /// limit.
    ///
    /// That the log ends before the position is certain only if all servers answer. Otherwise the
    /// call waits until they do, or until another message gets the position's number.
    ///
    /// # Errors
    ///
    /// See [`ResumeError`].
    pub async fn subscribe_after(&self, position: Position) -> Result<Subscription, ResumeError> {
        let order = position.order;
        let mut subscription = self.subscribe(order);
        let again = tokio::select! {
            biased;
            again = subscription.next() => again,
            ends = self.await_end_before(order) => {
                ends?;
                return Err(ResumeError::Lost(order));
            }
        };
        match again {
            Ok(message) if message.position() == position => Ok(subscription),
            Ok(_) => Err(ResumeError::Lost(order)),
            Err(ClientError::TooOld { first }) => Err(ResumeError::Expired { order, first }),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns once the log certainly ends before this order number.
    async fn await_end_before(&self, order: OrderNumber) -> Result<(), ClientError> {
        let mut was_before = false;
        loop {
            let end = self.end().await?;
            let is_before = !end.may_be_early && end.last < order;
            // Servers that have just started may still be exchanging their last records, and the
            // caller will discard data on this verdict. So it takes two looks.
            if is_before && was_before {
                return Ok(());
            }
            was_before = is_before;
            sleep(LOOK_EVERY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_stays_readable() {
        let id = OrderId { client: ClientId(2), session: u64::MAX, count: 3 };
        let position = Position { order: OrderNumber(17), id, time: Micros(1_800_000_000_000_001) };
        let text = "17.2.18446744073709551615.3.1800000000000001";
        assert_eq!(position.to_string(), text);
        for saved in [text.to_owned(), format!("{text}\r\n"), format!("\"{text}\"\n")] {
            assert_eq!(saved.parse(), Ok(position));
        }
        for wrong in [
            "",
            "17",
            "0.2.5.3.9",
            "17.2.5.3",
            "17.2.5.3.9.1",
            "17.4294967296.5.3.9",
            "18446744073709551615.2.5.3.9",
        ] {
            assert!(wrong.parse::<Position>().is_err(), "{wrong}");
        }
    }
}
