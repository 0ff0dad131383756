//! Tests `difato migrate`, and the commands that migrate what they unpack. `released` does so with
//! what earlier releases have stored, and `config_files` with their encodings.

use std::fs;
use std::path::Path;

use shared_registers::cluster::{Cluster, Durability, Paths, ServerSettings, Wall};
use testing::processes::command::{CommandLine, CommandOutput};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, path};

use crate::DIFATO;
use crate::up::{interrupt, up};

/// `age DIR` gives a folder the files of release 0.2, and `sums DIR` prints what a folder has.
const FUNCTIONS: &str = r#"
    difato() { "$0" "$@"; }
    age() {
        local key=\"$(printf 'ab%.0s' {1..32})\"
        sed -i '/^guest_keys/d; /^admin_key/d' $1/cluster.toml
        rm -f $1/keys/admin.key $1/server.toml
        for file in $1/keys/guest-?.key; do
            printf 'replies = [%s]\noperator = %s\nforwards = []\n' $key $key >>$file
        done
        echo "replies = [$key, $key, $key]" >$1/keys/operator.key
    }
    sums() { find $1 -type f -printf '%p %m %i ' -exec sha256sum {} \; | sort; }
"#;

/// Runs shell lines beside the folder, which is `c`.
fn script(folder: &Folder, lines: &str) -> CommandOutput {
    let lines = format!("cd \"$1\"; {FUNCTIONS}\n{lines}");
    CommandLine::new("bash", ["-eo", "pipefail", "-c", &lines, DIFATO, path(folder.beside())]).run()
}

fn old_folder() -> Folder {
    let folder = Builder::new(DIFATO).init();
    script(&folder, "age c").done();
    folder
}

/// Runs a command that must fail with these words, and must change no file.
#[track_caller]
fn refuses(folder: &Folder, command: &str, code: i32, words: &str) {
    let before = script(folder, "sums .").done();
    let said = script(folder, command);
    assert!(said.code == Some(code) && said.to_string().contains(words), "{command}: {said}");
    assert_eq!(script(folder, "sums .").done(), before, "{command}");
}

fn admin_key(folder: &Folder, name: &str) -> Option<String> {
    let cluster = Cluster::load(&Paths::new(folder.beside().join(name))).unwrap();
    cluster.admin_key().map(|key| hex::encode(key.bytes()))
}

#[test]
fn an_old_folder_is_refused_unchanged_and_serves_after_its_migration() {
    let _permit = Permit::wait();
    let folder = old_folder();
    for command in [
        "cluster up c",
        "server run --dir c --id 0",
        "host-agent --dir c --id 0",
        "send --dir c --client 0 hello",
        "status --dir c",
        "client add --dir c",
        "backup --dir c backup",
        "cluster save-keys --dir c saved",
    ] {
        refuses(&folder, &format!("difato {command}"), 2, "difato migrate --dir c");
    }
    refuses(&folder, "difato migrate --dir c --check", 1, "keys/guest-2.key has a guest's fixed");

    let said = folder.command("migrate", &[]).done();
    let key = admin_key(&folder, "c").unwrap();
    for step in [&format!("--admin-key {key}"), "finish-upgrade", "save-keys"] {
        assert!(said.contains(step), "{step}: {said}");
    }
    script(&folder, "! grep -r abababab c").done();
    let before = script(&folder, "sums c").done();
    assert!(folder.command("migrate", &[]).done().ends_with("needs no migration.\n"));
    assert_eq!(script(&folder, "sums c").done(), before);

    let running = up(&folder);
    assert_eq!(folder.command("send", &["--client", "0", "hello"]).done(), "1\n");
    assert!(folder.query_status().iter().all(Result::is_ok));
    assert!(folder.command("migrate", &["--check"]).done().ends_with("needs no migration.\n"));
    let said = folder.command("migrate", &[]);
    assert!(said.code == Some(2) && said.stderr.contains("a server runs in"), "{said}");
    interrupt(running);
}

