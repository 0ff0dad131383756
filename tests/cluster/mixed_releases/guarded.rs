//! Tests clusters of `difato server run` in which some servers or guests are of release b4d88ef.
//! `DIFATO_B4D88EF` names its command.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, counter, path};

use super::servers::{
    GUEST, assert_they_take_turns, await_healthy, command, eventually, init, start, write_and_read,
};
use crate::DIFATO;
use crate::server_run::{await_status, child, stop};

fn old() -> String {
    std::env::var("DIFATO_B4D88EF").expect("DIFATO_B4D88EF names the command of that release")
}

/// A cluster with the defaults of this program, at level 0.
fn made_by(program: &str) -> Folder {
    init(program, (program == DIFATO).then_some("--older-servers"))
}

fn assert_they_work_together(folder: &Folder, programs: [&str; 3]) {
    let _permit = Permit::wait();
    let servers = start(folder, programs, "--rejuvenate 1m");
    write_and_read(&old(), folder, "first");
    await_healthy(&old(), folder);
    let refused = command(DIFATO, folder, "cluster finish-upgrade --yes").run();
    assert!(refused.code == Some(2) && refused.stderr.contains("an earlier release"), "{refused}");
    assert_they_take_turns(&old(), folder, servers);
}

#[test]
#[ignore = "needs the command of b4d88ef: see .ci/released"]
fn one_new_server_works_in_an_old_cluster() {
    assert_they_work_together(&made_by(&old()), [&old(), DIFATO, &old()]);
}

#[test]
#[ignore = "needs the command of b4d88ef: see .ci/released"]
fn one_old_server_works_in_a_new_cluster() {
    assert_they_work_together(&made_by(DIFATO), [DIFATO, &old(), DIFATO]);

    // Above level 0, only the clients may be old.
    let _permit = Permit::wait();
    for programs in [[DIFATO, &old(), DIFATO], [&old(), &old(), &old()]] {
        let folder = Builder::new(DIFATO).application("coordination").init();
        let _servers = start(&folder, programs, "");
        write_and_read(&old(), &folder, "first");
        eventually("the old servers are named", || {
            folder.command("status", &[]).stdout.contains("too old for this cluster")
        });
    }
}

#[test]
#[ignore = "needs the command of b4d88ef: see .ci/released"]
fn an_idle_old_guest_under_a_new_guard_is_not_replaced_as_silent() {
    let _permit = Permit::wait();
    let folder = made_by(DIFATO);
    // New guests leave their wait words in the write files (U5).
    let servers = start(&folder, [DIFATO; 3], "");
    write_and_read(&old(), &folder, "first");
    await_healthy(&old(), &folder);
    drop(servers.map(stop));

    let guest = folder.beside().join("guest");
    let run = format!("exec '{}' guest-replica --dir \"$1\" --id \"${{@:2}}\"", old());
    fs::write(&guest, format!("#!/bin/bash\n{run}\n")).unwrap();
    fs::set_permissions(&guest, Permissions::from_mode(0o755)).unwrap();
    let servers = start(&folder, [DIFATO; 3], &format!("--guest {}", path(&guest)));
    write_and_read(&old(), &folder, "second");
    let guests = || servers.each_ref().map(|server| child(server, GUEST));
    let age = || counter(&await_status(&folder, 0, |_| true), "uptime_ms");
    let (before, idle_from) = (guests(), age());
    eventually("the guests have been idle for twice the time of U6", || {
        assert_eq!(guests(), before);
        age() > idle_from + 60_000
    });
    write_and_read(&old(), &folder, "last");
}
