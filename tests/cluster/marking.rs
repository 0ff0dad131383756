//! The built-in `log` and `kv`, and named programs, answer after one sync (Y9, J8).
//!
//! `blackouts.rs` has the power failures.

use std::fs::{self, File};
use std::path::Path;

use shared_registers::cluster::{Cluster, Durability, Paths, ProgramDigest};
use shared_registers::ids::ServerId;
use shared_registers::layout::write;
use testing::processes::clients::Caller;
use testing::processes::command::CommandLine;
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, counter, path, wall};

use crate::recovery::word;
use crate::server_run::{await_status, start_all};
use crate::{DIFATO, difato, test_program};

fn on_disk(application: &'static str) -> Builder {
    Builder::new(DIFATO).application(application).set("durability", "\"disk\"")
}

/// Lets a cluster that has never run name this program.
pub(crate) fn name_program(paths: &Paths, program: &Path) {
    let sum = CommandLine::new("sha256sum", [path(program)]).run().done();
    let digest = ProgramDigest::from_application(&format!("sha256:{}", &sum[..64])).unwrap();
    // Another process writes the copy, for the reason that `ledgers::variant` gives.
    CommandLine::new("install", ["-D", path(program), path(&paths.program(digest))]).run().done();
    let mut settings: toml::Table =
        fs::read_to_string(paths.cluster_toml()).unwrap().parse().unwrap();
    settings.insert("application".to_owned(), digest.to_application().into());
    fs::write(paths.cluster_toml(), settings.to_string()).unwrap();
}

#[track_caller]
fn await_marks(folder: &Folder) {
    for id in 0..3 {
        let status = await_status(folder, id, |it| counter(it, "host_marks_votes") == 1);
        assert_eq!(counter(&status, "wall"), wall::code());
    }
    Caller::new(folder, 0).invoke("write");
}

/// A guest that allows marked records has said so before it delivers its second request.
#[track_caller]
fn assert_no_guest_allows_marks(folder: &Folder) {
    let caller = Caller::new(folder, 0);
    let [_, last] = [(); 2].map(|()| caller.invoke("write").order);
    for id in 0..3 {
        let status = await_status(folder, id, |it| it.delivered >= last);
        let file = File::open(folder.paths().write_file(ServerId(id))).unwrap();
        assert_eq!(
            (word(&file, write::ALLOWS_MARKS), counter(&status, "host_marks_votes")),
            (0, 0)
        );
    }
}

#[test]
fn every_new_cluster_has_durability_disk() {
    let made = |flags: &str| {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("c");
        let flags = flags.replace("MACHINES", "--machines 10.0.0.1,10.0.0.2,10.0.0.3");
        difato(["cluster", "init", path(&dir)]).args(flags.split_whitespace()).run().done();
        Cluster::load(&Paths::new(&dir)).unwrap().limits.durability
    };
    assert_eq!(made("MACHINES --application log"), Durability::Disk);
    assert_eq!(made("MACHINES --application kv"), Durability::Disk);
    assert_eq!(made("MACHINES --application echo-sized"), Durability::Disk);
    assert_eq!(made("MACHINES --application kv --durability process"), Durability::Process);
    assert_eq!(made("--application log"), Durability::Disk);
    assert_eq!(made(""), Durability::Disk);
}

#[test]
fn y9_a_new_log_and_a_new_kv_begin_to_mark() {
    let _permit = Permit::wait();
    for application in ["log", "kv"] {
        let folder = on_disk(application).init();
        let _servers = start_all(&folder, &[]);
        await_marks(&folder);
    }
}

#[test]
fn j8_a_named_program_allows_marked_records_by_itself() {
    let _permit = Permit::wait();
    let folder = on_disk("echo-sized").init();
    name_program(&folder.paths(), &test_program("ledger"));
    let _servers = start_all(&folder, &[]);
    await_marks(&folder);
}

#[test]
fn j8_a_program_that_the_cluster_does_not_name_never_allows_them() {
    let _permit = Permit::wait();
    let folder = on_disk("log").init();
    let _servers = start_all(&folder, &["--guest", path(&test_program("ledger"))]);
    assert_no_guest_allows_marks(&folder);
}
