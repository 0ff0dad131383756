//! An application with a capacity, on slow stores (U14, U16). A seed goes in, and a [`Report`] comes
//! out. Small requests replace much of the state, while the chunks in memory are counted.

use std::sync::Arc;

use protocol::application::{Application, Bytes, Delivered, Footprint, Malformed};
use protocol::limits::pinned_bytes;
use protocol::snapshot::{Kind, Part, Snapshot};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::Micros;
use testing::guests::{self, Guests};
use testing::keys::order;

use crate::stepped::journal::Journal;
use crate::{Options, Report};

const CHUNKS: u8 = 16;
/// A chunk stands for so many bytes.
const CHUNK_BYTES: u64 = 1 << 20;
const CAPACITY: u64 = CHUNKS as u64 * CHUNK_BYTES;
const STEP: Micros = Micros::from_ms(100);
const MINUTE: u64 = 600;

type Checked = Result<(), String>;

thread_local! {
    /// Each chunk that a request has made holds a reference.
    static ALIVE: Arc<()> = Arc::default();
}

struct Counted {
    bytes: [u8; 8],
    _alive: Arc<()>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A request of one byte adds a chunk, and keeps only the newest so many.
#[derive(Default)]
struct Newest {
    chunks: Vec<(Bytes, Option<Arc<Part>>)>,
    replaced: u64,
}

impl Application for Newest {
    fn order_is_public(&self) -> bool {
        true
    }

    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        let new = Counted { bytes: message.order.0.to_le_bytes(), _alive: ALIVE.with(Arc::clone) };
        self.chunks.push((Bytes::from_owner(new), None));
        let old = self.chunks.drain(..self.chunks.len().saturating_sub(message.payload[0].into()));
        self.replaced += old.filter(|(_, part)| part.is_some()).count() as u64 * CHUNK_BYTES;
        Vec::new()
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        self.chunks.iter().map(|(chunk, _)| chunk.clone()).collect()
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        self.chunks = chunks.iter().map(|chunk| (chunk.clone(), None)).collect();
        Ok(())
    }

    fn footprint(&self) -> Option<Footprint> {
        Some(Footprint::new(self.chunks.len() as u64 * CHUNK_BYTES, Some(CAPACITY)))
    }

    fn keep_parts(&mut self, parts: Vec<Arc<Part>>) -> Vec<Arc<Part>> {
        self.chunks.iter_mut().zip(parts).for_each(|(chunk, part)| chunk.1 = Some(part));
        Vec::new()
    }

    fn replaced_bytes(&self) -> u64 {
        self.replaced
    }
}

/// A copy that shares no chunk.
fn on_disk(snapshot: &Snapshot) -> Arc<Snapshot> {
    let copy = |part: &Arc<Part>| {
        Arc::new(Part::new(part.entry().kind, part.head().to_vec().into(), part.bodies().to_vec()))
    };
    let parts = snapshot.parts().iter().map(copy).collect();
    let copy =
        Snapshot::assemble(snapshot.checkpoint().clone(), snapshot.manifest().clone(), parts);
    Arc::new(copy.expect("the parts are the same"))
}

struct World {
    guests: Guests,
    rng: ChaCha8Rng,
    /// By server: the chance that its store finishes a snapshot in a step.
    speeds: Vec<f64>,
    /// The payloads of all requests.
    sent: Vec<u8>,
}

impl World {
    fn new(mut rng: ChaCha8Rng) -> World {
        let mut shape = guests::roomy(rng.random_range(0..=2));
        (shape.limits.ring_bytes, shape.limits.write_ring_bytes) = (1 << 17, 1 << 17);
        shape.exchange = STEP;
        let (mut config, change) = (guests::config(&shape), Micros::from_ms(600));
        (config.replica.change, config.replica.change_cap) = (change, change);
        (config.replica.window, config.replica.orders_per_batch) = (4, 24);
        (config.stores, config.replica.retain_messages) = (true, 16);
        config.replica.checkpoint_weight /= rng.random_range(1..=2);
        let speeds = (0..shape.n).map(|_| rng.random_range(0.03..0.5)).collect();
        let guests = Guests::running(shape, config, || Box::new(Newest::default()));
        World { guests, rng, speeds, sent: Vec::new() }
    }

    fn delivered(&self) -> impl Iterator<Item = usize> {
        let replicas = self.guests.live().map(|server| self.guests.guest(server).replica());
        replicas.map(|it| it.map_or(0, |it| it.last_delivered().0 as usize))
    }

