//! What a client reads and writes. Its turns and the results go in, and calls come out.
//!
//! Clients use few keys, so that a stale result differs from a current one. At the end client 0
//! lets a lease run out, and only reads until the lease's entry is gone (Q5).

use coordination::{
    Answer, Batch, Compaction, DEFAULT_SPACE, Delete, Found, Get, Key, LargeRequest, Outcome,
    Position, Put, Range, Reply, Request, Revision, SpaceIdentity, SpaceLimits, SpaceOptions,
    SpaceRequest, StaleQuery, StaleRead, Who, key,
};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::ClientId;

use super::{CallKind, QueryPlan, Scene};
use crate::service::workload::locks;

/// The space of [`Scene::Spaces`]. The other scenes use the default space.
const REPLACED_SPACE: &str = "replaced";
/// The number of keys that clients write.
const KEYS: i64 = 4;
/// The lease that client 0 lets run out at the end, in milliseconds.
const LAST_TTL_MS: u64 = 60;

/// A call that the workload asks for.
pub(super) struct Wanted {
    pub(super) kind: CallKind,
    pub(super) payload: Vec<u8>,
    /// What is ordered in place of a stale query.
    pub(super) fallback: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Client 0 prepares the scene.
    Starting,
    Working,
    /// The faults are over.
    Finishing,
    /// It reads the entry of its last lease.
    Polling,
    Done,
}

/// The random behaviour of one client process.
pub(super) struct Workload {
    client: ClientId,
    scene: Scene,
    padding: usize,
    /// Whether its reads ask for large replies.
    marks: bool,
    rng: ChaCha8Rng,
    phase: Phase,
    /// The last revision that it has seen.
    revision: Revision,
    /// An earlier read of which it reads further pages.
    paged: Option<(SpaceIdentity, Revision, Option<Key>)>,
    wanted: Vec<Wanted>,
}

impl Workload {
    pub(super) fn new(
        client: ClientId,
        plan: &QueryPlan,
        is_large: bool,
        rng: ChaCha8Rng,
    ) -> Workload {
        let QueryPlan { scene, padding, .. } = *plan;
        let phase = if client.0 == 0 { Phase::Starting } else { Phase::Working };
        Workload {
            client,
            scene,
            padding,
            marks: (is_large || matches!(scene, Scene::History(_))) && client.0.is_multiple_of(2),
            rng,
            phase,
            revision: 1,
            paged: None,
            wanted: Vec::new(),
        }
    }

    /// Stops the random work.
    pub(super) fn finish(&mut self) {
        self.phase = Phase::Finishing;
    }

