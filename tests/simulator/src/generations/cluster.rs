//! The servers of one generation. Faults and turns go in. Answers wait in its [`Guests`].

use std::collections::BTreeSet;
use std::sync::Arc;

use host_agent::{Input, Now};
use protocol::canary::{Canary, broken};
use protocol::generation::SignedPlan;
use protocol::messages::{OrderMessage, StableAt, Status};
use protocol::replica::Replica;
use protocol::signing::SigningKey;
use protocol::snapshot::{Content, Kind, Manifest, Part, Snapshot};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use shared_registers::crypto::{ClusterId, Digest, Secret};
use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber, ServerId};
use shared_registers::record::{Accept, Body};
use testing::first_records::write_read_file;
use testing::guests::{self, Guests};
use testing::hosts::{Hosts, id, pairs};
use testing::keys::{CLUSTER, order_keys};
use testing::memory::FaultyWords;

use crate::stepped::Level;
use crate::stepped::network::Network;

/// The start of the part of a snapshot that names the successor.
const SEAL_PART: [u8; 4] = (u32::MAX - 2).to_le_bytes();

/// The key that signs plans and seals.
pub(super) fn admin_key() -> SigningKey {
    SigningKey::new(&Secret::new([0xad; 32]))
}

/// What all generations of a run have in common.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) level: Level,
    pub(super) durable: bool,
    pub(super) checkpoint_weight: u64,
    /// How often the guards want a tick (L3).
    pub(super) tick: Option<Micros>,
    /// The chance that a host syncs its file unasked in a turn.
    pub(super) syncs: f64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    #[default]
    Planned,
    Running,
    Ended,
}

#[derive(Default)]
pub(super) struct Server {
    /// Stands for its address.
    pub(super) machine: u32,
    pub(super) stage: Stage,
    /// Its guest is compromised.
    pub(super) is_liar: bool,
    /// What a liar's store holds under the name of every snapshot.
    pub(super) forged: Option<Arc<Snapshot>>,
    /// Its guest and its host stay down until then, if they are.
    pub(super) back_at: Micros,
    /// Connections end when this changes.
    pub(super) guest_starts: u64,
    boot: u64,
    /// The host's incarnation and whether it was recovering, when the guest started.
    host_state: (u64, bool),
}

impl Server {
    pub(super) fn new(machine: u32, is_liar: bool) -> Server {
        Server { machine, is_liar, ..Server::default() }
    }
}

pub(super) struct SentSeal {
    pub(super) next: ClusterId,
    /// The session and the count of its request.
    pub(super) request: (u64, u64),
    pub(super) answered_by: BTreeSet<ServerId>,
}

/// The successor that a stable snapshot names.
pub(super) struct Sealed {
    /// Its index among the generations.
    pub(super) next: usize,
    /// The digest of its first snapshot.
    pub(super) first: Digest,
    pub(super) delivered: OrderNumber,
}

pub(super) struct Generation {
    pub(super) id: ClusterId,
    /// The first generation has no plan.
    pub(super) signed: Option<SignedPlan>,
    pub(super) guests: Guests,
    pub(super) network: Network,
    pub(super) servers: Vec<Server>,
    /// The valid seals that the operator has sent.
    pub(super) seals: Vec<SentSeal>,
    /// The plan for which its liars forge sealed snapshots.
    pub(super) forged_for: Option<ClusterId>,
    pub(super) sealed: Option<Sealed>,
    /// When the first of its hosts switched.
    pub(super) ended_at: Option<Micros>,
    /// Broken links stay down until then.
    pub(super) linked_at: Micros,
    settings: Settings,
}

impl Generation {
    /// A generation of which no server has started. `now` is `None` for the first, which runs.
    pub(super) fn new(
        signed: Option<SignedPlan>,
        mut servers: Vec<Server>,
        settings: Settings,
        now: Option<Now>,
    ) -> Generation {
        let id = signed.as_ref().map_or(CLUSTER, |signed| signed.plan.id());
        let mut shape = guests::roomy(servers.len() / 2);
        (shape.limits.ring_bytes, shape.limits.write_ring_bytes) = (1 << 17, 1 << 17);
        (shape.exchange, shape.lease_clock) = (Micros::from_ms(25), true);
        (shape.cluster, shape.durable, shape.words) = (id, settings.durable, FaultyWords::on_disk);
        let mut config = guests::config(&shape);
        config.replica.change = Micros::from_ms(200);
        (config.replica.window, config.replica.orders_per_batch) = (4, 150);
        (config.replica.checkpoint_weight, config.stores) = (settings.checkpoint_weight, true);
        config.verifier = config.verifier.with_admin_key(Some(admin_key().public()));
        let mut hosts = Hosts::apart(shape);
        match now {
            Some(now) => {
                hosts.now = now;
                (0..shape.n).for_each(|i| hosts.crash(i));
            }
            None => servers.iter_mut().for_each(|server| server.stage = Stage::Running),
        }
        let guests = Guests::down(hosts, config, settings.level.service());
        let (seals, forged_for, sealed, ended_at, linked_at) = Default::default();
        let mut this = Generation {
            id,
            signed,
            guests,
            network: Network::new(shape.n),
            servers,
            seals,
            forged_for,
            sealed,
            ended_at,
            linked_at,
            settings,
        };
        this.bring_back();
        this.guests.settle();
        this
    }

