//! The entry point of `guest-replica`, of `difato guest-replica`, and of programs with their own
//! application. Takes the arguments and runs a guest, as an ordinary process or as the init of a
//! virtual machine. Errors come with an exit code.

use std::io::{self, Write};
use std::process::ExitCode;

use lexopt::{Arg, Parser, ValueExt};
use protocol::application::Application;

use crate::machine::boot::{VmError, power_off};
use crate::networked_vm;
use crate::sandbox::{self, Step};
use crate::{GuestError, Options, VERSION, boxed, log, named};

/// Why the program ends.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    /// The guest has ended.
    #[error(transparent)]
    Guest(#[from] GuestError),
    /// The virtual machine cannot become a guest.
    #[error(transparent)]
    Machine(#[from] VmError),
}

impl ProgramError {
    /// Returns 2 for invalid usage or configuration, and 1 for a failure at run time.
    pub fn exit_code(&self) -> u8 {
        use GuestError::{Damaged, StoreThread, System};
        match self {
            Self::Guest(Damaged { .. } | StoreThread { .. } | System { .. }) => 1,
            Self::Guest(_) | Self::Machine(VmError::NotInit) => 2,
            Self::Machine(_) => 1,
        }
    }
}

/// Runs a guest until SIGTERM or SIGINT. Without options, this process must be the init of a
/// virtual machine. The host then supplies the configuration, and the machine powers off when the
/// guest stops.
pub fn run(options: Option<Options>) -> Result<(), ProgramError> {
    run_guest(options, Box::new(crate::run))
}

/// The whole `main` of a program that replicates your own application. It reads the arguments,
/// starts the log, and calls [`run_with`](crate::run_with).
///
/// The program then works with `difato cluster up DIR --guest PROGRAM --no-sandbox`, as `PROGRAM
/// --dir DIR --id I` beside a host agent, and in an image from `vm/build-image --binary PROGRAM`.
pub fn launch<A: Application + 'static>(application: impl FnMut() -> A + 'static) -> ExitCode {
    run_command_line(&own_name(), false, |_| Box::new(|it| crate::run_with(it, application)))
}

/// Like [`launch`], for an application that can live in the sandbox (W7). A cluster can name only
/// such a program: see `difato cluster init --guest PROGRAM`.
///
/// In the sandbox, the program has memory, the clock and the log. It cannot open files or sockets,
/// start threads, or run generated code. Started by hand, it has no such limits.
pub fn launch_sandboxed<A: Application + 'static>(
    application: impl FnMut() -> A + 'static,
) -> ExitCode {
    // Nothing reads the signature at run time, so the linker would drop it otherwise.
    std::hint::black_box(named::SIGNATURE);
    if named::trial::enter() {
        named::trial::serve(boxed(application));
    }
    run_command_line(&own_name(), true, |step| {
        Box::new(move |options| sandbox::run_with(options, step, application))
    })
}

/// Like [`launch_sandboxed`], with the application that `cluster.toml` names.
pub fn launch_built_in() -> ExitCode {
    run_command_line("guest-replica", true, |step| Box::new(move |it| sandbox::run(it, step)))
}

fn own_name() -> String {
    let parser = Parser::from_env();
    parser.bin_name().and_then(|path| path.rsplit('/').next()).unwrap_or("guest").to_owned()
}

/// Runs a guest with one application until it is stopped.
type Runner = Box<dyn FnOnce(Options) -> Result<(), GuestError>>;

enum Mode {
    /// See [`run`].
    Guest(Option<Options>, Option<Step>),
    Help,
    Version,
}

fn parse(mut args: Parser, can_lock: bool) -> Result<Mode, lexopt::Error> {
    // `vm/run-guest` passes this `difato` subcommand to every init.
    args.raw_args()?.next_if(|word| word == "guest-replica");
    let (mut dir, mut id, mut vm, mut step) = (None, None, false, None);
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("dir") => dir = Some(args.value()?.into()),
            Arg::Long("id") => id = Some(args.value()?.parse()?),
            // `cluster up --guest` passes DIR and I without flags.
            Arg::Value(word) if dir.is_none() => dir = Some(word.into()),
            Arg::Value(word) if id.is_none() => id = Some(word.parse()?),
            Arg::Long("sandbox") if can_lock => step = Some(args.value()?.parse()?),
            Arg::Long("vm") => vm = true,
            Arg::Long("help") | Arg::Short('h') => return Ok(Mode::Help),
            Arg::Long("version") | Arg::Short('V') => return Ok(Mode::Version),
            other => return Err(other.unexpected()),
        }
    }
    match (dir, id, vm) {
        (Some(dir), Some(id), false) => Ok(Mode::Guest(Some(Options { dir, id }), step)),
        (None, None, true) => Ok(Mode::Guest(None, None)),
        (.., true) => Err("--vm cannot be combined with --dir or --id".into()),
        (None, ..) => Err("--dir is missing".into()),
        (_, None, _) => Err("--id is missing".into()),
    }
}

fn run_command_line(
    name: &str,
    can_lock: bool,
    runner: impl FnOnce(Option<Step>) -> Runner,
) -> ExitCode {
    let usage = format!(
        "usage: {name} --dir DIR --id I   (DIR holds cluster.toml, I is a server id), or {name} \
         --vm as the init of a virtual machine"
    );
    let fail = |code: u8, why: String| {
        log::line(&format!("{name}: {why}"));
        ExitCode::from(code)
    };
    let print = |text: &str| {
        // Standard output may be closed.
        let _ = writeln!(io::stdout(), "{text}");
        ExitCode::SUCCESS
    };
    let (options, step) = match parse(Parser::from_env(), can_lock) {
        Ok(Mode::Guest(options, step)) => (options, step),
        Ok(Mode::Help) => return print(&usage),
        Ok(Mode::Version) => return print(&format!("guest-replica {VERSION}")),
        Err(error) => return fail(2, format!("{error}; {usage}")),
    };
    // An application may have set up its own log.
    if !tracing::dispatcher::has_been_set()
        && let Err(error) = log::start()
    {
        return fail(2, error.to_string());
    }
    match run_guest(options, runner(step)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(error.exit_code(), error.to_string()),
    }
}

fn run_guest(options: Option<Options>, runner: Runner) -> Result<(), ProgramError> {
    let Some(options) = options else { return run_machine(runner) };
    log::never_wait();
    Ok(runner(options)?)
}

/// Runs as init. An init cannot exit, so this logs any error to the console and powers off.
fn run_machine(runner: Runner) -> Result<(), ProgramError> {
    let ended = match networked_vm::boot() {
        // The guest needs /proc, which `boot` mounts.
        Ok(options) => run_guest(Some(options), runner),
        Err(error @ VmError::NotInit) => return Err(error.into()),
        Err(error) => Err(error.into()),
    };
    if let Err(error) = &ended {
        tracing::error!("this guest is shutting down: {error}");
    }
    power_off();
    ended
}
