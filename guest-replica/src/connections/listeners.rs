//! Bounds the buffers of all listeners together, without cutting a healthy one off.
//!
//! A listener that stands still leaves a full buffer behind, and a thousand of those would end the
//! guest. Nobody can tell such a listener from a healthy one before its buffer is full. So above a
//! total bound the guest is *short of memory*, and changes how it serves all listeners:
//!
//! * A connection gets a delivery only while its queue is nearly empty. A stalled one gets no more.
//! * A long payload is left out, as if another server sent it. A listener that is alive then
//!   fetches it, and a stalled one does not. Such fetches have a budget of their own. A listener
//!   that stalls after its fetch is closed if others wait for that budget.

use std::mem::replace;

use protocol::messages::ToClient;
use shared_registers::ids::Micros;

use super::Connections;
use crate::limits::{
    FETCHED_BUFFER_BYTES, LISTENER_BUFFER_BYTES, READ_BYTES_PER_TURN, SHORT_PAYLOAD_BYTES,
    SHORT_QUEUE_BYTES, STALLED_FETCH,
};
use crate::net::Token;

/// Which bound the buffers of a listener's connection count against.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Budget {
    /// [`LISTENER_BUFFER_BYTES`].
    Common,
    /// [`FETCHED_BUFFER_BYTES`], until the queue is empty again.
    Fetches,
}

impl Connections {
    /// The bytes that the buffers of all listeners take.
    pub(crate) fn listener_bytes(&self) -> usize {
        self.budget_bytes.iter().sum()
    }

    fn is_short_of_memory(&self) -> bool {
        self.budget_bytes[Budget::Common as usize] >= LISTENER_BUFFER_BYTES
    }

    /// Whether the connection can take the next delivery of its subscription.
    pub(crate) fn has_room_for_delivery(&self, token: Token) -> bool {
        let is_nearly_empty =
            || self.table.get(&token).is_some_and(|found| found.link.queued() < SHORT_QUEUE_BYTES);
        self.has_room(token) && (!self.is_short_of_memory() || is_nearly_empty())
    }

    /// The longest payload that a delivery may carry unasked.
    pub(crate) fn max_payload_bytes(&self) -> usize {
        if self.is_short_of_memory() { SHORT_PAYLOAD_BYTES } else { usize::MAX }
    }

    /// Whether the connection can take a payload that its listener asks for. If it cannot, the
    /// listener asks another server, and this one again later.
    pub(crate) fn has_room_for_fetch(&mut self, token: Token, now: Micros) -> bool {
        let has_budget = |connections: &Connections| {
            !connections.is_short_of_memory()
                || connections.budget_bytes[Budget::Fetches as usize] < FETCHED_BUFFER_BYTES
        };
        if !has_budget(self) && now >= self.next_fetch_sweep {
            self.next_fetch_sweep = now.plus(STALLED_FETCH);
            self.close_stalled_fetches();
        }
        self.has_room(token) && has_budget(self)
    }

    /// Closes the connections that hold a part of the fetches' budget, and whose sockets have taken
    /// nothing since the last call.
    fn close_stalled_fetches(&mut self) {
        let mut stalled = Vec::new();
        for (token, connection) in &mut self.table {
            let is_fetching = connection.budget == Some(Budget::Fetches);
            let queued = is_fetching.then(|| connection.link.queued());
            if replace(&mut connection.queued_at_sweep, queued) == queued && is_fetching {
                stalled.push(*token);
            }
        }
        stalled.into_iter().for_each(|token| self.close(token));
    }

    /// Like [`Self::send`], for a message to a listener. `is_fetched` is set if the message answers
    /// a fetch, and does not come from the subscription.
    pub(crate) fn send_to_listener(
        &mut self,
        token: Token,
        message: &ToClient,
        is_fetched: bool,
    ) -> Option<u64> {
        let budget = match self.table.get(&token)?.budget {
            _ if is_fetched && self.is_short_of_memory() => Budget::Fetches,
            present => present.unwrap_or(Budget::Common),
        };
        self.set_budget(token, budget);
        let bytes = self.send(token, message)?;
        // The turn's flush comes too late for a long message to many listeners: they would use up
        // the bound, although their sockets may take all of it. And a short queue that waits for
        // that flush would limit a healthy listener to one queue per turn.
        let flush_from = if self.is_short_of_memory() {
            SHORT_QUEUE_BYTES
        } else if self.saves_memory() {
            READ_BYTES_PER_TURN
        } else {
            usize::MAX
        };
        let link = &mut self.table.get_mut(&token)?.link;
        if link.queued() >= flush_from {
            // If this fails, the next read does too, and handles the error.
            let _ = link.flush();
            self.release_if_sent(token);
        }
        self.measure(token);
        Some(bytes)
    }

    /// An empty buffer is kept for reuse only below half of the bound. So idle listeners alone
    /// never make the guest short of memory.
    fn saves_memory(&self) -> bool {
        self.listener_bytes() >= LISTENER_BUFFER_BYTES / 2
    }

    /// Frees the buffers of a listener whose queue is empty, if memory is to be saved.
    pub(super) fn release_if_sent(&mut self, token: Token) {
        let saves_memory = self.saves_memory();
        let Some(connection) = self.table.get_mut(&token) else { return };
        if connection.budget.is_some() && !connection.link.wants_write() {
            if saves_memory {
                connection.link.shrink();
            }
            connection.queued_at_sweep = None;
            self.measure(token);
            self.set_budget(token, Budget::Common);
        }
    }

    fn set_budget(&mut self, token: Token, budget: Budget) {
        let Some(connection) = self.table.get_mut(&token) else { return };
        if let Some(before) = connection.budget.replace(budget) {
            self.budget_bytes[before as usize] -= connection.bytes;
        }
        self.budget_bytes[budget as usize] += connection.bytes;
    }
}
