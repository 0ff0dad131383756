//! Holds answers until the disk has the records that they depend on.
//!
//! The input is the guest's actions and the host's synced record counts. The output is released
//! answers, and requests for a sync (R9).
//!
//! With durability `disk`, the host exposes records before it syncs them. The guest reads, executes
//! and votes as usual. An answer that depends on a delivery leaves only when the local disk has the
//! `f + 1` committing votes and their causal past, or one marked vote (Y7). Each answer thus
//! vouches for its server's disk, and a client needs only `f + 1` equal answers.

mod invariants;

use std::collections::{BTreeSet, VecDeque};

use shared_registers::ids::{Batch, ClientId, Micros, OrderNumber, ServerId, Term};
use shared_registers::layout::SET;
use shared_registers::record::{ACCEPT, Accept, Body};

use super::Action;
use crate::beat::Beat;
use crate::canary::{Canary, broken};
use crate::limits::{ANSWER_BYTES_HELD, ANSWERS_HELD, DELIVERIES_MARKED, SYNC_PATIENCE};
use crate::messages::{self, ToClient};
use crate::reader::Reader;
use crate::replica::{Config, Replica};

/// R9: how much longer than [`SYNC_PATIENCE`] a sequencer with a slow disk waits at most.
const MAX_ADDED_PATIENCE: Micros = Micros::from_ms(50);

/// The held answers and the sync state.
#[derive(Default)]
pub(super) struct HeldAnswers {
    /// Whether the host says what is synced.
    waits: bool,
    /// The synced records of each stream; empty if the host reports none.
    counts: Vec<u64>,
    /// The last batch that the disk has.
    synced: Batch,
    /// The last batch for which a sync was wanted.
    wanted: Batch,
    /// The term whose votes for that batch the sync covers.
    wanted_in: Term,
    /// When to request a sync for later batches.
    want_at: Option<Micros>,
    /// When [`Self::request_sync`] asked for the sync that is under way.
    requested_at: Option<Micros>,
    /// How long such a sync has lately taken, up to [`MAX_ADDED_PATIENCE`].
    sync_time: Micros,
    /// Batches that the disk may not have yet, each with the last delivery up to there.
    marks: VecDeque<(Batch, OrderNumber)>,
    /// The last delivery that the disk has.
    delivered: OrderNumber,
    answers: VecDeque<(Batch, Action)>,
    /// How many of them the last event added.
    added: usize,
    bytes: usize,
    /// Answers discarded because the queue overflowed.
    given_up: u64,
    /// The clients whose news was among them. Nobody asks for news, so it must be repeated.
    lost_news: BTreeSet<ClientId>,
}

impl HeldAnswers {
    /// Takes in the host's sync state.
    pub(super) fn on_synced(&mut self, counts: &[u64], answers_wait: bool) {
        counts.clone_into(&mut self.counts);
        self.waits = answers_wait && !broken(Canary::R9Memory);
    }

    /// Whether each stream is synced up to `upto`. True if the host reports no counts.
    pub(super) fn has_synced(&self, upto: &[u64]) -> bool {
        self.counts.iter().zip(upto).all(|(synced, upto)| synced >= upto)
    }

    /// The last batch that the synced votes commit; `None` if the host reports no counts.
    pub(super) fn committed(&self, reader: &Reader) -> Option<Batch> {
        (!self.counts.is_empty()).then(|| reader.committed_upto(&self.counts))
    }

