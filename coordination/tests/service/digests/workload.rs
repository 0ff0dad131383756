//! The requests whose results are recorded. Each row also gets those of later rows, up to level 2.

use coordination::encryption::Comparison;
use protocol::application::Micros;

use super::recorder::{Recorder, Row};
use crate::encryption::{SAFE, enveloped, import, space_key};
use crate::support::*;

const STEPS: usize = 1200;
/// The format bytes of requests, and the marks in replies.
const FORMATS: [u8; 7] = [0xc0, 0xc1, 0xf5, 0xf6, 0xf7, 0xfe, 0xff];

fn marked(mut payload: Vec<u8>) -> Vec<u8> {
    Request::mark(&mut payload);
    payload
}

fn with_key(payload: &[u8]) -> Vec<u8> {
    enveloped(&Guard::default(), payload)
}

fn stale(read: StaleRead) -> Vec<u8> {
    StaleQuery { space: DEFAULT_SPACE.into(), is_marked: true, read }.encode()
}

impl Recorder {
    fn ask(&mut self, client: u32, request: impl IntoRequest) -> Reply {
        self.send(client, &request.into_request().encode())
    }

    pub(super) fn send_seeded(&mut self) {
        self.send(0, &LargeRequest::Capacity(Some(1 << 20)).encode());
        self.import_and_convert();
        self.provoke_objections();
        let has_many_leases = self.row() >= Row::Level3;
        if has_many_leases {
            self.import_leases();
        }
        for _ in 0..STEPS {
            self.service.advance(1000 * self.dice.below(3));
            if self.dice.one_in(50) {
                let chunks = self.service.snapshot();
                self.service.restore(&chunks).unwrap();
            }
            if self.dice.one_in(2000) {
                self.service.on_cluster_restored(Micros(5000));
            }
            self.send_drawn();
            if has_many_leases && self.dice.one_in(8) {
                self.send_bundle();
            }
        }
    }

    fn import_leases(&mut self) {
        self.ask(0, to("leased", SpaceRequest::Create(open())));
        for last in [ImportStep::Abort, ImportStep::Finish { revision: 2, leases: vec![(3, 9)] }] {
            let leases = ImportStep::Leases(vec![(2, 30), (1, 50)]);
            for (index, step) in (0..).zip([ImportStep::Begin { oldest: 0 }, leases, last]) {
                let request =
                    LargeRequest::Import { space: "leased".into(), run: RUN, index, step };
                self.send(0, &request.encode());
            }
        }
        if self.service.has_lease("leased", 2) {
            self.note("held");
        }
    }

    fn send_bundle(&mut self) {
        let client = self.dice.client();
        let space = self.dice.pick(&[DEFAULT_SPACE, DEFAULT_SPACE, SAFE, "no name"]);
        self.query(client, &LargeRequest::Limits(space.into(), None).encode());
        let numbers = self.dice.list(6, |dice| dice.below(5) as LeaseId);
        let mut payload = LargeRequest::Renew(space.into(), numbers).encode();
        if space == SAFE {
            payload = [self.draw_envelope(), payload].concat();
        }
        let answer = self.send(client, &payload).answer;
        if matches!(answer, Ok(Answer::Leases { leases, .. }) if leases.len() > 1) {
            self.note("bundle");
        }
    }

    fn import_and_convert(&mut self) {
        self.ask(0, to(SAFE, SpaceRequest::Delete));
        self.ask(0, to(SAFE, SpaceRequest::Create(open())));
        let new = ImportedVersion { value: "old".into(), created: 2, version: 2, lease: Some(1) };
        let change = ImportedChange { key: key!["a"], revision: 3, new: Some(new) };
        self.send(0, &import(0, ImportStep::Begin { oldest: 2 }));
        self.send(0, &import(1, ImportStep::Changes(vec![change])));
        let finish = ImportStep::Finish { revision: 5, leases: vec![(1, 30)] };
        if self.send(0, &import(2, finish)).answer.is_ok() {
            self.note("imported");
        }
        let read = self.ask(0, to(SAFE, SpaceRequest::Batch(then(Get::new(Range::ALL)))));
        let mut done = inner!(Answer::Batch, read.answer.unwrap());
        let written = inner!(Outcome::Get, done.outcomes.remove(0)).entries;
        self.send(0, &import(0, ImportStep::BeginConversion(space_key(1).id())));
        self.send(0, &import(1, ImportStep::Entries { written, deleted: vec![key!["b"]] }));
        self.send(0, &import(2, ImportStep::Policy("first".into())));
        self.send(0, &import(3, ImportStep::FinishConversion(0)));
        if self.send(0, &import(4, ImportStep::FinishConversion(read.revision))).answer.is_ok() {
            self.note("converted");
        }
    }

