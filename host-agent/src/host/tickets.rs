//! Chooses the key from which a ticket derives (E1). The guest's questions go in.

use shared_registers::channel::Party;
use shared_registers::crypto::MacKey;
use shared_registers::ids::ServerId;
use shared_registers::ticket::operator_key;
use shared_registers::words::{News, Words, WordsMut};

use super::Host;

impl<R: WordsMut, W: Words> Host<R, W> {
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
