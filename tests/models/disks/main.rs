//! A model of Y1 to Y8, with power failures and lost disks. Each line of `searches.txt` has what is
//! expected, the number of servers, a SHAPE, and some words.
//!
//! SHAPE has one digit for each term: how many PROPOSEs its sequencer's host may admit, lost ones
//! and the opening included.
//!
//! Streams have real positions and `seen` stamps, so a lost record's position is used again. Every
//! guest may write records in any order. Memory is not in the state: at each step a host sees its
//! disk and any causally closed set of sent records, so it may have lost power between any two
//! steps. A proposal that was sent ahead may reach any backup at any later time. A client believes
//! the answer of one correct server, the *witness*, because f liars confirm anything. Any f other
//! servers may lose their disks, again and again. Recovery (R6) is taken as correct, in one step.
//!
//! These words change the size of the search:
//!
//! ```text
//! lean   A record sees only its host's disk, what it needs, and at most one more marked record.
//! short  The last term's CHANGEs are written only by the check "any f + 1 machines return".
//! once   There is at most one recovery.
//! keep   No disk is lost.
//! mixed  Hosts may also leave a PROPOSE unmarked, as during an upgrade.
//! junk   Guests also write proposals with wrong numbers, and votes that do not count.
//! quick  Any hosts are in the quick mode.
//! plain  No record is marked.
//! ```
//!
//! Every other word breaks a rule.

mod promises;
mod reading;
mod search;
mod state;
mod steps;

use std::process::ExitCode;

macro_rules! words { ($($word:ident)*) => {
    #[derive(Default)] struct Words { $($word: bool),* }
    fn words(all: &[&str]) -> Words {
        let mut on = Words::default();
        for word in all {
            match *word { $(stringify!($word) => on.$word = true,)* _ => panic!("{word}?") }
        }
        on
    }
} }
words! {lean short once keep mixed junk quick plain no_echo
no_fence no_fence_after_recovery behind_unsynced old_incarnation unseen_past hash_only
unsynced_echo echo_after_change by_position ahead_is_vote echoes_commit old_base
base_skips_echoes no_disk any_term unmarked_answer no_gate gate_skips_echoes
q11_skips_echoes own_stream_only witness_disk quick_quorum }

struct Model {
    n: usize,
    f: usize,
    shape: Vec<u8>,
    quorums: Vec<u8>,
    on: Words,
}

/// A step: what happens, a bit for each server that does it, and a number.
type Label = (&'static str, u8, u8);

impl Model {
    fn new(search: &str) -> Model {
        let parts = Vec::from_iter(search.split_whitespace());
        let n: usize = parts[0].parse().expect("a number of servers");
        let shape = parts[1].bytes().map(|digit| digit - b'0').collect();
        let quorums = (0..1u8 << n).filter(|set| set.count_ones() as usize == n / 2 + 1).collect();
        Model { n, f: n / 2, shape, quorums, on: words(&parts[2..]) }
    }
}

fn main() -> ExitCode {
    let is_long = std::env::var_os("CI_LONG").is_some_and(|value| !value.is_empty());
    let lines = include_str!("searches.txt").lines().filter(|line| !line.starts_with('#'));
    let mut code = ExitCode::SUCCESS;
    for (expected, search) in lines.filter_map(|line| line.split_once(": ")) {
        if expected == "long" && !is_long {
            continue;
        }
        match (expected, Model::new(search).search()) {
            ("holds" | "long", Ok(states)) => {
                println!("ok      disks {search}: holds in {states} states")
            }
            (_, Err((fault, _))) if fault == expected => {
                println!("ok      disks {search}: {fault}")
            }
            (_, found) => {
                println!("FAILED  disks {search}: {found:?}");
                code = ExitCode::FAILURE;
            }
        }
    }
    code
}