    /// Releases the answers that the sync state covers.
    pub(super) fn release_synced(
        &mut self,
        me: ServerId,
        replica: Option<&Replica>,
        out: &mut Vec<Action>,
    ) {
        let Some(replica) = replica else { return };
        let reader = replica.reader();
        let (taken, last) = (reader.taken().0, replica.last_delivered());
        let upto = match &self.counts[..] {
            synced if self.waits && broken(Canary::R9OwnVote) => {
                let me = me.index();
                let mut own_stream_only = vec![0; synced.len()];
                own_stream_only[me] = synced[me];
                reader.committed_upto(&own_stream_only)
            }
            // If all counts are `SET`, the host has synced every record before exposing it.
            synced if self.waits && synced.iter().any(|records| *records != SET) => {
                reader.durable_upto(synced)
            }
            _ => taken,
        };
        self.synced = self.synced.max(upto.min(taken));
        if self.marks.back().is_none_or(|mark| mark.1 < last) {
            // At the limit, merge the last two marks. Their deliveries wait a little longer.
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

    /// Removes and holds the answers in `out[from..]` that may depend on unsynced records.
    pub(super) fn hold_unsynced(&mut self, replica: &Replica, out: &mut Vec<Action>, from: usize) {
        let taken = replica.reader().taken().0;
        self.added = 0;
        if !self.waits || taken <= self.synced || out.len() <= from {
            return;
        }
        for answer in out.extract_if(from.., |action| follows_from_a_delivery(action)) {
            self.bytes += size(&answer);
            self.answers.push_back((taken, answer));
            self.added += 1;
        }
        while self.answers.len() > ANSWERS_HELD || self.bytes > ANSWER_BYTES_HELD {
            let Some((_, answer)) = self.answers.pop_front() else { return };
            self.bytes -= size(&answer);
            self.given_up += 1;
            if let Action::News(client, _) = answer {
                self.lost_news.insert(client);
            }
        }
    }

    /// The answers that the last [`Self::hold_unsynced`] held.
    pub(super) fn just_held(&self) -> impl Iterator<Item = &Action> {
        let from = self.answers.len().saturating_sub(self.added);
        self.answers.range(from..).map(|(_, answer)| answer)
    }

    /// The last delivery that clients may see.
    pub(super) fn last(&self, delivered: OrderNumber) -> OrderNumber {
        if self.waits { self.delivered.min(delivered) } else { delivered }
    }

    /// Returns whether to request a sync for new deliveries. A closely followed sequencer waits
    /// first: the backups answer its clients earlier, and its sync would hold up the next proposal.
    pub(super) fn request_sync(&mut self, now: Micros, replica: &Replica) -> bool {
        let taken = replica.reader().taken().0;
        if self.wanted_in < replica.reader().oldest() {
            // Those votes are pruned. Only a later term's votes can now release the answers.
            self.wanted = self.wanted.min(self.synced);
        }
        self.measure_sync(now);
        if !self.waits || taken <= self.synced.max(self.wanted) || replica.expects_sync() {
            self.want_at = None;
            return false;
        }
        let patience = match replica.is_followed() && !replica.marks().host_marks_votes() {
            true => SYNC_PATIENCE.plus(self.sync_time),
            false => Micros(0),
        };
        let at = *self.want_at.get_or_insert(now.plus(patience));
        if now >= at {
            (self.wanted, self.want_at) = (taken, None);
            self.wanted_in = replica.reader().committing_term();
            self.requested_at = Some(now);
        }
        now >= at
    }

    /// The estimate falls slowly, because a sync that had already begun seems short.
    fn measure_sync(&mut self, now: Micros) {
        if !self.awaits_sync()
            && let Some(at) = self.requested_at.take()
        {
            let faded = Micros(self.sync_time.0 * 7 / 8);
            self.sync_time = now.since(at).max(faded).min(MAX_ADDED_PATIENCE);
        }
    }

    /// Whether an answer that follows from this batch may leave.
    pub(super) fn covers(&self, batch: Batch) -> bool {
        !self.waits || batch <= self.synced
    }

    /// Q2: ends the sequencer's wait, because a client needs this server's answer too.
    pub(super) fn sync_at_once(&mut self, now: Micros) {
        self.want_at = Some(now);
    }

    /// When [`Self::request_sync`] is next due.
    pub(super) fn next_deadline(&self) -> Option<Micros> {
        self.want_at
    }

    /// Whether answers wait for the disk.
    pub(super) fn waits(&self) -> bool {
        self.waits
    }

    /// Whether a sync was requested for answers and has not finished.
    pub(super) fn awaits_sync(&self) -> bool {
        self.wanted > self.synced
    }

    /// Returns whether to request a sync with this frame, because it holds the vote that completes
    /// `f + 1`. An earlier sync would need a second one.
    pub(super) fn request_sync_with(
        &mut self,
        body: &[u8],
        replica: &Replica,
        config: &Config,
    ) -> bool {
        let Config { me, n, .. } = *config;
        if !self.waits || body.first() != Some(&ACCEPT) {
            return false;
        }
        let Ok(Body::Accept(Accept { term, vote: Some(vote), .. })) = Body::decode(body, n) else {
            return false;
        };
        if Beat::in_vote(&vote).is_some() {
            return false;
        }
        let commits = replica.reader().committed_with((me, term, vote.upto));
        let completes = commits > Some(self.wanted.max(self.synced));
        if completes {
            (self.wanted, self.wanted_in) = (commits.unwrap_or_default(), term);
        }
        completes
    }

    /// The clients whose news was given up since the last call.
    pub(super) fn take_lost_news(&mut self) -> BTreeSet<ClientId> {
        std::mem::take(&mut self.lost_news)
    }

    /// Answers that were given up.
    pub(super) fn given_up(&self) -> u64 {
        self.given_up
    }
}

fn follows_from_a_delivery(action: &Action) -> bool {
    let (Action::ToClient(_, message) | Action::Reply(_, message)) = action else {
        return matches!(action, Action::News(..));
    };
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
    if let Action::News(_, news) = answer {
        return news.preview.len();
    }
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
