//! The seeded run: rounds of mishaps of servers and front ends, under a crowd.

use std::time::{Duration, Instant};
use std::{fs, thread};

use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::clients::DEFAULT_LEASE;
use super::crowd::Crowd;
use super::front_end::FrontMishap;
use super::mishaps::{Mishap, cause, plant_liar};
use super::{PERIOD, Site, file, install, say, seed};
use crate::faulty_guest;

/// The single mishaps in each round after the first, which has one.
const SINGLE_MISHAPS: usize = 4;
/// A lock with this lease must survive slow disks that last longer.
const SLOW_DISKS_LEASE: Duration = Duration::from_secs(20);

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
        run.round(SINGLE_MISHAPS);
    }
    run.crowd.finish();
    run.site.finish();
}

impl Run {
    fn round(&mut self, single_mishaps: usize) {
        self.slow_all_disks();
        for _ in 0..single_mishaps {
            let mishap = deal(&mut self.deck, Mishap::all, &mut self.draw);
            self.site.suffer(mishap, self.draw.random_range(0..3));
            self.crowd.assert_served();
        }
        let turns = self.site.turns();
        self.series();
        self.site.await_turns(turns);
        self.crowd.assert_served();
    }

    /// One machine lies, and cannot recover between its mishaps. Each hits a front end too.
    fn series(&mut self) {
        let victim = self.draw.random_range(0..3);
        say(&format!("guest {victim} lies, while {} leads", self.site.health.sequencer));
        let front_ends = &self.crowd.front_ends;
        let lies = || front_ends.iter().map(|it| it.wrong_answers(victim)).sum::<u64>();
        let before = lies();
        plant_liar(&self.site.machines[victim], || lies() > before);
        for mishap in Mishap::series(&mut self.draw) {
            let other = deal(&mut self.front_deck, FrontMishap::all, &mut self.draw);
            let front = self.draw.random_range(0..3);
            say(&format!("{mishap:?} at machine {victim}, and {other:?} at front end {front}"));
            thread::scope(|scope| {
                scope.spawn(|| self.crowd.front_ends[front].suffer(other));
                cause(mishap, &mut self.site.machines, victim);
            });
            self.crowd.assert_served();
            self.site.clients.assert_lock_is_held();
        }
    }

    fn slow_all_disks(&mut self) {
        let delay = Duration::from_millis(self.draw.random_range(700..=1500));
        let site = &mut self.site;
        site.clients.assert_lock_is_held();
        site.clients.take_lock(SLOW_DISKS_LEASE);
        say(&format!("each sync takes {delay:?} on all machines"));
        site.machines.iter().for_each(|machine| machine.delay_syncs(delay));
        thread::sleep(SLOW_DISKS_LEASE);
        self.crowd.assert_writes_succeed();
        say("writes have succeeded");
        site.machines.iter().for_each(|machine| machine.delay_syncs(Duration::ZERO));
        site.await_health(Instant::now());
        site.clients.assert_lock_is_held();
        site.clients.take_lock(DEFAULT_LEASE);
        self.crowd.assert_served();
    }
}

fn deal<T>(deck: &mut Vec<T>, all: fn(&mut ChaCha8Rng) -> Vec<T>, draw: &mut ChaCha8Rng) -> T {
    if deck.is_empty() {
        *deck = all(draw);
        deck.shuffle(draw);
    }
    deck.pop().unwrap()
}
