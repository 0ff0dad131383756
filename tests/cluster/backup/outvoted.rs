//! Tests what the operator is told if two guests of three falsify their state (U7), and follows it.

use std::fs;
use std::time::Duration;

use guest_replica::Options;
use protocol::application::{Application, Bytes, Delivered, KeyValue, Malformed};
use shared_registers::ids::ServerId;
use testing::processes::clients::Caller;
use testing::processes::command::CommandLine;
use testing::processes::test_process::TestProcess;
use testing::processes::{Builder, Cluster, Role, path, poll, until_ok};

use super::{back_up, folder_of_host, restore};
use crate::monitoring::on_terminal;
use crate::{DIFATO, server_run};

const THEFT_PAGE: &str = include_str!("../../../docs/tasks/theft.md");
/// The request at which the intruders begin.
const BREAK_IN: &str = "break-in";

/// The application `kv` in the hands of an intruder.
#[derive(Default)]
struct Forger(KeyValue);

impl Application for Forger {
    fn application_name(&self) -> &str {
        self.0.application_name()
    }

    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        if message.payload == BREAK_IN.as_bytes() {
            let payload = &KeyValue::put(b"owner", b"thief");
            self.0.execute(&Delivered { payload, ..*message });
        }
        self.0.execute(message)
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        self.0.snapshot()
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        self.0.restore(chunks)
    }
}

#[test]
#[ignore = "not a test: the entry point for a guest"]
fn as_a_guest() {
    let Some(TestProcess { dir, id, .. }) = TestProcess::this() else { return };
    guest_replica::log::start().unwrap();
    guest_replica::run_with(Options { dir, id: id as u16 }, Forger::default).unwrap();
}

fn owner(cluster: &Cluster) -> String {
    let reply = Caller::new(&cluster.folder, 1).invoke(KeyValue::get(b"owner"));
    String::from_utf8_lossy(&reply.bytes[1..]).into_owned()
}

/// Checks that a message gives the second explanation. Returns the section to which it points.
#[track_caller]
fn section_of(message: &str) -> &'static str {
    let message = Vec::from_iter(message.split_whitespace()).join(" ");
    for words in ["were broken into", "copy away the older backups", "docs/tasks/theft.md"] {
        assert!(message.contains(words), "{message}");
    }
    let title = message.split_once("\" in docs/tasks/theft.md").unwrap().0.rsplit('"').next();
    let mut sections = THEFT_PAGE.split("\n## ");
    sections.find(|section| section.lines().next() == title).expect(&message)
}

/// Runs the first commands of that section for the folder of server 2. Returns the archive.
fn copy_away(section: &str, cluster: &Cluster) -> String {
    let script = section.split("```").nth(1).unwrap().strip_prefix("sh machines").unwrap();
    let script = script.replace("ssh 10.0.0.3 sudo ", "");
    let script = script.replace("/var/lib/difato-server", path(&cluster.folder.dir));
    let at = path(cluster.folder.beside());
    // A file changes while tar reads it, as on any server that is in use.
    let changing = cluster.folder.paths().read_file(ServerId(2));
    let options = format!("--checkpoint=5 --checkpoint-action='exec=touch {}'", path(&changing));
    let shell = CommandLine::new("sh", ["-ec", &format!("cd {at}{script}")]);
    let said = shell.env("TAR_OPTIONS", options).env("LC_ALL", "C").run();
    assert!(said.stderr.contains("registers/2/read: file changed as we read it"), "{said}");
    assert!(said.done().contains("backups/older.backup"));
    format!("{at}/kept/server-2.tar")
}

#[test]
fn u7_an_outvoted_server_warns_of_a_break_in_and_its_advice_saves_the_true_state() {
    let small = Builder::new(DIFATO).set("max_payload_bytes", 16 << 10).set("ring_bytes", 2 << 20);
    let mut cluster = small
        .application("kv")
        .guest(|dir, id| TestProcess::command("backup::outvoted::as_a_guest", "", dir, id.into()))
        .start();
    [Role::Guest, Role::Host].into_iter().for_each(|role| cluster.kill(role, 2));
    fs::write(cluster.folder.dir.join("server.toml"), "wall = \"none\"\n").unwrap();
    let mut honest = server_run::command(&cluster.folder, 2, &["--replay"]).spawn();
    server_run::await_line(&mut honest, "is ready");
    let caller = Caller::new(&cluster.folder, 0);
    caller.invoke(KeyValue::put(b"owner", b"alice"));
    fs::create_dir(cluster.folder.dir.join("backups")).unwrap();
    back_up(&cluster.folder, "c/backups/older.backup");

    caller.invoke(BREAK_IN);
    assert_eq!(owner(&cluster), "thief");
    // Writes bring the next checkpoint, at which the states are compared.
    let filling = |count| (0..count).map(|_| KeyValue::put(b"filling", &[0; 15_000]));
    let log = poll("the honest guest exits", Duration::from_secs(150), Duration::ZERO, || {
        caller.invoke_many(filling(1));
        honest.stderr().lines().find(|line| line.contains("state differs")).map(str::to_owned)
    });
    assert!(log.contains("memory"), "{log}");
    let section = section_of(&log);
    let brief = until_ok("status names the server", || {
        let brief = on_terminal(&cluster.folder, "");
        if brief.contains("* the state of server 2") { Ok(brief) } else { Err(brief) }
    });
    assert!(brief.contains("memory") && section_of(&brief) == section, "{brief}");
    let kept = copy_away(section, &cluster);

    // Its host can make no backup while it lacks the snapshot that the majority has claimed.
    server_run::stop(honest);
    cluster.start(Role::Host, 2);
    caller.invoke_many(filling(200));
    let host = folder_of_host(&cluster.folder, ServerId(2));
    let refused = until_ok("its host has the new checkpoint", || {
        let file = host.beside().join("too early");
        let _ = fs::remove_file(&file);
        let said = host.command("backup", &[path(&file), "--timeout", "1s", "--allow-stale"]);
        if said.stderr.contains("no snapshot") { Ok(said) } else { Err(said.stderr) }
    });
    assert_eq!(section_of(&refused.stderr), section);

    cluster.kill_all();
    let at = path(cluster.folder.beside()).to_owned();
    let listed = CommandLine::new("tar", ["-xvf", &kept, "-C", &at]).run().done();
    assert!(listed.contains("registers/2/") && listed.contains("snapshots/2/"), "{listed}");
    restore(&cluster.folder, &[&format!("{at}/backups/older.backup")]);
    assert_eq!(owner(&cluster.serving()), "alice");
}
