//! The seeded run: rounds of mishaps of servers and front ends, under a crowd.

use std::time::{Duration, Instant};
use std::{fs, thread};

use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use testing::processes::poll;

use super::crowd::Crowd;
use super::front_end::FrontMishap;
use super::mishaps::{
    LIAR_STARTS, Mishap, SLOW_DISKS_LEASE, SLOW_SYNC, SLOWEST_SYNC, cause, plant_liar,
    restore_program,
};
use super::schedule::await_gap;
use super::{PERIOD, Site, file, install, say, seed};
use crate::faulty_guest;

/// The single mishaps in each round after the first, which has one.
const SINGLE_MISHAPS: usize = 4;
/// Guests are replaced while the disks are slow, so the lease must also cover a change of the
/// sequencer. The manual asks for 32 times the lag.
const SYNCS_PER_LEASE: u32 = 20;
/// In each round. A front end can err only if it hears of the two ends separately, which is chance.
const WAITER_PAUSES: usize = 6;

struct Run {
    site: Site,
    crowd: Crowd,
    draw: ChaCha8Rng,
    /// No kind comes again before all have come.
    deck: Vec<Mishap>,
    front_deck: Vec<FrontMishap>,
}

/// Runs whole rounds, for at least that time.
pub(super) fn run(time: Duration) {
    say(&format!("UNATTENDED_SEED={}", seed()));
    fs::copy(faulty_guest(), file("faulty")).unwrap();
    let mut run = Run {
        site: Site::serving(install(Some(PERIOD))),
        crowd: Crowd::start(),
        draw: ChaCha8Rng::seed_from_u64(seed()),
        deck: Vec::new(),
        front_deck: Vec::new(),
    };
    let start = Instant::now();
    run.round(1);
    while start.elapsed() < time {
        // A server may have fallen behind in the burst.
        run.site.await_health(Instant::now());
        run.round(SINGLE_MISHAPS);
    }
    run.crowd.finish();
    run.site.finish();
}

impl Run {
    /// It begins and ends in a calm period.
    fn round(&mut self, single_mishaps: usize) {
        self.slow_all_disks();
        for _ in 0..single_mishaps {
            let mishap = deal(&mut self.deck, Mishap::all, &mut self.draw);
            let victim = self.draw.random_range(0..3);
            await_gap(victim, mishap.length());
            self.crowd.end_calm();
            self.site.suffer(mishap, victim);
            self.crowd.begin_calm();
        }
        let turns = self.site.turns();
        self.series();
        self.site.await_turns(turns);
        self.pause_waiters();
        self.crowd.begin_calm();
        self.crowd.burst();
        self.crowd.assert_served();
    }

    fn pause_waiters(&mut self) {
        say("waiters lose their leases while their front ends are paused");
        for pause in 0..WAITER_PAUSES {
            self.crowd.pause_waiters(pause % 3);
        }
    }

    /// Each guest of one machine lies until its last mishap. Each mishap hits a front end too.
    fn series(&mut self) {
        let victim = self.draw.random_range(0..3);
        await_gap(victim, Mishap::Liar.length());
        self.crowd.end_calm();
        self.site.clients.assert_lock_is_held();
        say(&format!("guest {victim} lies, while {} leads", self.site.health.sequencer));
        let front_ends = &self.crowd.front_ends;
        let lies = || front_ends.iter().map(|it| it.wrong_answers(victim)).sum::<u64>();
        let before = lies();
        self.site
            .beside_liar(victim, |site| plant_liar(&site.machines[victim], || lies() > before));
        for mishap in Mishap::series(&mut self.draw) {
            self.hit_liar(mishap, victim);
        }
        self.site.beside_liar(victim, |site| site.await_end_of_liar(victim));
    }

    fn hit_liar(&mut self, mishap: Mishap, victim: usize) {
        let other = deal(&mut self.front_deck, FrontMishap::all, &mut self.draw);
        let front = self.draw.random_range(0..3);
        self.site.beside_liar(victim, |site| {
            poll("the liar runs", LIAR_STARTS, Duration::from_millis(200), || {
                await_gap(victim, mishap.length());
                site.machines[victim].has_a_liar().then_some(())
            });
        });
        if matches!(mishap, Mishap::Kill(_) | Mishap::KillServer) {
            restore_program(&self.site.machines[victim]);
        }
        say(&format!("{mishap:?} at machine {victim}, and {other:?} at front end {front}"));
        self.site.beside_liar(victim, |site| {
            thread::scope(|scope| {
                scope.spawn(|| self.crowd.front_ends[front].suffer(other));
                cause(mishap, &mut site.machines, victim);
            });
            self.crowd.assert_served();
        });
    }

    fn slow_all_disks(&mut self) {
        let delay = self.draw.random_range(SLOW_SYNC..=SLOWEST_SYNC);
        let lease = SLOW_DISKS_LEASE.max(delay * SYNCS_PER_LEASE);
        self.crowd.end_calm();
        self.site.slow_all_disks(delay, lease, |_| self.crowd.assert_writes_succeed());
        self.crowd.begin_calm();
    }
}

fn deal<T>(deck: &mut Vec<T>, all: fn(&mut ChaCha8Rng) -> Vec<T>, draw: &mut ChaCha8Rng) -> T {
    if deck.is_empty() {
        *deck = all(draw);
        deck.shuffle(draw);
    }
    deck.pop().unwrap()
}
