//! The mishaps, each with the repair that must follow. All begin in a healthy, idle cluster.

use guard::notice::Cause;
use protocol::limits::LAST_PART;
use rand::RngExt;
use shared_registers::ids::{Micros, Seq};
use testing::bodies::{accept, change, propose};
use testing::hosts::id;
use testing::keys::order;

use super::forced_turns;
use super::world::{Checked, STEP, Trouble, World};

type Mishap = fn(&mut World) -> Checked;

pub(super) const ALL: [(&str, Mishap); 22] = [
    ("a server leaves its term alone", leaves_alone),
    ("a sequencer keeps a server out", kept_out),
    ("a liar leaves every term", liar_leaves),
    ("a guest inherits a full ring", full_ring),
    ("a sequencer never opens its term", unopened),
    ("a sequencer keeps the window full", refilled_window),
    ("beats meet proposals", beats_meet_proposals),
    ("beats fill a ring", beats_fill_ring),
    ("a host takes no frames", host_stalls),
    ("a guest hangs", hangs),
    ("all machines are suspended", suspended),
    ("every guest of a server has a slow step", slow_step),
    ("an older guest writes nothing", older_guest),
    ("a state goes wrong", wrong_state),
    ("a state goes wrong before a checkpoint", wrong_checkpoint),
    ("memory is damaged, while liars send false digests", damaged_memory),
    ("a request needs the server that has left", needed_at_once),
    ("f machines are dead", forced_turns::dead_machines),
    ("f + 1 guests are silent", forced_turns::silent_guests),
    ("one guest has the last copy", forced_turns::last_copy),
    ("the snapshots differ for a while", differ_for_a_while),
    ("the snapshots differ until the cluster stops", differ_until_it_stops),
];

pub(super) fn forge(world: &mut World, server: usize, body: &[u8]) {
    let next = Seq(world.guests.hosts.copied(server, server) + 1);
    world.guests.forge_at(server, next, body);
}

pub(super) fn isolate(world: &mut World, server: usize) {
    (0..world.guests.n()).for_each(|other| world.guests.hosts.cut(server, other));
}

/// A backup loses its link to the sequencer for a moment.
fn cut_a_link(world: &mut World) -> Checked {
    let (victim, sequencer) = (world.draw_backup(), world.sequencer());
    world.guests.hosts.cut(victim, sequencer);
    world.within(3, "the backup leaves", |it| it.reader().segment(id(victim)) > it.term())?;
    world.guests.hosts.connect_all();
    Ok(())
}

/// U1, U4. The second time, the server is out for longer than a guest may be silent. The third
/// time, the guests' turns go on meanwhile.
fn leaves_alone(world: &mut World) -> Checked {
    world.draw_load();
    for _ in 0..2 {
        cut_a_link(world)?;
        world.await_votes()?;
    }
    cut_a_link(world)?;
    world.await_turns()
}

/// P3: the sequencer suspects itself, so the request does not wait for U1.
fn needed_at_once(world: &mut World) -> Checked {
    let n = world.guests.n();
    (n / 2 + 1..n).for_each(|liar| world.compromise(liar));
    forge(world, 1, &change(0));
    world.start_guest(1);
    let delivered = world.replica().last_delivered();
    world.request();
    world.within(5, "the request is delivered", |it| it.replica().last_delivered() > delivered)
}

/// U1.
fn kept_out(world: &mut World) -> Checked {
    world.compromise(world.sequencer());
    cut_a_link(world)?;
    world.await_votes()
}

/// U1: each such term lasts twice as long as the one before.
fn liar_leaves(world: &mut World) -> Checked {
    let liar = world.draw_backup();
    world.compromise(liar);
    world.draw_load();
    // Some seconds of the first term have passed.
    for (least, most) in [(20, 31), (59, 61), (119, 121), (239, 241)] {
        let term = world.term();
        forge(world, liar, &change(term.0));
        world.run_for(least)?;
        if world.term() != term {
            return Err(format!("a liar has ended term {term} in less than {least} s"));
        }
        world.within(most - least, "the term ends", |it| it.term() > term)?;
        world.await_votes()?;
    }
    Ok(())
}

/// U1, U5. The new guest cannot begin until there is room. The second time, that takes a minute.
fn full_ring(world: &mut World) -> Checked {
    for _ in 0..2 {
        let victim = world.draw_backup();
        world.compromise(victim);
        while !world.guests.hosts.guest(victim).stream_full() {
            forge(world, victim, &accept(0));
        }
        world.start_guest(victim);
        world.await_votes()?;
    }
    Ok(())
}

/// U2.
fn unopened(world: &mut World) -> Checked {
    world.compromise(1);
    forge(world, 1, &change(0));
    world.within(40, "the term ends", |it| it.sequencer() == 1)?;
    world.within(1, "a term is open", |it| it.reader().term(it.term()).is_some())
}

/// U3: each batch of replays fills the window, and brings a checkpoint.
fn refilled_window(world: &mut World) -> Checked {
    world.compromise(0);
    let replays = vec![order(world.guests.n(), 1, 1, 1, b""); 200];
    world.request();
    world.within(3, "the sequencer is replaced", |it| {
        let batch = it.reader().committed().next();
        forge(it, 0, &propose(0, batch.0, &replays));
        it.sequencer() != 0
    })
}

