//! Tests that stored state belongs to one application, and that another cannot damage it.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use guest_replica::Options;
use protocol::application::{Application, Bytes, Delivered};
use shared_registers::codec::Malformed;
use shared_registers::ids::ServerId;
use shared_registers::layout::{read, stream_word};
use testing::processes::clients::Caller;
use testing::processes::command::CommandOutput;
use testing::processes::test_process::TestProcess;
use testing::processes::{Builder, Cluster, Folder, Role, path, until};

use crate::up::{interrupt, up};
use crate::{DIFATO, difato};

/// A user's application: the reply is the sum of all numbers so far.
#[derive(Default)]
struct Counter(i64);

impl Application for Counter {
    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        let text = str::from_utf8(message.payload).unwrap_or_default();
        self.0 += text.trim().parse::<i64>().unwrap_or(0);
        self.0.to_string().into_bytes()
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        vec![Bytes::copy_from_slice(&self.0.to_le_bytes())]
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        let [chunk] = chunks else { return Err(Malformed) };
        self.0 = i64::from_le_bytes(chunk[..].try_into().map_err(|_| Malformed)?);
        Ok(())
    }
}

/// A second unnamed application.
#[derive(Default)]
struct Letters(String);

impl Application for Letters {
    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        self.0 += &String::from_utf8_lossy(message.payload);
        self.0.clone().into_bytes()
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        vec![self.0.clone().into(), Bytes::new()]
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        let [letters, _] = chunks else { return Err(Malformed) };
        self.0 = String::from_utf8(letters.to_vec()).map_err(|_| Malformed)?;
        Ok(())
    }
}

/// Runs this test executable as a guest with a [`Counter`] or with [`Letters`].
fn guest(kind: &str, dir: &Path, id: u16) -> Command {
    TestProcess::command("application_state::as_a_guest", kind, dir, id.into())
}

fn counter(dir: &Path, id: u16) -> Command {
    guest("counter", dir, id)
}

#[test]
#[ignore = "not a test: the entry point for a guest"]
fn as_a_guest() {
    let Some(TestProcess { kind, dir, id }) = TestProcess::this() else { return };
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let options = Options { dir, id: id as u16 };
    let done = match kind.as_str() {
        "counter" => guest_replica::run_with(options, Counter::default),
        _ => guest_replica::run_with(options, Letters::default),
    };
    if let Err(error) = done {
        panic!("{error}");
    }
}

/// Rings are as small as can be, so that a few hundred messages make a snapshot.
fn counters() -> Cluster {
    Builder::new(DIFATO)
        .guest(counter)
        .set("ring_bytes", 2 << 20)
        .set("max_payload_bytes", 8 << 10)
        .start()
}

/// Adds 1 `times` times, in messages of 8 KiB. 64 of them trigger a checkpoint.
fn count(caller: &Caller, times: usize) {
    let one = || format!("1{}", " ".repeat(8000)).into_bytes();
    caller.invoke_many((0..times).map(|_| one()));
}

fn add(caller: &Caller, number: i64) -> String {
    String::from_utf8(caller.invoke(number.to_string()).bytes).unwrap()
}

fn start_all(cluster: &mut Cluster) {
    for role in [Role::Host, Role::Guest] {
        cluster.ids().for_each(|id| cluster.start(role, id));
    }
}

fn stop_all(cluster: &mut Cluster) {
    for role in [Role::Guest, Role::Host] {
        for id in cluster.ids() {
            if role == Role::Host {
                cluster.stop(role, id);
            } else {
                cluster.kill(role, id);
            }
        }
    }
}

/// All files below a folder.
fn files(folder: PathBuf) -> BTreeMap<PathBuf, Vec<u8>> {
    let (mut found, mut open) = (BTreeMap::new(), vec![folder]);
    while let Some(folder) = open.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            match path.is_dir() {
                true => open.push(path),
                false => drop(found.insert(path.clone(), fs::read(path).unwrap())),
            }
        }
    }
    found
}

/// The files that a guest could damage.
fn state(folder: &Folder) -> [BTreeMap<PathBuf, Vec<u8>>; 2] {
    ["registers", "snapshots"].map(|name| files(folder.dir.join(name)))
}

fn owner(folder: &Folder, id: u16) -> PathBuf {
    folder.paths().snapshots(ServerId(id)).join("application")
}

/// The application that `cluster.toml` names, as guest 1.
fn built_in(folder: &Folder) -> CommandOutput {
    difato(["guest-replica", "--dir", path(&folder.dir), "--id", "1"])
        .env("DIFATO_LOG", "off")
        .run()
}

fn assert_refused(said: &CommandOutput, words: &[&str]) {
    assert_eq!(said.code, Some(2), "{said}");
    for word in words {
        assert!(said.stderr.contains(word), "{word}: {said}");
    }
}

