//! Measures how long disks and links take, so that time-outs can follow them (P9).
//!
//! With a fixed time-out and slow disks, every term would end before its sequencer could commit a
//! batch. So, as in a round-trip estimate, the replica times one of its own records at a time until
//! each host holds it. That time is the host's *lag*.
//!
//! A lying guest must not earn time by stalling, so only what the trusted hosts report is measured.
//! Normally the quickest `f + 1` hosts count, because a commit needs no more. But their guests may
//! be silent. So after `n` short terms in a row, the slowest follower counts too, for as long as
//! batches wait for its votes.
//!
//! `docs/internals/protocol` has the rules that labels such as P9 name, and a glossary.

use std::collections::VecDeque;

use shared_registers::ids::{Micros, Seq, ServerId};
use shared_registers::limits::MAX_SERVERS;

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::limits::{LAG_STEP, SLOWEST_COUNTS_FOR, UNSETTLED_WITHIN};

/// An own record on its way to a host.
#[derive(Clone, Copy)]
struct Probe {
    seq: Seq,
    age: Micros,
}

/// The times from writing a record until one host is known to hold it.
#[derive(Clone, Copy, Default)]
struct HostLag {
    is_linked: bool,
    probe: Option<Probe>,
    /// The last finished measurement. `previous` is the one before it.
    newest: Micros,
    previous: Micros,
}

impl HostLag {
    /// Ages the probe by `passed`, and finishes or starts a measurement. `held` is the last own
    /// record that the host holds, or `None` without a link.
    fn update(&mut self, passed: Micros, written: Seq, held: Option<Seq>) {
        self.is_linked = held.is_some();
        // A probe will not arrive if the link is down, or if the own host has dropped its frame.
        self.probe.take_if(|probe| held.is_none() || probe.seq > written);
        let Some(held) = held else { return };
        if let Some(arrived) = self.probe.take_if(|probe| probe.seq <= held) {
            self.previous = self.newest;
            if arrived.age > self.newest || !broken(Canary::P9NeverShrinks) {
                self.newest = arrived.age;
            }
        }
        match &mut self.probe {
            Some(probe) => probe.age = probe.age.plus(passed),
            None => self.probe = (held < written).then_some(Probe { seq: written, age: Micros(0) }),
        }
    }

    /// The mean of the last two times.
    fn measured(&self) -> Micros {
        Micros(self.newest.0.midpoint(self.previous.0))
    }

    /// Like [`Self::measured`], but a record that is still on its way counts too. Suspecting the
    /// sequencer sooner would gain nothing, because the CHANGE would wait behind that record.
    fn so_far(&self) -> Micros {
        let running = self.probe.map_or(0, |probe| probe.age.0);
        self.measured().max(Micros(self.newest.0.midpoint(running)))
    }
}

/// The lag of each host, this replica's own included.
pub(super) struct Lag {
    hosts: Vec<HostLag>,
    updated: Micros,
    /// When the last `n` terms began.
    terms: VecDeque<Micros>,
    /// Until when the slowest follower counts, in a term that follows many short ones.
    patient_until: Micros,
}

impl Lag {
    pub(super) fn new(n: usize) -> Lag {
        let hosts = vec![HostLag::default(); n];
        Lag { hosts, updated: Micros(0), terms: VecDeque::new(), patient_until: Micros(0) }
    }

    /// `written` is the last own frame. `held` gives the last one that a linked host holds.
    pub(super) fn update(
        &mut self,
        now: Micros,
        written: Seq,
        held: impl Fn(ServerId) -> Option<Seq>,
    ) {
        // A long gap between calls means that this guest was paused, which says nothing of hosts.
        let passed = now.since(self.updated).min(LAG_STEP);
        self.updated = now;
        for (server, host) in ServerId::all(self.hosts.len()).zip(&mut self.hosts) {
            host.update(passed, written, held(server));
        }
    }

    /// Notes a new term. If all `n` servers have just been sequencer in quick succession, the
    /// quickest hosts are evidently not enough, and the slowest follower begins to count.
    pub(super) fn on_term(&mut self, now: Micros) {
        let round_began = (self.terms.len() == self.hosts.len()).then(|| self.terms.pop_front());
        let is_unsettled = round_began.flatten().is_some_and(|at| now.since(at) < UNSETTLED_WITHIN);
        self.patient_until = if is_unsettled { now.plus(SLOWEST_COUNTS_FOR) } else { Micros(0) };
        self.terms.push_back(now);
    }

    /// Notes that a batch has `waited` for votes. If the quickest hosts do not explain that time,
    /// the slowest follower is still needed, and keeps counting.
    pub(super) fn on_votes_awaited(&mut self, waited: Micros) {
        let usual = self.measured();
        // Twice the usual lag and one step leave room for noise.
        if self.updated < self.patient_until && waited > usual.plus(usual).plus(LAG_STEP) {
            self.patient_until = self.updated.plus(SLOWEST_COUNTS_FOR);
        }
    }

