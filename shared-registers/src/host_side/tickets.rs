//! Computes MACs for the guest, so that the guest, which may be compromised, holds no lasting key.
//!
//! The guest writes a *question* into a slot of the write file, and the host answers in the same
//! slot of the read file. A *ticket* is the key of one connection (E2). A *voucher* proves to a
//! client how many records this host has shown its guest, so that a read need not be ordered (Q12).
//!
//! No lasting key ever reaches the read file. A host that may have lost records never vouches.
//! Whatever the guest writes, one call computes at most one answer per slot.
//!
//! `docs/internals/protocol` has the rules that labels such as E2 name, and a glossary.

use std::sync::atomic::Ordering;

use super::HostRegisters;
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::channel::Party;
use crate::crypto::{Digest, MacKey, Secret};
use crate::layout::{question_word, write};
use crate::ticket::{self, QUESTION_BYTES, SLOTS, VOUCHER};
use crate::words::{Words, WordsMut};

/// The guest's counter and questions at the last look, so that only new questions are answered.
pub(super) struct Asked {
    count: u64,
    questions: [[u8; QUESTION_BYTES]; SLOTS],
}

impl Asked {
    pub(super) const NOTHING: Asked = Asked { count: 0, questions: [[0; QUESTION_BYTES]; SLOTS] };
}

impl<R: WordsMut, W: Words> HostRegisters<R, W> {
    /// Whether the guest may have asked for a ticket since the last answer.
    pub fn has_questions(&self) -> bool {
        self.write.load(write::ASKED, Ordering::Acquire) != self.asked.count
    }

    /// Answers each slot that has changed. `keys` finds this host's key with a party. A party
    /// without a key gets no ticket. A voucher that the host refuses is all zeros.
    pub fn answer_questions(&mut self, keys: impl Fn(Party) -> Option<MacKey>) {
        self.asked.count = self.write.load(write::ASKED, Ordering::Acquire);
        let lengths = self.exposed_all();
        let may_lack_records = self.recovering() || self.is_unconfirmed();
        let vouches = !may_lack_records || broken(Canary::Q12Recovering);
        for (slot, known) in self.asked.questions.iter_mut().enumerate() {
            // Read the slot once and use only the copy, because the guest can change the file.
            let mut question = [0; QUESTION_BYTES];
            for (word, bytes) in (question_word(slot)..).zip(question.as_chunks_mut().0) {
                *bytes = self.write.load(word, Ordering::Relaxed).to_le_bytes();
            }
            if std::mem::replace(known, question) == question {
                continue;
            }
            // Five bytes name the party. For a voucher, `digest` is the client's nonce.
            let [a, b, c, d, e, kind, _, _, digest @ ..] = question;
            let ticket = match Party::parse(&[a, b, c, d, e]).and_then(&keys) {
                Some(key) if kind == VOUCHER && vouches => {
                    ticket::voucher(&key, &self.geometry.cluster, &digest, &lengths)
                }
                // This host lacks the key, or may lack a vote that it once admitted. Zeros convince
                // no client, and free the slot at once (Q12).
                _ if kind == VOUCHER => Secret::new([0; 32]),
                Some(key) => ticket::derive(&key, &self.geometry.cluster, &Digest(digest)),
                None if broken(Canary::E2ZeroTicket) => Secret::new([0; 32]),
                // Anybody could guess a ticket of zeros, so an unknown party gets no answer (E2).
                None => continue,
            };
            // The guest may read the slot while it is half written. The check reveals that.
            let answer = [*ticket.bytes(), ticket::check(&question, ticket.bytes()).0];
            let words = self.geometry.answer_word(slot)..;
            for (word, bytes) in words.zip(answer.as_flattened().as_chunks().0) {
                self.read.store(word, u64::from_le_bytes(*bytes), Ordering::Relaxed);
            }
        }
    }
}