#[test]
fn cluster_up_leaves_the_state_of_another_application_alone() {
    let mut cluster = counters();
    let caller = Caller::new(&cluster.folder, 0);
    assert_eq!(add(&caller, 5), "5");
    until("all know whose state it is", || {
        cluster.ids().all(|id| owner(&cluster.folder, id).exists())
    });
    for times in [1, 300] {
        // Without a snapshot, and with some.
        count(&caller, times);
        stop_all(&mut cluster);
        let before = state(&cluster.folder);
        let words = ["belongs to an application of your own, but the application `echo-sized` was"];
        assert_refused(&built_in(&cluster.folder), &words);
        assert!(state(&cluster.folder) == before, "it changed something");
        let up = || difato(["cluster", "up", path(&cluster.folder.dir)]);
        assert_refused(&up().run(), &["the built-in guest could undo answered requests"]);
        assert_refused(&up().args(["--replay"]).run(), &words);
        assert!(state(&cluster.folder)[1] == before[1], "it changed a snapshot");
        start_all(&mut cluster);
        let sum = 5 + if times == 1 { 1 } else { 301 };
        assert_eq!(add(&caller, 0), sum.to_string());
    }
    cluster.assert_all_run();
}

/// Like [`cluster_up_leaves_the_state_of_another_application_alone`], with no recorded owner.
#[test]
fn state_without_a_name_is_refused_to_who_cannot_restore_it() {
    let mut cluster = counters();
    let caller = Caller::new(&cluster.folder, 0);
    count(&caller, 300);
    until("all have stored a snapshot", || {
        cluster.ids().all(|id| cluster.counter(id, "snapshots_stored") > 0)
    });
    stop_all(&mut cluster);
    let before = state(&cluster.folder);
    let unnamed = guest("letters", &cluster.folder.dir, 1).output().unwrap();
    let said = String::from_utf8_lossy(&unnamed.stderr);
    assert!(!unnamed.status.success() && said.contains("cannot restore the snapshot"), "{said}");
    assert!(state(&cluster.folder) == before, "it changed something");
    cluster.ids().for_each(|id| fs::remove_file(owner(&cluster.folder, id)).unwrap());
    let before = state(&cluster.folder);
    let words = ["the application `echo-sized` cannot restore the snapshot", "nothing was changed"];
    assert_refused(&built_in(&cluster.folder), &words);
    assert!(state(&cluster.folder) == before, "it changed something");
    let up = difato(["cluster", "up", path(&cluster.folder.dir), "--replay"]);
    assert_refused(&up.run(), &words);
    assert!(state(&cluster.folder)[1] == before[1], "it changed a snapshot");
    start_all(&mut cluster);
    assert_eq!(add(&caller, 0), "300");
    until("it has a name again", || cluster.ids().all(|id| owner(&cluster.folder, id).exists()));
}

/// Messages belong to no application. Any application can build its state by executing them all.
#[test]
fn state_without_a_name_or_a_snapshot_opens_and_is_not_taken_over_by_mistake() {
    let mut cluster = counters();
    let caller = Caller::new(&cluster.folder, 0);
    assert_eq!(add(&caller, 5), "5");
    stop_all(&mut cluster);
    cluster.ids().for_each(|id| {
        // Early releases noted neither the application nor its program.
        let _ = fs::remove_file(owner(&cluster.folder, id));
        fs::remove_file(cluster.folder.paths().program_note(ServerId(id))).unwrap();
    });
    let running = up(&cluster.folder);
    assert_eq!(add(&caller, 7), "", "not a counter");
    interrupt(running);
    start_all(&mut cluster);
    assert_eq!(add(&caller, 1), "13");
}

#[test]
fn a_wrong_program_on_one_server_fetches_once_and_changes_nothing() {
    let mut cluster = counters();
    let caller = Caller::new(&cluster.folder, 0);
    cluster.kill(Role::Guest, 1);
    let stored = cluster.folder.paths().snapshots(ServerId(1));
    fs::remove_dir_all(&stored).unwrap();
    // Its unread records are reclaimed, so it needs a snapshot from the other servers.
    count(&caller, 1000);
    let votes = || {
        let file = fs::File::open(cluster.folder.paths().read_file(ServerId(1))).unwrap();
        let mut word = [0; 8];
        let at = 8 * stream_word(ServerId(1), read::COPIED_SEQ) as u64;
        file.read_exact_at(&mut word, at).unwrap();
        u64::from_le_bytes(word)
    };
    let before = votes();
    let said = difato(["guest-replica", "--dir", path(&cluster.folder.dir), "--id", "1"]).run();
    assert_eq!(said.code, Some(2), "{said}");
    let words = ["got a snapshot", "the application `echo-sized` cannot restore the snapshot"];
    assert!(words.iter().all(|word| said.stderr.contains(word)), "{said}");
    assert!(!stored.exists(), "it stored something");
    assert_eq!(votes(), before);
    cluster.start(Role::Guest, 1);
    until("the right one catches up", || {
        let said = cluster.query_status().swap_remove(1);
        said.is_ok_and(|said| said.catching_up.is_none() && said.delivered.0 >= 1000)
    });
    assert_eq!(add(&caller, 0), "1000");
}
