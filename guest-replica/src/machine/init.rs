//! The guest as the only process of a machine. It runs as in the sandbox, with the machine's
//! devices in place of a guard, and its exit code goes to the relay (X5).

use std::fs::File;
use std::io::{self, ErrorKind, Seek, SeekFrom};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;
use std::{env, thread};

use guard::machine::{FOLDER, INIT_VARIABLE};
use guard::opener::{Opened, Request};
use guard::sandbox::REPLACE_ME;
use nix::sys::termios::{OutputFlags, SetArg, tcdrain, tcgetattr, tcsetattr};
use relay::Inside;
use shared_registers::cluster::Paths;
use shared_registers::ids::ServerId;

use crate::built_in::first_settings::read_copy;
use crate::error::GuestError;
use crate::guest::{self, Resources};
use crate::machine::boot::{boot_without_network, power_off};
use crate::program::ProgramError;
use crate::setup::{Setup, raise_open_files};
use crate::supply::Supply;
use crate::{Factory, Options, signals};

/// How long a machine that has sent its exit code waits to be killed.
const LAST_WAIT: Duration = Duration::from_secs(10);

/// Whether this process is the guest in a machine that a guard has started.
pub fn is_init() -> bool {
    std::process::id() == 1 && env::var_os(INIT_VARIABLE).is_some()
}

/// What a machine has for its guest.
pub(crate) struct Devices {
    pub(crate) relay: Rc<Inside>,
    pub(crate) is_emulated: bool,
    me: ServerId,
    memory: u64,
    ceiling: u64,
    tick_ms: u64,
}

impl Devices {
    fn boot(me: ServerId) -> Result<Devices, ProgramError> {
        let port = boot_without_network(me)?;
        // A connection has two sockets here, and the guest may still hold closed ones.
        raise_open_files(4 * relay::limits::PLACES as u64);
        let relay = File::options().read(true).write(true).open(port).and_then(Inside::start);
        let relay = Rc::new(relay.map_err(GuestError::system("reach the relay"))?);
        let given = env::var(INIT_VARIABLE).unwrap_or_default();
        let number = |at| given.split(',').nth(at).and_then(|it| it.parse().ok()).unwrap_or(0);
        Ok(Devices {
            relay,
            me,
            memory: number(0),
            ceiling: number(3),
            tick_ms: number(1),
            is_emulated: number(2) > 0,
        })
    }

    /// Answers as a guard would.
    pub(crate) fn open(&self, request: Request) -> io::Result<Opened> {
        let (paths, me) = (Paths::new(FOLDER), self.me);
        let file = |path: PathBuf, is_written| {
            let mut file = File::options().read(true).write(is_written).open(path)?;
            let size = match request {
                Request::Memory => self.memory,
                Request::Disk => file.seek(SeekFrom::End(0))?,
                _ => file.metadata()?.len(),
            };
            Ok(Opened { fd: Some(file.into()), size, ..Opened::default() })
        };
        match request {
            Request::Configuration => file(paths.cluster_toml(), false),
            Request::Keys => file(paths.guest_keys(me), false),
            Request::ReadFile => file(paths.read_file(me), false),
            Request::WriteFile => file(paths.write_file(me), true),
            Request::Disk => file(paths.snapshots(me), true),
            Request::Memory => file("/proc/self/status".into(), false),
            Request::Tick => Ok(Opened { size: self.tick_ms, ..Opened::default() }),
            Request::Ceiling => Ok(Opened { size: self.ceiling, ..Opened::default() }),
            Request::Link(to) => {
                Ok(Opened { fd: Some(self.relay.dial(to.0)?), ..Opened::default() })
            }
            _ => Err(ErrorKind::Unsupported.into()),
        }
    }
}

/// Runs the guest, and powers off.
pub(crate) fn run(
    options: &Options,
    application: impl FnOnce(&Setup) -> Result<Factory, GuestError>,
) {
    // The console would put a carriage return into each line of the log.
    if let Ok(mut console) = tcgetattr(io::stderr()) {
        console.output_flags.remove(OutputFlags::OPOST);
        let _ = tcsetattr(io::stderr(), SetArg::TCSANOW, &console);
    }
    let devices = Devices::boot(ServerId(options.id)).map(Rc::new);
    if let Ok(devices) = devices.inspect_err(|error| tracing::error!("{error}")) {
        let code = serve(options, &devices, application).unwrap_or_else(|error| {
            tracing::error!("{error}");
            ProgramError::from(error).exit_code()
        });
        let _ = (tcdrain(io::stderr()), devices.relay.exit(code));
        thread::sleep(LAST_WAIT);
    }
    let _ = tcdrain(io::stderr());
    power_off();
}

fn serve(
    options: &Options,
    devices: &Rc<Devices>,
    application: impl FnOnce(&Setup) -> Result<Factory, GuestError>,
) -> Result<u8, GuestError> {
    crate::log::never_wait();
    let first_settings = read_copy(FOLDER.as_ref());
    let supply = Supply::Machine(devices.clone());
    let setup = Setup::from_supply(options, supply, first_settings)?;
    let again = guest::run_locked(&setup, application(&setup)?, signals()?, Resources::new()?)?;
    Ok(if again { REPLACE_ME } else { 0 })
}
