//! R6 while no guest writes, as after a restore or a seal. No later record can then make up for a
//! frame that a host has mishandled. Frames wait on their links, and several arrive in one read.

use std::collections::{BTreeMap, VecDeque};

use host_agent::Input;
use proptest::prelude::*;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, Term};
use shared_registers::record::Checkpoint;
use testing::first_records::write_read_file;
use testing::hosts::{Hosts, Shape, id};

#[derive(Clone, Copy, Debug)]
enum Act {
    Send { from: usize, to: usize },
    Read { from: usize, to: usize, frames: usize },
    Tick,
}

fn acts(n: usize) -> impl Strategy<Value = Vec<Act>> {
    let link = || (0..n, 1..n).prop_map(move |(from, step)| (from, (from + step) % n));
    let act = prop_oneof![
        8 => link().prop_map(|(from, to)| Act::Send { from, to }),
        8 => (link(), 1..12_usize).prop_map(|((from, to), frames)| Act::Read { from, to, frames }),
        1 => Just(Act::Tick),
    ];
    prop::collection::vec(act, 0..12 * n * n)
}

/// The first `with_state` hosts have their first records, and the others have no file.
fn start(shape: Shape, with_state: usize) -> Hosts {
    let mut world = Hosts::apart(shape);
    let cut = vec![1; shape.n];
    let first = Checkpoint { term: Term(0), batch: Batch(0), digest: Digest([7; 32]), cut };
    for i in 0..with_state {
        (world.servers[i].read, world.servers[i].write) = shape.files(i);
        write_read_file(shape.geometry(i), world.files(i), &first, world.now.wall);
        world.start_in_boot(i, 1);
    }
    (with_state..shape.n).for_each(|i| world.lose(i));
    world
}

fn all_recover(shape: Shape, with_state: usize, acts: &[Act]) {
    let mut world = start(shape, with_state);
    let mut under_way = BTreeMap::<_, VecDeque<Vec<u8>>>::new();
    for act in acts {
        match *act {
            Act::Send { from, to } => {
                if !world.is_linked(from, to) {
                    world.connect(from, to);
                }
                let mut frame = Vec::new();
                while world.host(from).next_frame(id(to), &mut frame) {
                    under_way.entry((from, to)).or_default().push_back(frame.clone());
                }
            }
            Act::Read { from, to, frames } => {
                let link = under_way.entry((from, to)).or_default();
                for frame in link.drain(..frames.min(link.len())) {
                    world.step(to, Input::PeerFrame(id(from), &frame));
                }
            }
            Act::Tick => world.tick(),
        }
    }
    for ((from, to), frames) in under_way {
        frames.iter().for_each(|frame| world.step(to, Input::PeerFrame(id(from), frame)));
    }
    world.connect_all();
    world.exchanges(12);
    for i in 0..shape.n {
        assert_eq!((world.waits(i), world.exposed(i)), (None, vec![2; shape.n]), "host {i}");
    }
}

proptest! {
    #[test]
    fn three_hosts_get_the_first_records(durable: bool, with_state in 1..3_usize, acts in acts(3)) {
        all_recover(Shape { durable, ..Shape::small(3) }, with_state, &acts);
    }

    #[test]
    fn five_hosts_get_the_first_records(durable: bool, with_state in 1..5_usize, acts in acts(5)) {
        all_recover(Shape { durable, ..Shape::small(5) }, with_state, &acts);
    }
}
