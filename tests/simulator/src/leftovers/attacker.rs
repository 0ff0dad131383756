//! Writes for the guests that it has taken. Each first repeats the lies of the earlier ones, and
//! leaves new ones just before it is replaced.

use std::sync::atomic::Ordering::Relaxed;

use protocol::beat::Beat;
use rand::RngExt;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, Seq};
use shared_registers::layout::HEADER_BYTES;
use shared_registers::record::{Accept, Body, Checkpoint};
use shared_registers::words::WordsMut;
use testing::bodies::{accept, change, encoded};

use super::world::{World, seconds};

/// The digest of every false checkpoint.
pub(super) const FALSE_DIGEST: Digest = Digest([0xee; 32]);

type Trick = fn(&mut Attacker, &mut World, usize);

/// What a guest may leave behind, with its name and its chance. Nothing can be written after the
/// last two.
const TRICKS: [(&str, f64, Trick); 8] = [
    ("left: a claim without its snapshot", 0.5, Attacker::claim_without_storing),
    ("left: a false claim beside the stable cut", 0.25, Attacker::claim_beside_stable),
    ("left: a false claim after the stable cut", 0.5, Attacker::claim_after_stable),
    ("left: false digests of future batches", 0.6, Attacker::beat_ahead),
    ("left: a CHANGE", 0.15, Attacker::leave_term),
    ("left: an empty, slow disk", 0.25, Attacker::wipe_disk),
    ("left: lies behind a full ring", 0.15, Attacker::lie_behind_full_ring),
    ("left: noise in the write file's header", 0.3, Attacker::scribble),
];

#[derive(Default)]
pub(super) struct Attacker {
    claims: Vec<Checkpoint>,
    beats: Vec<Beat>,
    /// The servers of the last break-in.
    victims: Vec<usize>,
}

fn claim_body(claim: &Checkpoint) -> Body<'static> {
    Body::Accept(Accept { term: claim.term, vote: None, checkpoint: Some(claim.clone()) })
}

/// Writes a frame for the position that lies `ahead` of the stream's end.
fn write(world: &mut World, server: usize, ahead: u64, body: &[u8]) {
    let seq = Seq(world.guests.hosts.copied(server, server) + ahead);
    world.guests.forge_at(server, seq, body);
}

impl Attacker {
    /// Takes `f` other guests than the last time. It prefers backups, because a silent sequencer
    /// brings a checkpoint.
    pub(super) fn break_in(&mut self, world: &mut World) -> Vec<usize> {
        let n = world.guests.n();
        let earlier = std::mem::take(&mut self.victims);
        while self.victims.len() < n / 2 {
            let any = world.rng.random_range(0..n);
            let victim = if world.rng.random_bool(0.8) { world.draw_backup() } else { any };
            if !earlier.contains(&victim) && !self.victims.contains(&victim) {
                self.victims.push(victim);
            }
        }
        // Only rising claims count.
        self.claims.sort_by_key(Checkpoint::height);
        let term = world.reader().entered();
        for victim in &self.victims {
            world.count("guest taken with its streams");
            world.guests.kill_guest(*victim);
            let beats = self.beats.iter().map(|beat| beat.to_body(term));
            for lie in self.claims.iter().map(claim_body).chain(beats) {
                world.count("lie of an earlier guest repeated");
                world.guests.forge(*victim, &lie);
            }
        }
        // The attacker has a client too, which brings a batch that the false digests name.
        if world.rng.random_bool(0.5) {
            world.request(4);
        }
        self.victims.clone()
    }

    pub(super) fn leave(&mut self, world: &mut World, server: usize) {
        for (name, chance, trick) in TRICKS {
            if world.rng.random_bool(chance) {
                world.count(name);
                trick(self, world, server);
            }
        }
    }

    /// Invents a checkpoint, and remembers it.
    fn invent(&mut self, world: &World, cut: Vec<u64>) -> Body<'static> {
        let term = world.reader().entered();
        let batch = world.reader().committed();
        let claim = Checkpoint { term, batch, digest: FALSE_DIGEST, cut };
        let body = claim_body(&claim);
        self.claims.push(claim);
        body
    }

    fn claim_without_storing(&mut self, world: &mut World, server: usize) {
        let waiting = world.guests.live().find_map(|other| world.guests.storing(other).back());
        if let Some(body) = waiting.map(|snapshot| claim_body(snapshot.checkpoint())) {
            world.guests.forge(server, &body);
        }
    }

    fn claim_after_stable(&mut self, world: &mut World, server: usize) {
        let body = self.invent(world, world.guests.hosts.exposed(server));
        world.guests.forge(server, &body);
    }

    /// Its cut is behind the stable one in one stream, and ahead of it in the others.
    fn claim_beside_stable(&mut self, world: &mut World, server: usize) {
        let mut cut = world.guests.hosts.exposed(server);
        let behind = world.rng.random_range(0..cut.len());
        cut[behind] = world.reader().stable().map_or(0, |it| it.cut[behind].saturating_sub(1));
        let body = self.invent(world, cut);
        world.guests.forge(server, &body);
    }

    /// The host admits a claim and the digests only after the checkpoint that frees the ring.
    fn lie_behind_full_ring(&mut self, world: &mut World, server: usize) {
        while !world.guests.hosts.guest(server).stream_full() {
            write(world, server, 1, &accept(0));
        }
        let mut cut = world.guests.hosts.exposed(server);
        cut[server] += 1;
        let body = self.invent(world, cut);
        write(world, server, 2, &encoded(&body));
        let term = world.reader().entered();
        for (ahead, beat) in (3..).zip(&self.beats) {
            write(world, server, ahead, &encoded(&beat.to_body(term)));
        }
    }

    fn beat_ahead(&mut self, world: &mut World, server: usize) {
        let term = world.reader().entered();
        let last = world.reader().committed().0;
        self.beats = (1..=3).map(|ahead| Beat(Some((Batch(last + ahead), [1; 16])))).collect();
        self.beats.iter().for_each(|beat| world.guests.forge(server, &beat.to_body(term)));
    }

    fn leave_term(&mut self, world: &mut World, server: usize) {
        let body = change(world.reader().entered().0);
        write(world, server, 1, &body);
    }

    fn wipe_disk(&mut self, world: &mut World, server: usize) {
        world.guests.stored(server).clear();
        let stall = seconds(world.rng.random_range(0..150));
        world.stall_store(server, stall);
    }

    fn scribble(&mut self, world: &mut World, server: usize) {
        let (_, file) = world.guests.hosts.files(server);
        (0..HEADER_BYTES as usize / 8)
            .for_each(|word| file.store(word, world.rng.random(), Relaxed));
    }
}
