//! Tests the upgrade from a release that cannot read marked records (Y9).

use shared_registers::ids::ServerId;
use testing::processes::counter;
use testing::processes::permit::Permit;

use super::{await_healthy, command, eventually, init, old, start, write_and_read};
use crate::DIFATO;
use crate::server_run::{await_line, await_status, stop};

#[test]
#[ignore = "needs the command of 0.4.0 or 0.5.0: see .ci/released"]
fn finishing_the_upgrade_begins_marked_records_which_no_older_server_gets_to_read() {
    let _permit = Permit::wait();
    let old = &old();
    let folder = &init(old, Some("--encrypted"));
    let marks = |id| counter(&await_status(folder, id, |_| true), "host_marks_votes");
    let servers = start(folder, [old.as_str(); 3], "");
    write_and_read(old, folder, "first");
    drop(servers.map(stop));
    let [mut first, second, third] = start(folder, [DIFATO; 3], "");
    await_healthy(old, folder);
    assert_eq!([0, 1, 2].map(marks), [0; 3]);
    let said = command(DIFATO, folder, "cluster finish-upgrade --yes").run().done();
    assert!(said.contains("The upgrade is finished."), "{said}");
    eventually("all hosts mark", || [0, 1, 2].map(marks) == [1; 3]);
    write_and_read(old, folder, "second");

    stop(third);
    let said = command(old, folder, "host-agent --id 2").run();
    assert!(said.code == Some(2) && said.stderr.contains("has layout version 10"), "{said}");
    std::fs::remove_dir_all(folder.paths().registers(ServerId(2))).unwrap();
    let older = command(old, folder, "host-agent --id 2").spawn();
    await_line(&mut first, "host 2 is too old for these records");
    assert_eq!(command(old, folder, "get first").run().done(), "old\n");
    older.kill_with_children();
    drop([first, second].map(stop));
}
