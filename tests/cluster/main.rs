//! Tests clusters of real processes: the command's behaviour, failures and attacks.
//!
//! Each test has its own [`testing::processes::Cluster`], loopback addresses and folder. Every wait
//! has a condition and a timeout. A failing test prints the end of each log and the command that
//! reruns it. At most four clusters run at a time.

mod alarms;
mod application_state;
mod attack;
mod attacker;
mod backup;
mod bad_input;
mod bad_memory;
mod bench;
mod blackouts;
mod break_ins;
mod capacity;
mod command_line;
mod commands;
mod config_files;
mod containers;
mod coordinate;
mod coordination_library;
mod counters;
mod damaged_macs;
mod databases;
mod demo;
mod disk;
mod durable;
mod durable_files;
mod encryption;
mod etcd;
mod expiring_keys;
mod failures;
mod figures;
mod file_search;
mod flood;
mod folder_rules;
mod full_disk;
mod guard;
mod health;
mod large_state;
mod ledgers;
mod liars;
mod limits;
mod listen_only;
mod listening;
mod lost_lines;
mod lost_machines;
mod machines;
mod marking;
mod members;
mod memory;
mod messages;
mod migrate;
mod mixed_releases;
mod monitoring;
mod named_programs;
mod no_spare;
mod noise;
mod outcomes;
mod pipelines;
mod positions;
mod power;
mod put_back;
mod queries;
mod recovery;
mod rejoin;
mod released;
mod renewals;
mod retention;
mod rival;
mod safe_defaults;
mod sandbox;
mod server_move;
mod server_run;
mod side_channels;
mod signatures;
mod slow_disks;
mod soak;
mod stalled_listeners;
mod starting;
mod team_chat;
mod ticks;
mod trace;
mod unattended;
mod up;
#[cfg(target_arch = "x86_64")]
mod vm_wall;
mod walls;
mod warnings;
mod what_runs;

use std::path::{Path, PathBuf};

use testing::processes::command::CommandLine;

/// The program under test.
const DIFATO: &str = env!("CARGO_BIN_EXE_difato");

/// The same with arguments.
fn difato<'a>(args: impl IntoIterator<Item = &'a str>) -> CommandLine {
    CommandLine::new(DIFATO, args)
}

/// An example of this package.
fn test_program(name: &str) -> PathBuf {
    let program = Path::new(DIFATO).with_file_name("examples").join(name);
    assert!(program.exists(), "build {name} first: `cargo build --workspace --examples`");
    program
}

/// A guest that has the fault which `DIFATO_FAULT` names.
fn faulty_guest() -> PathBuf {
    test_program("faulty-guest")
}
