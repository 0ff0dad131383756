//! Plays the guard of a hostile guest. Each forbidden action must work without the wall, and fail
//! inside it: with all its layers, and with the filter alone. Root repeats this as a user.

use std::fs::{self, File};
use std::net::TcpListener;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixListener;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::Command;

use guard::launch::Launch;
use guard::process::{Process, exit_with_parent};
use guard::server::{Role, Server};
use guard::settings::Settings;
use nix::libc;
use nix::sys::signal::Signal;
use nix::unistd::{geteuid, getppid};
use serde_json::json;
use shared_registers::cluster::Wall;
use shared_registers::ids::ServerId;
use testing::processes::{Folder, path, until};

use crate::forbidden::{INHERITED, LAST, OPTIONAL, VARIABLE, names};

const THIS: &str = "/proc/self/exe";
const USER: u32 = 54321;

pub(crate) fn run() {
    let others = Vec::from_iter(names().filter(|name| !LAST.contains(name)));
    let runs = [&others[..], &LAST[..1], &LAST[1..]];
    let worked = |layers| -> Vec<&str> {
        let said = runs.map(|actions| attempt(actions, layers)).concat();
        let answer = |name| said.lines().find_map(|line| line.strip_prefix(&format!("{name}: ")));
        // The filter kills for a 32-bit call, and so does a kernel without them.
        assert!(names().all(|name| answer(name).is_some() || name == LAST[1]), "{said}");
        names().filter(|name| answer(name) == Some("worked")).collect()
    };
    let without = worked(None);
    for name in names().filter(|name| !without.contains(name)) {
        assert!(OPTIONAL.iter().any(|word| name.contains(word)), "without a wall, `{name}` fails");
        println!("this kernel lets nobody {name}");
    }
    assert_eq!(worked(Some(true)), [""; 0], "these work inside the wall");
    assert_eq!(worked(Some(false)), [""; 0], "these work with the filter alone");
    let (user, all) = (geteuid(), names().count());
    println!("user {user}: {} of {all} actions work without the wall, 0 inside it", without.len());
    if user.is_root() {
        assert!(Command::new(THIS).arg("check").uid(USER).gid(USER).status().unwrap().success());
    }
}

/// Returns the guest's log. `layers` says whether the wall has all of them, if there is a wall.
fn attempt(actions: &[&str], layers: Option<bool>) -> String {
    let (folder, me) = (Folder::made(1, 1, |it| it.limits.ring_bytes = 16 << 20), ServerId(0));
    let (paths, cluster) = (folder.paths(), folder.description());
    fs::create_dir_all(paths.registers(me)).unwrap();
    for file in [paths.read_file(me), paths.write_file(me)] {
        fs::write(file, [0; 1 << 16]).unwrap();
    }
    fs::create_dir_all(paths.snapshots(me)).unwrap();
    let _other_guest = TcpListener::bind(cluster.servers[1].payload).unwrap();
    let inet = TcpListener::bind("127.0.0.1:0").unwrap();
    let unix = folder.beside().join("socket");
    let _unix = UnixListener::bind(&unix).unwrap();
    let (_master, terminal) = terminal();
    let mut victim = Command::new(THIS);
    let mut victim =
        Process::spawn(victim.arg("victim").stdout(std::process::Stdio::piped())).unwrap();
    std::io::read_to_string(victim.take_stdout().unwrap()).unwrap();
    let orders = json!({
        "actions": actions, "all layers": layers, "victim": victim.pid(), "terminal": terminal,
        "inet": inet.local_addr().unwrap(), "unix": unix,
    });
    fs::write(folder.dir.join("deed"), format!("forbidden {orders}")).unwrap();

    let log = folder.beside().join("log");
    let output = File::options().create(true).append(true).open(&log).unwrap();
    // SAFETY: nothing else in this process uses that number, and no other thread reads variables.
    unsafe {
        assert_eq!(libc::dup2(output.as_raw_fd(), INHERITED), INHERITED);
        std::env::set_var(VARIABLE, "1");
    }
    let command = [THIS, path(&folder.dir), "0"].map(Into::into).into();
    let mut guest = Launch::new(command, [output.try_clone().unwrap().into(), output.into()]);
    let mut settings = Settings::default();
    settings.wall = Some(if layers.is_some() { Wall::Sandbox } else { Wall::None });
    (settings.memory, settings.disk) = (Some(1 << 30), Some(1 << 30));
    guest.sandbox = settings.sandbox(&paths, &cluster, me);
    let mut server = Server::new((&paths, &cluster, me), None, guest, None).unwrap();
    server.start(Role::GuestReplica, &mut |_, line| println!("{line}")).unwrap();
    let mut exit = None;
    until("the guest ends", || {
        exit = server.last_exits().pop();
        exit.is_some()
    });
    let (status, said) = (exit.unwrap().status, fs::read_to_string(log).unwrap());
    let is_fatal = actions == &LAST[1..] && status.signal().is_some();
    assert!(status.success() || is_fatal, "{status}: {said}");
    said
}

/// A new terminal and its path.
fn terminal() -> (File, String) {
    let master = File::options().read(true).write(true).open("/dev/ptmx").unwrap();
    let mut number: libc::c_uint = 0;
    // SAFETY: the descriptor is open, and this request writes one such number.
    let done = unsafe {
        [
            libc::unlockpt(master.as_raw_fd()),
            libc::ioctl(master.as_raw_fd(), libc::TIOCGPTN, &mut number),
        ]
    };
    assert_eq!(done, [0, 0]);
    (master, format!("/dev/pts/{number}"))
}

/// A process for the guest to aim at. It closes its output when it is ready.
pub(crate) fn be_victim() {
    exit_with_parent(getppid().as_raw(), Signal::SIGKILL).unwrap();
    // SAFETY: a plain system call. Without it, some kernels let only a parent trace.
    unsafe { libc::prctl(libc::PR_SET_PTRACER, libc::PR_SET_PTRACER_ANY) };
    nix::unistd::close(1).unwrap();
    loop {
        std::thread::park();
    }
}
