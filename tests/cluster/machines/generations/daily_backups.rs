//! Tests `difato server backup`. The tests stand in for its timer, and for the shipper's socket.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixListener;
use std::process::Command;
use std::time::UNIX_EPOCH;

use guest_replica::backup_notice::FIRST_WORD;
use testing::processes::command::CommandOutput;
use testing::processes::until;

use super::Fleet;
use crate::DIFATO;
use crate::backup::assert_refused;

const ON_ALL: &str = "for m in $M0 $M1 $M2; do difato server backup --dir $m; done";
const ON_FIRST: &str = "difato server backup --dir $M0";

fn started() -> Fleet {
    let fleet = Fleet::new();
    fleet.init("--machines $M0,$M1,$M2 --capacity 64MiB");
    fleet.install(3);
    fleet
}

fn status(fleet: &Fleet) -> String {
    fleet.try_run("difato status --dir c").stdout
}

/// The numbers of the first host's backups.
fn numbers(fleet: &Fleet) -> Vec<u32> {
    fleet.run("ls $M0/backups").lines().filter_map(|name| name[..6].parse().ok()).collect()
}

/// Gives a host's newest backup another time, such as `-2 days`.
fn redate(fleet: &Fleet, id: usize, when: &str) {
    fleet.run(&format!(
        "cd $M{id}/backups; old=$(ls 0* | tail -n 1)
         mv $old ${{old%%-*}}-$(date -u -d '{when}' +%FT%H%M%SZ)-${{old##*-}}"
    ));
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn a_daily_backup_has_the_newest_write_and_no_spoiled_snapshot_replaces_it() {
    let fleet = started();
    // Only a snapshot has the first of these, and only the records have the greeting.
    fleet.run(
        "difato space change default --dir c --client 0 --max-entry-bytes 1MiB
         for i in $(seq 100); do
             printf %0900000d $i | difato put --dir c large/$((i < 5 ? i : 5))
         done
         difato put --dir c greeting today; difato cluster save-keys --dir c cluster.keys",
    );
    fleet.run(ON_ALL);
    assert!(status(&fleet).contains(" old; none is shipped"));
    assert!(fleet.run("difato backup --check $M0/backups/0* --json").contains(r#""key_files":0"#));
    let checked = fleet.run("difato backup --check $M0/backups/0*");
    assert!(checked.contains("is whole") && !checked.contains("contains"), "{checked}");

    redate(&fleet, 0, "-2 days");
    fleet.run("find $M0/snapshots -type f -size +100k | xargs shred -n 1 -s 100M");
    let spoiled = fleet.try_run(&format!("{ON_FIRST} --timeout 5s"));
    assert_refused(&spoiled, 1, "no snapshot");
    assert_eq!(numbers(&fleet), [1]);
    assert!(status(&fleet).contains("server 0 could not make a backup"));

    fleet.stop("$M0 $M1 $M2");
    fleet.run("rm -r c $M2");
    fleet.change("--keys cluster.keys --backup $M0/backups/0*");
    assert_eq!(fleet.run("difato get --dir c greeting").trim(), "today");
    assert!(fleet.run("difato get --dir c large/3").trim().ends_with("0003"));
    assert_eq!(fleet.run(ON_ALL).matches("Made and checked").count(), 3);
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn daily_backups_reach_back_a_week_and_their_age_is_honest() {
    let fleet = started();
    fleet.run(ON_ALL);
    assert_eq!(fleet.run(ON_ALL), "");
    fleet.run("cd $M0/backups; cp 0* keep-me.backup; touch .unfinished");
    for when in (2..9).rev().map(|days| format!("-{days} days")).chain(["+1 year".into()]) {
        redate(&fleet, 0, &when);
        fleet.run(ON_FIRST);
    }
    assert_eq!(numbers(&fleet), Vec::from_iter(2..=9));
    fleet.run("cd $M0/backups; test -e keep-me.backup -a ! -e .unfinished");

    // All backups grow old, and one guest claims a new one.
    (0..3).for_each(|id| redate(&fleet, id, "-3 days"));
    fleet.run(&format!("difato cluster backups --dir c --off; {ON_ALL}"));
    let words = fleet.site.file(&format!("{}/registers/1/write", fleet.site.machines[1]));
    let words = File::options().write(true).open(words).unwrap();
    let now = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    words.write_all_at(&now.to_le_bytes(), 8 * (FIRST_WORD as u64 + 1)).unwrap();
    assert!(fleet.run("difato status --dir c --json").contains(&now.to_string()));
    assert!(status(&fleet).contains("newest backup: 3 days old"));

    // A host that is alone cannot know what has been answered.
    fleet.run("difato cluster backups --dir c --on");
    assert!(status(&fleet).contains("servers 0, 1, 2 do not follow backups.toml"));
    fleet.stop("$M1 $M2");
    assert_refused(&fleet.try_run(&format!("{ON_FIRST} --timeout 2s")), 1, "cut off");
    assert_eq!(numbers(&fleet).len(), 8);
}

/// One run on the first host, with this command.
fn ship(fleet: &Fleet, socket: &UnixListener, command: &str) -> CommandOutput {
    let settings = fleet.site.file(&fleet.site.machines[0]).join("backups.toml");
    fs::write(settings, format!("\u{feff}ship = '{command}'\r\n")).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            until("the backup is handed over", || {
                let Ok((stream, _)) = socket.accept() else { return false };
                let mut shipper = Command::new(DIFATO);
                shipper.args(["server", "ship-backup"]).current_dir(fleet.site.file("."));
                shipper.stdin(OwnedFd::from(stream)).status().is_ok()
            })
        });
        fleet.try_run(&format!("{ON_FIRST} --shipper socket"))
    })
}

#[test]
fn a_daily_backup_is_shipped_until_that_works_and_is_erased_with_its_server() {
    let fleet = started();
    let socket = UnixListener::bind(fleet.site.file("socket")).unwrap();
    socket.set_nonblocking(true).unwrap();
    for (command, why) in [
        ("(cat; exit 7) | cat >copy", "exit status: 7"),
        ("true", "has not read the whole backup"),
        ("kill -9 $PPID", "was stopped"),
    ] {
        assert_refused(&ship(&fleet, &socket, command), 1, why);
        let said = status(&fleet);
        assert!(said.contains("server 0 could not ship its backup"), "{said}");
        assert!(said.contains("credentials in /var/lib/difato-ship"), "{said}");
    }
    ship(&fleet, &socket, r#"cat >"$DIFATO_BACKUP_NAME""#).done();
    fleet.run("cmp server0-000001-*.backup $M0/backups/0*");
    assert!(!status(&fleet).contains("could not"));
    assert_eq!(fleet.run(&format!("{ON_FIRST} --shipper missing")), "");

    fleet.run("difato server backup --dir $M2");
    fleet.change("--machines $M0,$M1,$M3");
    assert_eq!(fleet.run("find $M2 -type f -path '*backup*'"), "");
    // The new generation is reason enough for a backup.
    fleet.run(&format!("rm $M0/backups/.wanted; {ON_FIRST}; difato server backup --dir $M3"));
    assert_eq!(numbers(&fleet), [1, 2]);
}
