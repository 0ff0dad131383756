//! Keeps lasting keys away from the guest, which may be compromised.
//!
//! The trusted host holds the keys that it shares with clients (K2) and with other hosts. As in
//! Kerberos, the guest gets only a *ticket*, a key derived for one connection (E1). So an intruder
//! who copies the guest's memory can neither forge requests nor answer in this server's name for
//! ever.
//!
//! `docs/internals/protocol` has the rules that labels such as K2 name, and a glossary.

use std::collections::BTreeMap;

use shared_registers::channel::Party;
use shared_registers::crypto::MacKey;
use shared_registers::ids::ServerId;
use shared_registers::order::OrderKey;
use shared_registers::ticket::operator_key;
use shared_registers::words::{News, Words, WordsMut};

use super::Host;

impl<R: WordsMut, W: Words> Host<R, W> {
    /// Replaces the keys of all clients, by id (K2). A revoked client has none. Neither has one
    /// that may only listen: its key is among the `listeners`, which serve only for tickets (K6).
    pub fn set_client_keys(
        &mut self,
        keys: Vec<Option<OrderKey>>,
        listeners: BTreeMap<usize, MacKey>,
    ) {
        self.admission.keys = keys;
        self.admission.listeners = listeners;
    }

    /// Gives the guest the tickets that it has asked for. `link` finds the key with another host.
    pub fn give_tickets(&mut self, link: impl Fn(ServerId) -> Option<MacKey>) {
        if !self.registers.has_questions() {
            return;
        }
        let client = |id: usize| Some(&self.admission.keys.get(id)?.as_ref()?.shared);
        self.registers.answer_questions(|party| match party {
            Party::Client(id) => {
                client(id.index()).or(self.admission.listeners.get(&id.index())).cloned()
            }
            // The operator has no key of its own, but derives one from that of client 0.
            Party::Operator => client(0).map(|key| operator_key(key).mac_key()),
            Party::Guest(id) => link(id),
            // No guest may take part in the hosts' trusted network.
            Party::Host(_) => None,
        });
        self.news |= News::ELSE;
    }
}