/// U4, P8: what a guest has committed early has its votes, as soon as its frames are records.
fn beats_meet_proposals(world: &mut World) -> Checked {
    let n = world.guests.n();
    for count in 1..=120 {
        world.guests.hosts.pass(STEP);
        world.guests.send(0, order(n, 1, 1, count, b""));
        for server in 0..n {
            world.turn(server);
            world.guests.read(server);
            let reader = world.guests.replica(server).reader();
            if reader.committed() > reader.committed_upto(&vec![u64::MAX; n]) {
                return Err(format!("guest {server} has committed a batch that lacks votes"));
            }
        }
    }
    Ok(())
}

/// U4, U5: a server is cut off, and beats as often as it would in hours.
fn beats_fill_ring(world: &mut World) -> Checked {
    let victim = world.draw_backup();
    isolate(world, victim);
    world.guests.guest_mut(victim).tick_every(Some(STEP));
    world.run_for(150)?;
    world.guests.guest_mut(victim).tick_every(None);
    let reserve = world.guests.hosts.shape.limits.ring_bytes / LAST_PART;
    match world.guests.hosts.guest(victim).room(id(victim)) {
        room if (reserve..2 * reserve).contains(&room) => Ok(()),
        room => Err(format!("beats have left {room} bytes, with a reserve of {reserve}")),
    }
}

/// U5.
fn host_stalls(world: &mut World) -> Checked {
    let victim = world.rng.random_range(0..world.guests.n());
    world.troubles[victim] = Some(Trouble::HostStalls);
    world.draw_load();
    world.run_for(100)
}

/// U6, in half of the runs while `f` other servers are away.
fn hangs(world: &mut World) -> Checked {
    let n = world.guests.n();
    let victim = world.rng.random_range(0..n);
    world.draw_load();
    world.run_for(15)?;
    if world.rng.random_bool(0.5) {
        (1..=n / 2).for_each(|next| isolate(world, (victim + next) % n));
    }
    world.troubles[victim] = Some(Trouble::Paused);
    world.await_replacement(31, victim, Cause::Silent)
}

/// U6.
fn suspended(world: &mut World) -> Checked {
    world.run_for(3)?;
    world.guests.hosts.pass(Micros::from_ms(world.rng.random_range(31_000..900_000)));
    world.run_for(40)
}

/// U6: the third guest gets the 100 s that it needs.
fn slow_step(world: &mut World) -> Checked {
    let victim = world.draw_backup();
    for patience in [30, 60] {
        world.troubles[victim] = Some(Trouble::Paused);
        world.await_replacement(patience + 1, victim, Cause::Silent)?;
    }
    world.troubles[victim] = Some(Trouble::Paused);
    world.run_for(100)
}

/// U6: it has no beats and no wait word.
fn older_guest(world: &mut World) -> Checked {
    let victim = world.draw_backup();
    world.guards[victim].on_start(world.guests.now(), world.guests.hosts.files(victim));
    world.troubles[victim] = Some(Trouble::Paused);
    world.run_for(100)
}

fn make_wrong(world: &mut World) -> usize {
    let victim = world.rng.random_range(0..world.guests.n());
    world.troubles[victim] = Some(Trouble::GoesWrong);
    world.request();
    victim
}

/// U7: a period, the first batch after it, and a beat.
fn wrong_state(world: &mut World) -> Checked {
    let victim = make_wrong(world);
    world.draw_load();
    world.await_replacement(60, victim, Cause::StateDiffers)
}

/// U7.
fn wrong_checkpoint(world: &mut World) -> Checked {
    let (victim, n) = (make_wrong(world), world.guests.n());
    (1..=70).for_each(|count| world.guests.send(0, order(n, 1, 1, count, b"")));
    world.await_replacement(1, victim, Cause::StateDiffers)
}

/// U7, U8. Only a build with canaries can damage a guest's memory.
fn damaged_memory(world: &mut World) -> Checked {
    (1..=world.guests.n() / 2).for_each(|liar| world.compromise(liar));
    world.run_for(70)?;
    #[cfg(feature = "canaries")]
    {
        world.guests.stop_checking(0);
        world.guests.guest_mut(0).damage_memory();
        world.await_replacement(61, 0, Cause::StateDiffers)?;
    }
    Ok(())
}

/// J9: the beats show it long before a checkpoint is due, and the guests serve on.
fn differ_for_a_while(world: &mut World) -> Checked {
    let n = world.guests.n();
    (world.has_hash_order, world.may_report) = (true, true);
    world.load = world.rng.random_bool(0.5).then_some(100);
    world.within(45, "all guests report", |it| it.reports() == n)?;
    let delivered = world.replica().last_delivered();
    world.request();
    world.within(1, "a request is delivered", |it| it.replica().last_delivered() > delivered)?;
    world.has_hash_order = false;
    world.request();
    world.within(45, "the reports end", |it| it.reports() == 0)?;
    world.may_report = false;
    Ok(())
}

/// J9: the report outlasts the guests, and ends with the guests of a corrected program.
fn differ_until_it_stops(world: &mut World) -> Checked {
    let n = world.guests.n();
    (world.has_hash_order, world.may_report, world.load) = (true, true, Some(1));
    world.within(120, "the cluster stops", |it| {
        let (used, limit) = it.replica().window();
        used >= limit
    })?;
    world.load = None;
    (0..n).for_each(|server| world.start_guest(server));
    world.within(1, "the new guests report", |it| it.reports() == n)?;
    world.has_hash_order = false;
    (0..n).for_each(|server| world.start_guest(server));
    world.within(120, "the reports end", |it| it.reports() == 0)?;
    world.may_report = false;
    Ok(())
}
