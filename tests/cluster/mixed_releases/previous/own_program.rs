//! Runs a program that was compiled against the previous release on today's hosts. Its clusters name
//! no program, so each server gets the file with `--guest`.

use std::fs;
use std::path::Path;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testing::processes::command::{CommandLine, Running};
use testing::processes::permit::Permit;
use testing::processes::{Folder, path, until};

use super::{GUEST, await_healthy, command, eventually, old, start};
use crate::backup::assert_refused;
use crate::server_run::{await_line, child, stop};
use crate::up::interrupt;
use crate::{DIFATO, test_program};

/// `.ci/previous-release` leaves that release's example `counter` beside its command.
fn guest_flag() -> String {
    format!("--guest {}", path(&Path::new(&old()).with_file_name("counter")))
}

fn init(program: &str) -> Folder {
    let folder = Folder::existing(DIFATO, tempfile::tempdir().unwrap(), "c");
    let init = ["cluster", "init", path(&folder.dir), "--application", "log"];
    CommandLine::new(program, init).args(["--durability", "disk"]).run().done();
    folder.move_to_own_addresses();
    folder
}

/// Adds 1 with a client of each release. The built-in `log` would reply with other bytes.
fn assert_it_counts(folder: &Folder, sum: &mut u64) {
    for client in [DIFATO, &old()] {
        *sum += 1;
        let said = command(client, folder, "send --client 0 --replies 1").run().done();
        assert_eq!(said, format!("{sum} {sum}\n"));
    }
}

fn kill_guest(server: &Running) {
    let guest = child(server, GUEST);
    kill(Pid::from_raw(guest), Signal::SIGKILL).unwrap();
    eventually("the guest is replaced", || child(server, GUEST) != guest);
}

#[test]
#[ignore = "needs the programs of the previous release: see .ci/previous-release"]
fn a_program_of_the_previous_release_keeps_running_while_its_hosts_are_upgraded() {
    let _permit = Permit::wait();
    let (old, guest) = (&old(), &guest_flag());
    let (folder, sum) = (&init(old), &mut 0);
    let mut servers = Vec::from(start(folder, [old.as_str(); 3], guest));
    assert_it_counts(folder, sum);
    for id in 0..3 {
        stop(servers.remove(id));
        assert_it_counts(folder, sum);
        let line = format!("server run --id {id} --supervised-by {} {guest}", std::process::id());
        servers.insert(id, command(DIFATO, folder, &line).spawn());
        await_line(&mut servers[id], "is ready");
        await_healthy(old, folder);
    }
    for server in &servers {
        kill_guest(server);
        assert_it_counts(folder, sum);
        await_healthy(old, folder);
    }
    for server in servers {
        stop(server);
    }

    let servers = start(folder, [DIFATO; 3], guest);
    assert_it_counts(folder, sum);
    assert_eq!(folder.description().program(), None);
    drop(servers.map(stop));
}

#[test]
#[ignore = "needs the programs of the previous release: see .ci/previous-release"]
fn a_program_of_the_previous_release_runs_in_a_new_cluster_that_names_no_program() {
    let _permit = Permit::wait();
    let guest = &guest_flag();
    let (folder, sum) = (&init(DIFATO), &mut 0);
    let mut up =
        command(DIFATO, folder, &format!("cluster up {guest}")).args([path(&folder.dir)]).spawn();
    until("`cluster up` says that all serve", || {
        assert!(!up.has_ended(), "{}", up.stderr());
        up.stdout().contains("up and serving")
    });
    assert_it_counts(folder, sum);
    interrupt(up);

    let servers = start(folder, [DIFATO; 3], guest);
    assert_it_counts(folder, sum);
    await_healthy(&old(), folder);
    drop(servers.map(stop));
}

#[test]
#[ignore = "needs the programs of the previous release: see .ci/previous-release"]
fn a_cluster_of_the_previous_release_names_its_program_only_when_all_of_its_host_is_upgraded() {
    let (_permit, old) = (Permit::wait(), &old());
    let folder = &Folder::existing(DIFATO, tempfile::tempdir().unwrap(), "c");
    let init = ["cluster", "init", path(&folder.dir), "--f", "0", "--application", "log"];
    CommandLine::new(old, init).run().done();
    folder.move_to_own_addresses();
    let serve = |program: &str| {
        let line = format!("server run --supervised-by {} {}", std::process::id(), guest_flag());
        let mut server = command(program, folder, &line).spawn();
        await_line(&mut server, "is ready");
        server
    };
    let (server, sum) = (serve(old), &mut 0);
    assert_it_counts(folder, sum);

    let offer = folder.beside().join("offer");
    let plan = |host: &str, operator: &str, flags: &str| {
        let prepare = format!("server prepare --dir {}", path(&folder.dir));
        fs::write(&offer, command(host, folder, &prepare).run().done()).unwrap();
        command(operator, folder, format!("cluster plan {} {flags}", path(&offer)).trim()).run()
    };
    let rebuilt = &format!("--guest {}", path(&test_program("counter")));
    assert_refused(&plan(DIFATO, DIFATO, &guest_flag()), 2, "library of release 0.6 or earlier");
    assert_refused(&plan(old, DIFATO, rebuilt), 2, "upgrade all hosts first");
    plan(DIFATO, DIFATO, rebuilt).done();
    let switch = &format!("server switch {0}/plan.toml --dir {0}", path(&folder.dir));
    assert_refused(&command(old, folder, switch).run(), 2, "cannot use the plan");
    assert_refused(&command(DIFATO, folder, switch).run(), 2, "its guard would not run");
    assert_it_counts(folder, sum);

    stop(server);
    let server = serve(DIFATO);
    let waiting = command(DIFATO, folder, switch).spawn();
    until("the host is ready", || waiting.stdout().starts_with("Ready"));
    command(DIFATO, folder, "cluster seal").run().done();
    waiting.wait().done();
    assert_it_counts(folder, sum);
    let named = folder.paths().program(folder.description().program().unwrap());
    let running = fs::read_link(format!("/proc/{}/exe", child(&server, GUEST))).unwrap();
    assert_eq!(running, named.canonicalize().unwrap());
    // An older command would plan without knowing of the program.
    assert_refused(&plan(DIFATO, old, ""), 2, "not the output of `difato server prepare`");
    stop(server);
}
