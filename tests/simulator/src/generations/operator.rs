//! One change of generation: its plans, its seals and the switch of each host. It also starts the
//! clusters that no client may follow.

use std::sync::Arc;

use protocol::generation::{Origin, Plan, PlannedServer, seal};
use protocol::lanes::{Control, FIRST_LANE};
use protocol::signing::SigningKey;
use protocol::snapshot::NotContinued;
use rand::RngExt;
use rand::seq::SliceRandom;
use shared_registers::crypto::{ClusterId, Secret};
use shared_registers::ids::{ClientId, Micros};

use super::cluster::{SentSeal, Stage, admin_key};
use super::switch;
use super::world::{OPERATOR, STRANGER, World};
use crate::plan::ms;

/// The operator repeats a seal that has no stable snapshot after this long.
const SEAL_AGAIN: Micros = Micros::from_ms(700);

/// Generations are named by their indices.
pub(super) struct Change {
    old: usize,
    /// The plan that the hosts are given.
    wanted: usize,
    /// A second signed plan, and whether it gets a seal too.
    rival: Option<(usize, bool)>,
    /// A signed plan whose servers all start without files.
    empty: Option<usize>,
    /// The plan of somebody who lacks the admin key.
    unsigned: ClusterId,
    /// When the last seal was sent.
    sealed_at: Option<Micros>,
    /// By old server: the chance that its switch makes progress in a turn.
    pace: Vec<f64>,
    /// A host starts without files if it has not switched this long after the first.
    patience: Micros,
    /// All old machines lose power when the first host switches.
    ends_in_blackout: bool,
}

fn other_key() -> SigningKey {
    SigningKey::new(&Secret::new([0xbd; 32]))
}

/// An unsigned plan that continues the present generation on these machines.
fn plan(world: &mut World, machines: &[u32]) -> Plan {
    let old = &world.generations[world.present];
    let first = Origin::Seal { earlier: Vec::new() };
    let origin = old.signed.as_ref().map_or(first, |signed| signed.plan.as_origin());
    let mut server = |machine| PlannedServer {
        trusted: format!("host-{machine}:1"),
        payload: format!("guest-{machine}:1"),
        key: world.rng.random(),
    };
    let servers = machines.iter().map(&mut server).collect();
    Plan { base: old.id.0, origin, time: old.guests.hosts.now.wall, servers, attachment: [0; 32] }
}

/// Signs a plan for `n` servers, of which some are on the `staying` machines.
fn add_plan(world: &mut World, n: usize, staying: &[u32], origin: Option<Origin>) -> usize {
    let mut machines = staying.to_vec();
    machines.resize_with(n, || world.new_number());
    machines.shuffle(&mut world.rng);
    let plan = plan(world, &machines);
    let signed = Plan { origin: origin.unwrap_or(plan.origin), ..plan }.sign(&admin_key());
    world.offers.push(signed.encode());
    world.add_generation(Some(signed), &machines)
}

impl Change {
    /// Makes the plans for a generation of `n` servers.
    pub(super) fn prepare(world: &mut World, n: usize) -> Change {
        let (old, old_n) = (world.present, world.generations[world.present].n());
        world.count(&format!("change from {old_n} to {n} servers"));
        let mut staying =
            Vec::from_iter(world.generations[old].servers.iter().map(|it| it.machine));
        // The oldest machine always stays, so that the clients of all generations find a server.
        staying.sort_unstable();
        staying[1..].shuffle(&mut world.rng);
        staying.truncate(world.rng.random_range(old_n / 2 + 1..=old_n.min(n)));
        let wanted = add_plan(world, n, &staying, None);
        let rival = world.rng.random_bool(0.5).then(|| add_plan(world, n, &staying, None));
        let empty = world.rng.random_bool(0.15).then(|| add_plan(world, 3, &[], None));
        if world.rng.random_bool(0.25) {
            restore(world);
        }
        let unsigned = plan(world, &[0; 3]).sign(&other_key());
        world.offers.push(unsigned.encode());
        world.generations[old].forged_for = Some(world.generations[wanted].id);
        let rng = &mut world.rng;
        Change {
            old,
            wanted,
            rival: rival.map(|rival| (rival, rng.random_bool(0.6))),
            empty,
            unsigned: unsigned.plan.id(),
            sealed_at: None,
            pace: (0..old_n).map(|_| [1.0, 0.3, 0.01][rng.random_range(0..3)]).collect(),
            patience: ms(rng, 100, 2_000),
            ends_in_blackout: rng.random_bool(0.3),
        }
    }

    /// Sends the seal, and sometimes that of the rival plan just before or after it.
    pub(super) fn seal(&mut self, world: &mut World) {
        let mut plans = vec![self.wanted];
        if let Some((rival, true)) = self.rival {
            world.count("competing seals");
            plans.insert(world.rng.random_range(0..2), rival);
        }
        // The claims of a cut that is on the disks ask for no sync.
        if world.rng.random_bool(0.5) {
            world.generations[self.old].sync_all();
        }
        for plan in plans {
            let next = world.generations[plan].id;
            let payload = seal::payload(&admin_key(), &world.generations[self.old].id, &next);
            let request = self.send(world, OPERATOR, &payload);
            let sent = SentSeal { next, request, answered_by: Default::default() };
            world.generations[self.old].seals.push(sent);
        }
        self.sealed_at = Some(world.now());
    }

