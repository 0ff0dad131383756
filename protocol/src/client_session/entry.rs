//! The state of one request in flight. It collects each server's response, and produces the
//! messages that resend the request or fetch its reply.

use shared_registers::crypto::Digest;
use shared_registers::ids::{Micros, OrderId, OrderNumber, ServerId};

use super::{Output, Server, Ticket};
use crate::messages::{OrderMessage, Refusal, ToServer};
use crate::signing::SigningKey;
use crate::slow_servers::RaceStart;

/// The time to the next resend, and to the next fetch, doubles at most this many times.
pub(super) const MAX_DOUBLINGS: u32 = 4;

/// What one server said of one request.
#[derive(Clone, Default)]
pub(super) struct ResponseState {
    pub(super) vote: Option<(OrderNumber, Digest)>,
    pub(super) bytes: Option<Vec<u8>>,
    pub(super) gone: bool,
    /// It is not asked for the bytes again before this.
    pub(super) fetch_after: Micros,
    pub(super) refused: Option<Refusal>,
}

/// What `f + 1` servers agreed on, while its bytes are missing.
pub(super) struct Agreed {
    pub(super) value: (OrderNumber, Digest),
    pub(super) fetch_at: Micros,
    pub(super) fetches: u32,
    /// Set by the first fetch (Z8).
    pub(super) race: Option<RaceStart>,
}

/// An unanswered request.
pub(super) struct Entry {
    pub(super) ticket: Ticket,
    pub(super) message: OrderMessage,
    pub(super) responses: Vec<ResponseState>,
    pub(super) agreed: Option<Agreed>,
    pub(super) began: Micros,
    pub(super) resend_at: Micros,
    /// From then on, no transfer puts off a resend or a fetch.
    pub(super) patient_until: Micros,
    pub(super) resends: u32,
    /// When the request first left the client, and the presumed sequencer at that time. `None` if
    /// the request must not be reported in `SENT` (P7).
    pub(super) sent: Option<(Micros, ServerId)>,
    /// Bytes of large replies to later requests that were answered before it.
    pub(super) outrun: u64,
    /// It was sent to everyone, not to the presumed sequencer alone.
    pub(super) spread: bool,
    /// A server was sent a copy: it may be delivered under this id from then on.
    pub(super) left: bool,
    /// The failure was reported to the caller. The entry stays until earlier requests are answered.
    pub(super) failed: bool,
}

impl Entry {
    pub(super) fn votes_for(&self, value: (OrderNumber, Digest)) -> usize {
        self.responses.iter().filter(|a| a.vote == Some(value)).count()
    }

    pub(super) fn gone(&self, value: (OrderNumber, Digest)) -> usize {
        self.responses.iter().filter(|a| a.gone && a.vote.is_none_or(|vote| vote == value)).count()
    }

    /// Whether it makes sense to send the request to a server: one that replied has delivered it.
    pub(super) fn open_to(&self, server: ServerId) -> bool {
        !self.failed && self.responses[server.index()].vote.is_none()
    }

    /// Gives the request a signature of its own. Returns the number of signatures made (0 or 1).
    pub(super) fn sign(&mut self, key: &SigningKey) -> u64 {
        if self.message.is_signed() && self.message.path().is_empty() {
            return 0;
        }
        self.message = self.message.clone().signed(key);
        // A host that refused the MAC may accept the signature.
        self.responses.iter_mut().for_each(|response| response.refused = None);
        1
    }

    /// Sends the request to every server that may still act on it; returns to how many.
    pub(super) fn send_to_all(&mut self, servers: &[Server], out: &mut Vec<Output>) -> u64 {
        self.send_to_all_but(&[], servers, out)
    }

    pub(super) fn send_to_all_but(
        &mut self,
        busy: &[ServerId],
        servers: &[Server],
        out: &mut Vec<Output>,
    ) -> u64 {
        self.spread = true;
        let mut copies = 0;
        for server in ServerId::all(servers.len()).filter(|it| !busy.contains(it)) {
            if servers[server.index()].is_up() && self.open_to(server) {
                out.push(Output::Send(server, ToServer::Order(self.message.clone())));
                copies += 1;
            }
        }
        self.left |= copies > 0;
        copies
    }

    /// Asks the next agreeing server for the reply bytes. It starts at the sequencer, `first`,
    /// which is last in line to send them unasked. Returns the number of servers asked.
    pub(super) fn fetch(
        &mut self,
        (now, interval, again): (Micros, Micros, Micros),
        first: ServerId,
        servers: &[Server],
        out: &mut Vec<Output>,
    ) -> u64 {
        let Some(agreed) = &mut self.agreed else { return 0 };
        let n = servers.len();
        let first = first.index() + agreed.fetches as usize;
        let able = |i: &usize| {
            let response = &self.responses[*i];
            servers[*i].is_up()
                && response.vote == Some(agreed.value)
                && !response.gone
                // Z9: a slow server is left out of the first round.
                && (!servers[*i].is_spared || agreed.fetches as usize >= n)
                && response.fetch_after <= now
        };
        let next = (first..first + n).map(|i| i % n).find(able);
        // The first round goes at full speed; it passes at least one correct server.
        agreed.fetch_at = now.plus(backoff(interval, agreed.fetches / n as u32));
        let Some(next) = next else {
            agreed.fetches = agreed.fetches.saturating_add(1);
            return 0;
        };
        self.responses[next].fetch_after = now.plus(again);
        let skipped = (next + n - first % n) % n;
        agreed.fetches = agreed.fetches.saturating_add(1 + skipped as u32);
        let OrderId { session, count, .. } = self.message.id;
        out.push(Output::Send(ServerId(next as u16), ToServer::FetchReply { session, count }));
        1
    }
}

/// The back-off interval after `times` failed attempts.
pub(super) fn backoff(interval: Micros, times: u32) -> Micros {
    Micros(interval.0.saturating_mul(1 << times.min(MAX_DOUBLINGS)))
}
