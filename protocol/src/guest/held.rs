//! Answers that wait for the disk (R9).
//!
//! With durability `disk` a host shows records before they are synced, and says which are. A guest reads,
//! executes and votes as ever, but what follows from a delivery leaves only when the own disk has what
//! committed it: `f + 1` votes, and with them all that they had seen. So each answer vouches for the disk
//! of its own server, and who has `f + 1` equal answers needs nothing else.

use std::collections::VecDeque;

use shared_registers::canary::{Canary, broken};
use shared_registers::ids::{Batch, Micros, OrderNumber, Seq};
use shared_registers::layout::SET;
use shared_registers::record::{Accept, Body};
use shared_registers::words::{Words, WordsMut};

use super::Action;
use super::registers::GuestRegisters;
use crate::limits::{ANSWER_BYTES_HELD, ANSWERS_HELD, DELIVERIES_MARKED, SYNC_PATIENCE};
use crate::messages::{self, ToClient};
use crate::replica::Replica;

/// What waits, and for what.
#[derive(Default)]
pub(super) struct Held {
    /// Whether the host says what is synced.
    waits: bool,
    /// The last batch that the disk has.
    synced: Batch,
    /// The last batch for which a sync was wanted.
    wanted: Batch,
    /// When one is to be wanted for those after it.
    want_at: Option<Micros>,
    /// Batches that the disk may not have yet, each with the last delivery up to there.
    marks: VecDeque<(Batch, OrderNumber)>,
    /// The last delivery that the disk has.
    delivered: OrderNumber,
    answers: VecDeque<(Batch, Action)>,
    bytes: usize,
    /// Answers that too many others came after.
    given_up: u64,
}

impl Held {
    /// Looks what is synced, and lets go what may leave.
    pub(super) fn look<R: Words, W: WordsMut>(
        &mut self,
        replica: Option<&Replica>,
        registers: &mut GuestRegisters<R, W>,
        out: &mut Vec<Action>,
    ) {
        registers.look_synced();
        self.waits = registers.answers_wait() && !broken(Canary::R9Memory);
        let synced = registers.synced();
        let Some(replica) = replica else { return };
        let reader = replica.reader();
        let (taken, last) = (reader.taken().0, replica.last_delivered());
        let upto = match synced {
            synced if self.waits && broken(Canary::R9OwnVote) => {
                let me = registers.geometry().server.index();
                let mut own = vec![0; synced.len()];
                own[me] = synced[me];
                reader.committed_upto(&own)
            }
            // All that was ever shown is: the host syncs it first.
            synced if self.waits && synced.iter().any(|records| *records != SET) => {
                reader.committed_upto(synced)
            }
            _ => taken,
        };
        self.synced = self.synced.max(upto.min(taken));
        if self.marks.back().is_none_or(|mark| mark.1 < last) {
            // Of too many the last two become one, which waits a little longer.
            if self.marks.len() == DELIVERIES_MARKED {
                self.marks.pop_back();
            }
            self.marks.push_back((taken, last));
        }
        while let Some((batch, last)) = self.marks.front()
            && *batch <= self.synced
        {
            self.delivered = *last;
            self.marks.pop_front();
        }
        let free = self.answers.iter().take_while(|(batch, _)| *batch <= self.synced).count();
        for (_, answer) in self.answers.drain(..free) {
            self.bytes -= size(&answer);
            out.push(answer);
        }
    }

    /// Keeps those answers of `out`, from `from` on, that speak of what the disk may not have yet.
    pub(super) fn keep(&mut self, replica: &Replica, out: &mut Vec<Action>, from: usize) {
        let taken = replica.reader().taken().0;
        if !self.waits || taken <= self.synced || out.len() <= from {
            return;
        }
        for answer in out.extract_if(from.., |action| follows_from_a_delivery(action)) {
            self.bytes += size(&answer);
            self.answers.push_back((taken, answer));
        }
        while self.answers.len() > ANSWERS_HELD || self.bytes > ANSWER_BYTES_HELD {
            let Some((_, answer)) = self.answers.pop_front() else { return };
            self.bytes -= size(&answer);
            self.given_up += 1;
        }
    }

    /// The last delivery that may be told of.
    pub(super) fn last(&self, delivered: OrderNumber) -> OrderNumber {
        if self.waits { self.delivered.min(delivered) } else { delivered }
    }

    /// Wants a sync for what was delivered, unless one was wanted for it. A sequencer delivers later than
    /// the others, whose answers are enough for its clients: it leaves them the disk, if they share one.
    pub(super) fn want<R: Words, W: WordsMut>(
        &mut self,
        now: Micros,
        replica: &Replica,
        registers: &mut GuestRegisters<R, W>,
    ) {
        let taken = replica.reader().taken().0;
        if !self.waits || taken <= self.synced.max(self.wanted) {
            self.want_at = None;
            return;
        }
        let patience = if replica.is_followed() { SYNC_PATIENCE } else { Micros(0) };
        let at = *self.want_at.get_or_insert(now.plus(patience));
        if now >= at {
            (self.wanted, self.want_at) = (taken, None);
            registers.want_sync(Seq(0));
        }
    }

    /// When [`Self::want`] has something to do though nothing happens before.
    pub(super) fn next_deadline(&self) -> Option<Micros> {
        self.want_at
    }

    /// Whether answers wait for the disk.
    pub(super) fn waits(&self) -> bool {
        self.waits
    }

    /// A frame is about to be written for position `seq`. If it is the vote that makes `f + 1`, a sync is
    /// wanted with it: an earlier one would have to be followed by another.
    pub(super) fn before_write<R: Words, W: WordsMut>(
        &mut self,
        (seq, body): (Seq, &[u8]),
        replica: &Replica,
        registers: &mut GuestRegisters<R, W>,
    ) {
        let (me, n) = (registers.geometry().server, registers.geometry().n);
        if !self.waits || !Accept::is_one(body) {
            return;
        }
        let Ok(Body::Accept(Accept { term, vote: Some(vote), .. })) = Body::decode(body, n) else {
            return;
        };
        let commits = replica.reader().committed_with((me, term, vote.upto));
        if commits > Some(self.wanted.max(self.synced)) {
            self.wanted = commits.unwrap_or_default();
            registers.want_sync(seq);
        }
    }

    /// Answers that were given up.
    pub(super) fn given_up(&self) -> u64 {
        self.given_up
    }
}

fn follows_from_a_delivery(action: &Action) -> bool {
    let (Action::ToClient(_, message) | Action::Reply(_, message)) = action else { return false };
    match message {
        ToClient::Reply(_)
        | ToClient::Delivery(_)
        | ToClient::TooOld { .. }
        | ToClient::Stale { .. } => true,
        ToClient::Refused { .. } | ToClient::Status(_) | ToClient::Trace(_) | ToClient::Sign => {
            false
        }
    }
}

fn size(answer: &Action) -> usize {
    let (Action::ToClient(_, message) | Action::Reply(_, message)) = answer else { return 0 };
    let body = match message {
        ToClient::Reply(reply) => &reply.body,
        ToClient::Delivery(delivery) => &delivery.payload,
        _ => return 0,
    };
    match body {
        messages::Body::Here(bytes) => bytes.len(),
        messages::Body::Elsewhere | messages::Body::Gone => 0,
    }
}