    /// The two that random requests seldom reach: an outdated verdict, and an outdated watch.
    fn provoke_objections(&mut self) {
        let test = value_is("a", "1");
        let unread = Test { subject: Comparison::new(&test).verdict(), ..test };
        let guard = Guard::new(Stamp::of(b"first"), None);
        self.ask(1, cancel(9, false));
        for payload in [
            to(SAFE, SpaceRequest::Batch(when(unread))).encode(),
            to(SAFE, lease(LONG, 100)).encode(),
            to(SAFE, watch(9, Range::ALL, None)).encode(),
            LargeRequest::Policy(SAFE.into(), "second".into()).encode(),
            Request::Collect { run: RUN, after: 0 }.encode(),
        ] {
            self.send(1, &enveloped(&guard, &payload));
        }
    }

    fn send_drawn(&mut self) {
        let client = self.dice.client();
        let space = match self.dice.below(10) {
            0 => self.dice.pick(&[ETCD_SPACE, "other", "other", "no name"]),
            1..4 => SAFE,
            _ => DEFAULT_SPACE,
        };
        let mut payload = match self.dice.below(10) {
            0 => self.draw_large(client, space.into()).encode(),
            1 => self.draw_stale(space).encode(),
            2 | 3 => self.draw_rare(space).encode(),
            _ => match self.dice.request(self.covered[client as usize]) {
                Request::Space(_, request) => to(space, request).encode(),
                request => request.encode(),
            },
        };
        if self.dice.one_in(4) {
            payload = marked(payload);
        }
        if (space == SAFE) != self.dice.one_in(8) {
            payload = [self.draw_envelope(), payload].concat();
        }
        // Damage could make a request of client 0 into a switch.
        if client != 0 && self.dice.one_in(5) {
            self.damage(&mut payload);
        }
        let reply = self.send(client, &payload);
        if space == DEFAULT_SPACE && reply.revision > 0 {
            self.dice.revision = reply.revision;
        }
    }

    fn damage(&mut self, payload: &mut Vec<u8>) {
        let at = self.dice.below(payload.len() as u64) as usize;
        match self.dice.below(6) {
            0 | 1 => payload.truncate(at),
            2 => payload.push(0),
            3 => payload[0] = self.dice.pick(&FORMATS),
            4 => *payload = with_key(payload),
            _ => payload[at] = self.dice.pick(&[0, 1, 2, 3, 4, 127, 255]),
        }
    }

    fn draw_envelope(&mut self) -> Vec<u8> {
        let dice = &mut self.dice;
        let key = space_key(dice.pick(&[0, 1, 1, 1, 1, 1, 1, 2])).id();
        let stamp = Stamp::of(dice.pick(&["first", "second"]).as_bytes());
        let writable = dice.one_in(2).then(|| dice.list(2, |dice| (dice.key(), None)));
        let guard = if dice.one_in(3) { Guard::new(stamp, writable) } else { Guard::default() };
        Envelope::encode(key, &guard)
    }

    /// The requests that `Dice` does not draw, and plain reads.
    fn draw_rare(&mut self, space: &str) -> Request {
        let dice = &mut self.dice;
        let bytes = dice.pick(&[9000, TOTAL_BYTES + 1, MAX_SPACE_BYTES + 1]);
        let max_entry_bytes = dice.pick(&[0, MIN_ENTRY_BYTES, u64::MAX]);
        let request = match dice.below(14) {
            0 => return Request::Tick,
            1 => return Request::Spaces { after: dice.one_in(2).then(|| space.into()) },
            2 => return Request::Settings(None),
            3 => return Request::Settings(Some(Settings { creators: Who::All, max_entry_bytes })),
            4 => return to("other", SpaceRequest::Create(SpaceOptions { bytes, ..open() })),
            5 => return to("other", SpaceRequest::Delete),
            6 => SpaceRequest::Change(SpaceOptions { bytes, ..open() }),
            7 => SpaceRequest::ShowLease { number: 1, keys: dice.one_in(2) },
            8 => SpaceRequest::Leases { after: dice.pick(&[None, Some(1)]) },
            9 => SpaceRequest::Show,
            10 => changes(dice.revision.saturating_sub(dice.below(40))),
            11 => SpaceRequest::Batch(then(Put::new(dice.key(), vec![7; 300]))),
            _ => SpaceRequest::Batch(then(Get::new(dice.range()))),
        };
        to(space, request)
    }