    pub(super) fn send_false_seal(&self, world: &mut World) {
        let old = &world.generations[self.old];
        let (present, next) = (old.id, self.unsigned);
        let base = old.signed.as_ref().map(|signed| ClusterId(signed.plan.base));
        let (what, client, key, ids) = match (world.rng.random_range(0..4), base) {
            (0, _) => ("seal: unsigned", OPERATOR, other_key(), (present, next)),
            (1, _) => ("seal: of another client", STRANGER, admin_key(), (present, next)),
            (2, Some(base)) => ("seal: replayed", OPERATOR, admin_key(), (base, present)),
            _ => ("seal: of another cluster", OPERATOR, admin_key(), (ClusterId([9; 32]), next)),
        };
        world.count(what);
        self.send(world, client, &seal::payload(&key, &ids.0, &ids.1));
    }

    /// Sends the only request of a short command, in a new session or a new lane. Returns its
    /// session and its count.
    fn send(&self, world: &mut World, client: ClientId, payload: &[u8]) -> (u64, u64) {
        let (session, in_lane) = (u64::from(world.new_number()), world.rng.random_bool(0.3));
        let old = &mut world.generations[self.old];
        if !in_lane {
            old.send((client, session, 1), payload);
            return (session, 1);
        }
        let control = |window| Control { token: [1; 16], window }.encode();
        for (count, payload) in (1..).zip([&control(4)[..], payload, &control(0)[..]]) {
            old.send((client, FIRST_LANE + session, count), payload);
        }
        (FIRST_LANE + session, 2)
    }

    /// Does what the operator and the commands on the hosts do in one turn.
    pub(super) fn proceed(&mut self, world: &mut World) {
        let (now, old) = (world.now(), &mut world.generations[self.old]);
        if old.ended_at.is_some() && old.retire_ended() {
            world.count_once("switched host retired");
        }
        let is_open = world.generations[self.old].sealed.is_none();
        if is_open && self.sealed_at.is_some_and(|at| now.since(at) > SEAL_AGAIN) {
            self.seal(world);
        }
        let others = self.rival.map(|(rival, _)| rival).into_iter().chain(self.empty);
        for plan in others.chain([self.wanted]) {
            for i in world.generations[plan].in_stage(Stage::Planned) {
                let machine = world.generations[plan].servers[i].machine;
                match world.generations[self.old].server_on(machine) {
                    None if world.rng.random_bool(0.03) => world.generations[plan].start(i, None),
                    Some(server) if plan == self.wanted => self.switch(world, server, i),
                    _ => {}
                }
            }
        }
        if let Some(empty) = self.empty.filter(|_| world.rng.random_bool(0.1)) {
            let empty = &mut world.generations[empty];
            empty.send((STRANGER, 1, 1), b"from a client with the new cluster.toml");
            if empty.in_stage(Stage::Running).into_iter().any(|i| empty.lacks_state(i)) {
                world.count_once("all servers lack files");
            }
        }
    }

    /// One look of the switch that turns an old `server` into server `i` of the wanted plan.
    fn switch(&mut self, world: &mut World, server: usize, i: usize) {
        let (now, plan) = (world.now(), world.generations[self.wanted].signed.clone());
        let (old, plan) = (&mut world.generations[self.old], plan.expect("it has a plan").plan);
        if old.ended_at.is_some_and(|at| now.since(at) > self.patience) {
            old.end(server);
            world.count("old server started without files");
            return world.generations[self.wanted].start(i, None);
        }
        if !old.has_host(server) || !world.rng.random_bool(self.pace[server]) {
            return;
        }
        let first = match switch::stable_snapshot(old, server).map(|it| it.continued_by(&plan)) {
            None | Some(Err(NotContinued::Unsealed)) => return,
            Some(Ok(first)) => first,
            Some(Err(NotContinued::OtherPlan(id))) => {
                world.count("switch refused for another plan");
                return self.wanted = world.generation_of(id).unwrap_or(self.wanted);
            }
            Some(Err(why)) => return world.fail(format!("server {server} cannot switch: {why}")),
        };
        old.end(server);
        let is_first = old.ended_at.is_none();
        old.ended_at.get_or_insert(now);
        world.count("host switched");
        world.check_first(self.old, self.wanted, &first);
        world.generations[self.wanted].start(i, Some(Arc::new(first)));
        world.present = self.wanted;
        if is_first && self.ends_in_blackout {
            world.blackout(self.old, 0.0);
        }
    }

    pub(super) fn is_done(&self, world: &World) -> bool {
        world.generations[self.wanted].in_stage(Stage::Planned).is_empty()
    }

    /// Stops all servers but those of the new generation.
    pub(super) fn finish(self, world: &mut World) {
        let others = world.generations.iter_mut().enumerate().filter(|(at, _)| *at != self.wanted);
        others.for_each(|(_, other)| (0..other.n()).for_each(|i| other.end(i)));
    }
}

/// G9: restores a backup of the present generation on other machines.
fn restore(world: &mut World) {
    let old = &world.generations[world.present];
    let Some(backup) = old.replicas().find_map(|(_, it)| it.snapshot().cloned()) else { return };
    world.count("backup restored beside the cluster");
    let index = add_plan(world, 3, &[], Some(Origin::Backup(backup.checkpoint().digest.0)));
    let restored = &mut world.generations[index];
    let first = backup.restored_on(3, &restored.id, restored.guests.hosts.now.wall);
    let first = Arc::new(first.expect("a stable snapshot is valid"));
    (0..3).for_each(|i| restored.start(i, Some(first.clone())));
}
