//! Tests `difato backup` and `difato restore`.

pub(crate) mod crashes;
mod crashing_calls;
mod outvoted;

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

use cluster_folder::state::archive::Archive;
use protocol::application::KeyValue;
use serde_json::Value;
use shared_registers::ids::ServerId;
use shared_registers::layout::read;
use testing::processes::clients::{Caller, Traffic, heard};
use testing::processes::command::{CommandLine, CommandOutput};
use testing::processes::permit::Permit;
use testing::processes::test_process::TestProcess;
use testing::processes::{Builder, Cluster, Folder, Role, path, until};

use crate::DIFATO;
use crate::up::{interrupt, up};

fn json(output: CommandOutput) -> Value {
    serde_json::from_str(&output.done()).unwrap()
}

/// Returns the file, and the last order number in it.
pub(crate) fn back_up(folder: &Folder, name: &str) -> (String, u64) {
    let file = path(&folder.beside().join(name)).to_owned();
    let result = json(folder.command("backup", &[&file, "--json", "--timeout", "50s"]));
    (file, result["order"].as_u64().unwrap())
}

/// Replaces the folder by the one of a backup. The keys come from the old folder, unless the
/// arguments name others. Returns what the command has printed.
pub(crate) fn restore(folder: &Folder, args: &[&str]) -> String {
    let (old_id, old) = (folder.description().id(), folder.beside().join("replaced"));
    fs::rename(&folder.dir, &old).unwrap();
    let keys = if args.contains(&"--keys") { &[][..] } else { &["--keys", path(&old)] };
    let printed = folder.command("restore", &[args, keys].concat()).done();
    fs::remove_dir_all(old).unwrap();
    fs::create_dir(folder.paths().logs()).unwrap();
    assert_ne!(folder.description().id(), old_id);
    printed
}

/// Gives a backup the files in the folder `keys` that releases up to 0.7.0 put into it.
pub(crate) fn add_keys(backup: &Path, keys: &Path) {
    let mut archive = Archive::read(File::open(backup).unwrap()).unwrap();
    for file in files_in(keys.to_owned()) {
        if file.is_file() && !file.ends_with("admin.key") {
            archive.header.keys.push(file.file_name().unwrap().to_str().unwrap().to_owned());
            archive.key_contents.push(fs::read(file).unwrap().into());
        }
    }
    archive.write(File::create(backup).unwrap()).unwrap();
}

/// Destroys the cluster, and starts the one of a backup in its place.
fn replace(cluster: &mut Cluster, file: &str) {
    cluster.kill_all();
    restore(&cluster.folder, &[file]);
    cluster.start_all(Role::Host);
    cluster.start_all(Role::Guest);
}

#[track_caller]
pub(crate) fn assert_refused(output: &CommandOutput, code: i32, why: &str) {
    assert_eq!((output.code, output.stderr.lines().count()), (Some(code), 1), "{output}");
    assert!(output.stderr.contains(why), "{output}");
}

/// The folder that one host would have on a machine of its own.
pub(crate) fn folder_of_host(all: &Folder, id: ServerId) -> Folder {
    let own = Folder::existing(DIFATO, tempfile::tempdir().unwrap(), "c");
    let files = |folder: &Folder| {
        let paths = folder.paths();
        [paths.cluster_toml(), paths.host_keys(id), paths.registers(id), paths.snapshots(id)]
    };
    for (from, to) in files(all).iter().zip(files(&own)) {
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(from, to).unwrap();
    }
    own
}

/// The fencing token of a new lock.
pub(crate) fn token(folder: &Folder) -> u64 {
    let printed = folder.command("lock", &["job", "--", "printenv", "DIFATO_TOKEN"]).done();
    printed.trim().parse().unwrap()
}

fn files_in(folder: PathBuf) -> Vec<PathBuf> {
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect()
}