    pub(super) fn n(&self) -> usize {
        self.servers.len()
    }

    pub(super) fn in_stage(&self, stage: Stage) -> Vec<usize> {
        (0..self.n()).filter(|i| self.servers[*i].stage == stage).collect()
    }

    pub(super) fn server_on(&self, machine: u32) -> Option<usize> {
        self.servers.iter().position(|server| server.machine == machine)
    }

    pub(super) fn has_host(&self, i: usize) -> bool {
        self.guests.hosts.servers[i].host.is_some()
    }

    pub(super) fn has_guest(&self, i: usize) -> bool {
        self.guests.live().any(|live| live == i)
    }

    pub(super) fn replicas(&self) -> impl Iterator<Item = (usize, &Replica)> {
        self.guests.live().filter_map(|i| Some((i, self.guests.guest(i).replica()?)))
    }

    /// Whether all guests work, and have delivered the same.
    pub(super) fn is_level(&self) -> bool {
        let most = self.replicas().map(|(_, replica)| replica.last_delivered()).max();
        let is_level = |(i, replica): &(usize, &Replica)| {
            self.guests.guest(*i).may_write() && Some(replica.last_delivered()) == most
        };
        self.replicas().filter(is_level).count() == self.n()
    }

    /// What a guest tells a client that probes it.
    pub(super) fn status(&self, i: usize) -> Option<Status> {
        let status =
            || if self.servers[i].is_liar { false_status() } else { self.guests.report(i) };
        self.has_guest(i).then(status)
    }

    /// Sends a request to all guests, and gives them a turn.
    pub(super) fn send(&mut self, (client, session, count): (ClientId, u64, u64), payload: &[u8]) {
        let (id, keys) = (OrderId { client, session, count }, order_keys(client, self.n()));
        self.guests.send_all(&OrderMessage::new(&self.id, id, payload.to_vec(), &keys));
        (0..self.n()).for_each(|i| _ = self.guests.turn(i));
    }
}

/// Starts, ends and faults.
impl Generation {
    /// Starts a server from its first snapshot (G5, G9), or without files (G7).
    pub(super) fn start(&mut self, i: usize, first: Option<Arc<Snapshot>>) {
        let hosts = &mut self.guests.hosts;
        let (geometry, files) = (hosts.shape.geometry(i), hosts.shape.files(i));
        (hosts.servers[i].read, hosts.servers[i].write) = files.clone();
        if let Some((first, signed)) = first.zip(self.signed.as_ref()) {
            write_read_file(geometry, files, first.checkpoint(), signed.plan.time);
            self.guests.stored(i).push(first);
        }
        (self.servers[i].stage, self.servers[i].boot) = (Stage::Running, 1);
    }

    pub(super) fn end(&mut self, i: usize) {
        self.guests.kill_host(i);
        self.servers[i].stage = Stage::Ended;
    }

    /// Cuts a machine's power. Each unsynced page survives with the chance `written`.
    pub(super) fn cut_power(&mut self, i: usize, written: f64, rng: &mut ChaCha8Rng) {
        self.guests.kill_host(i);
        self.servers[i].boot += 1;
        let (read, write) = self.guests.hosts.files(i);
        [read, write].iter().for_each(|file| file.power_failure(|| rng.random_bool(written)));
    }

    pub(super) fn sync_all(&mut self) {
        for i in 0..self.n() {
            if self.has_host(i) {
                self.guests.hosts.sync_now(i);
            }
        }
    }

    /// Retires the servers that have ended, if they and the liars are at most `f`. Returns whether
    /// a host was waiting for them.
    pub(super) fn retire_ended(&mut self) -> bool {
        let is_faulty = |server: &&Server| server.is_liar || server.stage == Stage::Ended;
        let up = Vec::from_iter((0..self.n()).filter(|i| self.has_host(*i)));
        let is_awaited = up.iter().any(|i| self.guests.hosts.waits(*i).is_some());
        if !is_awaited || self.servers.iter().filter(is_faulty).count() > self.n() / 2 {
            return false;
        }
        for ended in self.in_stage(Stage::Ended).into_iter().map(id) {
            let hosts = &mut self.guests.hosts;
            let floor = up.iter().map(|i| hosts.registers(*i).floor(ended)).max().unwrap_or(0);
            up.iter().for_each(|i| hosts.step(*i, Input::Floor(ended, floor | 1)));
        }
        true
    }

