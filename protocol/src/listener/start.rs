//! Finds a listener's first order number from `STATUS` and `TOO_OLD` answers, if the caller wants
//! the oldest message.
//!
//! The listener asks for message 1 and learns the oldest retained message. In a busy cluster that
//! message expires before the next query, so the listener asks twice. If the oldest message
//! advances, the listener skips about one second's worth, and more after each failed attempt. It
//! never skips beyond the last delivery.

use shared_registers::crypto::ClusterId;
use shared_registers::ids::{Micros, OrderNumber, ServerId};

use super::{Listener, ListenerConfig, Output, WINDOW_MESSAGES};
use crate::messages::{Status, ToServer};

/// The start skips this multiple of the messages that expired between two queries. The queries are
/// `T_fetch` apart, about 20 ms.
const LEAD: u64 = 50;
/// The lead doubles at most this many times.
const MAX_DOUBLINGS: u32 = 16;

/// Where a listener begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// With this order number; if it has expired, the listener ends.
    At(OrderNumber),
    /// With the oldest message that is kept.
    Oldest,
    /// With this order number, and servers get credit for no further message.
    Only(OrderNumber),
}

/// The state of the search for the first order number.
pub(super) struct StartSearch {
    /// By server: the last delivery that it told.
    delivered: Vec<Option<OrderNumber>>,
    /// When the servers are asked again.
    ask_at: Option<Micros>,
    /// The oldest message at the last look.
    oldest: Option<OrderNumber>,
    /// Starting points that had already expired when the listener asked for them.
    tries: u32,
}

impl Listener {
    /// Creates a listener that begins at `start`. It ignores `config.from`.
    ///
    /// # Panics
    ///
    /// As [`Self::new`].
    pub fn starting(config: ListenerConfig, start: Start) -> Listener {
        let (from, window) = match start {
            Start::At(from) => (from, WINDOW_MESSAGES),
            Start::Oldest => (OrderNumber(1), WINDOW_MESSAGES),
            Start::Only(order) => (order, 1),
        };
        let delivered = vec![None; config.n];
        let seeking = StartSearch { delivered, ask_at: None, oldest: None, tries: 0 };
        let seeking = (start == Start::Oldest).then_some(seeking);
        Listener { seeking, window, ..Listener::new(ListenerConfig { from, ..config }) }
    }

    /// G8: continues with the `n` servers of `cluster`, none of which is connected yet.
    pub fn follow(&mut self, cluster: ClusterId, n: usize) {
        let start = if self.seeking.is_some() { Start::Oldest } else { Start::At(self.next) };
        let config = ListenerConfig { n, f: n / 2, cluster, ..self.config };
        let Listener { room_messages, room_bytes, ended, counters, window, .. } = *self;
        *self = Listener::starting(config, start);
        (self.room_messages, self.room_bytes) = (room_messages, room_bytes);
        (self.ended, self.counters, self.window) = (ended, counters, window);
    }

    pub(super) fn seeking_deadline(&self) -> Option<Micros> {
        self.seeking.as_ref()?.ask_at
    }

    /// Asks a server for its status, if the start is still unknown.
    pub(super) fn ask_for_status(&mut self, server: ServerId, out: &mut Vec<Output>) {
        if let Some(seeking) = &mut self.seeking {
            seeking.delivered[server.index()] = None;
            out.push(Output::Send(server, ToServer::Status));
        }
    }

    pub(super) fn forget_status_of(&mut self, server: ServerId) {
        if let Some(seeking) = &mut self.seeking {
            seeking.delivered[server.index()] = None;
        }
    }

    pub(super) fn on_status(&mut self, server: ServerId, status: &Status) {
        match &mut self.seeking {
            Some(seeking) => seeking.delivered[server.index()] = Some(status.delivered),
            // It was asked when the others had not answered yet.
            None => self.counters.late += 1,
        }
    }

    /// An order number that at least one correct server has delivered.
    fn surely_delivered(&self) -> Option<OrderNumber> {
        let mut delivered = self.seeking.as_ref()?.delivered.clone();
        delivered.sort_unstable_by(|a, b| b.cmp(a));
        delivered[self.config.f]
    }

    /// Handles the expiry of the next message. `oldest` is the oldest available one. Returns
    /// whether the listener continues from another start.
    pub(super) fn start_later(
        &mut self,
        now: Micros,
        oldest: OrderNumber,
        out: &mut Vec<Output>,
    ) -> bool {
        let last = self.surely_delivered();
        let fetch = self.config.fetch;
        let Some(seeking) = &mut self.seeking else { return false };
        let Some(before) = seeking.oldest.replace(oldest) else {
            seeking.ask_at = Some(now.plus(fetch));
            return true;
        };
        let moved = oldest.0.saturating_sub(before.0);
        let lead = moved.saturating_mul(LEAD << seeking.tries.min(MAX_DOUBLINGS));
        let room = last.map_or(0, |last| last.0.saturating_add(1).saturating_sub(oldest.0));
        seeking.tries += 1;
        self.begin_with(OrderNumber(oldest.0 + lead.min(room)), out);
        true
    }

    /// Whether a second query for the oldest message is pending. Earlier answers are ignored until
    /// then.
    pub(super) fn awaits_second_query(&self) -> bool {
        self.seeking_deadline().is_some()
    }

    fn begin_with(&mut self, next: OrderNumber, out: &mut Vec<Output>) {
        self.next = next;
        // What came of earlier ones is not wanted.
        let wanted = self.slots.split_off(&next);
        for slot in std::mem::replace(&mut self.slots, wanted).into_values() {
            for (source, response) in self.sources.iter_mut().zip(slot.responses) {
                source.held -= response.payload.map_or(0, |bytes| bytes.len());
            }
        }
        self.fetches.retain(|(_, order)| *order >= next);
        self.subscribe_all(out);
    }

    /// Asks for the oldest message a second time, if that is due.
    pub(super) fn seek_on_tick(&mut self, now: Micros, out: &mut Vec<Output>) {
        let Some(seeking) = &mut self.seeking else { return };
        if seeking.ask_at.take_if(|at| *at <= now).is_some() {
            self.subscribe_all(out);
        }
    }

    /// Subscribes at every connected server from the next message, and queries its status.
    fn subscribe_all(&mut self, out: &mut Vec<Output>) {
        self.too_old_at = None;
        for server in ServerId::all(self.config.n) {
            if self.sources[server.index()].connected {
                if self.seeking.is_some() {
                    out.push(Output::Send(server, ToServer::Status));
                }
                self.subscribe(server, self.next, out);
            }
        }
    }
}