#[test]
fn a_backup_on_one_host_has_all_answered_requests_and_trusts_no_snapshot() {
    let small = Builder::new(DIFATO).set("max_payload_bytes", 16 << 10).set("ring_bytes", 2 << 20);
    let mut cluster = small.application("kv").start();
    let put = |key: u8| KeyValue::put(&[key], &[key; 15_000]);
    Caller::new(&cluster.folder, 0).invoke_many((0..=255).map(put));
    let host = folder_of_host(&cluster.folder, ServerId(2));
    assert_eq!(back_up(&host, "idle").1, 256);
    let mut traffic = Traffic::start(&cluster, 1, 1);
    traffic.await_more(10);
    let answered = Caller::new(&cluster.folder, 0).invoke(KeyValue::delete(&[7])).order.0;
    assert!(back_up(&host, "busy").1 >= answered);
    let last = traffic.finish().last();
    let payloads = |folder| Vec::from_iter(heard(folder, 2, last).into_iter().map(|m| m.payload));
    let before = payloads(&cluster.folder);

    let never = path(&host.beside().join("never")).to_owned();
    (0..2).for_each(|id| cluster.kill(Role::Host, id));
    assert_refused(&host.command("backup", &[&never, "--timeout", "100ms"]), 1, "--allow-stale");
    cluster.kill_all();
    for file in files_in(cluster.folder.paths().snapshots(ServerId(2))) {
        let mut bytes = fs::read(&file).unwrap();
        if !path(&file).contains("manifest-") {
            bytes.iter_mut().rev().take(1).for_each(|byte| *byte ^= 0x40);
        }
        fs::write(file, bytes).unwrap();
    }
    assert_refused(&host.command("backup", &[&never, "--allow-stale"]), 1, "no snapshot");

    // The state also passes through the disks of virtual machines.
    restore(&cluster.folder, &[&back_up(&cluster.folder, "killed").0, "--guests", "vm"]);
    assert!(cluster.folder.dir.join("snapshots/1.disk").is_file());
    restore(&cluster.folder, &[&back_up(&cluster.folder, "disks").0, "--guests", "process"]);
    fs::remove_dir_all(cluster.folder.paths().registers(ServerId(1))).unwrap();
    fs::remove_dir_all(cluster.folder.paths().snapshots(ServerId(1))).unwrap();
    cluster.start_all(Role::Host);
    cluster.start_all(Role::Guest);
    assert!(heard(&cluster.folder, 2, last).into_iter().map(|m| m.payload).eq(before));
    let caller = Caller::new(&cluster.folder, 0);
    assert_eq!(caller.invoke(KeyValue::get(&[7])).bytes, b"N");
    for key in [0, 255] {
        assert_eq!(caller.invoke(KeyValue::get(&[key])).bytes[1..], [key; 15_000]);
    }
    // These need new checkpoints.
    assert_eq!(caller.invoke_many((0..=255).map(put)).last(), Some(&(last + 259)));
    cluster.await_delivered(1, last + 259);
}

#[test]
fn a_restored_service_has_its_secrets_no_leases_and_higher_tokens() {
    let mut cluster = Builder::new(DIFATO).application("coordination").start();
    let folder = &cluster.folder;
    folder.command("put", &["password", "sesame", "--secret", "--readers", "2"]).done();
    let lease = crate::difato(["lease", "grant", "1h", "--dir", path(&folder.dir)]).run().done();
    folder.command("put", &["member", "here", "--lease", lease.trim()]).done();
    let (mut file, _) = back_up(folder, "first");
    let mut highest = token(folder);
    check_refusals(folder, &file);
    // The same backup twice, and then a backup of a restored cluster.
    for round in 0..3 {
        if round == 2 {
            file = back_up(&cluster.folder, "second").0;
        }
        replace(&mut cluster, &file);
        let folder = &cluster.folder;
        assert_eq!(folder.command("get", &["password", "--client", "2"]).done().trim(), "sesame");
        assert_eq!(folder.command("get", &["member"]).code, Some(1));
        let next = token(folder);
        assert!(next > highest + 1000, "{next} after {highest}");
        assert!(next < 10u64.pow(14), "Lua's JSON would round {next}");
        highest = next;
    }
}

#[test]
fn a_restored_cluster_never_starts_without_its_state() {
    let mut cluster = Builder::new(DIFATO).application("coordination").start();
    cluster.folder.command("put", &["greeting", "hello"]).done();
    let (file, _) = back_up(&cluster.folder, "backup");
    cluster.kill_all();
    let restore_without = |folder: &Folder, lost: &[&str]| {
        restore(folder, &[&file]);
        lost.iter().for_each(|name| fs::remove_dir_all(folder.dir.join(name)).unwrap());
    };
    let folder = &cluster.folder;
    for lost in [&["registers", "snapshots"][..], &["registers"]] {
        restore_without(folder, lost);
        // The second start finds the empty files of the first.
        for _ in 0..2 {
            let said = crate::difato(["cluster", "up", path(&folder.dir)]).run();
            assert_eq!(said.code, Some(2), "{said}");
            assert!(said.stderr.contains("lacks its records"), "{said}");
            assert_eq!(said.stderr.contains("lacks its snapshot"), lost.len() == 2, "{said}");
        }
    }

    restore_without(folder, &["snapshots"]);
    cluster.start_all(Role::Host);
    cluster.start_all(Role::Guest);
    let is_named =
        || cluster.folder.log("guest-replica-0").contains("lacks the cluster's snapshot");
    until("a guest names the missing snapshot", is_named);
    cluster.kill_all();

    let two_servers = ["registers/0", "snapshots/0", "registers/1", "snapshots/1"];
    restore_without(&cluster.folder, &two_servers);
    cluster.start_all(Role::Host);
    cluster.start_all(Role::Guest);
    assert_eq!(cluster.folder.command("get", &["greeting"]).done().trim(), "hello");
    cluster.assert_all_run();
}

