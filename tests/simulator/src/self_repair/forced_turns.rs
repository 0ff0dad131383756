//! The mishaps in which too many guests are away for an ordinary turn (U18).

use guard::notice::Cause;
use rand::RngExt;
use rand::seq::SliceRandom;
use shared_registers::ids::Micros;
use testing::bodies::accept;

use super::mishaps::{forge, isolate};
use super::world::{Checked, STEP, TURN, Trouble, World};

/// The guards' period, in seconds.
fn period(world: &World) -> u64 {
    TURN * world.guests.n() as u64
}

/// Gives the guards a schedule. Returns all servers in a random order.
fn begin(world: &mut World) -> Vec<usize> {
    world.start_guards(Some(Micros::from_ms(1000 * period(world))));
    let mut servers = Vec::from_iter(0..world.guests.n());
    servers.shuffle(&mut world.rng);
    servers
}

fn stop_guest(world: &mut World, server: usize, trouble: Trouble) {
    world.guests.kill_guest(server);
    world.troubles[server] = Some(trouble);
}

/// Waits for a server's first skipped turn. Returns the time that its guard announces.
fn await_announcement(world: &mut World, server: usize) -> Result<Micros, String> {
    let announced = |it: &World| it.guards[server].forced_turn_at(it.guests.now());
    world.within(period(world) + TURN, "a turn is skipped", |it| announced(it).is_some())?;
    Ok(announced(world).expect("it was awaited"))
}

/// Runs until `done`. Meanwhile, a turn may be forced only at its announced time.
fn await_forced_turns(world: &mut World, periods: u64, done: impl Fn(&World) -> bool) -> Checked {
    world.within(periods * period(world) + TURN, "the overdue guests are replaced", |it| {
        let now = it.guests.now();
        let is_due = |server: &usize| {
            it.guards[*server].forced_turn_at(now).is_some_and(|at| at <= now.plus(STEP))
        };
        it.expected = (0..it.guests.n()).find(is_due).map(|server| (server, Cause::Forced));
        done(it)
    })
}

/// In half of the runs, an intruder is silent too. The last correct guest may have to wait for it.
pub(super) fn dead_machines(world: &mut World) -> Checked {
    let servers = begin(world);
    let (dead, alive) = servers.split_at(servers.len() / 2);
    for server in dead {
        stop_guest(world, *server, Trouble::Dead);
        isolate(world, *server);
    }
    if world.rng.random_bool(0.5) {
        stop_guest(world, alive[0], Trouble::Silent);
    } else {
        world.draw_load();
    }
    await_forced_turns(world, 3, |it| it.replaced.contains(&alive[0]))?;
    await_forced_turns(world, 1, |it| alive.iter().all(|server| it.replaced.contains(server)))?;
    world.start_guards(None);
    Ok(())
}

/// Each intruder blocks the turns of the others.
pub(super) fn silent_guests(world: &mut World) -> Checked {
    let servers = begin(world);
    for server in &servers[..=servers.len() / 2] {
        stop_guest(world, *server, Trouble::Silent);
    }
    await_forced_turns(world, 3, |it| it.troubles.iter().all(Option::is_none))?;
    world.start_guards(None);
    Ok(())
}

/// The last other record is almost a turn old, like that of a guest whose own turn was forced by a
/// clock that is late. The turn is made up for when another guest writes again.
pub(super) fn last_copy(world: &mut World) -> Checked {
    let servers = begin(world);
    let last = servers[0];
    for server in &servers[1..] {
        stop_guest(world, *server, Trouble::Dead);
    }
    let forced_at = await_announcement(world, last)?;
    world.run_for(forced_at.since(world.guests.now()).0 / 1_000_000 - TURN + 3)?;
    forge(world, servers[1], &accept(0));
    world.run_for(TURN)?;
    world.start_guest(servers[1]);
    await_forced_turns(world, 1, |it| it.replaced.contains(&last))?;
    world.start_guards(None);
    Ok(())
}
