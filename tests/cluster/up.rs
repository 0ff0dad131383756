//! Tests `difato cluster up`. It runs all processes in the foreground, restarts those that die,
//! stops on Ctrl-C, and resumes from the stored state.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shared_registers::ids::ServerId;
use testing::processes::clients::Caller;
use testing::processes::command::{CommandLine, Running, children_of, runs};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, Role, counter, path, until};

use crate::server_run::await_status;
use crate::{DIFATO, difato};

/// Starts `cluster up` and waits until it says that all serve.
pub(crate) fn up(folder: &Folder) -> Running {
    let mut up = difato(["cluster", "up", path(&folder.dir)]).spawn();
    until("`cluster up` says that all serve", || {
        assert!(!up.has_ended(), "{}\n{}", up.stdout(), up.stderr());
        up.stdout().contains("3 servers are up and serving (6 processes)")
    });
    up
}

/// Ctrl-C: it ends with exit code 0, and so do all its processes.
pub(crate) fn interrupt(up: Running) {
    let pids: Vec<i32> = children_of(up.pid()).into_iter().map(|(pid, _)| pid).collect();
    kill(Pid::from_raw(up.pid()), Signal::SIGINT).unwrap();
    let said = up.wait();
    assert_eq!(said.code, Some(0), "{said}");
    assert!(said.stdout.contains("all processes stopped"), "{said}");
    let left: Vec<_> = pids.into_iter().filter(|pid| runs(*pid)).collect();
    assert!(left.is_empty(), "{left:?} still run");
}

#[test]
fn up_restarts_the_dead_stops_all_at_ctrl_c_and_goes_on_the_next_time() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    let first = up(&folder);
    let send = |words: &[&str]| folder.command("send", &[&["--client", "0"], words].concat());
    assert_eq!(send(&["one", "two"]).done(), "1\n2\n");

    let children = children_of(first.pid());
    assert_eq!(children.len(), 6, "{children:?}");
    let is_guest_1 = |args: &str| args.contains("guest-replica") && args.contains("--id 1");
    let (victim, _) = children.iter().find(|(_, args)| is_guest_1(args)).unwrap();
    kill(Pid::from_raw(*victim), Signal::SIGKILL).unwrap();
    let wanted = format!("guest replica 1 (pid {victim}) was killed by signal 9 (SIGKILL)");
    until("the dead guest is reported", || first.stderr().contains(&wanted));
    assert_eq!(send(&["three"]).done(), "3\n");
    until("it is restarted", || first.stderr().contains("guest replica 1 was restarted"));
    await_status(&folder, 1, |said| said.delivered.0 == 3 && counter(said, "wall") == 1);
    assert_eq!(children_of(first.pid()).len(), 6);
    let second = difato(["cluster", "up", path(&folder.dir)]).run();
    assert_eq!(second.code, Some(2), "{second}");
    assert!(second.stderr.contains("is running"), "{second}");
    interrupt(first);

    let again = up(&folder);
    assert_eq!(send(&["four"]).done(), "4\n");
    let caller = Caller::new(&folder, 1);
    assert_eq!(caller.invoke("five").order.0, 5);
    let heard = folder.command("listen", &["--client", "2", "--count", "5"]).done();
    assert_eq!(heard, "1 0 one\n2 0 two\n3 0 three\n4 0 four\n5 1 five\n");
    interrupt(again);
}

#[test]
fn a_cluster_that_was_at_work_goes_on_without_a_server_whose_key_is_lost() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    let key = folder.paths().host_keys(ServerId(2));
    let whole = fs::read(&key).unwrap();
    fs::write(&key, "").unwrap();
    let new = difato(["cluster", "up", path(&folder.dir)]).run();
    assert_eq!(new.code, Some(2), "a new cluster is made whole first: {new}");
    fs::write(&key, whole).unwrap();
    let whole = up(&folder);
    assert_eq!(folder.command("send", &["--client", "0", "one"]).done(), "1\n");
    until("server 2 has taken part", || {
        let said = folder.query_status().swap_remove(2);
        said.is_ok_and(|said| said.counters.contains(&("votes_written".to_owned(), 1)))
    });
    interrupt(whole);
    fs::write(&key, "").unwrap();
    let up = difato(["cluster", "up", path(&folder.dir)]).spawn();
    until("it says what is wrong", || up.stderr().contains("host-2.key"));
    until("it says how the cluster does", || {
        up.stderr().contains("orders requests, but not all") || up.stdout().contains("serving")
    });
    assert_eq!(folder.command("send", &["--client", "0", "two"]).done(), "2\n");
    interrupt(up);
}

