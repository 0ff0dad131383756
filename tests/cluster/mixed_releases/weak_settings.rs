//! Finishes the upgrade of clusters that have the defaults of the previous release. Nobody is locked
//! out, no choice changes, and the operator learns what is weaker than today's defaults.

use testing::processes::command::CommandLine;
use testing::processes::permit::Permit;
use testing::processes::{Folder, path};

use super::{await_healthy, command, old, start, write_and_read};
use crate::DIFATO;
use crate::server_run::stop;

pub(super) fn init_with_old_defaults(application: &str) -> Folder {
    let folder = Folder::existing(DIFATO, tempfile::tempdir().unwrap(), "c");
    let init = ["cluster", "init", path(&folder.dir), "--application", application];
    CommandLine::new(&old(), init).run().done();
    folder.move_to_own_addresses();
    folder
}

/// The names that a text offers to `--keep`.
fn listed(text: &str) -> Vec<&str> {
    text.split("--keep ").skip(1).filter_map(|rest| rest.split('`').next()).collect()
}

#[test]
#[ignore = "needs the programs of the previous release: see .ci/previous-release"]
fn an_upgrade_lists_the_old_defaults_of_the_spaces_and_changes_none() {
    let (_permit, old) = (Permit::wait(), &old());
    let folder = &init_with_old_defaults("coordination");
    let run = |program: &str, line: &str| command(program, folder, line).run().done();
    let servers = start(folder, [old.as_str(); 3], "");
    run(old, "space create db --client 0");
    run(old, "put k v --space db --client 2");
    // That release's program is built without the chat here, so the test makes the chat's log.
    run(old, "space create chat-log --client 0 --users 0 --drop-oldest");
    drop(servers.map(stop));

    let servers = start(folder, [DIFATO; 3], "");
    await_healthy(old, folder);
    let before = run(DIFATO, "status");
    assert!(before.contains("the upgrade is unfinished") && listed(&before).is_empty(), "{before}");
    let finished = run(DIFATO, "cluster finish-upgrade --yes");
    let all = ["chat", "open:db", "plain:db", "plain:default", "open:etcd", "plain:etcd"];
    assert_eq!(listed(&finished), all, "{finished}");
    assert_eq!(listed(&run(DIFATO, "status")), all);
    write_and_read(old, folder, "first");
    for client in [old, DIFATO] {
        assert_eq!(run(client, "get k --space db --client 3"), "v\n");
        run(client, "put k v --space etcd --client 3");
    }

    run(DIFATO, "cluster finish-upgrade --keep plain:default,open:etcd");
    run(DIFATO, "space change chat-log --client 0 --drop-oldest=false");
    run(DIFATO, "space change db --client 0 --read 0,2 --add 0,2 --take 0,2");
    run(DIFATO, "space encrypt db --client 0");
    run(DIFATO, "space create chosen --client 0 --plain --users all");
    assert_eq!(listed(&run(DIFATO, "status")), ["plain:etcd"]);
    assert_eq!(run(old, "get k --space db --client 2"), "v\n");
    drop(servers.map(stop));
}

#[test]
#[ignore = "needs the programs of the previous release: see .ci/previous-release"]
fn status_repeats_the_old_default_durability_until_the_operator_keeps_it() {
    let (_permit, old) = (Permit::wait(), &old());
    let folder = &init_with_old_defaults("log");
    let run = |line: &str| command(DIFATO, folder, line).run();
    let servers = start(folder, [DIFATO; 3], "");
    await_healthy(old, folder);
    let finished = run("cluster finish-upgrade --yes").done();
    assert!(finished.contains("--durability disk`"), "{finished}");
    assert_eq!(listed(&run("status").done()), ["durability"]);

    let misspelt = run("cluster finish-upgrade --keep durable");
    assert!(misspelt.code == Some(2) && misspelt.stderr.contains("\"durable\""), "{misspelt}");
    assert_eq!(listed(&run("status").done()), ["durability"]);
    run("cluster finish-upgrade --keep durability").done();
    for line in ["cluster finish-upgrade", "status"] {
        assert_eq!(listed(&run(line).done()), [""; 0]);
    }
    drop(servers.map(stop));
}
