//! The Rust programs that the user docs of release 0.7.0 show, unchanged. They must still compile.
//! If one does not, mend the library, and not the program.

// Each module is a program of its own, and keeps the style of its time.
#![allow(dead_code, unreachable_pub, unused_variables, clippy::all)]

mod coordination_library;
mod counter;
mod counter_client;
mod leader_election;
mod ledger;
mod messages;
mod reloading_config;
mod worker_queue;

fn main() {}