#[test]
fn a_new_folder_needs_no_migration_and_a_missing_one_is_named() {
    let folder = Builder::new(DIFATO).application("coordination").init();
    let before = script(&folder, "difato client rotate 0 --dir c >&2; sums c").done();
    for flags in [&["--check"][..], &[]] {
        assert!(folder.command("migrate", flags).done().ends_with("needs no migration.\n"));
    }
    assert_eq!(script(&folder, "sums c").done(), before);
    for flag in ["--check", ""] {
        refuses(&folder, &format!("difato migrate --dir none {flag}"), 2, "none/cluster.toml");
    }
}

#[test]
fn what_a_folder_has_relied_on_is_written_down_and_a_present_folder_is_not_weakened() {
    let mut cluster = Builder::new(DIFATO).start();
    cluster.kill_all();
    let folder = &cluster.folder;
    script(folder, "rm c/server.toml; difato migrate --dir c --check").done();
    let lose = "sed -i /^durability/d c/cluster.toml";
    script(folder, &format!("{lose}; difato migrate --dir c; test ! -e c/server.toml")).done();
    assert_eq!(folder.description().limits.durability, Durability::Disk);

    // Without that file, release 0.7.0 kept no tags, and left no marks.
    script(folder, &format!("{lose}; rm c/registers/?/tags")).done();
    for line in ["wall = \"none\"", "always_sync_first = false", "durability = \"process\""] {
        refuses(folder, "difato migrate --dir c --check", 1, &format!("lacks `{line}`"));
    }
    assert!(folder.command("migrate", &[]).done().contains("has no wall"));
    folder.command("migrate", &["--check"]).done();
    let settings = ServerSettings::load(&folder.paths()).unwrap();
    assert_eq!((settings.wall, settings.always_sync_first), (Some(Wall::None), false));
    assert_eq!(folder.description().limits.durability, Durability::Process);
}

#[test]
fn copies_of_the_operators_folder_end_up_with_one_admin_key() {
    let folder = old_folder();
    script(&folder, "cp -a c copy; cp -a c rival; difato migrate --dir c").done();
    let key = admin_key(&folder, "c").unwrap();
    script(&folder, &format!("difato migrate --dir copy --admin-key {key}")).done();
    assert_eq!(admin_key(&folder, "copy").unwrap(), key);
    assert!(!folder.beside().join("copy/keys/admin.key").exists());

    // Nothing in this copy shows that the cluster has a key, but each later contact does.
    script(&folder, "difato migrate --dir rival").done();
    let with_key = format!("difato migrate --dir rival --admin-key {key}");
    refuses(&folder, &with_key, 2, "has another admin key than --admin-key");
    script(&folder, "rm {c,rival}/registers/0/fresh; difato cluster save-keys --dir c saved")
        .done();
    let said = script(&folder, "cp saved before; difato cluster save-keys --dir rival saved");
    assert!(said.code == Some(2) && said.stderr.contains(&with_key), "{said}");
    script(&folder, "cmp saved before; sed -i /^admin_key/d rival/cluster.toml").done();
    refuses(&folder, &with_key, 2, "rival/keys/admin.key has another admin key");
    script(&folder, &format!("rm rival/keys/admin.key; {with_key}")).done();
    assert_eq!(admin_key(&folder, "rival").unwrap(), key);

    // A folder that has lost the line finds the key in its saved keys, and never makes another.
    let lose = "sed -i /^admin_key/d c/cluster.toml; difato migrate --dir c";
    script(&folder, lose).done();
    assert_eq!(admin_key(&folder, "c").unwrap(), key);
    let said = script(&folder, &format!("rm saved; {lose}")).done();
    assert!(said.contains("again with --admin-key") && admin_key(&folder, "c").is_none(), "{said}");
}

#[test]
fn folders_of_clients_and_exporters_make_no_admin_key_and_learn_what_they_lack() {
    let folder = old_folder();
    let copy = |name: &str, key: &str| {
        let lines = format!(
            "mkdir -p {name}/keys; cp c/cluster.toml {name}; cp -p c/keys/{key}.key {name}/keys
             difato migrate --dir {name}"
        );
        script(&folder, &lines).done()
    };
    assert!(copy("app", "client-1").contains("again with --admin-key"));
    assert!(copy("exporter", "operator").contains("Replace keys/operator.key"));
    assert_eq!([admin_key(&folder, "app"), admin_key(&folder, "exporter")], [None, None]);
    assert!(!folder.beside().join("app/server.toml").exists());
}

