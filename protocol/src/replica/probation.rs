//! Limits the changes of sequencer that a lying client can cause, by making it sign (section 7).
//!
//! A request normally has one MAC for each host, and guests cannot check MACs. A client can send
//! MACs that only some hosts accept. A correct sequencer then appears to starve it, and loses its
//! term. A signature is valid for all hosts or for none, but costs more.
//!
//! So a client goes on *probation* once this replica has left `n` terms for its unsigned requests.
//! It is asked to sign, and only its signed requests can cause suspicion from then on. An honest
//! client rarely gets there, because `n` successive sequencers include a correct one. If it does,
//! it pays only for signatures. Probation lasts until this process ends, so that a liar cannot earn
//! another `n` terms by waiting.

use shared_registers::ids::{ClientId, Micros};

use super::{Action, Config};
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::messages::ToClient;
use crate::pool::Source;

/// The term changes caused by unsigned requests.
pub(super) struct Probation {
    /// Per client, how many terms this replica has left because of that client.
    changes: Vec<usize>,
    /// The count at which probation begins: the number of servers.
    most: usize,
    /// A client that just went on probation and still needs a `SIGN`.
    news: Option<ClientId>,
    /// When the sequencer is sent signed requests again.
    remind_at: Micros,
}

impl Probation {
    pub(super) fn new(config: &Config) -> Probation {
        let mut probation =
            Probation { changes: Vec::new(), most: config.n, news: None, remind_at: Micros(0) };
        probation.grow(config.clients as usize, config);
        probation
    }

    /// Adds clients. In a cluster that requires signatures, each is on probation from the start.
    pub(super) fn grow(&mut self, clients: usize, config: &Config) {
        self.changes.resize(clients, if config.signatures { self.most } else { 0 });
    }

    /// Whether a client is on probation.
    pub(super) fn holds(&self, client: ClientId) -> bool {
        !broken(Canary::S7Probation)
            && self.changes.get(client.index()).is_some_and(|changes| *changes >= self.most)
    }

    /// The most terms left because of one client, and the limit.
    pub(super) fn most_changes(&self) -> (usize, usize) {
        (self.changes.iter().copied().max().unwrap_or(0), self.most)
    }

    /// The number of clients on probation.
    pub(super) fn len(&self) -> usize {
        self.changes.iter().filter(|changes| **changes >= self.most).count()
    }

    /// Notes that this replica leaves a term for a request of this source. Only a client's unsigned
    /// request is charged, because a signed one cannot frame a correct sequencer.
    pub(super) fn on_change(&mut self, source: Source) {
        if let Source::Client(client) = source
            && let Some(changes) = self.changes.get_mut(client.index())
        {
            *changes += 1;
            self.news = (*changes == self.most).then_some(client);
        }
    }

    /// Sends `SIGN` to a client that just went on probation. Its unsigned requests no longer cause
    /// suspicion.
    pub(super) fn ask_to_sign(&mut self, out: &mut Vec<Action>) {
        out.extend(self.news.take().map(|client| Action::ToClient(client, ToClient::Sign)));
    }

    pub(super) fn next_reminder(&self) -> Micros {
        self.remind_at
    }

    /// Whether it is time to forward the waiting signed requests again. True at most once in
    /// `every`.
    pub(super) fn take_reminder(&mut self, now: Micros, every: Micros) -> bool {
        let is_due = now >= self.remind_at;
        if is_due {
            self.remind_at = now.plus(every);
        }
        is_due
    }
}
