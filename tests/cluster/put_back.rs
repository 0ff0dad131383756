//! Machines that are put back from snapshots (R12, R13), and the verdict on a server that is stuck.

mod starts;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shared_registers::ids::ServerId;
use shared_registers::layout::{HEADER_BYTES, read, stream_word};
use testing::processes::clients::Caller;
use testing::processes::command::{CommandLine, CommandOutput, Running};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, Role, counter, path, until, until_ok};

use crate::DIFATO;
use crate::monitoring::Web;
use crate::recovery::{read_file, word};
use crate::server_run::{await_line, await_status, child, stop};

const ORDERS: [[u16; 3]; 6] = [[0, 2, 1], [0, 1, 2], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
const DIFFERS: &str =
    "server 1 has another history than servers 0, 2, so answered writes may be missing";

/// An encrypted cluster with the default settings, in which each server runs by itself.
struct Servers {
    running: [Option<Running>; 3],
    /// The command that runs each server.
    programs: [String; 3],
    folder: Folder,
    _permit: Permit,
}

impl Servers {
    fn new() -> Servers {
        Servers::of([DIFATO; 3])
    }

    fn of(programs: [&str; 3]) -> Servers {
        let builder = Builder::new(DIFATO).application("coordination").encrypted();
        // A server of the previous release runs only until the upgrade is finished.
        let builder = if programs == [DIFATO; 3] { builder } else { builder.level(5) };
        let mut servers = Servers {
            _permit: Permit::wait(),
            running: Default::default(),
            programs: programs.map(str::to_owned),
            folder: builder.init(),
        };
        (0..3).for_each(|id| servers.spawn(id));
        (0..3).for_each(|id| await_line(servers.server(id), "is ready"));
        servers.put_on_all("first");
        servers
    }

    fn server(&mut self, id: u16) -> &mut Running {
        self.running[usize::from(id)].as_mut().unwrap()
    }

    fn spawn(&mut self, id: u16) {
        let line = format!("server run --id {id} --supervised-by {}", std::process::id());
        let command = CommandLine::new(&self.programs[usize::from(id)], line.split(' '));
        self.running[usize::from(id)] = Some(command.env("DIFATO_DIR", &self.folder.dir).spawn());
    }

    /// Returns when its host has links with all that run.
    fn start(&mut self, id: u16) {
        self.spawn(id);
        await_line(self.server(id), &format!("host agent {id} started"));
        for peer in (0..3).filter(|peer| *peer != id) {
            if self.running[usize::from(peer)].is_some() {
                await_line(self.server(id), &format!("link to host {peer} up"));
            }
        }
    }

    fn stop(&mut self, ids: &[u16]) {
        for id in ids {
            let log = stop(self.running[usize::from(*id)].take().unwrap());
            assert!(!log.contains(&format!("host agent {id} ended by itself")), "{log}");
        }
    }

    fn put(&self, key: &str) {
        self.folder.command("put", &[key, "yes"]).done();
    }

    fn has(&self, key: &str) -> bool {
        self.folder.command("get", &[key]).stdout == "yes\n"
    }

    fn read_file(&self, id: u16) -> File {
        let file = self.folder.paths().read_file(ServerId(id));
        File::options().read(true).write(true).open(file).unwrap()
    }

    /// How many records of each stream a host has.
    fn records(&self, id: u16) -> [u64; 3] {
        [0, 1, 2].map(|writer| {
            word(&self.read_file(id), stream_word(ServerId(writer), read::EXPOSED_SEQ))
        })
    }

    /// Writes until every host has a new record of every stream.
    fn put_on_all(&self, key: &str) {
        let before = [0, 1, 2].map(|id| self.records(id)[usize::from(id)]);
        until("all streams have grown", || {
            self.put(key);
            (0..3).all(|id| self.records(id).iter().zip(before).all(|(now, then)| *now > then))
        });
    }

    fn copy_of(&self, id: u16) -> PathBuf {
        self.folder.beside().join(format!("copy-{id}"))
    }

    fn copy(&mut self, id: u16) {
        let host = Pid::from_raw(child(self.server(id), "host-agent"));
        kill(host, Signal::SIGSTOP).unwrap();
        let stat = || fs::read_to_string(format!("/proc/{host}/stat")).unwrap();
        until("the host is paused", || stat().contains(") T "));
        let from = self.folder.paths().registers(ServerId(id));
        CommandLine::new("cp", ["-a", "--sparse=always", path(&from), path(&self.copy_of(id))])
            .run()
            .done();
        kill(host, Signal::SIGCONT).unwrap();
    }

    fn put_back_without_reboot(&self, id: u16) {
        let registers = self.folder.paths().registers(ServerId(id));
        fs::remove_dir_all(&registers).unwrap();
        fs::rename(self.copy_of(id), registers).unwrap();
    }

    fn put_back(&self, id: u16) {
        self.put_back_without_reboot(id);
        self.pretend_reboot(id);
    }

    fn pretend_reboot(&self, id: u16) {
        self.read_file(id).write_all_at(&[0x55; 8], 8 * read::BOOT as u64).unwrap();
    }

    fn await_healthy(&self) {
        await_verdict(&self.folder, 0, |verdict| !verdict.contains("not all of its servers"));
    }

    /// Takes the steps that `status` has printed for server 1.
    fn follow(&mut self, advice: &str) {
        assert!(
            Vec::from_iter(advice.split_whitespace()).join(" ").contains("first stop server 1")
        );
        self.stop(&[1]);
        let steps = advice.split_once("* server 1").unwrap().1.lines();
        for step in steps.filter_map(|line| line.strip_prefix("    ")) {
            if step == format!("difato server run --dir {} --id 1", path(&self.folder.dir)) {
                self.start(1);
            } else {
                CommandLine::new("sh", ["-c", step]).run().done();
            }
        }
    }
}

#[track_caller]
fn await_verdict(folder: &Folder, code: i32, fits: impl Fn(&str) -> bool) -> CommandOutput {
    until_ok("status has the expected verdict", || {
        let said = folder.command("status", &[]);
        let verdict = said.stdout.lines().last().unwrap_or_default().to_owned();
        if said.code == Some(code) && fits(&verdict) { Ok(said) } else { Err(verdict) }
    })
}

/// Only server 1 has the key `lost` when the servers start in this order. The first two take writes
/// if they can.
fn one_is_put_back(order: [u16; 3]) -> Servers {
    let mut servers = Servers::new();
    servers.copy(0);
    servers.stop(&[2]);
    servers.put("lost");
    servers.stop(&[0, 1]);
    servers.put_back(0);
    servers.start(order[0]);
    servers.start(order[1]);
    if order[2] == 2 {
        await_verdict(&servers.folder, 1, |verdict| verdict.contains("start host 2"));
    } else {
        (0..10).for_each(|_| servers.put("later"));
    }
    servers.start(order[2]);
    servers
}

fn bring_server_1_back(mut servers: Servers) {
    let said = await_verdict(&servers.folder, 0, |verdict| verdict.contains(DIFFERS));
    let records = servers.records(1);
    servers.follow(&said.stdout);
    servers.await_healthy();
    servers.stop(&[2]);
    servers.put("last");
    assert!(servers.has("later") && !servers.has("lost"));
    let mut names = fs::read_dir(&servers.folder.dir).unwrap().map(|entry| entry.unwrap().path());
    let kept = names.find(|name| path(name).contains("/kept-")).unwrap();
    let file = File::open(kept.join("registers/1/read")).unwrap();
    assert_eq!(word(&file, stream_word(ServerId(0), read::EXPOSED_SEQ)), records[0]);
    assert!(kept.join("snapshots/1.disk").exists());
}

#[test]
fn two_histories_are_reported_until_the_printed_steps_end_them() {
    let mut servers = one_is_put_back([0, 2, 1]);
    await_line(servers.server(1), "the history of host 1 differs from that of hosts 0, 2");
    let exporter = Web::start(&servers.folder, "exporter");
    exporter.await_answer("/metrics", 200, "difato_server_history_differs{server=\"1\"} 1");
    let backup = servers.folder.beside().join("majority.backup");
    let said = servers.folder.command("backup", &[path(&backup)]);
    assert!(said.code == Some(0) && said.stderr.contains("histories differ"), "{said}");
    servers.put("beside");
    assert!(servers.records(1)[0] < servers.records(0)[0]);
    servers.stop(&[2]);
    let said = await_verdict(&servers.folder, 1, |it| it.contains("server 1 has another history"));
    assert!(said.stdout.contains("start the servers that are down"), "{said}");
    servers.start(2);
    bring_server_1_back(servers);
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn two_histories_are_reported_in_each_order_of_starts() {
    let mut servers = one_is_put_back([2, 0, 1]);
    for order in ORDERS {
        servers.stop(&[0, 1, 2]);
        order.into_iter().for_each(|id| servers.start(id));
        servers.put("beside");
        await_verdict(&servers.folder, 0, |verdict| verdict.contains(DIFFERS));
    }
    bring_server_1_back(servers);
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn one_that_is_put_back_loses_nothing_unless_the_only_other_copy_starts_last() {
    for order in ORDERS.into_iter().filter(|order| order[2] != 1) {
        let servers = one_is_put_back(order);
        servers.await_healthy();
        assert!(servers.has("lost"), "{order:?}");
    }
}

/// Without an order, the servers start together.
fn all_are_put_back(order: Option<[u16; 3]>) {
    let mut servers = Servers::new();
    for id in 0..3 {
        servers.put_on_all(&format!("before-{id}"));
        servers.copy(id);
    }
    servers.stop(&[0, 1, 2]);
    (0..3).for_each(|id| servers.put_back(id));
    if let Some([first, second, last]) = order {
        servers.start(first);
        servers.start(second);
        let advice = format!("start host {last}");
        await_verdict(&servers.folder, 1, |verdict| verdict.contains(&advice));
        assert_ne!(word(&servers.read_file(first.max(second)), read::UNCONFIRMED), 0);
        servers.start(last);
    } else {
        (0..3).for_each(|id| servers.spawn(id));
    }
    servers.put_on_all("after");
    servers.await_healthy();
    assert!(servers.has("before-2"), "{order:?}");
    for id in 0..3 {
        assert_eq!(counter(&await_status(&servers.folder, id, |_| true), "host_differs_from"), 0);
    }
    servers.stop(&[0, 1, 2]);
}

#[test]
fn all_that_are_put_back_recover_although_the_newest_starts_last() {
    all_are_put_back(Some([0, 1, 2]));
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn all_that_are_put_back_recover_in_each_order_of_starts_and_together() {
    ORDERS.map(Some).into_iter().for_each(all_are_put_back);
    (0..testing::setting("STARTS_TOGETHER", 2)).for_each(|_| all_are_put_back(None));
}

/// A record is damaged after its host has checked it, so the guest reads no further.
#[test]
fn a_server_that_stays_behind_is_not_healthy_and_no_part_of_a_majority() {
    let mut cluster = Builder::new(DIFATO).start();
    let caller = Caller::new(&cluster.folder, 0);
    caller.invoke("first");
    cluster.ids().for_each(|id| cluster.await_delivered(id, 1));
    cluster.pause(Role::Guest, 1);
    let file = File::options().read(true).write(true).open(read_file(&cluster, 1)).unwrap();
    let end = || word(&file, stream_word(ServerId(0), read::EXPOSED_AT));
    let next = end();
    caller.invoke_all("more", 5);
    until("host 1 has another record", || end() > next);
    file.write_all_at(b"rot", HEADER_BYTES + next + 20).unwrap();
    cluster.resume(Role::Guest, 1);
    let stuck = "server 1 stays behind, and does not catch up";
    let exporter = Web::start(&cluster.folder, "exporter");
    await_verdict(&cluster.folder, 0, |verdict| verdict.contains(stuck));
    cluster.kill(Role::Guest, 2);
    await_verdict(&cluster.folder, 1, |verdict| verdict.contains(stuck));
    exporter.await_answer("/readyz", 503, "fewer than 2 servers agree");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn the_operator_can_keep_the_history_of_the_odd_server_instead() {
    let mut servers = one_is_put_back([0, 2, 1]);
    await_verdict(&servers.folder, 0, |verdict| verdict.contains(DIFFERS));
    servers.stop(&[0, 2]);
    for id in [0, 2].map(ServerId) {
        fs::remove_dir_all(servers.folder.paths().registers(id)).unwrap();
        fs::remove_file(servers.folder.paths().snapshot_disk(id)).unwrap();
    }
    [0, 2].into_iter().for_each(|id| servers.start(id));
    servers.put_on_all("after");
    servers.await_healthy();
    assert!(servers.has("lost") && !servers.has("later"));
}
