//! Runs a program that was compiled against the previous release on today's hosts: as the named
//! program of a cluster, and in clusters that name none, where each server gets it with `--guest`.

use std::fs;
use std::path::Path;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testing::processes::command::{CommandLine, Running};
use testing::processes::permit::Permit;
use testing::processes::{Folder, path, until};

use super::{GUEST, await_healthy, command, eventually, old, start};
use crate::DIFATO;
use crate::server_run::{await_line, child, stop};
use crate::up::interrupt;

const UNNAMED: &str = "--application log --durability disk";

/// `.ci/previous-release` leaves that release's example `counter` beside its command.
fn guest_flag() -> String {
    format!("--guest {}", path(&Path::new(&old()).with_file_name("counter")))
}

fn init(program: &str, flags: &str) -> Folder {
    let folder = Folder::existing(DIFATO, tempfile::tempdir().unwrap(), "c");
    let init = ["cluster", "init", path(&folder.dir)];
    CommandLine::new(program, init).args(flags.split(' ')).run().done();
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

fn assert_runs_the_named_program(folder: &Folder, server: &Running) {
    let named = folder.paths().program(folder.description().program().unwrap());
    let running = fs::read_link(format!("/proc/{}/exe", child(server, GUEST))).unwrap();
    assert_eq!(running, named.canonicalize().unwrap());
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
    let (folder, sum) = (&init(old, UNNAMED), &mut 0);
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
    let (folder, sum) = (&init(DIFATO, UNNAMED), &mut 0);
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
fn a_named_program_of_the_previous_release_runs_on_hosts_of_both_releases() {
    let (_permit, old) = (Permit::wait(), &old());
    for (maker, programs) in [(DIFATO, [DIFATO, old, DIFATO]), (old, [old, DIFATO, old])] {
        let (folder, sum) = (&init(maker, &guest_flag()), &mut 0);
        let servers = start(folder, programs, "");
        for server in &servers {
            assert_it_counts(folder, sum);
            await_healthy(old, folder);
            assert_runs_the_named_program(folder, server);
            kill_guest(server);
        }
        assert_it_counts(folder, sum);
        drop(servers.map(stop));
    }
}

#[test]
#[ignore = "needs the programs of the previous release: see .ci/previous-release"]
fn a_cluster_of_the_previous_release_names_its_program_once_it_is_upgraded() {
    let (_permit, old) = (Permit::wait(), &old());
    let folder = &init(old, "--f 0 --application log");
    let serve = |program: &str| {
        let line = format!("server run --supervised-by {} {}", std::process::id(), guest_flag());
        let mut server = command(program, folder, &line).spawn();
        await_line(&mut server, "is ready");
        server
    };
    let (server, sum) = (serve(old), &mut 0);
    assert_it_counts(folder, sum);

    stop(server);
    let server = serve(DIFATO);
    let (dir, offer) = (path(&folder.dir), folder.beside().join("offer"));
    let prepared = command(DIFATO, folder, &format!("server prepare --dir {dir}")).run();
    fs::write(&offer, prepared.done()).unwrap();
    let plan = format!("cluster plan {} {}", path(&offer), guest_flag());
    command(DIFATO, folder, &plan).run().done();
    let switch = &format!("server switch {dir}/plan.toml --dir {dir}");
    let waiting = command(DIFATO, folder, switch).spawn();
    until("the host is ready", || waiting.stdout().starts_with("Ready"));
    command(DIFATO, folder, "cluster seal").run().done();
    waiting.wait().done();
    assert_it_counts(folder, sum);
    assert_runs_the_named_program(folder, &server);
    stop(server);
}
