//! A follower polls the guests for changes, while `f` of them lie in concert (N4 to N6). A seed
//! goes in, and a [`Report`] comes out.
//!
//! The hosts, the guests, the service, the poller and the feed's cursor are the production ones.
//! The liars order requests correctly, and their answers arrive first.

mod cluster;
mod follower;
mod lies;
mod network;
mod scenes;
mod truth;

use std::collections::BTreeSet;

use coordination::{Revision, key};
use protocol::limits::LONGEST_POLL;
use protocol::polls::Input;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::Micros;
use testing::hosts::id;

use crate::stepped::journal::Journal;
use crate::{Options, Report};
use cluster::{Cluster, LONG_VALUE_BYTES, SEQUENCER};
use follower::Follower;
use lies::Lie;
use network::Link;
use scenes::SCENES;

const STEP: Micros = Micros::from_ms(1);
/// Each phase has its own liars, lies and writes.
const PHASES: usize = 6;
const STEPS_PER_PHASE: usize = 800;
const LONGEST_LINK_MS: u64 = 4;
const LONGEST_LAG_MS: u64 = 30;
/// A feed must pass each change in the time for which an etcd front end delays a compaction.
const PASSES_WITHIN: Micros = Micros::from_ms(500);
/// If that change is compacted, the feed may wait for a result and for its bytes before it ends.
const ENDS_WITHIN: Micros = Micros(PASSES_WITHIN.0 + 2 * LONGEST_POLL.0);
/// N6: what a liar can add when a connection is renewed. [`PASSES_WITHIN`] has room for that once.
const DELAY_PER_RENEWAL: Micros = Micros::from_ms(200);

type Checked = Result<(), String>;

struct World {
    cluster: Cluster,
    follower: Follower,
    links: Vec<Link>,
    rng: ChaCha8Rng,
    journal: Journal,
    /// The revision of the last progress request.
    awaited: Revision,
    lags_until: Micros,
    /// When connections were renewed.
    renewals: BTreeSet<Micros>,
}

impl World {
    fn new(seed: u64, options: &Options) -> World {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let f = options.overrides.f.unwrap_or([1, 1, 1, 2, 2, 3][rng.random_range(0..6)]);
        let cluster = Cluster::new(f, rng.random());
        World {
            follower: Follower::new(&cluster),
            links: (0..cluster.guests.n()).map(|_| Link::default()).collect(),
            cluster,
            rng,
            journal: Journal::new("feeds", seed),
            awaited: 0,
            lags_until: Micros(0),
            renewals: BTreeSet::new(),
        }
    }

    fn count(&mut self, what: &str) {
        self.journal.count(self.cluster.guests.now(), what);
    }

    fn draw_lie(&mut self) -> Lie {
        Lie::ALL[self.rng.random_range(0..Lie::ALL.len())]
    }

    /// The attacker moves on, after all connections have expired (E3).
    fn choose_liars(&mut self) -> Checked {
        let mut servers = Vec::from_iter(0..self.links.len());
        servers.shuffle(&mut self.rng);
        let (liars, correct) = servers.split_at(servers.len() / 2);
        let common = self.draw_lie();
        for &server in liars {
            let lie = if self.rng.random_ratio(1, 4) { self.draw_lie() } else { common };
            self.count(&format!("liar: {lie:?}"));
            self.links[server].lie = Some(lie);
            self.links[server].delay = Micros(0);
        }
        for &server in correct {
            self.links[server].lie = None;
            self.links[server].delay = Micros::from_ms(self.rng.random_range(1..=LONGEST_LINK_MS));
        }
        servers.into_iter().try_for_each(|server| self.renew(server))
    }

    fn renew(&mut self, server: usize) -> Checked {
        self.links[server].renew();
        self.renewals.insert(self.cluster.guests.now());
        self.follower.outbox.retain(|(to, _)| *to != id(server));
        self.follower.step(&self.cluster, Input::Connected(id(server)))
    }

    /// The follower does not watch `b`.
    fn write(&mut self, is_quiet: bool) {
        let choices: [&[&str]; 5] = [&["b"], &["a"], &["c"], &["b", "c"], &["a", "b", "c"]];
        let names = choices[if is_quiet { 0 } else { self.rng.random_range(0..choices.len()) }];
        let value_bytes = if self.rng.random_ratio(1, 6) { LONG_VALUE_BYTES } else { 1 };
        self.cluster.write(&Vec::from_iter(names.iter().map(|name| key![*name])), value_bytes);
    }

