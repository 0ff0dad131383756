//! Replaces a client's reply key, and closes the connections that used the old one (K3).

use protocol::messages::ToClient;
use ring::rand::{SecureRandom, SystemRandom};
use shared_registers::crypto::Secret;
use shared_registers::ids::ClientId;

use super::{Connections, Route};

impl Connections {
    /// Sets the key of a known client or of the next new one. `None` refuses the client.
    pub(crate) fn set_key(&mut self, client: ClientId, key: Option<&Secret>) {
        // A key that nobody has fails the handshake in a way that the client reports at once.
        // `first_valid` keeps the client out even if there are no random bytes.
        let mut random = [0; 32];
        let _ = SystemRandom::new().fill(&mut random);
        let first_valid = if key.is_some() { self.next } else { u64::MAX };
        let key = key.unwrap_or(&Secret::new(random)).mac_key();
        let (index, replies) = (client.index(), &mut self.identity.keys.replies);
        if index == replies.len() {
            replies.push(key);
            self.routes.push(Route::default());
        } else {
            replies[index] = key;
        }
        self.routes[index].first_valid = first_valid;
        for token in self.routes[index].all.clone() {
            self.send(token, &ToClient::KEY_WITHDRAWN);
            if let Some(connection) = self.table.get_mut(&token) {
                // A client that misses the frame learns the cause at its deadline.
                let _ = connection.link.flush();
            }
            self.close(token);
        }
    }
}
