//! The guest process of a DifATo server.
//!
//! Programs use `client::application`. All modules here but [`program`] are internal.
//!
//! A guest runs behind a wall on its host. Up to `f` guests may be compromised and behave
//! arbitrarily. A guest rebuilds all its state from registers and snapshots (P6).
//!
//! The pure core, `protocol::guest`, makes all decisions. This crate passes messages and records to
//! the core and executes its actions. One thread does everything except waiting for the disk,
//! because waking another thread would cost more than the work itself.
//!
//! ```text
//!   payload network                                              registers
//!   clients   -requests->  connections  --+                 +--  records, drop notices, hints
//!   guests   --forwards->                 +-->  the core  <-+
//!   clients   <-replies--                 +--            --+-->  frames, then the doorbell
//!   listeners <-deliveries- subscriptions |                 +-->  snapshots, to the local store
//!   guests   <-forwards--  peers        --+
//! ```
//!
//! The payload network is hostile, and other guests and clients may be too. All their input is
//! authenticated, decoded in one place, bounded by a constant in `limits`, and counted when it is
//! dropped. The host is trusted, but it may stop and restart at any time.
//!
//! | module | job |
//! |---|---|
//! | `guest` | waiting at startup, the event loop and its log |
//! | `setup` | cluster, keys, address |
//! | `built_in` | the applications that `cluster.toml` can name |
//! | `named` | a user's program that `cluster.toml` names: its digest, and its trial |
//! | `store` | local snapshots, and which application owns them |
//! | `registers` | the mapped files and the doorbell, across restarts of the host agent |
//! | `bell` | the connection to the host agent's doorbell |
//! | `connections` | incoming connections: limits, inboxes, routing of replies |
//! | `peers` | outgoing links to other guests, for forwards and snapshot queries |
//! | `supply` | gets files and sockets, by itself or from the guard |
//! | `rate` | rate limits |
//! | `net` | sockets and epoll |
//! | `crashes` | finds the request that crashes a guest |
//! | `backup_notice` | what the status says about the host's backups |
//! | `trace` | timestamps for latency measurements |
//! | `faulty` | fault injection, only in builds for figures and tests |
//! | [`program`] | the entry point of the program `guest-replica` |
//! | `log` | logging to standard error |
//! | `sandbox` | the guest as a locked process |
//! | `decoder` | a locked process that decodes what a guest has written |
//! | `machine` | the guest behind the wall `vm`, and its relay |
//! | `vm` | the public names for booting a virtual machine |
//! | `networked_vm` | boots a machine of the scripts in `vm/`, which has a network device |
//! | `sizing` | the machine that a capacity or a retention needs |
//! | `limits` | every bound |

#![forbid(unsafe_code)]

use std::os::fd::AsFd;
use std::path::PathBuf;

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use protocol::application::Application;
use shared_registers::words::explain_bus_errors;

pub mod backup_notice;
mod bell;
mod built_in;
mod clients;
mod connections;
mod crashes;
pub mod decoder;
mod error;
#[cfg(feature = "faulty-guest")]
mod faulty;
mod guest;
pub mod in_force;
mod keys;
mod limits;
pub mod log;
pub mod machine;
pub mod named;
mod net;
mod networked_vm;
mod peers;
pub mod program;
mod rate;
mod registers;
pub mod release;
pub mod sandbox;
mod setup;
pub mod sizing;
mod store;
mod supply;
mod trace;
pub mod vm;

pub use crashes::Crash;
pub use crashes::{CrashNote, Trigger};
pub use error::GuestError;
pub use guest::INVALID_PROPOSAL;
pub use limits::{CONNECTIONS_PER_CLIENT, MAX_UNPROVEN, SLOW_WRITE_MS};
pub use setup::{raise_open_files, replica_config};
pub use store::fuzzing;
pub use store::offline;

use setup::Setup;

/// Whether this build's guest misbehaves on purpose (the feature `faulty-guest`). Never deploy such
/// a build.
pub(crate) const FAULTY_GUEST: bool = cfg!(feature = "faulty-guest");

