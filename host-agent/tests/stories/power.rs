//! Tests random power failures (which lose unsynced pages), lost files, killed hosts and link
//! failures. No position may ever hold two different records, and every host must recover by itself
//! (R6). If disks also go back to earlier states, each difference must be reported (R12, R13).

mod put_back;

use std::collections::BTreeMap;

use proptest::prelude::*;
use shared_registers::host_side::HostRegisters;
use shared_registers::layout::read;
use testing::bodies::{accept, claim};
use testing::hosts::{Hosts, Shape, id};

use crate::recovery::assert_one_history;

const N: usize = 3;

#[derive(Clone, Debug)]
enum Act {
    Write(usize, usize),
    Send(usize, usize, usize),
    Link(usize, usize, bool),
    Tick,
    /// The host's process is killed and starts again.
    Kill(usize),
    /// Its machine loses power; pages are written or not by these bits.
    Power(usize, u64),
    /// All machines do.
    Blackout(u64),
    /// Its files are gone.
    Lose(usize),
    /// Its guest claims a false checkpoint, and writes these bytes as a frame.
    Lie(usize, Vec<u8>),
}

fn acts(losses: bool) -> impl Strategy<Value = Vec<Act>> {
    proptest::collection::vec(act(losses), 0..80)
}

fn act(losses: bool) -> impl Strategy<Value = Act> {
    let server = || 0..N;
    prop_oneof![
        8 => (server(), 1..4_usize).prop_map(|(i, count)| Act::Write(i, count)),
        8 => (server(), server(), 1..6_usize).prop_map(|(a, b, most)| Act::Send(a, b, most)),
        4 => (server(), server(), any::<bool>()).prop_map(|(a, b, up)| Act::Link(a, b, up)),
        4 => Just(Act::Tick),
        1 => server().prop_map(Act::Kill),
        2 => (server(), any::<u64>()).prop_map(|(i, bits)| Act::Power(i, bits)),
        1 => any::<u64>().prop_map(Act::Blackout),
        1 => server().prop_map(move |i| if losses { Act::Lose(i) } else { Act::Tick }),
        1 => any::<Vec<u8>>().prop_map(|bytes| Act::Lie(N - 1, bytes)),
    ]
}

/// Bits without end.
fn bits(seed: u64) -> impl FnMut() -> bool {
    let mut state = seed | 1;
    move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state >> 32 & 1 == 1
    }
}

struct Model {
    world: Hosts,
    /// Durability `disk`, and no file is ever lost.
    keeps: bool,
    /// What counted anywhere of each stream, then.
    shown: BTreeMap<(usize, u64), Vec<u8>>,
}

impl Model {
    fn act(&mut self, act: &Act) {
        perform(&mut self.world, act);
        assert_no_difference(&self.world);
        assert_one_history(&self.world);
        if self.keeps {
            self.look();
        }
    }

    /// What counts anywhere stays what it is.
    fn look(&mut self) {
        for (host, writer) in (0..N).flat_map(|host| (0..N).map(move |writer| (host, writer))) {
            for (seq, bytes) in self.world.records(host, writer) {
                let known = self.shown.entry((writer, seq)).or_insert_with(|| bytes.clone());
                assert_eq!(*known, bytes, "record {seq} of {writer} has changed");
            }
        }
    }
}

fn perform(world: &mut Hosts, act: &Act) {
    match *act {
        Act::Write(i, count) => {
            for _ in 0..count {
                write(world, i);
            }
        }
        Act::Send(a, b, most) if a != b => {
            for _ in 0..most {
                world.send(a, b);
            }
        }
        Act::Link(a, b, true) if a != b => world.connect(a, b),
        Act::Link(a, b, false) if a != b => world.cut(a, b),
        Act::Send(..) | Act::Link(..) => {}
        Act::Lie(i, ref bytes) => {
            world.restart_guest(i);
            world.write(i, &claim(9, 9, &world.exposed(i)));
            world.write(i, bytes);
        }
        Act::Tick => world.tick(),
        Act::Kill(i) => {
            let recovering = world.waits(i).is_some();
            world.crash(i);
            if recovering { world.recover(i) } else { world.restart(i) }
        }
        Act::Power(i, seed) => power(world, i, seed),
        Act::Blackout(seed) => (0..N).for_each(|i| power(world, i, seed.rotate_left(i as u32))),
        Act::Lose(i) => {
            world.crash(i);
            world.lose(i);
        }
    }
}

