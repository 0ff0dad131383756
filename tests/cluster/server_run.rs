//! Tests `difato server run`: it runs one server, restarts what dies, and tells systemd.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use guard::report::running_wall;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use protocol::messages::Status;
use shared_registers::cluster::Wall;
use shared_registers::ids::ServerId;
use testing::processes::clients::{Caller, Traffic, one_order};
use testing::processes::command::{CommandLine, Running, children_of, runs};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, PATIENCE, counter, path, poll, until, until_ok, wall};

use crate::{DIFATO, difato};

pub(crate) fn command(folder: &Folder, id: u16, flags: &[&str]) -> CommandLine {
    let (id, parent) = (id.to_string(), std::process::id().to_string());
    difato(["server", "run", "--dir", path(&folder.dir), "--id", &id, "--supervised-by", &parent])
        .args(flags.iter().copied())
}

#[track_caller]
pub(crate) fn await_line(server: &mut Running, words: &str) {
    until(&format!("the server says {words:?}"), || {
        let (has_ended, said) = (server.has_ended(), server.stderr());
        assert!(!has_ended || said.contains(words), "{said}");
        said.contains(words)
    });
}

pub(crate) fn start_all(folder: &Folder, flags: &[&str]) -> [Running; 3] {
    let mut servers = [0, 1, 2].map(|id| command(folder, id, flags).spawn());
    servers.iter_mut().for_each(|server| await_line(server, "is ready"));
    servers
}

#[track_caller]
pub(crate) fn stop(server: Running) -> String {
    let children = children_of(server.pid());
    let said = server.stop(Signal::SIGTERM);
    assert!(said.code == Some(0) && children.iter().all(|(pid, _)| !runs(*pid)), "{said}");
    said.stderr
}

/// Waits until the server is active, and its status is `wanted`.
#[track_caller]
pub(crate) fn await_status(folder: &Folder, id: u16, wanted: impl Fn(&Status) -> bool) -> Status {
    until_ok(&format!("server {id} has the wanted status"), || {
        match folder.query_status().swap_remove(id.into()) {
            Ok(said) if said.host_up && said.catching_up.is_none() && wanted(&said) => Ok(said),
            other => Err(format!("{other:?}")),
        }
    })
}

/// The child whose arguments have this word.
pub(crate) fn child(server: &Running, word: &str) -> i32 {
    let mut found = None;
    until(&format!("a child has {word:?}"), || {
        found = children_of(server.pid()).into_iter().find(|(_, words)| words.contains(word));
        found.is_some()
    });
    found.unwrap().0
}

#[test]
fn a_server_restarts_what_dies_and_keeps_the_order() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    let mut servers = start_all(&folder, &[]);
    let mut traffic = Traffic::start_large(&folder, 0, 4, 64);
    for (word, who) in [(wall::guest_words(), "guest"), ("host-agent", "host agent")] {
        traffic.await_more(20);
        let victim = child(&servers[1], word);
        kill(Pid::from_raw(victim), Signal::SIGKILL).unwrap();
        await_line(&mut servers[1], &format!("{who} 1 ended by itself"));
        assert_ne!(child(&servers[1], word), victim);
        await_status(&folder, 1, |said| counter(said, "wall") == wall::code());
    }
    let answers = traffic.finish();
    answers.assert_delivered_in(&one_order(&folder, answers.last()));

    let twice = command(&folder, 1, &[]).run();
    assert!(twice.code == Some(2) && twice.stderr.contains("is running already"), "{twice}");
    let chosen = if wall::is_vm() { Wall::Vm } else { Wall::Sandbox };
    assert_eq!(running_wall(&folder.paths(), ServerId(1)), Some(chosen));
    let [zero, mut one, two] = servers;
    let children = children_of(one.pid());
    one.kill();
    until("its processes end with it", || children.iter().all(|(pid, _)| !runs(*pid)));
    assert_eq!(running_wall(&folder.paths(), ServerId(1)), None);
    assert!([zero, two].map(stop).iter().all(|log| !log.contains("ended by itself")));
}

/// The unit runs the small programs. A server is ready before any other runs.
#[test]
fn the_small_guard_finds_its_id_and_tells_systemd() {
    let folder = Builder::new(DIFATO).init();
    let guard = std::path::Path::new(DIFATO).with_file_name("guard");
    for program in ["guard", "host-agent", "guest-replica"] {
        assert!(guard.with_file_name(program).exists(), "run this test with --workspace");
    }
    let run = || CommandLine::new(path(&guard), ["server", "--dir", path(&folder.dir)]);
    let said = run().run();
    assert!(said.code == Some(2) && said.stderr.contains("give --id"), "{said}");
    [0, 1].iter().for_each(|id| fs::remove_file(folder.paths().host_keys(ServerId(*id))).unwrap());
    let socket = folder.beside().join("notify");
    let systemd = UnixDatagram::bind(&socket).unwrap();
    systemd.set_read_timeout(Some(PATIENCE)).unwrap();
    let server = run().env("NOTIFY_SOCKET", &socket).spawn();
    let mut message = [0; 100];
    let len = systemd.recv(&mut message).unwrap_or_else(|_| panic!("{}", server.stderr()));
    assert_eq!(
        &message[..len],
        b"READY=1\nSTATUS=server 2 is ready; its guest runs in the sandbox"
    );
    await_status(&folder, 2, |said| counter(said, "wall") == 1);
    assert!(stop(server).contains("server 2 is ready; its guest runs in the sandbox"));
}

