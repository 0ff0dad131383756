//! The standalone program `guard`, which supervises a server and replaces its untrusted guest
//! process. The program runs on the host with no wall around it, so it is kept apart from the large
//! command `difato`, to keep the trusted code small. It logs to standard error.
//!
//! * `guard server` is `difato server run`, with the programs `host-agent` and `guest-replica` from
//!   its own folder. The unit `difato-server` starts it.
//! * `guard -- COMMAND` is `difato guard`. The unit `difato-guest` starts it.
//! * `guard guarded` is internal. The guard starts each child in this way, so that the child can
//!   tie itself to the guard before it becomes its command.

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::process::ExitCode;

use guard::launch::Tie;
use guard::{GuardError, Log, Options, ServerOptions, become_command, log_line, units};
use lexopt::{Arg, Error, Parser, ValueExt};
use nix::unistd::dup2_stderr;
use shared_registers::cluster::{ConfigError, Wall};
use shared_registers::lines::Lines;

// A canary breaks a rule on purpose, to test the tests. A deployed program must contain none.
const _: () = assert!(!shared_registers::canary::BUILT_IN, "`canaries` is for the simulator alone");

const USAGE: &str = "usage: guard --dir DIR --id I [OPTIONS] -- COMMAND, or guard server --dir DIR \
    [OPTIONS]   (for details, see `difato guard --help` and `difato server run --help`)";

enum Mode {
    Help,
    Guard(Options),
    Server(ServerOptions),
    /// The guard's child process, with the guard's process id and the command (see `launch.rs`).
    Child(i32, Tie, Vec<OsString>),
}

fn parse(mut args: Parser) -> Result<Mode, Error> {
    // A mode is a leading word, which is taken before the flags are parsed.
    let [guarded, server] =
        ["guarded", "server"].map(|mode| args.try_raw_args()?.next_if(|word| word == mode));
    let guarded = guarded.is_some();
    let server = server.is_some();
    let mut dir = None;
    let mut guard = None;
    let mut tie = Tie::Guest;
    let mut options = ServerOptions::default();
    let mut command = Vec::new();
    let settings = &mut options.settings;
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("guard") if guarded => guard = Some(args.value()?.parse()?),
            Arg::Long("tie") if guarded => tie = args.value()?.parse()?,
            Arg::Long("dir") => dir = Some(args.value()?.into()),
            Arg::Long("id") => options.id = Some(args.value()?.parse()?),
            Arg::Long("rejuvenate") => {
                settings.rejuvenate = Some(args.value()?.parse_with(units::period)?);
            }
            Arg::Long("no-sandbox") => settings.wall = Some(Wall::None),
            Arg::Long("guest") if server => options.guest = Some(args.value()?.into()),
            Arg::Long("replay") if server => options.replay = true,
            Arg::Long("memory") if server => {
                settings.memory = Some(args.value()?.parse_with(units::size)?);
            }
            Arg::Long("disk") if server => {
                settings.disk = Some(args.value()?.parse_with(units::size)?);
            }
            Arg::Long("help") | Arg::Short('h') => return Ok(Mode::Help),
            Arg::Value(program) if !server => {
                // All further words belong to the command, even those that look like our flags.
                command.push(program);
                command.extend(args.raw_args()?);
            }
            other => return Err(other.unexpected()),
        }
    }
    let missing = |what: &str| Error::from(format!("{what} is missing"));
    if command.is_empty() && !server {
        return Err(missing("COMMAND"));
    }
    if guarded {
        return Ok(Mode::Child(guard.ok_or_else(|| missing("--guard"))?, tie, command));
    }
    options.dir = dir.ok_or_else(|| missing("--dir"))?;
    if server {
        return Ok(Mode::Server(options));
    }
    let id = options.id.ok_or_else(|| missing("--id"))?;
    let rejuvenate = settings.rejuvenate;
    let no_sandbox = !settings.has_wall();
    Ok(Mode::Guard(Options { dir: options.dir, id, rejuvenate, no_sandbox, command }))
}

fn run_server(
    options: &ServerOptions,
    stderr: OwnedFd,
    log: &mut Log<'_>,
) -> Result<(), GuardError> {
    let this = std::env::current_exe()
        .map_err(|source| GuardError::System { what: "find this program", source })?;
    let programs =
        ["host-agent", "guest-replica"].map(|name| vec![this.with_file_name(name).into()]);
    guard::run_server(options, programs, stderr, log)
}

fn main() -> ExitCode {
    let mode = parse(Parser::from_env());
    // A child is handled before the log is set up, because its command must inherit the descriptors
    // as the guard has passed them.
    if let Ok(Mode::Child(guard, tie, command)) = &mode {
        let error = become_command(*guard, *tie, command);
        let _ = writeln!(io::stderr(), "guard: {error}");
        return ExitCode::from(error.exit_code());
    }
    let stderr = io::stderr();
    // The guest gets the original stderr, because it may rely on blocking writes.
    let Ok(for_guest) = stderr.as_fd().try_clone_to_owned() else { return ExitCode::FAILURE };
    let Ok(mut lines) = Lines::new(&stderr) else { return ExitCode::FAILURE };
    // Panics and system messages take the same path as log lines.
    let _ = dup2_stderr(&lines.to);
    let mut log = |level, line: &str| lines.write(&log_line(level, line));
    let ended = match mode {
        Ok(Mode::Guard(options)) => guard::run(&options, for_guest, &mut log),
        Ok(Mode::Server(options)) => run_server(&options, for_guest, &mut log),
        // Only `--help` is left. A closed standard output, as after `| head`, is no error.
        Ok(_) => writeln!(io::stdout(), "{USAGE}").or(Ok(())),
        Err(error) => Err(ConfigError(format!("{error}; {USAGE}")).into()),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            lines.write(&format!("guard: {error}"));
            ExitCode::from(error.exit_code())
        }
    }
}
