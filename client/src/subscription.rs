//! The application's end of a subscription.
//!
//! The background task queues the ordered messages, and [`Subscription::next`] returns them. A slow
//! subscriber must neither block that task nor fill the memory. So the queue uses credit-based flow
//! control: the task queues only as much as it has room for, and the subscription reports the room
//! that it has freed.
//!
//! A client has one subscription at a time. One that was replaced must not affect its successor, so
//! its commands are ignored.

use protocol::listener::{Delivered, Input, Start};
use shared_registers::ids::{ClientId, Micros, OrderNumber};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::driver::{Command, Driver};
use crate::error::ClientError;
use crate::limits::{WAITING_BYTES, WAITING_MESSAGES};

/// An ordered message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Its order number: 1, 2, 3, ... without gaps.
    pub order: OrderNumber,
    /// The client that sent it.
    pub client: ClientId,
    /// The sender's session.
    pub session: u64,
    /// Its number within that session.
    pub count: u64,
    /// The delivery time, by the servers' trusted clock: microseconds since 1970.
    pub time: Micros,
    /// The message itself.
    pub payload: Vec<u8>,
}

impl From<Delivered> for Message {
    fn from(delivered: Delivered) -> Message {
        let Delivered { order, id, time, payload } = delivered;
        Message { order, client: id.client, session: id.session, count: id.count, time, payload }
    }
}

/// Returns every message from some order number on. Messages come in order, without gaps or
/// duplicates, even if connections fail. Dropping the subscription unsubscribes at the servers.
pub struct Subscription {
    messages: mpsc::UnboundedReceiver<Result<Message, ClientError>>,
    /// A weak handle of the queue's sending end. The background task holds the only strong one
    /// until the subscription ends, so this handle shows whether it has ended.
    sink: mpsc::WeakUnboundedSender<Result<Message, ClientError>>,
    commands: mpsc::UnboundedSender<Command>,
    /// The messages and bytes consumed since the last report to the task.
    taken: (u64, u64),
    ended: Option<ClientError>,
}

impl Subscription {
    pub(crate) fn new(start: Start, commands: mpsc::UnboundedSender<Command>) -> Subscription {
        // The queue is bounded by the free space that is reported to the task.
        let (sender, messages) = mpsc::unbounded_channel();
        let sink = sender.downgrade();
        // If the task has ended, the queue is closed, and `next` reports that.
        let _ = commands.send(Command::Run(Box::new(move |driver, now| {
            driver.subscribe(start, sender, now);
        })));
        Subscription { messages, sink, commands, taken: (0, 0), ended: None }
    }

    /// Runs a closure in the background task, unless this subscription has ended.
    fn run_in_driver(&self, what: impl FnOnce(&mut Driver, Instant) + Send + 'static) {
        let sink = self.sink.clone();
        let _ = self.commands.send(Command::Run(Box::new(move |driver, now| {
            // Otherwise a replaced subscription would give room to its successor, or end it.
            if sink.upgrade().is_some() {
                what(driver, now);
            }
        })));
    }

    /// Waits for the next message. Cancelling the call loses no message.
    ///
    /// # Errors
    ///
    /// [`ClientError::TooOld`], [`ClientError::WrongKey`], [`ClientError::Replaced`],
    /// [`ClientError::Closed`], or [`ClientError::Deadline`] with
    /// [`lost_messages`](crate::NoAnswer::lost_messages) or
    /// [`private_order`](crate::NoAnswer::private_order). An error ends the subscription, and every
    /// later call returns it again. While servers are unreachable, the call waits without a time
    /// limit.
    pub async fn next(&mut self) -> Result<Message, ClientError> {
        if let Some(error) = &self.ended {
            return Err(error.clone());
        }
        let message = match self.messages.recv().await.unwrap_or(Err(ClientError::Closed)) {
            Ok(message) => message,
            Err(error) => return Err(self.ended.insert(error).clone()),
        };
        let (messages, bytes) = &mut self.taken;
        *messages += 1;
        *bytes += message.payload.len() as u64;
        // A report for every message would wake the task each time.
        if *messages >= WAITING_MESSAGES / 2 || *bytes >= WAITING_BYTES / 2 {
            let (messages, bytes) = std::mem::take(&mut self.taken);
            let room = Input::Room { messages, bytes };
            self.run_in_driver(|driver, now| driver.step_listener(room, now));
        }
        Ok(message)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.run_in_driver(|driver, _| driver.end_listening(None));
    }
}
