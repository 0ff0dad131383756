//! A missing setting never weakens a server, and no server runs another program on its data.

use std::fs;
use std::path::Path;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shared_registers::ids::ServerId;
use testing::processes::command::{CommandLine, Running, children_of};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, path, until};

use crate::backup::{assert_refused, back_up, restore};
use crate::ledgers::variant;
use crate::server_run::{await_line, child, command, stop};
use crate::up::interrupt;
use crate::{DIFATO, difato};

/// A cluster of one server that names no program.
fn log() -> Folder {
    Builder::without_flags(DIFATO).application("log").f(0).init()
}

fn up_command(folder: &Folder, program: &Path) -> CommandLine {
    difato(["cluster", "up", path(&folder.dir), "--guest", path(program)])
}

fn serve(command: CommandLine) -> Running {
    let mut up = command.spawn();
    until("the cluster serves", || {
        assert!(!up.has_ended(), "{}", up.stderr());
        up.stdout().contains("up and serving")
    });
    up
}

fn send(folder: &Folder, request: &str) -> String {
    folder.command("send", &["--client", "0", "--replies", request]).done()
}

/// Asserts that the kernel confines the only guest of `parent` more than its host agent. The guest's
/// filter refuses every call that opens a file, so it cannot read the host's keys.
#[track_caller]
fn assert_guest_is_locked(parent: &Running) {
    let filters = |pid: i32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let count = status.lines().find_map(|line| line.strip_prefix("Seccomp_filters:"));
        count.unwrap().trim().parse::<u32>().unwrap()
    };
    let host = child(parent, "host-agent");
    let (guest, _) = children_of(parent.pid()).into_iter().find(|(pid, _)| *pid != host).unwrap();
    assert!(filters(guest) > filters(host), "the guest has no wall");
}

#[test]
fn w8_a_server_without_its_settings_has_a_wall_and_tags() {
    let (_permit, folder) = (Permit::wait(), log());
    // A folder that is copied by hand has only the files that the server refuses to do without.
    let copy = Folder::existing(DIFATO, tempfile::tempdir().unwrap(), "c");
    let script = r#"mkdir "$1"; cd "$0"; cp -a cluster.toml keys registers "$1""#;
    CommandLine::new("sh", ["-ec", script, path(&folder.dir), path(&copy.dir)]).run().done();
    let mut server = command(&copy, 0, &[]).spawn();
    await_line(&mut server, "is ready");
    send(&copy, "hello");
    assert_guest_is_locked(&server);
    assert!(copy.paths().tags(ServerId(0)).exists());
    stop(server);
}

#[test]
fn w8_a_program_that_the_cluster_does_not_name_has_a_wall_and_private_requests() {
    let (_permit, folder) = (Permit::wait(), log());
    let cannot_lock = variant(folder.beside(), "1 unsandboxed");
    assert_refused(&up_command(&folder, &cannot_lock).run(), 2, "--no-sandbox");

    let up = serve(up_command(&folder, &variant(folder.beside(), "1")));
    send(&folder, "deposit ann 100");
    assert_guest_is_locked(&up);
    let heard = folder.command("listen", &["--client", "1", "--from", "1", "--count", "1"]);
    assert!(heard.code != Some(0) && heard.stderr.contains("private"), "{heard}");
    assert_eq!(heard.stdout, "");
    interrupt(up);
}

#[test]
fn j11_no_other_build_starts_on_the_data_or_on_its_backup_without_a_flag() {
    let (_permit, folder) = (Permit::wait(), log());
    let [first, second] = ["1", "2"].map(|name| variant(folder.beside(), name));
    let up = serve(up_command(&folder, &first));
    send(&folder, "deposit ann 100");
    assert_eq!(send(&folder, "pay ann bob 100"), "2 v1 entry 2: paid 100, fee 0\n");
    let (backup, _) = back_up(&folder, "monday");
    interrupt(up);

    let assert_keeps_program = || {
        let by_hand = CommandLine::new(path(&second), [path(&folder.dir), "0"]);
        let server = command(&folder, 0, &["--guest", path(&second)]);
        for other in [up_command(&folder, &second), server, by_hand, command(&folder, 0, &[])] {
            assert_refused(&other.run(), 2, "could undo answered requests");
        }
        let up = serve(up_command(&folder, &first));
        assert!(send(&folder, "balance bob").ends_with(" v1 balance 100\n"));
        interrupt(up);
    };
    assert_keeps_program();
    restore(&folder, &[&backup]);
    assert_keeps_program();

    interrupt(serve(up_command(&folder, &second).args(["--replay"])));
    assert_refused(&up_command(&folder, &first).run(), 2, "could undo answered requests");
}

#[test]
fn j11_a_running_server_does_not_start_a_file_that_a_build_has_replaced() {
    let (_permit, folder) = (Permit::wait(), log());
    let [program, rebuilt] = ["1", "2"].map(|name| variant(folder.beside(), name));
    let mut server = command(&folder, 0, &["--guest", path(&program)]).spawn();
    await_line(&mut server, "is ready");
    send(&folder, "deposit ann 100");
    let kept = folder.beside().join("kept");
    fs::rename(&program, &kept).unwrap();
    fs::rename(rebuilt, &program).unwrap();
    kill(Pid::from_raw(child(&server, "serve")), Signal::SIGKILL).unwrap();
    await_line(&mut server, "could undo answered requests");
    fs::rename(kept, &program).unwrap();
    assert_eq!(send(&folder, "balance ann"), "2 v1 balance 100\n");
    stop(server);
}
