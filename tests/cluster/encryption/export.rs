//! `difato etcd export`: a backup becomes a snapshot. `tests/etcd` lets a real etcd serve one.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;

use super::{PASSWORD, User, assert_sentence, builder, holds};

#[test]
fn a_backup_and_the_saved_keys_give_a_snapshot_without_a_cluster_or_a_folder() {
    let mut cluster = builder().start();
    let user = User::of(&cluster);
    user.open_etcd();
    user.script(&format!(
        "difato cluster save-keys old.keys; difato space encrypt etcd --client 0
         export DIFATO_SPACE=etcd
         difato put bytes:/a first; difato put bytes:/a {PASSWORD}; difato put bytes:/gone v
         difato delete bytes:/gone; difato put bytes:/leased v --ttl 1h; difato put text v
         difato put bytes:/private for-few --readers 3
         difato put bytes:/secret v --secret --readers 3
         difato backup monday; difato space encrypt etcd --client 0
         cp old.keys cluster.keys; difato cluster save-keys cluster.keys"
    ))
    .done();
    let entries = |user: &User| {
        let said = user.ok("get --from bytes:/a --to bytes:/p --space etcd --json");
        let fields = |line| {
            let entry: Value = serde_json::from_str(line).unwrap();
            ["key", "value", "created", "changed", "version", "lease"].map(|it| entry[it].clone())
        };
        Vec::from_iter(said.lines().map(fields))
    };
    let expected = entries(&user);
    let latest: u64 = user.ok("put bytes:/later v --space etcd").parse().unwrap();
    cluster.kill_all();
    let next = builder().f(0).start();
    let next_user = User::of(&next);
    user.script(&format!("mv c lost; ln -s {} other", next_user.dir.display())).done();
    next_user.ok(&format!("cluster save-keys {}", user.file("other.keys")));

    for (flags, cause) in [
        ("etcd.db --keys old.keys", "old.keys lacks that key"),
        ("etcd.db --keys other.keys", "another cluster"),
        ("etcd.db --dir other", "another cluster"),
        ("etcd.db --keys cluster.keys --space none", "has no space"),
        ("cluster.keys --keys cluster.keys", "exists already"),
        ("none/etcd.db --keys cluster.keys", "there is no folder none"),
    ] {
        assert_sentence(&user.script(&format!("difato etcd export monday {flags}")), &[cause]);
    }
    let no_backup = user.script("difato etcd export old.keys etcd.db --keys cluster.keys");
    assert_sentence(&no_backup, &["cannot use old.keys"]);
    let without_keys = user.script("unset DIFATO_DIR; difato etcd export monday etcd.db");
    assert_sentence(&without_keys, &["give --keys"]);
    let line = "difato etcd export monday etcd.db --keys cluster.keys --json";
    let full = user.script(&format!("trap '' XFSZ; ulimit -f 4; {line}"));
    assert_sentence(&full, &["cannot create etcd.db", "free some space"]);
    assert_eq!(user.script("ls -A | grep -c -e etcd.db -e .difato || true").done(), "0\n");

    let said: Value = serde_json::from_str(&user.script(line).done()).unwrap();
    assert_eq!([&said["keys"], &said["leases"], &said["left_out"]], [2, 1, 3]);
    assert!(said["revision"].as_u64().unwrap() > latest + 1_000_000_000, "{said}");
    let file = user.dir.with_file_name("etcd.db");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(holds(&file, PASSWORD) && !holds(&file, "for-few"));

    next_user.ok(&format!("etcd import {} --client 0", user.file("etcd.db")));
    next_user.open_etcd();
    assert_eq!(entries(&next_user), expected);
    assert_eq!(next_user.json("space show etcd")["revision"], said["revision"]);
}
