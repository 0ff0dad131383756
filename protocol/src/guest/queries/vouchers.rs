//! Adds the guest's lengths and its host's voucher to answers (Q11, Q12). Answers to queries with a
//! nonce go in. They come out vouched or declined, and then wait for the disk like any other.
//!
//! A guest sleeps through records that it does not need. So it takes its lengths in its turn, when
//! it has read those, and not when the query arrives.

use std::collections::VecDeque;

use shared_registers::channel::Party;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, ClientId, Micros, ServerId};
use shared_registers::ticket::{self, QUESTION_BYTES, SLOTS, VOUCHER};
use shared_registers::words::{Words, WordsMut};

use super::Waiting;
use crate::canary::{Canary, broken};
use crate::guest::registers::GuestRegisters;
use crate::guest::{Connection, Guest};
use crate::limits::VOUCHER_SLOTS;
use crate::queries::{Nonce, Voucher};
use crate::replica::Replica;
use crate::tickets::Question;

/// An answer that lacks its voucher. It counts towards its client's share (Q7).
pub(super) struct Unvouched {
    pub(super) to: Connection,
    pub(super) client: ClientId,
    pub(super) nonce: Nonce,
    pub(super) waiting: Waiting,
}

impl Unvouched {
    fn question(&self) -> [u8; QUESTION_BYTES] {
        let party = Party::Client(self.client);
        let mut question = Question { party, digest: Digest(self.nonce) }.encode();
        question[party.bytes().len()] = VOUCHER;
        question
    }
}

struct Asked {
    answer: Unvouched,
    slot: usize,
    lengths: Box<[u64]>,
}

impl Asked {
    fn mac<R: Words, W: WordsMut>(&self, registers: &GuestRegisters<R, W>) -> Option<[u8; 32]> {
        let [mac, check] = registers.answer(self.slot);
        (ticket::check(&self.answer.question(), &mac).0 == check).then_some(mac)
    }
}

/// Both queues have their oldest answer first.
#[derive(Default)]
pub(super) struct Vouchers {
    pub(super) unasked: VecDeque<Unvouched>,
    /// At most [`VOUCHER_SLOTS`]. They take the slots in turn.
    asked: VecDeque<Asked>,
    next_slot: usize,
    pub(super) received: u64,
}

/// Q11: whether the replica has executed every batch that its records may lead anyone to commit.
pub(super) fn is_settled(replica: &Replica) -> bool {
    let reader = replica.reader();
    reader.taken().0 >= reader.last_live() || broken(Canary::Q11OpenBatch)
}

impl Guest<'_> {
    /// Whether the guest has asked its host for a voucher, and has not taken it yet.
    pub fn awaits_voucher(&self) -> bool {
        !self.queries.vouchers.asked.is_empty()
    }

    /// Whether a voucher has arrived. A driver checks this after it has announced its sleep.
    pub fn has_voucher<R: Words, W: WordsMut>(&self, registers: &GuestRegisters<R, W>) -> bool {
        self.queries.vouchers.asked.front().is_some_and(|asked| asked.mac(registers).is_some())
    }

    /// Takes the vouchers that have arrived, and asks for further ones as far as slots are free.
    pub(in crate::guest) fn exchange_vouchers<R: Words, W: WordsMut>(
        &mut self,
        now: Micros,
        registers: &mut GuestRegisters<R, W>,
    ) {
        while let Some(asked) = self.queries.vouchers.asked.pop_front() {
            if let Some(mac) = asked.mac(registers) {
                let Unvouched { to, client, mut waiting, .. } = asked.answer;
                waiting.answer.voucher = Some(Box::new(Voucher { lengths: asked.lengths, mac }));
                self.queries.vouchers.received += 1;
                self.queries.answered += 1;
                self.queries.enqueue(to, client, waiting);
            } else if now >= asked.answer.waiting.until {
                self.queries.decline(asked.answer);
            } else {
                self.queries.vouchers.asked.push_front(asked);
                break;
            }
        }
        while self.queries.vouchers.asked.len() < VOUCHER_SLOTS
            && let Some(answer) = self.queries.vouchers.unasked.pop_front()
        {
            let Waiting { batch, until, .. } = answer.waiting;
            let Some(lengths) = self.lengths_at(batch).filter(|_| now < until) else {
                self.queries.decline(answer);
                continue;
            };
            let vouchers = &mut self.queries.vouchers;
            let slot = SLOTS - VOUCHER_SLOTS + vouchers.next_slot;
            vouchers.next_slot = (vouchers.next_slot + 1) % VOUCHER_SLOTS;
            registers.ask(slot, &answer.question());
            vouchers.asked.push_back(Asked { answer, slot, lengths });
        }
    }

    /// The records read of each stream, if the replica is settled and still at this batch.
    fn lengths_at(&self, batch: Batch) -> Option<Box<[u64]>> {
        let reader = self.replica().filter(|it| self.is_active() && is_settled(it))?.reader();
        let lengths = ServerId::all(self.config.replica.n).map(|it| reader.read_count(it).0);
        (reader.taken().0 == batch || broken(Canary::Q11OldResult)).then(|| lengths.collect())
    }
}
