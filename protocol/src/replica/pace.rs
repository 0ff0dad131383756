//! Detects a sequencer that delays requests, but by less than `T_change` (P7).
//!
//! A compromised sequencer could hold every request for just under that time-out, and so take most
//! of the throughput for good. Followers therefore compare its speed with what a correct one would
//! need, and leave its term if it is too slow. A wrong verdict costs time, but never safety.
//!
//! Clients send requests only to the sequencer. They report a sample to the followers in [`Sent`],
//! after the answer, so the sequencer cannot favour the sample. A follower measures:
//!
//! * the **wait**, from sending the request to its PROPOSE;
//! * the **work** proposed in the meantime, which takes time on a correct sequencer too;
//! * the **round**, from a PROPOSE to the votes of this follower and `f` others. The sequencer
//!   cannot stretch it, and it grows with the load on the machines.
//!
//! Waits may be a small multiple of round plus work. The decision uses sums, so single stalls do
//! not count. After leaving terms for this reason, a replica requires longer evidence. Such changes
//! therefore become rare, even with lying clients or erratic machines.
//!
//! [`Sent`]: crate::messages::ToServer::Sent
//!
//! `docs/internals/protocol` has the rules that labels such as P7 name, and a glossary.

use std::collections::{BTreeMap, VecDeque};

use shared_registers::ids::{Batch, ClientId, Micros, OrderNumber, ServerId, Term};

use super::Config;
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::limits::{
    BYTES_PER_WORK_US, LEAST_WAITS, LONGEST_IN, LONGEST_WAITS, ORDER_WORK_US, PACE_DOUBLINGS,
    PACE_FORGIVEN, PACE_JUDGED_EVERY, PACE_SPAN, PACE_WINDOW, PIPELINE, PROPOSALS_TIMED,
    SIGNATURE_WORK_US, SIGNATURES_PER_BATCH, STARVED_TIMES, TURN_WITHIN, TURNS_PER_BATCH,
    WAITS_KEPT, WAITS_OF_EACH, WAITS_TOLERATED, heard_every, note_every,
};
use crate::percentile::percentile;
use crate::reader::Reader;

/// Running totals of the delivered requests. The difference of two is the work between them.
#[derive(Clone, Copy, Default)]
pub(super) struct WorkTotals {
    last: OrderNumber,
    /// The time that a slow machine needs for these requests, in microseconds.
    work: u64,
    /// The number of signatures. A batch holds few, so they cost further rounds.
    signed: u64,
}

/// A live proposal of the term. Nothing that the reader ignores may become one, or the sequencer
/// could end a wait, and start a round, long before it proposes the batch.
struct Proposal {
    batch: Batch,
    /// When the waits of its requests ended.
    read: Micros,
    /// When the batch was last read. An ECHO, a vote that holds a copy of the batch, can come
    /// before the original PROPOSE.
    last_read: Micros,
    /// The replica read the proposal in a burst after a pause, so its arrival time is unknown.
    late: bool,
    /// The totals before and after this batch, once it is delivered.
    done: Option<(WorkTotals, WorkTotals)>,
}

/// A wait that is over.
struct Wait {
    client: ClientId,
    at: Micros,
    /// In microseconds. Negative if the report travelled longer than the request. The reverse is
    /// equally likely, so network jitter cancels out in sums.
    time: i64,
    /// The time that a correct sequencer may need.
    fair: u64,
}

/// How a client is served.
struct WaitSummary {
    /// The sum of the client's waits divided by the sum of the fair waits.
    times: u64,
    /// Whether most of the client's waits were too long.
    mostly: bool,
    /// Whether the client has enough waits to judge by.
    enough: bool,
}