    fn step(&mut self) -> Checked {
        let n = self.guests.n();
        self.guests.hosts.pass(STEP);
        for index in self.delivered().max().unwrap_or(0)..self.sent.len() {
            self.guests.send_all(&order(n, 0, 1, index as u64 + 1, &[self.sent[index]]));
        }
        for server in 0..n {
            if self.rng.random_bool(0.2) {
                self.guests.hosts.sync_now(server);
            }
            if self.rng.random_bool(self.speeds[server]) && self.guests.store(server) {
                let last = self.guests.stored(server).last_mut().expect("it was just stored");
                *last = on_disk(last);
            }
        }
        self.guests.settle();
        let alive = ALIVE.with(Arc::strong_count) as u64 - 1;
        if alive > n as u64 * ((CAPACITY + pinned_bytes(CAPACITY)) / CHUNK_BYTES + 1) {
            return Err(format!("{n} guests hold {alive} chunks"));
        }
        let fault = (0..n).find_map(|server| self.guests.guest(server).replica()?.state_fault());
        fault.map_or(Ok(()), |fault| Err(fault.to_string()))
    }

    fn within(&mut self, minutes: u64, what: &str, done: impl Fn(&mut World) -> bool) -> Checked {
        for _ in 0..minutes * MINUTE {
            self.step()?;
            if done(self) {
                return Ok(());
            }
        }
        let state = |server| {
            let (said, queue) = (self.guests.report(server), self.guests.storing(server).len());
            let is_paused = self.guests.guest(server).replica().map(|it| it.is_paused());
            (said.term, said.delivered, said.stable, said.window, queue, is_paused)
        };
        Err(format!(
            "not within {minutes} min: {what}; {:?}",
            Vec::from_iter(self.guests.live().map(state))
        ))
    }

    fn request(&mut self, times: u8, kept: u8) -> Checked {
        self.sent.extend((0..times).map(|_| kept));
        let is_done = |it: &mut World| {
            it.delivered().filter(|count| *count == it.sent.len()).count() > it.guests.n() / 2
        };
        // A guest that replays its whole ring waits for its store at each old checkpoint.
        self.within(5, "f + 1 guests execute the requests", is_done)
    }

    /// U14. Guests also restart, from their own stores or the others'.
    fn overwrite(&mut self) -> Checked {
        for round in 0..40 {
            let times = self.rng.random_range(1..4 * CHUNKS);
            self.request(times, CHUNKS)?;
            if round % 8 == 7 {
                self.guests.restart_guest(self.rng.random_range(0..self.guests.n()));
            }
        }
        self.speeds.fill(1.0);
        self.within(1, "all catch up", |it| it.delivered().min() == Some(it.sent.len()))
    }

    /// U16. A client first tries to end as many terms as it can.
    fn shrink(&mut self) -> Checked {
        (0..MINUTE).try_for_each(|_| self.step())?;
        let (first, _) = self.guests.status(0);
        for _ in 0..10 {
            self.request(CHUNKS, CHUNKS)?;
            self.request(1, 1)?;
            (0..MINUTE / 10).try_for_each(|_| self.step())?;
        }
        let terms = self.guests.status(0).0.0 - first.0;
        if terms > 3 {
            return Err(format!("a client has ended {terms} terms in a minute"));
        }
        self.within(1, "the stores hold only the small state", |it| {
            (0..it.guests.n()).all(|server| {
                let parts = it.guests.stored(server).iter().flat_map(|it| it.parts());
                parts.filter(|part| part.entry().kind == Kind::Application).count() == 1
            })
        })
    }
}

/// Runs one seed.
pub fn run(seed: u64, _: &Options) -> Report {
    crate::guarded(seed, || {
        let mut world = World::new(ChaCha8Rng::seed_from_u64(seed));
        let mut journal = Journal::new("slow stores", seed);
        if let Err(why) = world.overwrite().and_then(|()| world.shrink()) {
            journal.fail(world.guests.now(), &why);
        }
        journal.finish(world.guests.now(), [world.guests.report(0)])
    })
}

#[test]
fn u14_a_store_that_fails_ends_the_pause() {
    let mut world = World::new(ChaCha8Rng::seed_from_u64(1));
    world.speeds.fill(0.0);
    assert!((0..100).any(|_| world.request(CHUNKS, CHUNKS).is_err()));
    assert!(world.guests.replica(0).is_paused());
    world.guests.guest_mut(0).set_store_fails(true);
    world.guests.pass(1000);
    assert!(!world.guests.replica(0).is_paused());
}
