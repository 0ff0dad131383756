//! Finds order numbers at which to start or to stop listening: the log's end, and a time.
//!
//! Delivery times never fall (C2), so a binary search finds a time. Each of its steps subscribes to
//! a single message, and believes it as any other, from `f + 1` servers.

use protocol::listener::Start;
use protocol::log_end::End;
use shared_registers::ids::{Micros, OrderNumber};
use tokio::sync::oneshot;

use crate::driver::Command;
use crate::{Client, ClientError, Subscription};

impl Client {
    /// Finds the last message of the log. Once `f + 1` servers have answered, the call waits up to
    /// 1 s for the others. If they do not confirm the result, it says that it may be early. While
    /// servers are unreachable, the call waits without a time limit.
    ///
    /// # Errors
    ///
    /// [`ClientError::WrongKey`] or [`ClientError::Closed`].
    pub async fn end(&self) -> Result<End, ClientError> {
        // A search that has begun earlier could miss a message from just before this call.
        let _turn = self.end_turn.lock().await;
        let (caller, end) = oneshot::channel();
        let begin = Command::Run(Box::new(move |driver, _| driver.find_end(caller)));
        self.commands.send(begin).map_err(|_| ClientError::Closed)?;
        end.await.unwrap_or(Err(ClientError::Closed))
    }

    /// Like [`Self::subscribe`], but starts after the log's [end](Self::end), and also returns the
    /// next order number. The subscription includes every message that is ordered after this call,
    /// and may include earlier ones. To learn whether it may, call [`Self::end`] yourself.
    ///
    /// # Errors
    ///
    /// As for [`Self::end`].
    pub async fn subscribe_now(&self) -> Result<(OrderNumber, Subscription), ClientError> {
        let End { last, may_be_early } = self.end().await?;
        if may_be_early {
            tracing::warn!("not all servers have confirmed that the log ends at {last}");
        }
        Ok((last.next(), self.subscribe(last.next())))
    }

    /// The order number of the first message whose [time](crate::Message::time) is not before
    /// `time`, or the number after `end` if there is none. The search replaces this client's
    /// subscription.
    ///
    /// # Errors
    ///
    /// [`ClientError::TooOld`] if such a message may have expired. Otherwise as for
    /// [`Subscription::next`].
    pub async fn find_time(&self, time: Micros, end: End) -> Result<OrderNumber, ClientError> {
        // The messages before `low` are earlier or expired, and those from `high` on are not
        // earlier.
        let (mut low, mut high) = (1, end.last.next().0);
        // Set unless the message just before `low` is known to be earlier.
        let mut expired = None;
        while low < high {
            let middle = low + (high - low) / 2;
            let start = Start::Only(OrderNumber(middle));
            match Subscription::new(start, self.commands.clone()).next().await {
                Ok(message) if message.time < time => (low, expired) = (middle + 1, None),
                Ok(_) => high = middle,
                Err(ClientError::TooOld { first }) => (low, expired) = (first.0, Some(first)),
                Err(error) => return Err(error),
            }
        }
        expired.map_or(Ok(OrderNumber(low)), |first| Err(ClientError::TooOld { first }))
    }
}