/// What this replica has measured of its sequencer.
pub(super) struct Pace {
    f: usize,
    /// `T_change`. A longer round means that a server was paused.
    change: Micros,
    /// When each client's last accepted report arrived.
    heard: Vec<Micros>,
    /// Whether each client signed its last request.
    signs: Vec<bool>,
    /// Within how many batches a client's turn comes.
    turn_within: usize,
    done: WorkTotals,
    proposals: VecDeque<Proposal>,
    /// Proposals since this replica acted last.
    unacted: u64,
    /// Whether the next proposal's round should be timed. Timing costs wake-ups, so it is done only
    /// once per term and report.
    wants_round: bool,
    /// The batch whose round is being timed, and when that round began.
    timed: Option<(Batch, Micros)>,
    /// A typical round of this term: a moving average, in microseconds.
    round: Option<u64>,
    /// The least time to assume for a round, while disks or links are slow (P9).
    least_round: Option<Micros>,
    waits: VecDeque<Wait>,
    /// How many waits are kept, how long, and how often they are judged.
    most: usize,
    window: Micros,
    judged_every: Micros,
    /// Requests sent before this time do not count against the sequencer.
    excused: Micros,
    judged: Micros,
    /// Since when the sequencer has looked slow at every look.
    slow_since: Option<Micros>,
    /// The number of terms left as slow, and the time of the last. One is forgiven per
    /// [`PACE_FORGIVEN`]. Times are the host's stamps (`host_now`), so a restart gives the same
    /// result.
    left: (u64, Micros),
    host_now: Micros,
}

impl Pace {
    pub(super) fn new(config: &Config) -> Pace {
        Pace::of(config.n / 2, config.clients, config.change)
    }

    fn of(f: usize, clients: u32, change: Micros) -> Pace {
        let every = note_every(clients as usize);
        Pace {
            f,
            change,
            heard: vec![Micros(0); clients as usize],
            signs: vec![false; clients as usize],
            turn_within: PIPELINE as usize
                + TURN_WITHIN * (clients as usize).div_ceil(TURNS_PER_BATCH),
            done: WorkTotals::default(),
            proposals: VecDeque::new(),
            unacted: 0,
            wants_round: true,
            timed: None,
            round: None,
            least_round: None,
            waits: VecDeque::new(),
            most: WAITS_KEPT.max(4 * WAITS_OF_EACH as usize * clients as usize),
            window: PACE_WINDOW.max(Micros(WAITS_OF_EACH * every.0)),
            judged_every: PACE_JUDGED_EVERY.max(Micros(every.0 / 4)),
            excused: Micros(0),
            judged: Micros(0),
            slow_since: None,
            left: (0, Micros(0)),
            host_now: Micros(0),
        }
    }

    /// Adapts to a larger number of clients.
    pub(super) fn grow(&mut self, clients: usize) {
        let sized = Pace::of(self.f, clients as u32, self.change);
        (self.turn_within, self.most) = (sized.turn_within, sized.most);
        (self.window, self.judged_every) = (sized.window, sized.judged_every);
        self.heard.resize(clients, Micros(0));
        self.signs.resize(clients, false);
    }

    pub(super) fn set_least_round(&mut self, lag: Option<Micros>) {
        self.least_round = lag;
    }

    /// Excuses the requests sent so far, which may have waited for a client's new key (K4).
    pub(super) fn excuse(&mut self, now: Micros) {
        self.excused = now;
    }

    /// Resets the measurements. The new sequencer is not blamed for earlier waits, and gains
    /// nothing from rounds that it stretched as a follower.
    pub(super) fn on_term(&mut self, now: Micros) {
        self.excused = now;
        self.wants_round = true;
        self.proposals.clear();
        self.waits.clear();
        (self.round, self.timed, self.slow_since) = (None, None, None);
    }

    /// Records the host's timestamp of an own record, which may be from an earlier guest.
    pub(super) fn on_own_record(&mut self, at: Micros) {
        self.host_now = at;
        // The host's clock may have been ahead once.
        self.left.1 = self.left.1.min(at);
    }

    /// Counts an own CHANGE with the reason `Slow`.
    pub(super) fn on_left(&mut self) {
        let left = (self.unforgiven_changes() + 1).min(self.f as u64 + PACE_DOUBLINGS);
        self.left = (left, self.host_now);
    }

    /// Terms left as slow that are not forgiven yet.
    fn unforgiven_changes(&self) -> u64 {
        let (left, at) = self.left;
        left.saturating_sub(self.host_now.since(at).0 / PACE_FORGIVEN.0)
    }

    /// How long the sequencer must keep looking slow after detection. The first `f + 1` are left at
    /// once, since `f` may be compromised. After that the time doubles.
    fn patience(&self) -> Micros {
        let doublings = self.unforgiven_changes().saturating_sub(self.f as u64);
        Micros(PACE_SPAN.0 * ((1 << doublings) - 1))
    }

