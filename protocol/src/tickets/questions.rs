//! Gets a guest its tickets from its host (E2). The questions of its handshakes go in, and tickets
//! come out.

use std::collections::BTreeMap;

use shared_registers::channel::Party;
use shared_registers::crypto::{Digest, Secret};
use shared_registers::ticket::{self, QUESTION_BYTES, SLOTS};
use shared_registers::words::{Words, WordsMut};

use crate::canary::{Canary, broken};
use crate::guest::registers::GuestRegisters;
use crate::limits::VOUCHER_SLOTS;

/// What a ticket is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Question {
    /// The other end of the connection.
    pub party: Party,
    /// The digest of the hello and the acceptor's nonce.
    pub digest: Digest,
}

impl Question {
    pub(crate) fn encode(&self) -> [u8; QUESTION_BYTES] {
        let (mut bytes, party) = ([0; QUESTION_BYTES], self.party.bytes());
        bytes[..party.len()].copy_from_slice(&party);
        bytes[8..].copy_from_slice(&self.digest.0);
        bytes
    }

    /// The ticket in a slot, if it answers this question. The slot may be half written, or hold the
    /// answer to a question of an earlier guest.
    fn ticket_in<R: Words, W: WordsMut>(
        &self,
        slot: usize,
        registers: &GuestRegisters<R, W>,
    ) -> Option<Secret> {
        let [ticket, check] = registers.answer(slot);
        let checked =
            if broken(Canary::E2CheckRefetched) { registers.answer(slot)[0] } else { ticket };
        let fits = ticket::check(&self.encode(), &checked).0 == check;
        (fits || broken(Canary::E2NoCheck)).then(|| Secret::new(ticket))
    }
}

/// The questions that a guest has put into its slots, by slot. In most turns there is none.
#[derive(Default)]
pub struct Questions(BTreeMap<usize, Question>);

impl Questions {
    /// Takes all questions that wait, each with its asker, and the most urgent first. Returns the
    /// tickets that have arrived, and asks the other questions as far as slots are free. The caller
    /// then rings if [`GuestRegisters::must_ring`] says so.
    pub fn exchange<T, R: Words, W: WordsMut>(
        &mut self,
        mut waiting: Vec<(T, Question)>,
        registers: &mut GuestRegisters<R, W>,
    ) -> Vec<(T, Secret)> {
        let mut tickets = Vec::new();
        self.0.retain(|slot, asked| {
            let Some(at) = waiting.iter().position(|(_, question)| question == asked) else {
                return false;
            };
            let (asker, question) = waiting.remove(at);
            let Some(ticket) = question.ticket_in(*slot, registers) else { return true };
            tickets.push((asker, ticket));
            false
        });
        let mut slots = 0..SLOTS - VOUCHER_SLOTS;
        for (_, question) in waiting {
            let Some(slot) = slots.find(|slot| !self.0.contains_key(slot)) else { break };
            registers.ask(slot, &question.encode());
            self.0.insert(slot, question);
        }
        tickets
    }

    /// Whether no question is in a slot.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a ticket has arrived. A guest checks this after it has announced its sleep.
    pub fn has_tickets<R: Words, W: WordsMut>(&self, registers: &GuestRegisters<R, W>) -> bool {
        self.0.iter().any(|(slot, question)| question.ticket_in(*slot, registers).is_some())
    }
}