#[test]
fn up_does_not_take_the_answers_of_other_processes_for_its_own() {
    let cluster = Builder::new(DIFATO).start();
    let (dir, copy) = (&cluster.folder.dir, cluster.folder.beside().join("copy"));
    CommandLine::new("cp", ["-a", path(dir), path(&copy)]).run().done();
    for up in [dir, &copy].map(|dir| difato(["cluster", "up", path(dir)]).spawn()) {
        let said = up.wait();
        assert_eq!((said.code, said.stdout.as_str()), (Some(2), ""), "{said}");
        let causes = ["in use", "another host agent"];
        assert!(causes.iter().any(|cause| said.stderr.contains(cause)), "{said}");
    }
}

/// Runs `cluster up` on a new cluster whose guest 1 runs this shell command instead.
fn up_with_guest_1(folder: &Folder, instead: &str) -> Running {
    let guest = folder.beside().join("guest");
    let script = format!(
        "#!/bin/sh\n[ $2 != 1 ] || {instead}\nexec '{DIFATO}' guest-replica --dir \"$1\" --id $2\n"
    );
    // A child of another test could inherit this process's open file, and make it unrunnable.
    CommandLine::new("tee", [path(&guest)]).stdin(script.as_bytes()).run().done();
    fs::set_permissions(&guest, Permissions::from_mode(0o700)).unwrap();
    difato(["cluster", "up", path(&folder.dir), "--no-sandbox", "--guest", path(&guest)]).spawn()
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn a_new_cluster_that_cannot_start_ends_with_an_error() {
    let cases = [
        ("exit 1", "cannot start, because a process of server 1 has exited"),
        ("exec sleep 60", "the new cluster did not start within 20 s"),
    ];
    let folders = cases.map(|_| Builder::new(DIFATO).init());
    let ups = [0, 1].map(|i| up_with_guest_1(&folders[i], cases[i].0));
    for (up, (_, words)) in ups.into_iter().zip(cases) {
        let said = up.wait();
        assert_eq!((said.code, said.stdout.as_str()), (Some(1), ""), "{said}");
        assert!(said.stderr.contains(words), "{said}");
    }
}

#[test]
fn a_folder_may_look_like_a_flag() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    std::os::unix::fs::symlink(&folder.dir, folder.beside().join("-d")).unwrap();
    let script = r#"cd "$1" && exec "$0" cluster up -- -d"#;
    let mut up = CommandLine::new("sh", ["-c", script, DIFATO, path(folder.beside())]).spawn();
    until("it serves", || {
        assert!(!up.has_ended(), "{}", up.stderr());
        up.stdout().contains("up and serving")
    });
    interrupt(up);
}

#[test]
fn up_that_is_killed_leaves_no_process() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    let mut up = up(&folder);
    let children = children_of(up.pid());
    assert_eq!(children.len(), 6);
    up.kill();
    until("its processes end", || children.iter().all(|(pid, _)| !runs(*pid)));
}

/// The CPU time of a process, in clock ticks.
fn ticks(pid: i32) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let fields: Vec<_> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap()
}

#[test]
fn processes_that_look_for_work_before_they_sleep_serve_and_come_to_rest() {
    let cluster = Builder::new(DIFATO).set("spin_us", 500).start();
    let caller = Caller::new(&cluster.folder, 0);
    let orders = caller.invoke_many((0..200).map(|i| vec![i as u8]));
    assert_eq!(orders, (1..=200).collect::<Vec<_>>());
    // Processes spin for under a millisecond after each event, and events are now rare.
    let roles = [Role::Host, Role::Guest];
    let pids: Vec<_> =
        cluster.ids().flat_map(|id| roles.map(|role| cluster.pid(role, id))).collect();
    until("a second passes in which none of them spins all the time", || {
        let before: Vec<_> = pids.iter().map(|pid| ticks(*pid)).collect();
        std::thread::sleep(std::time::Duration::from_secs(1));
        pids.iter().zip(before).all(|(pid, before)| ticks(*pid) - before < 50)
    });
}