    /// Whether votes are being timed. If so, the host must ring this replica for every vote.
    pub(super) fn is_timing_round(&self) -> bool {
        self.timed.is_some()
    }

    /// The numbers of stored waits and proposals, with their bounds.
    pub(super) fn held(&self) -> [(usize, usize); 2] {
        [(self.waits.len(), self.most), (self.proposals.len(), PROPOSALS_TIMED)]
    }

    /// The typical round, the mean wait and the mean fair wait, in microseconds.
    pub(super) fn measured(&self) -> [u64; 3] {
        let count = (self.waits.len() as u64).max(1);
        let sum: i64 = self.waits.iter().map(|wait| wait.time).sum();
        let fair: u64 = self.waits.iter().map(|wait| wait.fair).sum();
        [self.round.unwrap_or(0), sum.max(0) as u64 / count, fair / count]
    }

    /// The replica acts: it has read all that was available. `is_held_up` says that a correct
    /// sequencer could not propose now either, as with a full checkpoint window (R7).
    pub(super) fn on_act(&mut self, now: Micros, is_held_up: bool) {
        self.unacted = 0;
        if is_held_up {
            self.excused = now;
        }
    }

    /// Notes when a valid batch was read, in its PROPOSE or in an ECHO.
    pub(super) fn on_proposal(&mut self, now: Micros, batch: Batch) {
        // An ECHO had the batch before. The original may come one round later for free, but any
        // further delay is the sequencer's own, and is added to the waits (Y4).
        if let Some(echoed) = self.proposals.back_mut().filter(|last| last.batch == batch) {
            echoed.read = echoed.read.max(now.since(Micros(self.round.unwrap_or(0))));
            echoed.last_read = now;
            return;
        }
        self.unacted += 1;
        let late = self.unacted > PIPELINE;
        if self.unacted == PIPELINE + 1 {
            // A correct sequencer cannot have so many in flight, so this replica was stalled. The
            // earlier proposals of the burst were read late too, and must not count as waits.
            let is_in_burst = |proposal: &&mut Proposal| proposal.batch.0 + PIPELINE >= batch.0;
            let before = self.proposals.iter_mut().rev().take_while(is_in_burst);
            before.for_each(|proposal| proposal.late = true);
            self.timed = None;
        }
        if self.proposals.len() == PROPOSALS_TIMED {
            self.proposals.pop_front();
        }
        self.proposals.push_back(Proposal { batch, read: now, last_read: now, late, done: None });
        if self.timed.is_some_and(|(_, read)| now.since(read) > self.change) {
            self.timed = None;
        }
        if self.wants_round && !late && self.timed.is_none() {
            (self.wants_round, self.timed) = (false, Some((batch, now)));
        }
    }

    /// Dates the round and the waits of `batch` back to `written`, when this replica wrote its
    /// ECHO. The ECHO has now counted as a vote, which proves that the proposal was there by then
    /// (Y4).
    pub(super) fn on_counted_echo(&mut self, written: Micros, batch: Batch) {
        if let Ok(index) = self.proposals.binary_search_by_key(&batch, |proposal| proposal.batch) {
            let echoed = &mut self.proposals[index];
            // The sequencer still answers for its own disk, if that takes longer than a round.
            let round_before = echoed.last_read.since(Micros(self.round.unwrap_or(0)));
            echoed.read = echoed.read.min(written.max(round_before));
        }
        if let Some((_, began)) = self.timed.as_mut().filter(|(timed, _)| *timed == batch) {
            *began = written.min(*began);
        }
    }

    /// Adds the work of the request that was delivered with order number `last`.
    pub(super) fn on_delivery(
        &mut self,
        client: ClientId,
        last: OrderNumber,
        (bytes, signed, shares_proof): (usize, bool, bool),
    ) {
        if let Some(signs) = self.signs.get_mut(client.index()) {
            *signs = signed;
        }
        let signed = signed && !shares_proof;
        let signature = if signed { SIGNATURE_WORK_US } else { 0 };
        let work = ORDER_WORK_US + signature + bytes as u64 / BYTES_PER_WORK_US;
        let signed = self.done.signed + u64::from(signed);
        self.done = WorkTotals { last, work: self.done.work + work, signed };
    }

