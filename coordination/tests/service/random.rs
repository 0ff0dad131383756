//! Random requests go to the service, to a twin that is often restored, and to the model.
//!
//! `COORDINATION_SEEDS=5000` runs more seeds.

use crate::dice::{CLIENTS, Dice};
use crate::model::Model;
use crate::support::*;

const STEPS: usize = 500;

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("COORDINATION_SEEDS").map_or(60, |count| count.parse().unwrap())
}

struct Twins {
    seed: u64,
    dice: Dice,
    steady: Server,
    restored: Server,
    covered: [u64; CLIENTS as usize],
}

impl Drop for Twins {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {}, order number {}", self.seed, self.steady.order);
        }
    }
}

impl Twins {
    fn new(seed: u64, sizes: Sizes) -> Twins {
        let [steady, restored] = [sizes; 2].map(Server::empty);
        Twins { seed, dice: Dice::new(seed), steady, restored, covered: Default::default() }
    }

    fn draw(&mut self) -> (u32, Request) {
        let client = self.dice.client();
        (client, self.dice.request(self.covered[client as usize]))
    }

    fn draw_large(&mut self) -> LargeRequest {
        let (dice, space) = (&mut self.dice, DEFAULT_SPACE.to_owned());
        let (ms, count) = (dice.below(50), dice.below(9));
        let compaction =
            [Compaction::Manual, Compaction::Periodic { ms }, Compaction::Revisions(count)];
        match dice.below(6) {
            4 => LargeRequest::Admit { space, client: dice.client(), if_unchanged: dice.one_in(2) },
            5 => {
                let mut change = SpaceChange::default();
                change.take = RightChange::Set(Who::only(dice.list(5, Dice::client)));
                change.compaction = dice.one_in(2).then(|| dice.pick(&compaction));
                change.drop_oldest = dice.pick(&[None, Some(false), Some(true)]);
                LargeRequest::Change(space, change)
            }
            0 if self.seed % 8 > 5 => LargeRequest::Level { level: level::LEVEL, capacity: 0 },
            0 if self.seed % 8 > 3 => LargeRequest::Level { level: 1, capacity: 0 },
            0 | 1 => LargeRequest::Raise,
            2 => limits(dice.pick(&[None, Some(0), Some(2000)]), dice.pick(&compaction)),
            _ => LargeRequest::LeaseKeys { space, number: count as LeaseId, after: None },
        }
    }

    /// Empties the space and imports into it, with other requests in between at times.
    fn import(&mut self) {
        self.execute(0, &Delete::new(Range::ALL).into_request().encode());
        let (mut revision, steps) = (1, 1 + self.dice.below(4));
        for index in 0..=steps {
            let dice = &mut self.dice;
            let mut change = || {
                revision += dice.below(3);
                let lease = dice.pick(&[None, Some(1), Some(2)]);
                let new =
                    ImportedVersion { value: "imported".into(), created: 1, version: 2, lease };
                ImportedChange { key: dice.key(), revision, new: (!dice.one_in(4)).then_some(new) }
            };
            let step = match index {
                0 => ImportStep::Begin { oldest: dice.below(6) },
                _ if index < steps => ImportStep::Changes(Vec::from_iter((0..4).map(|_| change()))),
                _ => ImportStep::Finish { revision: dice.below(20), leases: vec![(1, 30)] },
            };
            self.execute(0, &crate::imports::request(RUN, index, step).encode());
            if self.dice.one_in(4) {
                let (client, request) = self.draw();
                self.execute(client, &request.encode());
            }
        }
    }

    fn execute(&mut self, client: u32, payload: &[u8]) -> Reply {
        let micros = 1000 * self.dice.below(3);
        self.steady.service.advance(micros);
        self.restored.service.advance(micros);
        if self.dice.one_in(10) {
            self.restored.restart();
        }
        let [steady, restored] = [&mut self.steady, &mut self.restored].map(|s| {
            let reply = s.execute(client, payload);
            let announced = s.service.take_clients_with_news();
            let concerned = (0..CLIENTS).filter(|&client| s.news(client) == s.order);
            assert_eq!(announced, Vec::from_iter(concerned.map(ClientId)));
            (reply, s.service.news_preview(ClientId(client)), s.service.snapshot())
        });
        assert_eq!(steady, restored);
        assert_eq!(self.steady.service.level_info(), self.restored.service.level_info());
        if let Ok(Answer::Collected(collected)) = &steady.0.answer {
            self.covered[client as usize] = collected.covers;
        }
        self.dice.revision = self.dice.revision.max(steady.0.revision);
        steady.0
    }
}

#[test]
fn the_service_and_its_twin_answer_as_the_model_does() {
    let sizes = Sizes { page_bytes: READ_BYTES, reply_bytes: MAX_REPLY_BYTES, ..SMALL };
    let (mut returned, mut mass_deletions) = (0, 0);
    for seed in seeds() {
        let (mut twins, mut model) = (Twins::new(seed, sizes), Model::new());
        for step in 0..STEPS {
            if seed % 2 == 1 && step == STEPS / 5 {
                let level = [0, 1, level::LEVEL][(seed / 2 % 3) as usize];
                model.raise_level(level);
                for server in [&mut twins.steady, &mut twins.restored] {
                    server.service.raise_limits();
                    server.service.raise_level(level, DEFAULT_CAPACITY).unwrap();
                    server.execute(0, &limits(Some(1 << 30), Compaction::Manual).encode());
                    server.order -= 1;
                }
            }
            let (client, request) = twins.draw();
            let reply = twins.execute(client, &request.encode());
            model.clock_ms = twins.steady.service.clock_us() / 1000;
            model.check(client, request, &reply);
            if let Ok(Answer::Batch(batch)) = &reply.answer
                && model.history_changes == usize::MAX
            {
                let is_mass = |it: &&Outcome| matches!(it, Outcome::Delete { deleted: 3.., .. });
                mass_deletions += batch.outcomes.iter().filter(is_mass).count();
            }
            assert_eq!(Vec::from_iter((0..CLIENTS).map(|c| twins.steady.news(c))), model.news);
        }
        returned += model.returned;
    }
    assert!(2 * returned >= seeds().count(), "the runs rarely reach held entries: {returned}");
    assert!(2 * mass_deletions >= seeds().count(), "they rarely delete many: {mass_deletions}");
}

#[test]
fn twins_agree_on_small_pages_and_damaged_requests_and_leave_nothing_behind() {
    for seed in seeds() {
        let mut twins = Twins::new(seed, SMALL);
        for _ in 0..STEPS {
            let (client, request) = twins.draw();
            let mut bytes = request.encode();
            match twins.dice.below(20) {
                0 if seed % 2 == 1 => bytes = twins.draw_large().encode(),
                1..5 => Request::mark(&mut bytes),
                5 if seed % 4 == 1 => twins.import(),
                _ => {}
            }
            if twins.dice.one_in(5) {
                let at = twins.dice.below(bytes.len() as u64) as usize;
                bytes[at] = twins.dice.pick(&[0, 1, 2, 3, 4, 127, 255]);
            }
            twins.execute(client, &bytes);
        }
        for space in [DEFAULT_SPACE, ETCD_SPACE] {
            twins.execute(0, &to(space, SpaceRequest::Delete).encode());
        }
        twins.execute(0, &Request::Tick.encode());
        assert!(!twins.steady.service.waits_for_lease_clock());
        assert_eq!(twins.steady.service.level_info().data_bytes, 0);
        // A restore refuses an item whose space is gone.
        twins.steady.restart();
        assert_eq!(twins.steady.service.snapshot().len(), 1);
    }
}
