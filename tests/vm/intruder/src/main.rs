//! Simulates an attacker who controls a guest's VM. This program is the init of a test image. It
//! boots with a guest's devices and keys, tries what a guest must not be able to do, and prints the
//! results on the console. It is not part of the image from `vm/build-image`.
//!
//! When booted as `guest-replica`, it only acts as a sequencer that makes an invalid proposal on
//! demand.
//!
//! The same program listens for the attacker's frames on the host's side:
//! `vm-intruder listen DEVICE SECONDS` prints how many frames of each [kind](frames::KINDS) came.
//!
//! | module | one job |
//! |---|---|
//! | `machine` | what it finds in the machine |
//! | `registers` | attacks on the register files and the doorbell |
//! | `sequencer` | a proposal for which others convict it |
//! | `network` | frames that must not leave this machine, and a check of incoming frames |
//! | `frames` | those frames, byte by byte |
//! | `socket` | a socket for raw frames |

#![forbid(unsafe_code)]

mod frames;
mod machine;
mod network;
mod registers;
mod sequencer;
mod socket;

use std::process::ExitCode;

use anyhow::{Result, bail};
use guest_replica::vm;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let listens = args.first().is_some_and(|first| first == "listen");
    let ended = if listens { listen(&args[1..]) } else { attack() };
    if let Err(error) = &ended {
        println!("intruder: failed: {error:#}");
    }
    if !listens {
        vm::power_off();
    }
    if ended.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn listen(args: &[String]) -> Result<()> {
    match args {
        [device, seconds] => network::listen(device, seconds.parse()?),
        _ => bail!("usage: vm-intruder listen DEVICE SECONDS"),
    }
}

fn attack() -> Result<()> {
    let options = vm::boot()?;
    if std::env::args().next().is_some_and(|name| name == "/guest-replica") {
        return sequencer::attack(&options);
    }
    machine::describe()?;
    registers::attack(&options)?;
    network::attack(&options)
}
