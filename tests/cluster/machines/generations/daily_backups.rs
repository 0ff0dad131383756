//! Tests `difato server backup`. The tests stand in for its timer, and for the shipper's socket.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixListener;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use cluster_folder::daily::name::BackupName;
use guest_replica::backup_notice::FIRST_WORD;
use testing::processes::command::CommandOutput;
use testing::processes::poll;

use super::Fleet;
use crate::DIFATO;
use crate::backup::assert_refused;

const ON_ALL: &str = "for m in $M0 $M1 $M2; do difato server backup --dir $m; done";
const ON_FIRST: &str = "difato server backup --dir $M0";

fn started() -> Fleet {
    let fleet = Fleet::new();
    fleet.init("--machines $M0,$M1,$M2 --capacity 64MiB --plain");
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

fn listen(fleet: &Fleet) -> UnixListener {
    let socket = UnixListener::bind(fleet.site.file("socket")).unwrap();
    socket.set_nonblocking(true).unwrap();
    socket
}

/// Runs a script, and stands in for the shipper's unit meanwhile. Its home is `shipper`, and its
/// private folder is `tmp`. A hidden folder stands in for another machine.
fn with_shipper(fleet: &Fleet, socket: &UnixListener, script: &str) -> CommandOutput {
    fleet.run("mkdir -p shipper/.elsewhere tmp");
    std::thread::scope(|scope| {
        let script = scope.spawn(|| fleet.try_run(script));
        // A script makes several backups, so it gets as long as `try_run` gives it.
        poll("the script has ended", Duration::from_secs(300), Duration::from_millis(10), || {
            if let Ok((stream, _)) = socket.accept() {
                let mut shipper = Command::new(DIFATO);
                shipper.args(["server", "ship-backup"]).current_dir(fleet.site.file("shipper"));
                shipper.env("DIFATO_PRIVATE_FOLDERS", fleet.site.file("tmp"));
                shipper.stdin(OwnedFd::from(stream)).status().unwrap();
            }
            script.is_finished().then_some(())
        });
        script.join().unwrap()
    })
}

/// One run on the first host, with this command.
fn ship(fleet: &Fleet, socket: &UnixListener, command: &str) -> CommandOutput {
    let settings = fleet.site.file(&fleet.site.machines[0]).join("backups.toml");
    fs::write(settings, format!("\u{feff}ship = '{command}'\r\n")).unwrap();
    with_shipper(fleet, socket, &format!("{ON_FIRST} --shipper socket"))
}

/// From now on, a restart of the unit `difato-backup` runs a backup.
fn add_backup_unit(fleet: &Fleet) {
    let run = "exec difato server backup --dir $MACHINE --shipper socket >>journal 2>\\&1";
    fleet.run(&format!(
        r#"sed -i 's|^#!.*|&\ncase "$*" in *restart?difato-backup*) {run} ;; esac|' bin/systemctl
           printf '#!/bin/sh\n[ $1 = --sync ] || tail -n 1 journal' >bin/journalctl
           chmod +x bin/journalctl"#
    ));
}

#[test]
fn a_period_reaches_the_hosts_and_the_status_and_stays_until_it_is_named() {
    let fleet = started();
    let socket = listen(&fleet);
    add_backup_unit(&fleet);
    let set = |flags: &str| {
        with_shipper(&fleet, &socket, &format!("difato cluster backups --dir c {flags}"))
    };
    let periods = || fleet.run("cat {c,$M0,$M1,$M2}/backups.toml | sed -n 's/^every = //p' | uniq");
    assert_refused(&set("--every 15m"), 2, "multiple of 10m");
    // The default needs no line.
    set("--every 24h").done();
    assert_eq!(periods(), "");

    assert!(set("--every 10min").done().contains("makes one every 10 minutes"));
    let said = set("--ship 'cat >.elsewhere/$DIFATO_BACKUP_NAME'").done();
    assert_eq!(said.matches("and does so every 10 minutes").count(), 3, "{said}");
    let bytes: u64 = fleet.run("cat shipper/.elsewhere/* | wc -c").trim().parse().unwrap();
    let day = format!("432 backups a day in all: {}MiB", (144 * bytes).div_ceil(1 << 20));
    assert!(said.contains(&day), "{said}");
    assert_eq!(fleet.run("grep -l '\"every\":\"10m\"' */catalog.json").lines().count(), 3);

    // The timer may come a little earlier than last time.
    let tick = || with_shipper(&fleet, &socket, &format!("{ON_FIRST} --shipper socket")).done();
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
    redate(&fleet, 0, &format!("@{}", now - now % 600 - 1));
    assert!(tick().contains("Shipped 000004"));

    // A host whose timer has stopped is late after half an hour.
    let words = fleet.site.file(&format!("{}/registers/0/write", fleet.site.machines[0]));
    let late = (now - 40 * 60) * 1000;
    let words = File::options().write(true).open(words).unwrap();
    words.write_all_at(&late.to_le_bytes(), 8 * (FIRST_WORD as u64 + 1)).unwrap();
    let said = status(&fleet);
    assert!(said.contains("server 0 has made no backup for 4"), "{said}");

    // A lost line is no decision, but an edit is one.
    fleet.run("sed -i /^every/d c/backups.toml");
    set("").done();
    assert_eq!(periods(), "\"10m\"\n");
    fleet.run("difato cluster save-keys --dir c cluster.keys; sed -i s/10m/1h/ c/backups.toml");
    let said = status(&fleet);
    assert!(said.contains("servers 0, 1, 2 do not follow backups.toml"), "{said}");
    assert!(said.contains("the saved keys are outdated"), "{said}");
    assert!(set("--every 1d").done().contains("and does so daily"));
    set("").done();
    assert_eq!(periods(), "\"1d\"\n");
    fleet.run(
        "difato cluster restore-keys --dir d cluster.keys; difato cluster backups --dir d --off",
    );
    assert_eq!(fleet.run("grep ^every d/backups.toml"), "every = \"1d\"\n");
}

#[test]
fn a_host_thins_out_its_older_backups() {
    let fleet = started();
    fleet.run(ON_FIRST);
    let folder = fleet.site.file(&fleet.site.machines[0]).join("backups");
    let names = || {
        let names = fleet.run("ls $M0/backups");
        Vec::from_iter(names.lines().map(|name| BackupName::parse(name).unwrap()))
    };
    let first = names()[0];
    let whole = folder.join(first.to_string());
    for number in 0..10 * 144 {
        let taken = first.taken - Duration::from_secs(600 * (10 * 144 - number));
        let name = BackupName { number: number + 2, taken, ..first };
        fs::hard_link(&whole, folder.join(name.to_string())).unwrap();
    }
    fs::remove_file(whole).unwrap();
    fleet.run(&format!("echo 'every = \"10m\"' >$M0/backups.toml; {ON_FIRST}"));
    let kept = names();
    let hours = (first.taken - kept[0].taken).as_secs().div_ceil(3600);
    assert!((7 * 24..=8 * 24).contains(&hours) && (36..=38).contains(&kept.len()), "{kept:?}");
}

#[test]
fn a_backup_that_stays_on_its_host_does_not_count_as_shipped() {
    let fleet = started();
    let socket = listen(&fleet);
    add_backup_unit(&fleet);
    let set = |flags: &str| {
        with_shipper(&fleet, &socket, &format!("difato cluster backups --dir c {flags}"))
    };
    assert!(!status(&fleet).contains("not shipped"));
    assert!(set("").done().contains("No backup is shipped"));
    assert!(status(&fleet).contains("the backups are not shipped"));

    fleet.run("mkdir unmounted");
    for (command, why) in [
        ("cat >../tmp/x", "tmp/x, which is discarded"),
        ("gzip >$DIFATO_BACKUP_NAME.gz", ".backup.gz, which is lost with this host"),
        ("cat >'$SITE'/unmounted/$DIFATO_BACKUP_NAME", "unmounted/server0-"),
        ("gzip", "to its standard output"),
        ("cat >/dev/null", "to /dev/null"),
    ] {
        assert_refused(&set(&format!("--ship '{command}'")), 1, why);
        let said = status(&fleet);
        assert!(said.contains("servers 0, 1, 2 ship no backup, because"), "{said}");
        assert!(said.contains("none is shipped"), "{said}");
    }
    // The timer does not try that backup again.
    assert_refused(&fleet.try_run(&format!("{ON_FIRST} --shipper missing")), 1, "has left 0000");
    assert!(status(&fleet).contains("servers 0, 1, 2 ship no backup"));

    set("--ship 'cat >../tmp/x; mv ../tmp/x .elsewhere; echo sent | tee -a log'").done();
    let said = status(&fleet);
    assert!(said.contains("newest shipped one") && !said.contains("ship no backup"), "{said}");
    set("--ship ''").done();
    assert!(status(&fleet).contains("the backups are not shipped"));
    set("--off").done();
    assert!(!status(&fleet).contains("not shipped"));
}

#[test]
#[ignore = "needs namespaces: .ci/run privileged"]
fn a_full_disk_costs_backups_only_if_that_frees_enough() {
    let fleet = started();
    // A backup needs 64 MiB here. The newest of the five is damaged.
    let script = r#"
        backup() {
            difato server backup --dir $1 >>said 2>&1 || true
            ls $1/backups | cut -c6 | xargs
        }
        mount -t tmpfs -o size=200m small $1/backups
        backup $1; good=$(ls $1/backups)
        for n in 2 3 4 5; do cp $1/backups/$good $1/backups/00000$n-${good#*-}; done
        truncate --size -1 $1/backups/000005-*; fallocate --length 190m $1/backups/.filler
        backup $1
        touch $1/backups/.wanted; backup $1
        rm $1/backups/.filler
        for n in 1 2 3; do fallocate --length 60m $1/backups/00000$n-*; done
        backup $1"#;
    fs::write(fleet.site.file("script"), script).unwrap();
    let kept =
        fleet.run("mkdir -p $M0/backups; unshare --map-root-user --mount bash -e script $M0");
    let said = fleet.site.read("said");
    assert_eq!(kept, "1\n1 2 3 4 5\n1 2 3 4 5\n1 3 4 5\n", "{said}");
    assert!(said.contains("even without the older backups, so they stay"), "{said}");
    assert_eq!(said.matches("to make room for a new backup").count(), 2, "{said}");
}

#[test]
fn a_daily_backup_is_shipped_until_that_works_and_is_erased_with_its_server() {
    let fleet = started();
    let socket = listen(&fleet);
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
    ship(&fleet, &socket, r#"cat >".elsewhere/$DIFATO_BACKUP_NAME""#).done();
    fleet.run("cmp shipper/.elsewhere/server0-000001-*.backup $M0/backups/0*");
    assert!(!status(&fleet).contains("could not"));
    assert_eq!(fleet.run(&format!("{ON_FIRST} --shipper missing")), "");

    fleet.run("difato server backup --dir $M2");
    fleet.change("--machines $M0,$M1,$M3");
    assert_eq!(fleet.run("find $M2 -type f -path '*backup*'"), "");
    // The new generation is reason enough for a backup.
    fleet.run(&format!("rm $M0/backups/.wanted; {ON_FIRST}; difato server backup --dir $M3"));
    assert_eq!(numbers(&fleet), [1, 2]);
}