fn assert_no_difference(world: &Hosts) {
    (0..N).for_each(|i| assert_eq!(world.differing(i), [0; 0], "host {i} reports a difference"));
}

/// A new guest writes behind what its host holds (P6).
fn write(world: &mut Hosts, i: usize) {
    if world.waits(i).is_some() {
        return;
    }
    world.restart_guest(i);
    let appended = world.servers[i].written;
    world.write(i, &accept(appended + 1));
    if appended.is_multiple_of(3) {
        world.host(i).must_ring(); // Syncs now; else whatever is sent does.
    }
}

fn power(world: &mut Hosts, i: usize, seed: u64) {
    world.crash(i);
    let (read, write) = world.files(i);
    let mut written = bits(seed);
    read.power_failure(&mut written);
    write.power_failure(&mut written);
    // With durability `disk` it needs to ask nobody, unless it was at it.
    let geometry = world.shape.geometry(i);
    let files = world.files(i);
    let whole = HostRegisters::reopen(geometry, files.0, files.1, None);
    match whole {
        Ok(_) if world.shape.durable => world.restart(i),
        Err(why) if world.shape.durable => {
            let why = why.to_string();
            assert!(why.contains("only partly recovered"), "{why}");
            world.recover(i);
        }
        _ => world.recover(i),
    }
}