#[test]
fn a_low_payload_is_raised_and_small_rings_get_their_command() {
    let folder = Builder::new(DIFATO).application("coordination").init();
    folder.set("max_payload_bytes", "2097152");
    let rings = folder.description().limits.ring_bytes;
    folder.set("ring_bytes", "33554432");
    refuses(&folder, "difato migrate --dir c --check", 1, "--into NEW");
    refuses(&folder, "difato migrate --dir c", 0, "--into NEW");
    folder.set("ring_bytes", &rings.to_string());
    refuses(&folder, "difato migrate --dir c --check", 1, "max_payload_bytes");
    folder.command("migrate", &[]).done();
    assert_eq!(folder.description().limits.max_payload_bytes, 4 << 20);
}

#[test]
fn old_saved_keys_make_a_current_folder_and_stay_as_they_are() {
    let folder = Builder::new(DIFATO).init();
    let pack = "rm c/registers/0/fresh; difato cluster save-keys --dir c new
        mkdir old; tar -C old -xf new; age old; touch old/one-sync
        iconv -t UTF-16 c/keys/client-0.key >old/keys/client-0.key
        tar -czf saved old; cp saved before";
    script(&folder, pack).done();
    let restore = "difato cluster restore-keys --all --dir d saved; cmp saved before
        difato migrate --dir d --check; grep -r abababab d && exit 1
        for key in client-0 operator; do cmp {c,d}/keys/$key.key; done";
    script(&folder, restore).done();
    // The cluster has got an admin key since, which only newer saved keys know.
    assert_eq!(admin_key(&folder, "d"), None);
    script(&folder, "difato cluster restore-keys --dir d new").done();
    assert_eq!(admin_key(&folder, "d"), admin_key(&folder, "c"));
    script(&folder, r"printf 'PK\3\4\0\0' >saved.zip").done();
    refuses(&folder, "difato cluster restore-keys --dir e saved.zip", 2, "saved.zip is not a file");
}

#[test]
fn a_restore_converts_the_key_files_of_its_backup() {
    let cluster = Builder::new(DIFATO).start();
    let folder = &cluster.folder;
    let lines = "difato send --dir c --client 0 hello; cp -p c/keys/client-2.key key
        iconv -t UTF-16 key >c/keys/client-2.key; difato backup --dir c backup";
    script(folder, lines).done();
    crate::backup::add_keys(&folder.beside().join("backup"), &folder.paths().keys());
    let lines = "difato restore backup --dir new; cmp key new/keys/client-2.key
        difato migrate --dir new --check";
    script(folder, lines).done();
}

#[test]
fn a_no_break_space_in_a_value_changes_only_by_a_migration_that_says_so() {
    let folder = Builder::new(DIFATO).init();
    let image = |name: &str| {
        let settings = ServerSettings::load(&Paths::new(folder.beside().join(name)));
        settings.unwrap().image.unwrap()
    };
    let file = folder.paths().server_toml();
    let text = format!("image = '/opt/a\u{a0}b'\n{}", fs::read_to_string(&file).unwrap());
    fs::write(&file, text).unwrap();
    let travel = "difato server export --dir c --id 0 | difato server install - --dir host
        difato cluster save-keys --dir c saved; difato cluster restore-keys --dir copy saved
        difato migrate --dir host --check; difato migrate --dir copy --check";
    script(&folder, travel).done();
    for name in ["c", "host", "copy"] {
        assert_eq!(image(name), Path::new("/opt/a\u{a0}b"), "{name}");
    }
    refuses(&folder, "difato migrate --dir c --check", 1, "server.toml has a no-break space");
    assert!(folder.command("migrate", &[]).done().contains("read as a plain space"));
    assert_eq!(image("c"), Path::new("/opt/a b"));
}
