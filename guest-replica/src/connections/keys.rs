//! Follows changes of keys, and closes the connections whose key is withdrawn or has expired (K3,
//! E3).

use protocol::counters::ProcessCounters;
use protocol::messages::ToClient;
use shared_registers::ids::{ClientId, Micros};

use super::{Account, Connections};

impl Connections {
    /// Admits a known client or the next new one with a new key, or refuses it.
    pub(crate) fn set_client(&mut self, client: ClientId, admitted: bool) {
        self.keys.set_client(client, admitted);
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