macro_rules! faulty_version {
    () => {
        "faulty guest: for tests"
    };
}

/// The label that a faulty build adds to `--version`.
pub const FAULTY_VERSION: &str = faulty_version!();

/// The version that `--version` prints. It is labelled in a faulty build, to prevent mix-ups.
pub const VERSION: &str = if FAULTY_GUEST {
    concat!(release::version!(), " (", faulty_version!(), ")")
} else {
    release::VERSION
};

/// The environment variable that selects the fault of a faulty build. Other builds ignore it. The
/// values are `wrong-batches` (the default), `slow:MS`, `decoy:MS`, `starve:CLIENT`, `silent`,
/// `liar`, `false-results`, `flood` and `nag`.
pub const FAULT_VARIABLE: &str = "DIFATO_FAULT";

/// Ends each message that blames one server on the word of a majority, which may be the liars.
pub const OR_MAJORITY_LIES: &str = "it may also be that most of the other guests were broken into \
    and lie, so first copy away the older backups and the server's files; see \"One server \
    disagrees with the others\" in docs/tasks/theft.md";

/// Which guest this process is.
#[derive(Clone, Debug)]
pub struct Options {
    /// The cluster's folder.
    pub dir: PathBuf,
    /// The server's id: `0..n`.
    pub id: u16,
}

/// Creates the application in its initial state. Called at startup, and whenever the guest starts
/// over from a snapshot.
type Factory = Box<dyn FnMut() -> Box<dyn Application>>;

/// Runs a guest with the application that `cluster.toml` names, until SIGTERM or SIGINT. Blocks
/// both signals in the calling thread; other threads must not take them.
pub fn run(options: Options) -> Result<(), GuestError> {
    let setup = Setup::load(&options.dir, options.id)?;
    built_in::copy_first_settings(&setup);
    let make = built_in::select(&setup)?;
    guest::run(setup, make, signals()?)
}

/// Like [`run`], but with your own application. If `cluster.toml` names a program by its digest,
/// this process must run that file. Any other name there is ignored. Give the application an
/// [`application_name`](Application::application_name), so that no other application can start on
/// its state. A server also refuses another build than the one that its data was made with, until
/// you remove `DIR/registers/I/program`.
///
/// `application` must return an instance that has executed nothing. Pass `Log::default`, for
/// example, or a closure. The guest calls it again when records that it needs were reclaimed and it
/// starts over from a snapshot (section 6).
pub fn run_with<A: Application + 'static>(
    options: Options,
    application: impl FnMut() -> A + 'static,
) -> Result<(), GuestError> {
    guest::run(own_setup(&options)?, boxed(application), signals()?)
}

/// Like [`run_with`], but runs until `stop` is readable and does not touch signals. Closing the
/// other end of a pipe or socket makes it readable. Use this for a guest that shares its process.
pub fn run_until<A: Application + 'static>(
    options: Options,
    application: impl FnMut() -> A + 'static,
    stop: impl AsFd,
) -> Result<(), GuestError> {
    guest::run(own_setup(&options)?, boxed(application), stop)
}

/// The settings of a guest that runs a user's application, if the cluster allows this program.
fn own_setup(options: &Options) -> Result<Setup, GuestError> {
    let setup = Setup::load(&options.dir, options.id)?;
    named::check_own_file(&setup)?;
    Ok(setup)
}

fn boxed<A: Application + 'static>(mut make: impl FnMut() -> A + 'static) -> Factory {
    Box::new(move || Box::new(make()))
}

/// Returns a descriptor that becomes readable on SIGTERM or SIGINT.
fn signals() -> Result<SignalFd, GuestError> {
    explain_bus_errors().map_err(GuestError::system("handle SIGBUS"))?;
    let failed = |error: nix::errno::Errno| GuestError::system("wait for signals")(error.into());
    let mut set = SigSet::empty();
    set.add(Signal::SIGTERM);
    set.add(Signal::SIGINT);
    set.thread_block().map_err(failed)?;
    SignalFd::with_flags(&set, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC).map_err(failed)
}