fn run(durable: bool, keeps: bool, acts: &[Act]) {
    let world = Hosts::apart(Shape { durable, ..Shape::small(N) });
    let mut model = Model { world, keeps, shown: BTreeMap::new() };
    acts.iter().for_each(|act| model.act(act));
    let mut world = model.world;
    for (a, b) in [(0, 1), (0, 2), (1, 2)] {
        world.connect(a, b);
    }
    world.exchanges(10);
    assert_one_history(&world);
    assert_no_difference(&world);
    let ends = world.exposed(0);
    for i in 0..N {
        assert_eq!((i, world.waits(i), world.exposed(i)), (i, None, ends.clone()));
    }
    for (writer, seq) in model.shown.keys().filter(|_| keeps) {
        assert!(ends[*writer] >= *seq, "record {seq} of {writer} is lost");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn no_power_failure_and_no_loss_makes_two_records_of_one(acts in acts(true)) {
        run(false, false, &acts);
    }

    #[test]
    fn with_durability_disk_no_power_failure_loses_what_anybody_saw(acts in acts(false)) {
        run(true, true, &acts);
    }

    #[test]
    fn with_durability_disk_a_lost_file_makes_no_two_records_of_one(acts in acts(true)) {
        run(true, false, &acts);
    }
}

/// Whether a host says that answered requests may be gone.
fn may_miss_some(world: &Hosts, i: usize) -> bool {
    world.peek(i, read::LOST_AT) != 0
}

#[test]
fn requests_may_be_gone_only_where_more_than_f_lost_their_memory_at_once() {
    let after = |durable: bool, n: usize, lost: &[usize]| {
        let mut world = Hosts::connected(Shape { durable, ..Shape::small(n) });
        (0..n).for_each(|i| world.write(i, &accept(1)));
        world.settle();
        lost.iter().for_each(|i| world.crash(*i));
        lost.iter().for_each(|i| world.recover(*i));
        world.connect_all();
        world.exchanges(10);
        let say: Vec<_> = (0..n).filter(|i| may_miss_some(&world, *i)).collect();
        assert!((0..n).all(|i| world.waits(i).is_none()));
        say
    };
    assert!(after(false, 3, &[1]).is_empty());
    assert_eq!(after(false, 3, &[0, 1]), [0, 1]);
    assert!(after(false, 5, &[0, 1]).is_empty());
    assert_eq!(after(false, 5, &[0, 1, 4]), [0, 1, 4]);
    assert!(after(true, 3, &[0, 1, 2]).is_empty());
}

/// A guest writes this, if that leaves so much of its window.
fn say(world: &mut Hosts, i: usize, body: &[u8], reserve: u64) {
    world.restart_guest(i);
    if world.guest(i).room(id(i)) >= reserve {
        world.write(i, body);
    }
}

/// Rings go round many times, so most of what is on disk was written over by the time that the
/// power fails everywhere.
#[test]
fn a_blackout_costs_what_came_after_the_last_sync_and_no_stream() {
    let mut blackouts = 0;
    let mut laps = 0;
    for seed in 1..=100_u64 {
        let mut draw = bits(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let mut shape = Shape::small(N);
        shape.limits.ring_bytes = 1 << 11;
        let mut world = Hosts::connected(shape);
        for batch in 0..60 {
            for i in (0..N).filter(|_| draw()) {
                say(&mut world, i, &accept(batch), 1000);
            }
            world.settle();
            let cut = world.exposed(1);
            if draw() {
                (0..N).for_each(|i| say(&mut world, i, &claim(batch, 7, &cut), 320));
                world.settle();
            }
            if batch % 20 < 19 {
                continue;
            }
            blackouts += 1;
            laps += u64::from(world.first(0)[0] > 0);
            let synced = world.synced.clone();
            for i in 0..N {
                world.crash(i);
                let (read, write) = world.files(i);
                read.power_failure(&mut draw);
                write.power_failure(&mut draw);
            }
            (0..N).for_each(|i| world.recover(i));
            world.connect_all();
            world.exchanges(10);
            assert_one_history(&world);
            assert!((0..N).all(|i| may_miss_some(&world, i)), "seed {seed}");
            let ends = world.exposed(0);
            for (i, synced) in synced.iter().enumerate() {
                assert_eq!(
                    (i, world.waits(i), world.exposed(i)),
                    (i, None, ends.clone()),
                    "{seed}"
                );
                let kept = synced.iter().zip(&ends).all(|(then, now)| then <= now);
                assert!(kept, "seed {seed}: {synced:?} were synced, and {ends:?} are left");
            }
        }
    }
    assert!(blackouts == 300 && laps > 200, "{laps} of {blackouts} after rings had gone round");
}

/// Hosts 0 and 1 of three, with small rings. Host 2 is cut off and has no records.
fn without_host_2() -> Hosts {
    let mut shape = Shape::small(N);
    shape.limits.ring_bytes = 1 << 13;
    let mut world = Hosts::apart(shape);
    (0..N).for_each(|i| world.tag_records(i));
    world.connect(0, 1);
    world.settle();
    world
}

/// Guest 0 writes until its ring is almost full.
fn fill_ring_0(world: &mut Hosts) {
    while world.guest(0).room(id(0)) > 1200 {
        world.write(0, &accept(1));
        world.settle();
    }
}

/// Guests 0 and 1 make a checkpoint of all records stable.
fn make_stable(world: &mut Hosts, batch: u64) {
    let cut = world.exposed(0);
    (0..2).for_each(|i| world.write(i, &claim(batch, 7, &cut)));
    world.settle();
}

/// The power fails everywhere. `written` says by host and page what reached the disk unsynced.
fn assert_all_recover(mut world: Hosts, written: impl Fn(usize, usize) -> bool) {
    for i in 0..N {
        world.crash(i);
        let mut pages = 0..;
        world.files(i).0.power_failure(|| pages.next().is_some_and(|page| written(i, page)));
    }
    (0..N).for_each(|i| world.recover(i));
    world.connect_all();
    world.exchanges(10);
    assert_one_history(&world);
    for i in 0..N {
        assert_eq!((i, world.waits(i), world.exposed(i)), (i, None, world.exposed(0)));
    }
}

/// Otherwise the header can reach the disk without the claims. Host 2 then needs records that are
/// reclaimed, and no host knows a checkpoint to which it could jump.
#[test]
fn records_are_reclaimed_only_after_the_claims_are_synced() {
    let mut world = without_host_2();
    fill_ring_0(&mut world);
    (0..2).for_each(|i| world.sync_now(i));
    make_stable(&mut world, 1);
    (0..2).for_each(|i| drop(world.host(i).begin_sync()));
    assert_all_recover(world, |_, page| page == 0);
}

/// Otherwise host 2 counts records that no disk has, and the others wait for them for ever.
#[test]
fn a_peer_jumps_only_to_a_checkpoint_whose_claims_are_synced() {
    let mut world = without_host_2();
    fill_ring_0(&mut world);
    make_stable(&mut world, 1);
    [0, 1, 0, 1].into_iter().for_each(|i| world.sync_now(i));
    assert!(world.first(0)[0] > 0, "host 2 will have to jump");
    world.write(0, &accept(2));
    world.settle();
    make_stable(&mut world, 2);
    world.connect(0, 2);
    world.send_all(2, 0);
    while world.first(2)[0] == 0 {
        assert!(world.send(0, 2), "host 0 sends a JUMP");
    }
    assert_all_recover(world, |host, _| host == 2);
}