    /// Starts the hosts and guests whose time has come, and connects the hosts.
    fn bring_back(&mut self) {
        let now = self.guests.now();
        for i in self.in_stage(Stage::Running) {
            if now < self.servers[i].back_at && !self.has_guest(i) {
                continue;
            }
            if !self.has_host(i) {
                self.guests.hosts.start_in_boot(i, self.servers[i].boot);
                self.guests.hosts.restart_guest(i);
            }
            let files = self.guests.hosts.guest(i);
            let state = (files.incarnation(), files.recovering().is_some());
            if std::mem::replace(&mut self.servers[i].host_state, state) != state {
                self.guests.kill_guest(i);
            }
            if !self.has_guest(i) && !self.lacks_state(i) {
                self.guests.restart_guest(i);
                self.guests.guest_mut(i).tick_every(self.settings.tick);
                self.servers[i].guest_starts += 1;
            }
        }
        for (a, b) in pairs(self.n()).filter(|_| now >= self.linked_at) {
            if self.has_host(a) && self.has_host(b) && !self.guests.hosts.is_linked(a, b) {
                self.guests.hosts.connect(a, b);
            }
        }
    }

    /// G7: whether the guest program refuses to start, as `store/missing.rs` does.
    pub(super) fn lacks_state(&self, i: usize) -> bool {
        let files = &self.guests.hosts.servers[i].guest;
        let written = (0..self.n()).filter(|writer| files.copied(id(*writer)).0 > 0).count();
        let is_empty = files.recovering().is_none() && written <= self.n() / 2;
        self.signed.is_some() && is_empty && !broken(Canary::G7EmptyStart)
    }
}

/// Turns.
impl Generation {
    /// Lets the servers work a little, each at its own pace. Returns the number of false claims.
    pub(super) fn turn(&mut self, rng: &mut ChaCha8Rng, is_calm: bool) -> usize {
        for _ in 0..if is_calm { 6 } else { rng.random_range(1..4) } {
            self.bring_back();
            let mut any = (0..self.n()).fold(false, |any, i| any | self.guests.hosts.admit(i));
            any |= self.guests.hosts.spread();
            for i in 0..self.n() {
                any |= (is_calm || rng.random_bool(0.85)) && self.guests.turn(i);
            }
            if !any {
                break;
            }
        }
        let mut false_claims = 0;
        for i in Vec::from_iter(self.guests.live()) {
            if rng.random_bool(self.settings.syncs) {
                self.guests.hosts.sync_now(i);
            }
            if self.forge_snapshot(i) && rng.random_bool(0.5) {
                self.claim_forged(i);
                false_claims += 1;
            } else if is_calm || rng.random_bool(0.4) {
                self.guests.store(i);
            }
        }
        false_claims
    }

    /// A liar that is about to store a new snapshot makes a sealed one without the service's state.
    fn forge_snapshot(&mut self, i: usize) -> bool {
        let server = &mut self.servers[i];
        let may_lie = server.is_liar && self.guests.guest(i).may_write();
        let height = |snapshot: &Snapshot| snapshot.checkpoint().height();
        let is_new = |it: &&Arc<Snapshot>| Some(height(it)) > server.forged.as_deref().map(height);
        let truth = self.guests.storing(i).front().filter(|it| may_lie && is_new(it));
        let Some((truth, next)) = truth.zip(self.forged_for) else { return false };
        let manifest = Manifest::decode(truth.manifest(), truth.checkpoint());
        let Manifest { start, delivered, time, skipped, first, .. } = manifest.expect("its own");
        let is_kept = |part: &&Arc<Part>| {
            part.entry().kind < Kind::Application && !part.head().starts_with(&SEAL_PART)
        };
        let mut parts = Vec::from_iter(truth.parts().iter().filter(is_kept).cloned());
        let part = |kind, head| Arc::new(Part::new(kind, head, Vec::new()));
        parts.push(part(Kind::Clients, [&SEAL_PART[..], &next.0].concat().into()));
        let first_state = self.settings.level.service();
        let empty = first_state().snapshot();
        parts.extend(empty.into_iter().map(|chunk| part(Kind::Application, chunk)));
        let forged = Snapshot::new(&start, &Content { delivered, time, skipped, first, parts });
        assert_eq!(forged.successor(), Some(next), "the layout of a seal has changed");
        server.forged = Some(Arc::new(forged));
        true
    }

    fn claim_forged(&mut self, i: usize) {
        let Some(forged) = &self.servers[i].forged else { return };
        let (term, checkpoint) = (forged.checkpoint().term, Some(forged.checkpoint().clone()));
        self.guests.kill_guest(i);
        self.guests.hosts.admit(i);
        self.guests.forge(i, &Body::Accept(Accept { term, vote: None, checkpoint }));
    }
}

/// The status of a guest that pretends to serve.
pub(super) fn false_status() -> Status {
    Status { stable: Some(StableAt::default()), ..Status::default() }
}
