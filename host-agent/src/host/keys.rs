//! The keys that a host shares with clients (K2). They and the guest's questions go in, and tickets
//! come out (E1).

use shared_registers::channel::Party;
use shared_registers::crypto::MacKey;
use shared_registers::ids::ServerId;
use shared_registers::order::OrderKey;
use shared_registers::ticket::operator_key;
use shared_registers::words::{News, Words, WordsMut};

use super::Host;

impl<R: WordsMut, W: Words> Host<R, W> {
    /// K2: replaces the keys of all clients, by id. A revoked client has none.
    pub fn set_client_keys(&mut self, keys: Vec<Option<OrderKey>>) {
        self.admission.keys = keys;
    }

    /// Gives the guest the tickets that it has asked for. `link` finds the key with another host.
    pub fn give_tickets(&mut self, link: impl Fn(ServerId) -> Option<MacKey>) {
        if !self.registers.has_questions() {
            return;
        }
        let client = |id: usize| Some(&self.admission.keys.get(id)?.as_ref()?.shared);
        self.registers.answer_questions(|party| match party {
            Party::Client(id) => client(id.index()).cloned(),
            Party::Operator => client(0).map(|key| operator_key(key).mac_key()),
            Party::Guest(id) => link(id),
            Party::Host(_) => None,
        });
        self.news |= News::ELSE;
    }
}
