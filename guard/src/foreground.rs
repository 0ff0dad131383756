//! The guard's main loop: runs one server, or only its guest, until SIGTERM or SIGINT.
//!
//! A server has a trusted *host agent*, and a *guest* that an attacker may control, which runs
//! behind a *wall*: a sandbox or a virtual machine. A server whose wall cannot be set up does not
//! start. Until the server is ready, a process that exits with a code stops it, so that the
//! operator sees a wrong configuration at once. Afterwards every exit leads to a restart, or an
//! attacker could stop the host agent by crashing the guest.
//!
//! A cluster changes its members or its program by moving to a new *generation* of files. The guard
//! keeps its processes stopped during that switch, and then reads the configuration anew.
//!
//! `docs/internals/protocol` has the rules that labels such as G5 name, and a glossary.

use std::ffi::OsString;
use std::os::fd::{AsFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::{env, io, thread};

use shared_registers::cluster::{Cluster, ConfigError, Paths, ServerSettings, Wall};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::error::{CANNOT_RUN, GuardError};
use crate::launch::Launch;
use crate::limits::{GUEST_STOP, HOST_STOP, POLL_INTERVAL};
use crate::machine::{INSTALLED_IMAGE, Machine, check_kvm};
use crate::process::terminate;
use crate::program_note::{self, ProgramCheck};
use crate::sandbox::{Sandbox, check_kernel};
use crate::server::{Exit, Role, Server};
use crate::settings::{Settings, only_server};
use crate::{Level, Log, Options};

/// The file name of the script that runs a guest in a virtual machine.
const MACHINE_SCRIPT: &str = "run-guest";

/// Guards a guest until SIGTERM or SIGINT. The guest's standard error goes to `stderr`.
///
/// Call this on the main thread. The program must run [`become_command`](crate::become_command) when it
/// is started with `guarded --guard PID -- COMMAND`.
pub fn run(options: &Options, stderr: OwnedFd, log: &mut Log<'_>) -> Result<(), GuardError> {
    let paths = Paths::new(&options.dir);
    let cluster = Cluster::load(&paths)?;
    let (me, _) = cluster.server(options.id)?;
    let guest = Launch::new(options.command.clone(), [share(io::stdout())?, stderr]);
    let mut server = Server::new((&paths, &cluster, me), None, guest, options.rejuvenate)?;
    check_wall(options, &paths)?;
    let mut has_run = false;
    serve(&mut server, &mut Stop::new(None)?, log, |_, exits| {
        // Code 127 means that the command could not be run, but only at the first exit. Later, the
        // command is known to work, and a compromised guest could use that code to stop its guard.
        let never_ran = |exit: &Exit| exit.status.code() == Some(CANNOT_RUN.into());
        if !has_run && exits.iter().any(never_ran) {
            return Err(GuardError::NeverRan { program: options.command[0].display().to_string() });
        }
        has_run |= !exits.is_empty();
        Ok(())
    })?;
    log(Level::Info, &format!("guest {me} stopped"));
    Ok(())
}

/// Fails unless the guard's command has a wall, or the operator has done without one (W8). This
/// guard puts no wall around its command.
fn check_wall(options: &Options, paths: &Paths) -> Result<(), ConfigError> {
    let program = Path::new(&options.command[0]);
    if options.no_sandbox
        || program.ends_with(MACHINE_SCRIPT)
        || ServerSettings::load(paths)?.wall == Some(Wall::None)
    {
        return Ok(());
    }
    Err(ConfigError(format!(
        "{} is not vm/{MACHINE_SCRIPT}, so the guest may have no wall, and could read its host's \
         keys; use `difato server run`, or give --no-sandbox to run that command as it is",
        program.display()
    )))
}

/// The options of `difato server run`.
#[derive(Default)]
#[non_exhaustive]
pub struct ServerOptions {
    /// The server's folder.
    pub dir: PathBuf,
    /// The server, if the folder has the keys of several.
    pub id: Option<u16>,
    /// The program of a user's application, in place of the built-in guest. It is ignored if the
    /// cluster names its program.
    pub guest: Option<PathBuf>,
    /// Whether the guest may run another program than the server's data was made with (J11).
    pub replay: bool,
    /// What replaces the settings in `server.toml`.
    pub settings: Settings,
}

/// Runs a whole server until SIGTERM or SIGINT. `programs` are the commands of the host agent and
/// the built-in guest, without `--dir` and `--id`. All output goes to `stderr`.
///
/// Call this on the main thread. The program must run [`become_command`](crate::become_command)
/// when it is started with `guarded --guard PID --tie TIE -- COMMAND`.
pub fn run_server(
    options: &ServerOptions,
    programs: [Vec<OsString>; 2],
    stderr: OwnedFd,
    log: &mut Log<'_>,
) -> Result<(), GuardError> {
    let marker = switching(&Paths::new(&options.dir));
    let mut stop = Stop::new(Some(marker.clone()))?;
    while !stop.has_signal() {
        if marker.exists() {
            log(Level::Info, "waiting for `difato server switch`; run it again if it has ended");
        } else {
            run_generation(options, &programs, &stderr, &mut stop, log)?;
        }
        while marker.exists() && !stop.has_signal() {
            thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}

/// The path of the marker that exists while a server's files are being replaced by those of the
/// next generation (G5). Meanwhile, [`run_server`] keeps its processes stopped.
pub fn switching(paths: &Paths) -> PathBuf {
    paths.dir().join("switching")
}

/// Reads the configuration, sets up the wall, and runs the server until a signal or a switch.
fn run_generation(
    options: &ServerOptions,
    programs: &[Vec<OsString>; 2],
    stderr: &OwnedFd,
    stop: &mut Stop,
    log: &mut Log<'_>,
) -> Result<(), GuardError> {
    let paths = Paths::new(&options.dir);
    let cluster = Cluster::load(&paths)?;
    let settings = options.settings.or_file(&paths)?;
    let me =
        options.id.map_or_else(|| only_server(&paths, &cluster), |id| Ok(cluster.server(id)?.0))?;
    // With `./` in front, a folder whose name begins with `-` does not look like a flag.
    let dir = Path::new(".").join(&options.dir).into_os_string();
    let id = me.to_string();
    let flags = ["--dir".into(), dir.clone(), "--id".into(), id.clone().into()];
    let [host, built_in] = programs.each_ref().map(|program| [&program[..], &flags].concat());
    let own = own_program(options, &cluster, log)?;
    let mut check = ProgramCheck::new(&paths, &cluster, me, own.as_deref());
    let guest = own.map_or(built_in, |own| vec![own.into(), dir, id.into()]);
    let output = || Ok::<_, GuardError>([share(stderr)?, share(stderr)?]);
    let host = Launch::new(host, output()?);
    let mut guest = Launch::new(guest, output()?);
    guest.check = Some(check.clone());
    let label = |sandbox| Sandbox { label: format!("guest {me}: "), ..sandbox };
    guest.sandbox = settings.sandbox(&paths, &cluster, me).map(label);
    let mut wall = "without a wall";
    let advice = |why| format!("{why}; give --no-sandbox to run this server without protection");
    if guest.sandbox.is_some() {
        check_kernel().map_err(advice).map_err(ConfigError)?;
        wall = "in the sandbox";
    }
    let mut server = Server::new((&paths, &cluster, me), Some(host), guest, settings.rejuvenate)?;
    if settings.wall == Some(Wall::Vm) {
        server.set_machine(Some(Machine::find(&paths, Path::new(INSTALLED_IMAGE))?));
        check_kvm()?;
        wall = "in a virtual machine";
    }
    if options.replay {
        program_note::forget(&paths, me)?;
    }
    // Each start of the guest repeats this, but then the host agent would have run for nothing.
    check.run()?;
    let mut is_ready = false;
    serve(&mut server, stop, log, |(server, log), exits| {
        // An exit code before the server is ready means that it cannot start. Later exits may be an
        // attacker's doing, and never stop the other process.
        if let Some(exit) = exits.iter().find(|exit| !is_ready && exit.status.code().is_some()) {
            let why = format!("its {} has ended; see the error above", exit.role);
            return Err(match exit.status.code() {
                // Code 1 is a failure of the system. The guard's own exit code keeps that apart
                // from a wrong configuration.
                Some(1) => GuardError::system("start the server")(io::Error::other(why)),
                _ => ConfigError(format!("cannot start the server: {why}")).into(),
            });
        }
        if !is_ready && server.has_started() {
            is_ready = true;
            let line = format!("server {me} is ready; its guest runs {wall}");
            log(Level::Info, &line);
            notify_systemd(&line).map_err(GuardError::system("notify systemd"))?;
        }
        Ok(())
    })?;
    log(Level::Info, &format!("server {me} stopped"));
    Ok(())
}

/// The user's program that the guest runs, or `None` for the built-in one. A program that the
/// cluster names comes before `--guest`, because all servers must run the same (J2).
fn own_program(
    options: &ServerOptions,
    cluster: &Cluster,
    log: &mut Log<'_>,
) -> Result<Option<PathBuf>, ConfigError> {
    let Some(digest) = cluster.program() else { return Ok(options.guest.as_deref().map(find)) };
    // A flag that is left over from before the cluster named its program must not stop the server.
    if options.guest.is_some() {
        log(Level::Warn, "--guest is ignored, because cluster.toml names the program; remove it");
    }
    let path = Paths::new(&options.dir).program(digest);
    if !path.is_file() {
        let why = format!("cluster.toml names a program, but there is no {}", path.display());
        return Err(ConfigError(format!("{why}; copy it from programs/ in the operator's folder")));
    }
    Ok(Some(path))
}

/// Looks a name without a slash up in `PATH`, so that the guard checks the file that it runs.
fn find(program: &Path) -> PathBuf {
    let search = env::var_os("PATH").filter(|_| program.parent() == Some(Path::new("")));
    let mut places = search.iter().flat_map(env::split_paths).map(|dir| dir.join(program));
    places.find(|path| path.is_file()).unwrap_or_else(|| Path::new(".").join(program))
}

fn share(output: impl AsFd) -> Result<OwnedFd, GuardError> {
    output.as_fd().try_clone_to_owned().map_err(GuardError::system("share the output"))
}

/// The reasons to stop a server's processes.
struct Stop {
    signals: Signals,
    /// Remembers a signal, because `signals` reports each one only once.
    has_signal: bool,
    /// The path that [`switching`] returns. `None` for a guard that runs only a guest.
    marker: Option<PathBuf>,
}

impl Stop {
    fn new(marker: Option<PathBuf>) -> Result<Stop, GuardError> {
        let signals = Signals::new([SIGTERM, SIGINT]).map_err(GuardError::system("catch signals"));
        Ok(Stop { signals: signals?, has_signal: false, marker })
    }

    fn has_signal(&mut self) -> bool {
        self.has_signal |= self.signals.pending().next().is_some();
        self.has_signal
    }
}

/// Starts the server, and stops it after a signal or an error, or for a switch. `check` is called
/// in each round with the new exits, and its error stops the server.
fn serve(
    server: &mut Server,
    stop: &mut Stop,
    log: &mut Log<'_>,
    mut check: impl FnMut((&mut Server, &mut Log<'_>), &[Exit]) -> Result<(), GuardError>,
) -> Result<(), GuardError> {
    let mut supervise = || {
        server.start(Role::HostAgent, log)?;
        server.start(Role::GuestReplica, log)?;
        while !stop.has_signal() && !stop.marker.as_deref().is_some_and(Path::exists) {
            let exits = server.exits(log);
            check((server, log), &exits)?;
            for Exit { role, status, lived, pause, .. } in exits {
                let who = if role == Role::HostAgent { "host agent" } else { "guest" };
                let me = server.id();
                let lived = lived.as_millis();
                let pause = pause.as_millis();
                let what = format!("{who} {me} ended by itself after {lived} ms ({status})");
                log(Level::Warn, &format!("{what}; restarting it in {pause} ms"));
            }
            server.supervise(log);
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    };
    let ended = supervise();
    // A guest that runs is the last process. It stops first, and gets little time. The host agent
    // then gets long enough to sync its files.
    terminate(server.processes().last().into_iter().collect(), GUEST_STOP);
    server.kill(Role::GuestReplica);
    terminate(server.processes().collect(), HOST_STOP);
    ended
}

/// Sends `READY=1` and a line for `systemctl status`, if systemd waits for it.
pub fn notify_systemd(line: &str) -> io::Result<()> {
    let Some(socket) = env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let address = match socket.as_bytes().strip_prefix(b"@") {
        // systemd writes a name in the abstract namespace with a leading `@`.
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let message = format!("READY=1\nSTATUS={line}");
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address).map(drop)
}
