//! An attacker who moves from guest to guest, and keeps what it has learned (E1 to E6). A seed goes
//! in, and a [`Report`] comes out.
//!
//! Keys last for minutes, which is too long for a whole cluster. So the servers here order nothing,
//! and answer from a formula. Handshakes, channels, the hosts' tickets and the clients' session and
//! listener are the production code. The attacker owns the network, up to `f` guests at a time, and
//! all guests of a restored cluster that has the same keys.
//!
//! A run fails if one of these happens:
//!
//! * A client believes a lie.
//! * A client or a guest uses the attacker's frame in the name of a server that is no longer faulty.
//! * A guest takes a ticket that is not the one for its question.
//! * A ticket passes as the MAC of a request.
//! * After the attack, a connection is lost or a request stays unanswered.

mod attacker;
mod client;
mod guest;
mod memory;
mod server;

use std::hash::{DefaultHasher, Hash, Hasher};

use protocol::limits::TICKET_LIFETIME;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::channel::{NONCE_BYTES, Party};
use shared_registers::ids::{ClientId, Micros, ServerId};

use crate::cluster::CLUSTER;
use crate::pipe::Pipe;
use crate::plan::ms;
use crate::{Options, Report};
use attacker::Attacker;
use client::Client;
use server::Server;

const CLIENTS: u32 = 2;
/// How long the attack lasts.
const ATTACK: Micros = Micros::from_ms(600_000);
/// From then on, all processes have had time to wake up and to connect.
const SETTLED: Micros = Micros::from_ms(750_000);
/// The end of a run. All connections of the attack have expired before.
const END: Micros = Micros::from_ms(900_000);
/// How often every process runs before the time moves on. A handshake needs four rounds.
const ROUNDS: usize = 5;

/// What all processes of a run share.
struct Scene {
    f: usize,
    now: Micros,
    rng: ChaCha8Rng,
    /// By server: when it is no longer faulty.
    healed_at: Vec<Micros>,
    /// Connections that were dialed to a server, and that the network has not passed on yet.
    dialed: Vec<(ServerId, Pipe)>,
    /// The network carries nothing between correct processes.
    is_besieged: bool,
    report: Report,
    hasher: DefaultHasher,
}

impl Scene {
    fn n(&self) -> usize {
        2 * self.f + 1
    }

    fn count(&mut self, what: &'static str) {
        (self.now, what).hash(&mut self.hasher);
        *self.report.faults.entry(what.into()).or_default() += 1;
    }

    /// Records the first violation.
    fn fail(&mut self, why: String) {
        if self.report.failures.is_empty() {
            self.report.failures.push(format!("break-ins: at {} s, {why}", self.now.0 / 1_000_000));
        }
    }

    fn nonce(&mut self, now: Micros) -> ([u8; NONCE_BYTES], Micros) {
        (self.rng.random(), now)
    }

    /// A correct process uses a frame that came on `pipe` in the name of `sender`.
    fn check_frame(&mut self, pipe: &Pipe, sender: Party) {
        let is_faulty = matches!(sender, Party::Guest(id) if self.now < self.healed_at[id.index()]);
        if pipe.leads_to_attacker() && !is_faulty {
            self.fail(format!("a frame of the attacker was used as one of {sender:?}"));
        }
    }
}

/// Runs one seed of this attack, and of the one with [what guests leave behind](crate::leftovers).
pub fn run(seed: u64, options: &Options) -> Report {
    let keys = steal_keys(seed, options);
    let mut report = crate::leftovers::run(seed, options);
    report.hash ^= keys.hash;
    report.panicked |= keys.panicked;
    report.time = report.time.plus(keys.time);
    report.steps += keys.steps;
    // Only there do clients take answers.
    report.delivered = keys.delivered;
    report.faults.extend(keys.faults);
    report.failures.extend(keys.failures);
    report
}

/// Runs one seed of this attack alone.
pub fn steal_keys(seed: u64, options: &Options) -> Report {
    crate::guarded(seed, || {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let drawn = [1, 1, 1, 2, 3][rng.random_range(0..5)];
        let f = options.overrides.f.unwrap_or(drawn);
        let mut scene = Scene {
            f,
            now: Micros(0),
            rng,
            healed_at: vec![Micros(0); 2 * f + 1],
            dialed: Vec::new(),
            is_besieged: false,
            report: Report { seed, ..Report::default() },
            hasher: DefaultHasher::new(),
        };
        play(&mut scene);
        Report { hash: scene.hasher.finish(), time: scene.now, ..scene.report }
    })
}

/// A process that takes turns.
#[derive(Clone, Copy)]
enum Turn {
    Host(usize),
    Guest(usize),
    Client(usize),
    Attacker,
}

fn play(scene: &mut Scene) {
    let (n, ids) = (scene.n(), ServerId::all(scene.n()));
    let mut servers = Vec::from_iter(ids.map(|id| Server::new(id, CLUSTER, scene)));
    let mut clients = Vec::from_iter((0..CLIENTS).map(|id| Client::new(ClientId(id), scene)));
    let mut attacker = Attacker::new(scene);
    let processes = (0..n).flat_map(|i| [Turn::Host(i), Turn::Guest(i)]);
    let clients_turns = (0..clients.len()).map(Turn::Client);
    let mut turns = Vec::from_iter(processes.chain(clients_turns).chain([Turn::Attacker]));
    while scene.now < END && scene.report.failures.is_empty() {
        attacker.move_on(&mut servers, scene);
        for _ in 0..ROUNDS {
            turns.shuffle(&mut scene.rng);
            for turn in &turns {
                scene.report.steps += 1;
                match *turn {
                    Turn::Host(i) => servers[i].run_host(),
                    Turn::Guest(i) => servers[i].run_guest(scene),
                    Turn::Client(i) => clients[i].run(scene),
                    Turn::Attacker => attacker.run(&mut servers, scene),
                }
            }
        }
        servers.iter().for_each(Server::settle_memory);
        // A client's renewals are a step apart here, and all must fit into the life of a ticket.
        scene.now = scene.now.plus(ms(&mut scene.rng, 20, TICKET_LIFETIME.0 / 1_000 / 40));
    }
    clients.iter().for_each(|client| client.check_done(scene));
}