    /// What was delivered so far.
    pub(super) fn done(&self) -> WorkTotals {
        self.done
    }

    /// Records a delivered batch. `before` holds the totals before it.
    pub(super) fn on_batch(&mut self, batch: Batch, before: WorkTotals) {
        if let Ok(mut index) =
            self.proposals.binary_search_by_key(&batch, |proposal| proposal.batch)
        {
            if index > 0 && self.proposals[index - 1].done.is_none() {
                // The snapshot that this replica started from already holds the earlier ones.
                self.proposals.drain(..index);
                index = 0;
            }
            self.proposals[index].done = Some((before, self.done));
            // Ticks and replays cost a sequencer nothing. If their batches were kept, it could push
            // out those by which a report is judged.
            let is_empty = before.last == self.done.last;
            if is_empty && !broken(Canary::P7KeepsEmptyBatches) {
                self.proposals.remove(index);
            }
        }
    }

    /// Ends the timed round if this replica and `f` other followers have voted for its batch.
    pub(super) fn time_votes(&mut self, now: Micros, reader: &Reader, config: &Config, term: Term) {
        if !self.is_timing_round() {
            return;
        }
        let Config { me, n, .. } = *config;
        let others =
            ServerId::all(n).filter(|server| *server != me && *server != term.sequencer(n));
        let mut votes: Vec<_> = others.map(|writer| reader.vote(writer, term)).collect();
        // If the sequencer lies, at most `f - 1` of the other `2f - 1` followers do. So the `f`-th
        // vote is neither earlier nor later than all correct ones, and liars cannot skew the round.
        votes.sort_unstable_by(|a, b| b.cmp(a));
        if let Some(upto) = votes[n / 2 - 1].min(reader.vote(me, term)) {
            self.on_votes(now, upto);
        }
    }

    /// Adds the timed round to the moving average, if the votes `upto` this batch complete it.
    fn on_votes(&mut self, now: Micros, upto: Batch) {
        let Some((_, read)) = self.timed.filter(|(batch, _)| *batch <= upto) else { return };
        self.timed = None;
        let round = now.since(read).0.max(1);
        if round <= self.change.0 {
            // Cap the sample, so that one stall does not inflate the mean for long.
            let next = |mean: u64| ((15 * mean + round.min(8 * mean)) / 16).max(1);
            self.round = Some(self.round.map_or(round, next));
        }
    }

    /// Handles a report that the request with this order number was sent `ago` before now.
    pub(super) fn on_sent(
        &mut self,
        now: Micros,
        client: ClientId,
        order: OrderNumber,
        ago: Micros,
    ) {
        let every = note_every(self.heard.len());
        let Some(heard) = self.heard.get_mut(client.index()) else { return };
        // Reports are limited in rate, so that one client cannot crowd out the others' samples.
        if now.since(*heard) < heard_every(every) {
            return;
        }
        *heard = now;
        self.wants_round = true;
        let sent = Micros(now.0.saturating_sub(ago.0));
        if sent > self.excused
            && let Some((read, fair)) = self.fair_wait(sent, client, order)
        {
            self.record_wait(now, client, read.0 as i64 - sent.0 as i64, fair);
        }
    }

    /// Returns when the request's proposal was read, and its fair wait; `None` if no longer known.
    ///
    /// The fair wait is a round plus the work proposed since `sent`, including the request's batch.
    /// Only the batches within which the client's turn must come count, so work for others cannot
    /// excuse starvation. That cap does not apply to a signing client, because a batch holds few
    /// signatures.
    fn fair_wait(
        &self,
        sent: Micros,
        client: ClientId,
        order: OrderNumber,
    ) -> Option<(Micros, u64)> {
        let round = self.round.max(self.least_round.map(|lag| lag.0))?;
        let before = |proposal: &Proposal| proposal.done.is_some_and(|(_, upto)| upto.last < order);
        let index = self.proposals.partition_point(before);
        let holds = |proposal: &&Proposal| proposal.done.is_some_and(|(from, _)| from.last < order);
        let own = self.proposals.get(index).filter(holds).filter(|proposal| !proposal.late)?;
        let first = self.proposals.partition_point(|proposal| proposal.read <= sent).min(index);
        let signs = self.signs.get(client.index()).is_some_and(|signs| *signs);
        // The wait may have begun before the oldest proposal that is kept, so its work is unknown.
        if signs && first == 0 && self.proposals.len() == PROPOSALS_TIMED {
            return None;
        }
        let last = if signs { index } else { index.min(first + self.turn_within) };
        let ((from, _), (_, upto)) = (self.proposals[first].done?, self.proposals[last].done?);
        let batches = (upto.signed - from.signed) / SIGNATURES_PER_BATCH as u64;
        let rounds = round.saturating_mul(batches) / PIPELINE;
        Some((own.read, round + rounds + upto.work - from.work))
    }