#[test]
fn the_guests_of_a_users_application_execute_the_requests_of_the_backup() {
    let builder = Builder::new(DIFATO).guest(|dir, id| {
        TestProcess::command("application_state::as_a_guest", "counter", dir, id.into())
    });
    let mut cluster = builder.start();
    assert_eq!(Caller::new(&cluster.folder, 0).invoke("5").bytes, b"5");
    let (file, _) = back_up(&cluster.folder, "counter");
    replace(&mut cluster, &file);
    // The first batch needs a change of term.
    cluster.kill(Role::Guest, 0);
    assert_eq!(Caller::new(&cluster.folder, 0).invoke("2").bytes, b"7");
}

#[test]
fn a_sandboxed_cluster_is_restored_as_processes_of_its_application() {
    let _permit = Permit::wait();
    let small = Builder::new(DIFATO).set("max_payload_bytes", 16 << 10).set("ring_bytes", 2 << 20);
    let folder = small.application("kv").init();
    let running = up(&folder);
    // These need checkpoints, so the backup needs a snapshot from a disk.
    let puts = (0..=255).map(|key| KeyValue::put(&[key], &[key; 15_000]));
    Caller::new(&folder, 0).invoke_many(puts);
    let (file, _) = back_up(&folder, "sandboxed");
    interrupt(running);
    assert!(folder.paths().snapshot_disk(ServerId(0)).is_file());
    assert!(restore(&folder, &[&file, "--json"]).contains(r#""guests":"process""#));
    let owner = fs::read_to_string(folder.paths().snapshots(ServerId(0)).join("application"));
    assert_eq!(owner.unwrap().trim(), "kv");
    let running = up(&folder);
    assert_eq!(Caller::new(&folder, 0).invoke(KeyValue::get(&[0])).bytes[1..], [0; 15_000]);
    interrupt(running);
}

#[test]
fn t2_a_backup_ignores_the_tags_of_a_file_that_release_0_2_has_used() {
    let mut cluster = Builder::new(DIFATO).f(0).start();
    Caller::new(&cluster.folder, 0).invoke("one");
    cluster.kill_all();
    let (folder, paths) = (&cluster.folder, cluster.folder.paths());
    // With another key, no record has its tag.
    fs::write(paths.tags(ServerId(0)), [0; 32 + 8]).unwrap();
    let never = path(&folder.beside().join("never")).to_owned();
    assert_refused(&folder.command("backup", &[&never]), 1, "holds a damaged record");
    let file = File::options().write(true).open(paths.read_file(ServerId(0))).unwrap();
    file.write_all_at(&[0; 8], 8 * read::CHECKS_KEPT as u64).unwrap();
    assert_eq!(back_up(folder, "backup").1, 1);
}

fn check_refusals(folder: &Folder, file: &str) {
    let bytes = fs::read(file).unwrap();
    assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_refused(&folder.command("backup", &[file]), 2, "exists already");
    assert_refused(&folder.command("restore", &[file]), 2, "exists already");
    let empty = tempfile::tempdir().unwrap();
    let new = path(&empty.path().join("new")).to_owned();
    let cut = crate::difato(["restore", "-", "--dir", &new]).stdin(&bytes[..bytes.len() - 1]);
    assert_refused(&cut.run(), 2, "incomplete");
    for args in [["backup", &new, "--dir", path(&folder.dir)], ["restore", file, "--dir", &new]] {
        let without_space = CommandLine::new("sh", ["-c", r#"ulimit -f 4; exec "$@""#, "", DIFATO]);
        assert_refused(&without_space.args(args).run(), 1, "free some space");
    }
    assert_eq!(fs::read_dir(empty.path()).unwrap().count(), 0);
    assert_eq!(fs::read(file).unwrap(), bytes);
}
