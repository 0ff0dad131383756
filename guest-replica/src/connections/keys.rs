//! Follows changes of keys, and closes the connections whose key is withdrawn or has expired (K3,
//! E3, E6).

use protocol::counters::ProcessCounters;
use protocol::messages::ToClient;
use protocol::tickets::{Expiry, KeyKind};
use shared_registers::crypto::Secret;
use shared_registers::ids::{ClientId, Micros};

use super::{Account, Connections};
use crate::keys::Keys;

impl Connections {
    /// Who may connect.
    pub(crate) fn keys(&self) -> &Keys {
        &self.keys
    }

    /// Admits a known client or the next new one with a new key, or refuses it. `reply` is its
    /// fixed key, if it has one.
    pub(crate) fn set_client(&mut self, client: ClientId, admitted: bool, reply: Option<&Secret>) {
        self.keys.set_client(client, admitted, reply);
        self.accounts.resize(self.keys.clients(), Account::default());
        self.accounts[client.index()].first_valid = self.next;
        for token in self.routes.of_client(client).to_vec() {
            self.send(token, &ToClient::KEY_WITHDRAWN);
            if let Some(connection) = self.table.get_mut(&token) {
                // A client that misses the frame learns the cause at its deadline.
                let _ = connection.link.flush();
            }
            self.close(token);
        }
    }

    /// Accepts only tickets from now on, and closes all connections with a fixed key.
    pub(crate) fn drop_fixed_keys(&mut self) {
        self.keys.drop_fixed();
        let fixed = self.table.iter().filter(|(_, it)| it.expiry == Expiry::NEVER);
        Vec::from_iter(fixed.map(|(token, _)| *token)).into_iter().for_each(|it| self.close(it));
    }

    /// The clients that have connected since the last call, each with its kind of key. Empty if
    /// only tickets are accepted.
    pub(crate) fn take_kinds_used(&mut self) -> Vec<(ClientId, KeyKind)> {
        std::mem::take(&mut self.kinds_used)
    }

    /// The clients that may go on using a fixed key: those that have such a connection, and those
    /// that `used_one_last`.
    pub(crate) fn clients_with_fixed_keys(
        &self,
        used_one_last: impl Fn(ClientId) -> bool,
    ) -> impl Iterator<Item = ClientId> {
        let is_fixed = |token| self.table.get(token).is_some_and(|it| it.expiry == Expiry::NEVER);
        let all = (0..).map(ClientId).take(self.accounts.len());
        all.filter(|id| self.keys.has_fixed() && self.keys.admits(*id))
            .filter(move |id| used_one_last(*id) || self.routes.of_client(*id).iter().any(is_fixed))
    }

    /// Closes the connections whose ticket has expired. `boot_time` must be read after the sockets,
    /// and before their messages are handled.
    pub(crate) fn close_expired(&mut self, boot_time: Micros, counters: &mut ProcessCounters) {
        while let Some(&(expiry, token)) = self.expiries.first()
            && expiry.has_passed(boot_time)
        {
            counters.connections_expired += 1;
            self.close(token);
        }
    }
}
