//! The standalone program `guard --dir DIR --id I -- COMMAND`. It parses the arguments, runs the
//! guard and logs to standard error. The unit `difato-guest` starts it. `difato guard` does the
//! same job.

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::process::ExitCode;
use std::time::SystemTime;

use guard::{Level, Options, become_guest, run};
use lexopt::{Arg, Error, Parser, ValueExt};
use nix::unistd::dup2_stderr;
use shared_registers::lines::Lines;

// A deployed program must contain no canaries.
const _: () = assert!(!shared_registers::canary::BUILT_IN, "`canaries` is for the simulator alone");

const USAGE: &str = "usage: guard --dir DIR --id I [--rejuvenate PERIOD] -- COMMAND   (for \
    details, see `difato guard --help`)";

enum Mode {
    Help,
    Guard(Options),
    /// The guard's child process (see `life.rs`).
    Guest {
        guard: i32,
        command: Vec<OsString>,
    },
}

fn parse(mut args: Parser) -> Result<Mode, Error> {
    let guarded = args.raw_args()?.next_if(|word| word == "guarded").is_some();
    let (mut dir, mut id, mut rejuvenate, mut guard) = (None, None, None, None);
    let mut command: Vec<OsString> = Vec::new();
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("guard") if guarded => guard = Some(args.value()?.parse()?),
            Arg::Long("dir") => dir = Some(args.value()?.into()),
            Arg::Long("id") => id = Some(args.value()?.parse()?),
            Arg::Long("rejuvenate") => {
                rejuvenate = Some(args.value()?.parse_with(humantime::parse_duration)?);
            }
            Arg::Long("help") | Arg::Short('h') => return Ok(Mode::Help),
            Arg::Value(program) => {
                command.push(program);
                command.extend(args.raw_args()?);
            }
            other => return Err(other.unexpected()),
        }
    }
    let missing = |what: &str| Error::from(format!("{what} is missing"));
    if command.is_empty() {
        return Err(missing("COMMAND"));
    }
    if guarded {
        return Ok(Mode::Guest { guard: guard.ok_or_else(|| missing("--guard"))?, command });
    }
    let dir = dir.ok_or_else(|| missing("--dir"))?;
    let id = id.ok_or_else(|| missing("--id"))?;
    Ok(Mode::Guard(Options { dir, id, rejuvenate, command }))
}

fn main() -> ExitCode {
    let stderr = io::stderr();
    // The guest gets the original stderr, because it may rely on blocking writes.
    let (Ok(for_guest), Ok(mut lines)) = (stderr.as_fd().try_clone_to_owned(), Lines::new(&stderr))
    else {
        return ExitCode::FAILURE;
    };
    let ended = match parse(Parser::from_env()) {
        Err(error) => {
            lines.write(&format!("guard: {error}; {USAGE}"));
            return ExitCode::from(2);
        }
        Ok(Mode::Help) => {
            let _ = writeln!(io::stdout(), "{USAGE}");
            return ExitCode::SUCCESS;
        }
        Ok(Mode::Guest { guard, command }) => Err(become_guest(guard, &command)),
        Ok(Mode::Guard(options)) => {
            // Panics and system messages take the same path as log lines.
            let _ = dup2_stderr(&lines.to);
            run(&options, for_guest, &mut |level, line| {
                let now = humantime::format_rfc3339_micros(SystemTime::now());
                // The same labels as in `difato guard`, because scripts may match them.
                let level = if level == Level::Warn { "WARN" } else { "INFO" };
                lines.write(&format!("{now}  {level} {line}"));
            })
        }
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            lines.write(&format!("guard: {error}"));
            ExitCode::from(error.exit_code())
        }
    }
}