    /// The lag that this sequencer's time-outs must allow for.
    pub(super) fn under(&self, sequencer: ServerId) -> Micros {
        if broken(Canary::P9Fixed) {
            return Micros(0);
        }
        let is_patient = self.updated < self.patient_until && !broken(Canary::P9NeverSlowest);
        if is_patient || broken(Canary::P9AlwaysSlowest) {
            return self.of_quorum(HostLag::so_far).max(self.of_slowest_follower(sequencer));
        }
        self.of_quorum(HostLag::so_far)
    }

    /// The lag by finished measurements alone. It does not grow while hosts stand still.
    pub(super) fn measured(&self) -> Micros {
        self.of_quorum(HostLag::measured)
    }

    /// The lag of the quickest `f + 1` hosts, or of all if fewer are linked.
    fn of_quorum(&self, lag_of: fn(&HostLag) -> Micros) -> Micros {
        let mut lags = [Micros(0); MAX_SERVERS];
        let mut linked = 0;
        for host in self.hosts.iter().filter(|host| host.is_linked) {
            lags[linked] = lag_of(host);
            linked += 1;
        }
        lags[..linked].sort_unstable();
        lags[(self.hosts.len() / 2).min(linked.saturating_sub(1))]
    }

    /// The lag of the slowest follower. The sequencer is left out, or its own slowness would excuse
    /// it. Only finished measurements count, or a frozen host would raise the lag without end.
    fn of_slowest_follower(&self, sequencer: ServerId) -> Micros {
        let hosts = ServerId::all(self.hosts.len()).zip(&self.hosts);
        let followers = hosts.filter(|(server, host)| *server != sequencer && host.is_linked);
        followers.map(|(_, host)| host.measured()).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEVER: u64 = u64::MAX;

    /// Writes a record, which the hosts hold after so many milliseconds, and waits for 5 s.
    fn write(lag: &mut Lag, seq: u64, after_ms: [u64; 3]) {
        let began = lag.updated;
        for ms in (0..=5_000).step_by(10) {
            let held = |host: ServerId| match after_ms[host.index()] {
                NEVER => Some(Seq(0)),
                after => Some(Seq(seq - u64::from(ms <= after))),
            };
            lag.update(began.plus(Micros::from_ms(ms)), Seq(seq), held);
        }
    }

    fn under(lag: &Lag, sequencer: u16) -> u64 {
        lag.under(ServerId(sequencer)).0 / 1_000
    }

    #[test]
    fn p9_a_stall_is_forgotten_after_two_records() {
        let mut lag = Lag::new(3);
        write(&mut lag, 1, [3_000; 3]);
        assert_eq!(under(&lag, 0), 1_500);
        write(&mut lag, 2, [20; 3]);
        write(&mut lag, 3, [20; 3]);
        assert_eq!(under(&lag, 0), 20);
    }

    #[test]
    fn p9_one_slow_backup_counts_only_after_a_round_of_short_terms() {
        let mut lag = Lag::new(3);
        for seq in 1..=2 {
            write(&mut lag, seq, [10, 20, 3_000]);
        }
        for _ in 0..4 {
            assert_eq!(under(&lag, 0), 20);
            lag.on_term(lag.updated);
        }
        assert_eq!(under(&lag, 0), 3_000);
        assert_eq!(under(&lag, 2), 20, "a slow sequencer is no excuse for itself");
        lag.on_term(lag.updated.plus(UNSETTLED_WITHIN));
        assert_eq!(under(&lag, 0), 20);
    }

    #[test]
    fn p9_a_slow_backup_counts_only_while_batches_wait_for_it() {
        for (votes_ms, expected) in [(3_000, 3_000), (30, 20)] {
            let mut lag = Lag::new(3);
            (0..4).for_each(|_| lag.on_term(Micros(0)));
            for seq in 1..20 {
                write(&mut lag, seq, [10, 20, 3_000]);
                lag.on_votes_awaited(Micros::from_ms(votes_ms));
            }
            assert_eq!(under(&lag, 0), expected);
        }
    }

    #[test]
    fn p9_a_host_that_stands_still_counts_only_if_no_quorum_is_left() {
        let mut lag = Lag::new(3);
        (0..4).for_each(|_| lag.on_term(Micros(0)));
        write(&mut lag, 1, [20, 20, NEVER]);
        assert_eq!(under(&lag, 0), 10);
        write(&mut lag, 2, [20, NEVER, NEVER]);
        assert_eq!(under(&lag, 0), 2_510);
    }

    #[test]
    fn p9_neither_a_dropped_frame_nor_a_pause_of_the_guest_is_lag() {
        let mut lag = Lag::new(3);
        lag.update(Micros(0), Seq(1), |_| Some(Seq(0)));
        lag.update(Micros::from_ms(60_000), Seq(1), |_| Some(Seq(0)));
        assert!(lag.under(ServerId(0)) <= LAG_STEP);
        lag.update(Micros::from_ms(60_010), Seq(0), |_| Some(Seq(0)));
        assert_eq!(under(&lag, 0), 0);
    }
}
