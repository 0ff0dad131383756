//! Opens what release 0.2 (937869b) stored: the coordination service with snapshots, history, a
//! lease, a secret, changed clients and a chat, and a backup of it. Its rings are too small.

use std::collections::BTreeSet;
use std::fs;
use std::time::UNIX_EPOCH;

use ring::digest::{SHA256, digest};
use testing::processes::permit::Permit;
use testing::processes::{Folder, path};

use super::{
    back_up_with_keys, expected, expected_before_restore, finish_and_read, restore_here, script,
    stored_cluster,
};
use crate::backup::{assert_refused, token};
use crate::up::{interrupt, up};
use crate::{DIFATO, difato};

pub(super) const ARCHIVE: &str = "data-937869b.tar.zst";

#[test]
fn a_coordination_cluster_of_937869b_and_its_backup_open_whole() {
    let _permit = Permit::wait();
    let folder = stored_cluster(ARCHIVE);
    let run = |text: &str| script(&folder, text).run().done();
    run("mv c old; difato migrate --dir old --into c; diff -r old/chat c/chat");
    let mut read = finish_and_read(&folder, || {
        let read = read_state(&folder, "c");
        let revision = run("difato put --dir c --client 1 --space etcd bytes:/next value");
        assert_eq!(revision, "7004\n", "revisions go on where they were");
        assert_shares_keys(&folder);
        read
    });
    restore_here(&folder, "monday.backup");
    read += &finish_and_read(&folder, || {
        assert_shares_keys(&folder);
        read_state(&folder, "restored")
    });
    assert_eq!(read, expected("937869b"));
}

/// Release 0.2 allowed only one process for each key.
fn assert_shares_keys(folder: &Folder) {
    let at = ["--client", "1", "--space", "etcd", "--dir", path(&folder.dir)];
    let inner = [DIFATO, "put", "fenced", "value", "--fenced"].into_iter().chain(at);
    difato(["lock", "job"]).args(at).args(["--"]).args(inner).run().done();
}

#[test]
fn the_advice_for_the_small_rings_of_937869b_leads_to_its_whole_state() {
    let _permit = Permit::wait();
    let folder = stored_cluster(ARCHIVE);
    let run = |text: &str| script(&folder, text).run();
    let advice = "`difato migrate --dir c --into NEW`";
    let said = run("difato migrate --dir c");
    assert!(format!("{said}").contains(advice), "{said}");
    let checked = run("difato migrate --dir c --check");
    assert!(checked.code == Some(1) && checked.stdout.contains(advice), "{checked}");
    let running = up(&folder);
    assert_refused(&run("difato cluster finish-upgrade --dir c --yes"), 2, advice);
    assert_refused(&run("difato migrate --dir c --into new"), 2, "a server is running in c");
    interrupt(running);

    run("mv c old; difato migrate --dir old --into c; cmp {old,c}/keys/admin.key").done();
    let read = finish_and_read(&folder, || read_state(&folder, "c"));
    assert_eq!(read, expected_before_restore("937869b"));
}

/// That release may have restored its backup before, and the cluster may have run on since.
#[test]
fn tokens_after_a_backup_of_format_1_follow_the_microseconds_since_1970() {
    let _permit = Permit::wait();
    let folder = stored_cluster(ARCHIVE);
    let mut backup = "monday.backup".to_owned();
    for (format, file) in [(1, "monday.backup"), (2, "after-1")] {
        let start = format!("difato backup {format}\n");
        assert!(fs::read(folder.beside().join(file)).unwrap().starts_with(start.as_bytes()));
        let before = UNIX_EPOCH.elapsed().unwrap().as_micros();
        restore_here(&folder, &backup);
        let token = finish_and_read(&folder, || token(&folder));
        assert!(u128::from(token) > before, "format {format}");
        backup = back_up_with_keys(&folder, &format!("after-{format}"));
    }
}

/// The running cluster's section of `expected-937869b.txt`.
pub(super) fn read_state(folder: &Folder, title: &str) -> String {
    let get = |line: &str| folder.command("get", &Vec::from_iter(line.split(' ')));
    let registry = get("--client 8 --space etcd --prefix bytes:/registry/").done();
    let mut lines = vec![
        format!("== {title}"),
        get("--client 2 --all").done().trim_end().to_owned(),
        format!("{}  -", hex::encode(digest(&SHA256, registry.as_bytes()))),
        format!("leased: {}", get("--client 1 --space etcd bytes:/leased").stdout.trim_end()),
    ];
    // A restored cluster has no history.
    if title != "restored" {
        let old = get("--client 1 --space etcd bytes:/registry/item/0007 --revision 6009").done();
        lines.push(old[..12].to_owned());
    }
    let secret = get("--client 4 --space billing db-password").done();
    lines.push(format!("secret: {}", secret.trim_end()));
    let revoked = get("--client 6 greeting");
    assert!(revoked.code == Some(2) && revoked.stderr.contains("revoked"), "{revoked}");
    let chat = difato(["chat", "--client", "4", "--topic", "incident"]);
    let log = chat.env("DIFATO_DIR", &folder.dir).stdin(b"/logs all\n").run().done();
    let messages = log.lines().filter_map(|line| Some(line[line.find("rui: ")?..].to_owned()));
    lines.extend(BTreeSet::from_iter(messages));
    lines.join("\n") + "\n"
}
