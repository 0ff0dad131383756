//! The saved keys as people keep them, the ways to get a key back, and the advice about that.

use coordination_client::key_file::KeyFile;

use super::{User, assert_sentence, builder};

#[test]
fn saved_keys_open_in_every_form_and_bring_lost_files_back() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.ok("put k stored");
    user.script(
        "difato cluster save-keys cluster.keys --print >note; gzip -k cluster.keys
         mkdir open; tar -xmf cluster.keys -C open; touch open/keys/spaces/._default.key
         tar -cf dot.tar -C open .; tar -czf folder.tgz open; tar --format=pax -cf pax.tar open",
    )
    .done();
    for form in ["note", "- <note", "cluster.keys.gz", "open", "dot.tar", "folder.tgz", "pax.tar"] {
        let lose = "rm -r c/keys/spaces c/keys/client-0.key; echo >c/keys/client-3.key";
        user.script(&format!("{lose}; difato cluster restore-keys {form}")).done();
        assert_eq!(user.ok("get k --client 3"), "stored", "{form}");
    }
    for (mode, warns) in [("644", true), ("600", false)] {
        let said = user.script(&format!("chmod {mode} note; difato cluster restore-keys note"));
        assert_eq!(said.stderr.contains("run `chmod 600 note`"), warns, "{said}");
    }
    user.script(
        "test ! -e c/keys/admin.key; difato cluster save-keys folder.tgz; gzip -t folder.tgz
         difato cluster restore-keys folder.tgz --all; cmp c/keys/admin.key open/keys/admin.key",
    )
    .done();

    user.export_to("app", "--id 3");
    for (script, words) in [
        ("difato cluster restore-keys note --dir app", "the folder of a client"),
        ("sed '5s/.//' note | difato cluster restore-keys -", "typo in lines 5 to 6"),
        ("head -c 9216 dot.tar | difato cluster restore-keys -", "cut off"),
        ("touch open/mine; tar -cf t open; difato cluster save-keys t", "lose \"open/mine\""),
        (
            "cp open/keys/client-1.key open/keys/client-2.key; difato cluster restore-keys open",
            "damaged keys/client-2.key",
        ),
    ] {
        assert_sentence(&user.script(script), &[words]);
    }
}

#[test]
fn outdated_saved_keys_bring_no_replaced_key_back() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.script(
        "difato put k stored; difato cluster save-keys old.keys
         difato client rotate 3; difato space encrypt default --client 0
         rm c/keys/client-3.key; difato cluster restore-keys old.keys
         test ! -e c/keys/client-3.key",
    )
    .done();
    assert_eq!(user.ok("get k"), "stored");
}

#[test]
fn the_only_copy_of_a_newer_key_goes_from_a_client_to_the_operator() {
    let cluster = builder().start();
    let operator = User::of(&cluster);
    operator.ok("put k stored");
    let old = operator.key_id("default");
    let app = operator.export_to("app", "--id 0");
    app.ok("space encrypt default --client 0");
    operator.fails("get k", &["difato cluster restore-keys", "the file of a client"]);
    let said = operator.script("difato client export --id 3 | difato client install - --dir app");
    assert_sentence(&said, &["the only copy", "difato cluster restore-keys"]);

    operator.script("difato cluster restore-keys app/keys/spaces/default.key").done();
    assert_eq!(operator.ok("get k"), "stored");
    assert!(operator.dir.join(format!("keys/spaces/default.{old}.spare")).exists());
    assert_eq!(operator.export_to("app", "--id 3").ok("get k"), "stored");
}

#[test]
fn the_command_that_an_installation_suggests_works_with_its_keys() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.ok("space change etcd --users 0,1 --client 0");
    for (id, spaces) in ["etcd", "etcd", "default", "''"].iter().enumerate() {
        let install = format!(
            "unset SUDO_USER; difato client export --id {id} --spaces {spaces} |
             difato client install - --dir app{id}"
        );
        let said = user.script(&install).done();
        user.script(said.split_once("Try:\n").expect(&said).1).done();
    }
}

#[test]
fn a_damaged_key_file_replaces_no_saved_one() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.script("difato cluster save-keys saved; cp saved before").done();
    for size in ["0", "300", "-20"] {
        let cut = format!("truncate -s {size} c/keys/client-3.key; difato cluster save-keys saved");
        let said = user.script(&cut);
        assert_sentence(&said, &["client-3.key is damaged"]);
        user.script(&format!("cmp saved before; {}", said.stderr.split('`').nth(1).unwrap()))
            .done();
        user.ok("put k v --client 3");
    }
}

#[test]
fn the_key_file_of_another_cluster_is_refused_or_can_be_taken_back() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.ok("put k stored");
    let file = user.dir.join("keys/spaces/default.key");
    let own = KeyFile::parse(&std::fs::read(&file).unwrap()).unwrap();
    let offer = |counter| {
        let foreign = KeyFile::generate("default", counter).unwrap();
        std::fs::write(user.dir.with_file_name("foreign"), foreign.to_text()).unwrap();
        (user.script("difato cluster restore-keys foreign"), foreign.id.to_string())
    };
    user.script("cp c/keys/spaces/default.key right").done();
    std::fs::write(&file, KeyFile::blocking("default", own.id).to_text()).unwrap();
    let (said, id) = offer(own.id.counter);
    assert_sentence(&said, &[&id, &own.id.to_string()]);
    user.script("difato cluster restore-keys right").done();
    assert_eq!(user.ok("get k"), "stored");

    let (said, id) = offer(own.id.counter + 1);
    let said = said.done();
    assert!(said.contains(&format!("{id} here, in place of {}", own.id)), "{said}");
    user.script(said.lines().last().unwrap()).done();
    assert_eq!(user.ok("get k"), "stored");
}