    fn record_wait(&mut self, at: Micros, client: ClientId, time: i64, fair: u64) {
        if self.waits.len() == self.most {
            self.waits.pop_front();
        }
        self.waits.push_back(Wait { client, at, time, fair });
    }

    /// Whether the sequencer has been too slow for long enough. This is evaluated periodically.
    pub(super) fn is_slow(&mut self, now: Micros) -> bool {
        if now.since(self.judged) < self.judged_every || self.waits.is_empty() {
            return false;
        }
        self.judged = now;
        while self.waits.front().is_some_and(|wait| now.since(wait.at) > self.window) {
            self.waits.pop_front();
        }
        if !self.looks_slow(now) {
            self.slow_since = None;
            return false;
        }
        let since = *self.slow_since.get_or_insert(now);
        now.since(since) >= self.patience()
    }

    /// Whether most clients wait too long, or one client is starved while the others are served.
    fn looks_slow(&self, now: Micros) -> bool {
        if !enough_samples(now, self.waits.front(), self.waits.len()) {
            return false;
        }
        let served = self.summarize_waits(now);
        let median = percentile(&served, 50).expect("there are enough samples").times;
        let least = STARVED_TIMES * median.max(1);
        let starved = |one: &WaitSummary| one.enough && one.mostly && one.times >= least;
        median >= WAITS_TOLERATED || served.iter().any(starved)
    }

    /// How each client is served, the best first.
    fn summarize_waits(&self, now: Micros) -> Vec<WaitSummary> {
        let mut by_client: BTreeMap<ClientId, Vec<&Wait>> = BTreeMap::new();
        self.waits.iter().for_each(|wait| by_client.entry(wait.client).or_default().push(wait));
        let served = by_client.into_values().map(|waits| {
            let long = |wait: &&&Wait| wait.time >= (WAITS_TOLERATED * wait.fair) as i64;
            WaitSummary {
                enough: enough_samples(now, waits.first().copied(), waits.len()),
                mostly: 2 * waits.iter().filter(long).count() > waits.len(),
                times: wait_ratio(waits),
            }
        });
        let mut served: Vec<_> = served.collect();
        served.sort_unstable_by_key(|one| one.times);
        served
    }
}

/// Whether there are enough waits, over a long enough time.
fn enough_samples(now: Micros, first: Option<&Wait>, count: usize) -> bool {
    count >= LEAST_WAITS && first.is_some_and(|first| now.since(first.at) >= PACE_SPAN)
}

/// The ratio of a client's waits to the fair waits, excluding the longest.
fn wait_ratio(mut waits: Vec<&Wait>) -> u64 {
    waits.sort_unstable_by_key(|wait| wait.time);
    let longest = LONGEST_WAITS.max(waits.len() / LONGEST_IN).min(waits.len() / 4);
    let kept = &waits[..waits.len() - longest];
    let time: i64 = kept.iter().map(|wait| wait.time).sum();
    // Jitter can inflate the sum, so subtract four standard errors. Estimate the error from the
    // shorter half: jitter goes both ways, while a sequencer only adds delay.
    let (shorter, median) = (&kept[..kept.len() / 2], kept[kept.len() / 2].time);
    let square = |wait: &&Wait| (median - wait.time).unsigned_abs().saturating_pow(2);
    let variance = shorter.iter().map(square).fold(0, u64::saturating_add).saturating_mul(2);
    let chance = 4 * variance.isqrt();
    (time.max(0) as u64).saturating_sub(chance)
        / kept.iter().map(|wait| wait.fair).sum::<u64>().max(1)
}

#[cfg(test)]
mod tests;