#[test]
fn guests_of_an_idle_cluster_are_replaced_on_the_schedule_of_server_toml() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    let seconds = if wall::is_vm() { 45 } else { 6 };
    let settings = format!("wall = '{}'\nrejuvenate = '{seconds}S'", wall::name());
    fs::write(folder.paths().server_toml(), settings).unwrap();
    let servers = start_all(&folder, &[]);
    let had_turn = |it: &Running| it.stderr().contains("by a clean one: it is its turn");
    let (patience, every) = (Duration::from_secs(15 * seconds), Duration::from_millis(50));
    poll("each has had its turn", patience, every, || servers.iter().all(had_turn).then_some(()));
    assert_eq!(Caller::new(&folder, 0).invoke("the first").order.0, 1);
    assert_eq!(servers[0].stderr().matches("`rejuvenate` should be at least 9m").count(), 1);
}

#[test]
fn bad_settings_and_a_failed_start_are_named() {
    let folder = Builder::new(DIFATO).init();
    let refused = |flags: &[&str], words: &str| {
        let said = command(&folder, 0, flags).run();
        assert!(said.code == Some(2) && said.stderr.contains(words), "{words:?}: {said}");
    };
    for (settings, words) in [
        ("wall = 'moat'", "expected one of `none`, `sandbox`, `vm`"),
        ("memory = 'lots'", "`memory` is wrong: expected a size"),
        ("disk = -1", "`disk` is wrong"),
        ("rejuvenate = 12", "`rejuvenate` is wrong: expected a period"),
        ("wall = 'none'\nrejuvenate = '1s'", "too short for 3 servers"),
    ] {
        fs::write(folder.paths().server_toml(), settings).unwrap();
        refused(&[], words);
    }
    fs::write(folder.paths().server_toml(), "wall = 'sandbox'\nmemory = 2000000000").unwrap();
    refused(&["--guest", "true"], "did not start in the sandbox");
    refused(&["--guest", "./nothing"], "there is no program");
    for key in [folder.paths().guest_keys(ServerId(0)), folder.paths().host_keys(ServerId(0))] {
        let whole = fs::read(&key).unwrap();
        fs::write(&key, "").unwrap();
        refused(&[], key.file_name().unwrap().to_str().unwrap());
        fs::write(&key, whole).unwrap();
    }
}

/// Runs `start` on a thread whose children find that the kernel lacks a system call.
pub(crate) fn without_call<T: Send>(call: i64, start: impl FnOnce() -> T + Send) -> T {
    use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};
    let (calls, absent) = ([(call, Vec::new())], nix::libc::ENOSYS as u32);
    let arch = std::env::consts::ARCH.try_into().unwrap();
    let filter =
        SeccompFilter::new(calls.into(), SeccompAction::Allow, SeccompAction::Errno(absent), arch);
    let filter: BpfProgram = filter.unwrap().try_into().unwrap();
    let locked = || {
        seccompiler::apply_filter(&filter).unwrap();
        start()
    };
    std::thread::scope(|scope| scope.spawn(locked).join().unwrap())
}

#[test]
fn where_the_kernel_cannot_lock_no_guest_starts_without_a_flag() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    without_call(nix::libc::SYS_seccomp, || {
        let said = command(&folder, 0, &[]).run();
        assert!(said.code == Some(2) && said.stderr.contains("give --no-sandbox"), "{said}");
        let mut server = command(&folder, 0, &["--no-sandbox"]).spawn();
        await_line(&mut server, "its guest runs without a wall");
        assert_eq!(running_wall(&folder.paths(), ServerId(0)), Some(Wall::None));
        stop(server);

        let up = || difato(["cluster", "up", path(&folder.dir)]);
        let said = up().run();
        assert!(said.code == Some(2) && said.stderr.contains("give --no-sandbox"), "{said}");
        let up = up().args(["--no-sandbox"]).spawn();
        await_status(&folder, 0, |said| counter(said, "wall") == 0);
        crate::up::interrupt(up);

        let demo = || difato(["demo", "--requests", "10"]);
        let said = demo().run();
        assert!(said.code == Some(2) && said.stderr.contains("give --no-sandbox"), "{said}");
        demo().args(["--no-sandbox"]).run().done();
    });
}
