//! Runs one guest in the sandbox, and ends as that guest does. Only a stale guest is replaced.

use std::io;
use std::os::fd::AsFd;
use std::process::ExitCode;
use std::time::Duration;

use guard::launch::Launch;
use guard::process::terminate;
use guard::server::{Role, Server};
use guard::settings::Settings;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use shared_registers::cluster::{Cluster, Paths, Wall};
use shared_registers::ids::ServerId;

pub(crate) fn run(program: &str, dir: &str, id: u16) -> ExitCode {
    nix::sys::prctl::set_pdeathsig(Signal::SIGKILL).unwrap();
    let stop = SigSet::from(Signal::SIGTERM);
    stop.thread_block().unwrap();
    let stop = SignalFd::with_flags(&stop, SfdFlags::SFD_NONBLOCK).unwrap();
    let (paths, me) = (Paths::new(dir), ServerId(id));
    let cluster = Cluster::load(&paths).unwrap();
    let command = [program, "--dir", dir, "--id", &id.to_string()].map(Into::into).into();
    let output = [(); 2].map(|()| io::stderr().as_fd().try_clone_to_owned().unwrap());
    let (mut guest, mut settings) = (Launch::new(command, output), Settings::default());
    settings.wall = Some(Wall::Sandbox);
    guest.sandbox = settings.sandbox(&paths, &cluster, me);
    let mut server = Server::new((&paths, &cluster, me), None, guest, None).unwrap();
    let mut log = |_, line: &str| eprintln!("{line}");
    server.start(Role::GuestReplica, &mut log).unwrap();
    while stop.read_signal().unwrap().is_none() {
        if let Some(exit) = server.exits(&mut log).pop() {
            return ExitCode::from(exit.status.code().unwrap_or(1) as u8);
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    terminate(server.processes().collect(), Duration::from_secs(60));
    ExitCode::from(server.last_exits().pop().and_then(|exit| exit.status.code()).unwrap_or(0) as u8)
}