    fn draw_large(&mut self, client: u32, space: String) -> LargeRequest {
        let row = self.row();
        let reached = self.service.level_info().level;
        let dice = &mut self.dice;
        let capacity = dice.pick(&[0, 40_000, 1 << 20, MAX_CAPACITY + 1]);
        match dice.below(12) {
            0 if client != 0 || row != Row::Small => LargeRequest::Raise,
            // From level 1 on, client 0 would be told the highest level of this release.
            1 if client != 0 || reached == 0 => LargeRequest::Level { level: 99, capacity },
            0..3 => {
                let can_switch = client == 0 && capacity <= MAX_CAPACITY;
                let level = dice.pick(&[0, 1, 2]).min(if can_switch { reached } else { 2 });
                LargeRequest::Level { level, capacity }
            }
            3 => LargeRequest::Capacity(dice.one_in(2).then_some(capacity)),
            4 | 5 => LargeRequest::Limits(space, None),
            6 => {
                let compactions =
                    [Compaction::Manual, Compaction::Periodic { ms: 40 }, Compaction::Revisions(8)];
                limits(dice.pick(&[None, Some(2000), Some(u64::MAX)]), dice.pick(&compactions))
            }
            7 => {
                let after = dice.one_in(2).then(|| dice.key());
                LargeRequest::LeaseKeys { space, number: 1, after }
            }
            8 => LargeRequest::Protection { space, with_policy: dice.one_in(2) },
            9 => LargeRequest::Policy(space, dice.pick(&["first", "second"]).into()),
            _ => {
                let step = dice.pick(&[
                    ImportStep::Begin { oldest: 0 },
                    ImportStep::Changes(Vec::new()),
                    ImportStep::Finish { revision: 9, leases: Vec::new() },
                    ImportStep::Abort,
                    ImportStep::Policy("first".into()),
                    ImportStep::BeginConversion(space_key(2).id()),
                    ImportStep::Entries { written: Vec::new(), deleted: Vec::new() },
                    ImportStep::FinishConversion(0),
                ]);
                LargeRequest::Import { space, run: RUN, index: dice.below(3), step }
            }
        }
    }

    fn draw_stale(&mut self, space: &str) -> StaleQuery {
        let shown = self.query(0, &SpaceRequest::Show.into_request().encode());
        let dice = &mut self.dice;
        let revision = (!dice.one_in(5)).then(|| dice.revision.saturating_sub(dice.below(6)));
        let get = Get { revision, ..Get::new(dice.range()) };
        let until = dice.one_in(2).then(|| dice.key());
        let read = match (dice.below(6), shown.and_then(|it| it.space)) {
            (0 | 1, Some(of)) => StaleRead::Page { of, get, until },
            (2, _) => StaleRead::Boundaries { get, every: dice.pick(&[0, 2]) },
            (3, _) => StaleRead::Batch(then(put("a", "no read"))),
            _ => StaleRead::Batch(then(get)),
        };
        StaleQuery { space: space.into(), is_marked: dice.one_in(2), read }
    }

    /// Reaches the limits that `Sizes` does not shrink.
    pub(super) fn send_at_limits(&mut self) {
        self.send_long_messages();
        self.ask(1, all((0..=MAX_OPERATIONS).map(|i| Get::new(nth(i)))));
        self.ask(1, lease(LONG, MAX_TTL_MS));
        self.ask(1, watch(1, key!["long"], None));
        self.ask(1, Put::new(key!["long"], vec![7; 20_000]));
        let before = self.ask(1, put("z", "")).revision;
        // Many keys that did not exist at that revision, with leases that run out together.
        for batch in 0..=EXAMINED_PER_READ / MAX_OPERATIONS {
            let number = 1 + batch as LeaseId;
            let keys = (0..MAX_OPERATIONS).map(|i| nth(batch * MAX_OPERATIONS + i));
            self.ask(1, lease(number, 5000));
            self.ask(1, all(keys.map(|key| Put::new(key, "").leased(number)))).answer.unwrap();
        }
        for revision in [before, before + 2] {
            let get = Get { revision: Some(revision), keys_only: true, ..Get::new(Range::ALL) };
            for range in [Range::ALL, Range::Pattern(vec![FieldPattern::Any])] {
                let payload = Get { range, ..get.clone() }.into_request().encode();
                self.send(1, &payload);
                self.send(1, &marked(payload));
            }
        }
        self.service.advance(5_000_000);
        self.ask(1, SpaceRequest::Leases { after: None });
        self.ask(1, Delete::new(Range::ALL));
    }

    /// Each format at the most bytes of a message, and with one more.
    fn send_long_messages(&mut self) {
        let test = |value| when(Test::new(key!["a"], Compare::Equal, Subject::Value(value)));
        let formats: [&dyn Fn(Bytes) -> Vec<u8>; 5] = [
            &|value| test(value).into_request().encode(),
            &|value| marked(test(value).into_request().encode()),
            &|value| LargeRequest::Limits("a".repeat(value.len()), None).encode(),
            &|value| stale(StaleRead::Batch(test(value))),
            &|value| value.to_vec(),
        ];
        for encode in formats {
            let framing = encode(vec![7; 1 << 16].into()).len() - (1 << 16);
            for length in [MAX_MESSAGE_BYTES, MAX_MESSAGE_BYTES + 1] {
                let payload = encode(vec![7; length - framing].into());
                assert_eq!(payload.len(), length);
                self.send(1, &payload);
                self.send(1, &with_key(&payload));
            }
        }
    }
}