    pub(super) fn pending_work(&self) -> Option<&'static str> {
        match self.phase {
            Phase::Done => None,
            Phase::Polling => Some("still reads the entry of a lease that has run out (Q5)"),
            _ => Some("has not made its last read"),
        }
    }

    /// The next calls. `is_idle` says that all earlier ones have ended.
    pub(super) fn act(&mut self, may_write: bool, is_idle: bool) -> Vec<Wanted> {
        match self.phase {
            Phase::Starting => self.prepare(),
            Phase::Working => {
                for _ in 0..self.rng.random_range(1..=3) {
                    match may_write && self.rng.random_bool(0.3) {
                        true => self.write_something(),
                        false => self.read_something(),
                    }
                }
            }
            Phase::Finishing if is_idle && self.client.0 == 0 && self.scene == Scene::Leases => {
                self.put_leased(key!["last"], LAST_TTL_MS);
                self.phase = Phase::Polling;
            }
            Phase::Finishing if is_idle => {
                self.read(CallKind::InOrder, get(Get::new(Range::ALL)));
                self.phase = Phase::Done;
            }
            Phase::Polling if is_idle => self.read(CallKind::InOrder, get(Get::new(key!["last"]))),
            _ => {}
        }
        std::mem::take(&mut self.wanted)
    }

    /// Takes the result of a call. Only that of a query names its space.
    pub(super) fn on_reply(&mut self, reply: &Reply, space: Option<SpaceIdentity>) {
        if reply.revision == 0 {
            return;
        }
        self.revision = reply.revision;
        let Some(found) = found_in(reply) else { return };
        if self.phase == Phase::Polling && found.entries.is_empty() {
            self.phase = Phase::Done;
        }
        if let Some(space) = space.filter(|_| self.paged.is_none() || self.rng.random_bool(0.2)) {
            self.paged = Some((space, reply.revision, found.next.clone()));
        }
    }

    fn prepare(&mut self) {
        self.phase = Phase::Working;
        match self.scene {
            Scene::Spaces => self.write(SpaceRequest::Create(SpaceOptions::open_to(Who::All))),
            Scene::History(kept) => {
                let compaction = Compaction::Periodic { ms: kept.0 / 1000 };
                let mut limits = SpaceLimits::default();
                limits.compaction = compaction;
                let limits = LargeRequest::Limits(self.space(), Some(limits));
                for request in [LargeRequest::Raise, limits] {
                    self.call(CallKind::Write, request.encode());
                }
            }
            Scene::Entries | Scene::Leases => {}
        }
    }

    fn write_something(&mut self) {
        let (key, is_administrator) = (self.draw_key(), self.client.0 == 0);
        match (self.scene, self.rng.random_range(0..10)) {
            (Scene::Leases, 0..2) => {
                let ttl_ms = self.rng.random_range(10..200);
                self.put_leased(key, ttl_ms);
            }
            (Scene::Spaces, 0..3) if is_administrator => {
                self.write(SpaceRequest::Delete);
                self.write(SpaceRequest::Create(SpaceOptions::open_to(Who::All)));
            }
            (Scene::Spaces, 3..5) if is_administrator => {
                let users = if self.rng.random_bool(0.5) { Who::All } else { Who::only([0, 1]) };
                self.write(SpaceRequest::Change(SpaceOptions::open_to(users)));
            }
            (Scene::Spaces, 5) => self.write(SpaceRequest::Forget(self.revision)),
            (_, 6) => self.write(SpaceRequest::Batch(Batch::default().then(Delete::new(key)))),
            _ => {
                let value = vec![self.rng.random_range(b'a'..=b'z'); self.rng.random_range(1..400)];
                let unused = Put::new(key.clone(), vec![0; self.padding]);
                let batch = Batch::default().then(Put::new(key, value)).otherwise(unused);
                self.write(SpaceRequest::Batch(batch));
            }
        }
    }

    fn put_leased(&mut self, key: Key, ttl_ms: u64) {
        // The service chooses only positive numbers.
        let number = self.rng.random_range(i64::MIN..0);
        self.write(SpaceRequest::Lease { number: Some(number), ttl_ms });
        self.write(SpaceRequest::Batch(Batch::default().then(Put::new(key, "").leased(number))));
    }

    fn read_something(&mut self) {
        let kind = if self.rng.random_bool(0.6) { CallKind::InOrder } else { CallKind::Current };
        let (one, all) = (Get::new(self.draw_key()), Get::new(Range::ALL));
        let past = self.revision.saturating_sub(self.rng.random_range(0..3)).max(1);
        match (self.scene, self.rng.random_range(0..16)) {
            (Scene::History(_), 0..10) | (_, 0) => {
                self.read(kind, get(Get { revision: Some(past), ..one }));
            }
            (Scene::Spaces, 1..5) | (_, 10) => self.read_page(),
            (_, 1..6) => self.read(kind, get(one)),
            (_, 11) => self.read_stale(StaleRead::Batch(Batch::default().then(one.clone())), one),
            (_, 12) => {
                let from = Position::after(past);
                self.read(kind, SpaceRequest::Changes { range: Range::ALL, from, old: false });
            }
            (_, 13) => self.read(kind, get(Get::new(locks()))),
            _ => self.read(kind, get(all)),
        }
    }

    fn read_page(&mut self) {
        let Some((of, revision, resume)) = self.paged.clone() else { return };
        let get = Get { revision: Some(revision), resume, ..Get::new(Range::ALL) };
        let read = match self.rng.random_range(0..4) {
            0 => StaleRead::Boundaries { get: get.clone(), every: 2 },
            1 => StaleRead::Page { of, get: get.clone(), until: Some(self.draw_key()) },
            _ => StaleRead::Page { of, get: get.clone(), until: None },
        };
        self.read_stale(read, get);
    }

    fn read_stale(&mut self, read: StaleRead, fallback: Get) {
        let payload = StaleQuery { space: self.space(), is_marked: false, read }.encode();
        let fallback = Some(Request::Space(self.space(), get(fallback)).encode());
        self.wanted.push(Wanted { kind: CallKind::Stale, payload, fallback });
    }

    fn read(&mut self, kind: CallKind, request: SpaceRequest) {
        let mut payload = Request::Space(self.space(), request).encode();
        // Only marked reads have results so long that a single server sends their bytes.
        if self.marks {
            Request::mark(&mut payload);
        }
        self.call(kind, payload);
    }

    fn write(&mut self, request: SpaceRequest) {
        self.call(CallKind::Write, Request::Space(self.space(), request).encode());
    }

    fn call(&mut self, kind: CallKind, payload: Vec<u8>) {
        self.wanted.push(Wanted { kind, payload, fallback: None });
    }

    fn space(&self) -> String {
        if self.scene == Scene::Spaces { REPLACED_SPACE } else { DEFAULT_SPACE }.to_owned()
    }

    fn draw_key(&mut self) -> Key {
        key!["entry", self.rng.random_range(0..KEYS)]
    }
}

fn get(get: Get) -> SpaceRequest {
    SpaceRequest::Batch(Batch::default().then(get))
}

fn found_in(reply: &Reply) -> Option<&Found> {
    let Ok(Answer::Batch(done)) = &reply.answer else { return None };
    if let [Outcome::Get(found)] = &done.outcomes[..] { Some(found) } else { None }
}