    fn disturb(&mut self, is_quiet: bool) -> Checked {
        match self.rng.random_range(0..2000) {
            0..30 => self.write(is_quiet),
            30..33 => (0..5).for_each(|_| self.write(is_quiet)),
            33..40 if self.cluster.lagging.is_none() => {
                self.count("guest lags");
                self.cluster.lagging = Some(self.rng.random_range(SEQUENCER + 1..self.links.len()));
                let lag = Micros::from_ms(self.rng.random_range(1..=LONGEST_LAG_MS));
                self.lags_until = self.cluster.guests.now().plus(lag);
            }
            40..44 => {
                self.count("progress request");
                self.write(is_quiet);
                self.awaited = self.cluster.truth.revision;
            }
            44..46 => {
                self.count("connection renewed");
                let server = self.rng.random_range(0..self.links.len());
                self.renew(server)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn step(&mut self) -> Checked {
        self.journal.report.steps += 1;
        self.cluster.pass(STEP);
        let now = self.cluster.guests.now();
        self.cluster.lagging.take_if(|_| now >= self.lags_until);
        self.follower.poll(&self.cluster, self.awaited)?;
        for (to, frame) in self.follower.outbox.drain(..) {
            self.links[to.index()].send(now, frame);
        }
        for (server, link) in self.links.iter_mut().enumerate() {
            for answer in link.exchange(&mut self.cluster.guests, id(server)) {
                self.follower.step(&self.cluster, Input::Answer(id(server), answer))?;
            }
        }
        if self.follower.poller.next_deadline().is_some_and(|due| due <= now) {
            let sender = &self.links[self.follower.poller.sender().index()];
            let is_receiving = sender.lie == Some(Lie::StalledFrame);
            self.follower.step(&self.cluster, Input::Tick { is_receiving })?;
        }
        self.check_delay(now)
    }

    fn check_delay(&mut self, now: Micros) -> Checked {
        let at = self.follower.position();
        let delay = self.cluster.truth.delay(now, at);
        let is_compacted = at.revision < self.cluster.truth.oldest;
        if !is_compacted {
            self.journal.report.recovered = self.journal.report.recovered.max(Some(delay));
        }
        let limit = if is_compacted { ENDS_WITHIN } else { PASSES_WITHIN };
        let further_renewals = self.renewals.range(now.since(delay)..).skip(1).count() as u64;
        if delay.0 > limit.0 + further_renewals * DELAY_PER_RENEWAL.0 {
            return Err(format!("the feed is {} ms behind, at {at:?}", delay.0 / 1000));
        }
        Ok(())
    }

    fn catch_up(&mut self) -> Checked {
        while self.follower.position().revision <= self.cluster.truth.revision {
            self.step()?;
        }
        Ok(())
    }

    fn phase(&mut self) -> Checked {
        self.choose_liars()?;
        let is_quiet = self.rng.random_ratio(1, 3);
        for _ in 0..STEPS_PER_PHASE {
            self.disturb(is_quiet)?;
            self.step()?;
        }
        if self.rng.random_ratio(1, 6) {
            self.count("compaction");
            (0..5).for_each(|_| self.write(is_quiet));
            self.cluster.compact(self.cluster.truth.revision - self.rng.random_range(0..5));
            self.catch_up()?;
        }
        Ok(())
    }
}

/// Runs one seed.
pub fn run(seed: u64, options: &Options) -> Report {
    crate::guarded(seed, || {
        let mut world = World::new(seed, options);
        let checked = (0..PHASES).try_for_each(|_| world.phase()).and_then(|()| world.catch_up());
        let World { cluster, follower, links, mut journal, .. } = world;
        let now = cluster.guests.now();
        if let Err(why) = checked {
            let lies = Vec::from_iter(links.iter().map(|link| link.lie));
            journal.fail(now, &format!("{why}; the lies are {lies:?}"));
        } else {
            SCENES[seed as usize % SCENES.len()]();
        }
        journal.report.service.insert("events of feeds", follower.events);
        journal.report.service.insert("feeds that a compaction ended", follower.compacted);
        journal.finish(now, [cluster.guests.report(SEQUENCER)])
    })
}
