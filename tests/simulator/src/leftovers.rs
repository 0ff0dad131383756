//! An attacker who takes one guest after another, and uses what its earlier guests have left behind
//! (U7, U17). A seed goes in, and a [`Report`] comes out.
//!
//! Hosts and guests are the production code, with the real time-outs. The cluster is idle, or orders
//! requests. The attacker moves on as soon as `status` would show its last servers as clean.
//!
//! A run fails if one of these happens:
//!
//! * A false checkpoint becomes stable, or a correct guest takes its own state for wrong.
//! * A correct guest reports that the snapshots differ (J9).
//! * A server does not become clean, or is called clean while something of the attacker counts.
//! * After a restart of all servers, one does not become active, or has another state.
//! * A replacement without a break-in costs a vote.
//! * A transfer does not ask a clean server, because its earlier guest has lied.

mod attacker;
mod former_liar;
pub mod late_claim;
mod world;

use protocol::limits::{OUT_FOR, REJOIN_AGE_CAP, TICKET_LIFETIME};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::Micros;
use testing::hosts::id;

use crate::guard::votes;
use crate::{Options, Report};
use attacker::{Attacker, FALSE_DIGEST};
use world::{Checked, World, seconds};

/// One new term frees a full ring, and a second voids a claim that has waited behind it.
const CLEAN_WITHIN: Micros = Micros(2 * REJOIN_AGE_CAP.0 + seconds(300).0);

/// Runs one seed.
pub fn run(seed: u64, options: &Options) -> Report {
    crate::guarded(seed, || {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let drawn = if rng.random_bool(0.2) { 2 } else { 1 };
        let mut world = World::new(options.overrides.f.unwrap_or(drawn), rng);
        if let Err(harm) = play(&mut world) {
            world.fail(&harm);
        }
        Report { seed, ..world.into_report() }
    })
}

fn play(world: &mut World) -> Checked {
    world.wrap_rings()?;
    replace_without_break_in(world)?;
    former_liar::fetch_from_it(world)?;
    lose_all_disks_before_a_forced_turn(world)?;
    world.draw_load_and_stores();
    let mut attacker = Attacker::default();
    for _ in 0..4 {
        let victims = attacker.break_in(world);
        let stay = seconds(world.rng.random_range(1..40));
        world.run_for(stay)?;
        for victim in &victims {
            attacker.leave(world, *victim);
            world.guests.restart_guest(*victim);
        }
        let are_clean = |it: &World| victims.iter().all(|victim| it.is_clean(*victim));
        world.within(CLEAN_WITHIN, "the replaced servers are clean", are_clean)?;
        // The run goes on, to show what the attacker makes of it.
        for victim in victims {
            if let Err(why) = check_clean(world, victim) {
                world.fail(&format!("server {victim} counts as clean, but {why}"));
            }
        }
        if world.rng.random_bool(0.15) {
            world.restart_all()?;
        }
    }
    world.restart_all()
}

/// U17: a backup is replaced while its true claim waits for the others' slow stores.
fn replace_without_break_in(world: &mut World) -> Checked {
    let backup = world.draw_backup();
    let wait = Micros(2 * OUT_FOR.0);
    for other in (0..world.guests.n()).filter(|other| *other != backup) {
        world.stall_store(other, wait.plus(seconds(5)));
    }
    let claims = world.guests.counter(backup, "checkpoints_claimed");
    while world.guests.counter(backup, "checkpoints_claimed") == claims {
        world.request(4000);
        world.step()?;
    }
    world.guests.restart_guest(backup);
    world.run_for(wait)?;
    if world.guests.counter(backup, "changes_written") > 0 {
        return Err(format!("guest {backup} has left its term after an ordinary replacement"));
    }
    world.within(TICKET_LIFETIME, "the replaced server is clean", |it| it.is_clean(backup))
}

/// U18: the one guest that prepares for its turn saves the state for all.
fn lose_all_disks_before_a_forced_turn(world: &mut World) -> Checked {
    (0..world.guests.n()).for_each(|server| world.guests.stored(server).clear());
    world.guests.guest_mut(0).renew_checkpoint();
    world.run_for(seconds(1))?;
    world.restart_all()
}

/// Looks at the streams and the disks, and not at what the guests report.
fn check_clean(world: &mut World, server: usize) -> Checked {
    let stable = world.reader().stable().ok_or("no checkpoint is stable")?.clone();
    let claims = world.claims_of(server);
    for claim in claims.iter().filter(|claim| claim.digest == FALSE_DIGEST) {
        if claim.cut.iter().zip(&stable.cut).any(|(claimed, stable)| claimed > stable) {
            return Err(format!("the stable cut {:?} does not cover {:?}", stable.cut, claim.cut));
        }
    }
    let has_it = world.guests.stored(server).iter().any(|it| *it.checkpoint() == stable);
    if claims.contains(&stable) && !has_it {
        return Err("it lacks the stable snapshot that it has claimed".into());
    }
    // Under load, a server may have left a later term for a reason of its own.
    if world.is_idle() && !votes(world.reader(), id(server)) {
        return Err("it does not vote".into());
    }
    Ok(())
}
