//! The standalone program `guest-replica --dir DIR --id I`. It parses the arguments and runs the
//! guest of one server. With `--vm` it is the init, and the only program, of a virtual machine.

use std::io::{self, Write};
use std::process::ExitCode;

use guest_replica::{Options, VERSION, log, program};
use lexopt::{Arg, Error, Parser, ValueExt};
use shared_registers::canary;

// A deployed program must contain no canaries.
const _: () = assert!(!canary::BUILT_IN, "the feature `canaries` is for the simulator alone");

const USAGE: &str = "usage: guest-replica --dir DIR --id I   (DIR holds cluster.toml, I is a \
    server id), or guest-replica --vm as the init of a virtual machine";

enum Mode {
    /// See [`program::run`].
    Guest(Option<Options>),
    Text(String),
}

fn parse(mut args: Parser) -> Result<Mode, Error> {
    // `vm/run-guest` passes this `difato` subcommand to every init.
    args.raw_args()?.next_if(|word| word == "guest-replica");
    let (mut dir, mut id, mut vm) = (None, None, false);
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("dir") => dir = Some(args.value()?.into()),
            Arg::Long("id") => id = Some(args.value()?.parse()?),
            Arg::Long("vm") => vm = true,
            Arg::Long("help") | Arg::Short('h') => return Ok(Mode::Text(USAGE.to_owned())),
            Arg::Long("version") | Arg::Short('V') => {
                return Ok(Mode::Text(format!("guest-replica {VERSION}")));
            }
            other => return Err(other.unexpected()),
        }
    }
    match (dir, id, vm) {
        (Some(dir), Some(id), false) => Ok(Mode::Guest(Some(Options { dir, id }))),
        (None, None, true) => Ok(Mode::Guest(None)),
        (.., true) => Err("--vm cannot be combined with --dir or --id".into()),
        (None, ..) => Err("--dir is missing".into()),
        (_, None, _) => Err("--id is missing".into()),
    }
}

/// Runs the command. An error holds the exit code and the message.
fn run(wanted: Mode) -> Result<(), (u8, String)> {
    match wanted {
        Mode::Guest(options) => {
            log::start().map_err(|error| (2, error.to_string()))?;
            program::run(options).map_err(|error| (error.exit_code(), error.to_string()))
        }
        Mode::Text(text) => {
            // Standard output may be closed.
            let _ = writeln!(io::stdout(), "{text}");
            Ok(())
        }
    }
}

fn main() -> ExitCode {
    let wanted = parse(Parser::from_env()).map_err(|error| (2, format!("{error}; {USAGE}")));
    match wanted.and_then(run) {
        Ok(()) => ExitCode::SUCCESS,
        Err((code, why)) => {
            log::line(&format!("guest-replica: {why}"));
            ExitCode::from(code)
        }
    }
}
