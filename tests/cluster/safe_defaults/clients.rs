//! A client gets only the keys that it needs, and a revocation locks it out.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use coordination_client::admin::KeyId;
use coordination_client::key_file::{self, KeyFile};
use shared_registers::cluster::Paths;
use testing::processes::command::{CommandLine, CommandOutput};
use testing::processes::{Builder, Folder, path};

use crate::DIFATO;

/// A shell beside the operator's folder `c`. Its ssh reaches no machine.
struct Desk {
    dir: PathBuf,
}

impl Desk {
    fn beside(folder: &Folder) -> Desk {
        let (dir, bin) = (folder.beside().to_owned(), folder.beside().join("bin"));
        fs::create_dir(&bin).unwrap();
        std::os::unix::fs::symlink(DIFATO, bin.join("difato")).unwrap();
        fs::write(bin.join("ssh"), "#!/bin/sh\necho 'ssh: no route' >&2; exit 255\n").unwrap();
        fs::set_permissions(bin.join("ssh"), fs::Permissions::from_mode(0o755)).unwrap();
        Desk { dir }
    }

    /// `give ID [FLAGS]` exports a client into the folder `appID`.
    fn run(&self, script: &str) -> CommandOutput {
        let script = format!(
            r#"cd "$0"; export PATH=$0/bin:$PATH DIFATO_DIR=$0/c
               give() {{ difato client export --id "$@" >bundle
                         difato client install bundle --dir "app$1" >/dev/null; }}
               {script}"#
        );
        CommandLine::new("sh", ["-ec", &script, path(&self.dir)]).run()
    }

    #[track_caller]
    fn ok(&self, script: &str) -> String {
        self.run(script).done()
    }

    /// Returns what the script has printed on stderr.
    #[track_caller]
    fn fails(&self, script: &str, code: i32, words: &str) -> String {
        let said = self.run(script);
        assert!(said.code == Some(code) && said.stderr.contains(words), "{script}: {said}");
        said.stderr
    }

    fn key_file(&self, folder: &str, space: &str) -> KeyFile {
        let paths = Paths::new(self.dir.join(folder));
        KeyFile::load(&key_file::path(&paths, space), space).unwrap().unwrap()
    }

    fn key_id(&self, space: &str) -> KeyId {
        self.key_file("c", space).id
    }

    /// The spaces whose present keys the folder has.
    fn opens(&self, folder: &str) -> Vec<String> {
        let mut spaces = key_file::spaces(&Paths::new(self.dir.join(folder)));
        spaces.retain(|space| {
            let file = self.key_file(folder, space);
            file.key.is_some() && file.id == self.key_id(space)
        });
        spaces
    }
}

#[test]
fn f13_an_exported_client_gets_neither_etcd_nor_the_keys_of_other_spaces() {
    let cluster = Builder::without_flags(DIFATO).start();
    let desk = Desk::beside(&cluster.folder);
    desk.ok("difato space create own --client 0 --users 2
             difato space create foreign --client 0 --users 3
             difato put k password --space etcd --client 0; give 2");
    assert_eq!(desk.opens("app2"), ["default", "own"]);
    desk.fails("difato get k --space etcd --dir app2", 2, "only for clients with a right");
    // Not even the key would help, because the servers refuse the client.
    desk.fails("difato get k --space etcd --client 2", 2, "client 2");
    desk.fails("difato put k mine --space etcd --client 2", 2, "client 2");
    desk.fails("give 2 --spaces foreign", 2, "gives client 2 no right");

    desk.ok("give 4 --etcd; give 5 --etcd --serve foreign");
    assert_eq!(desk.ok("difato get k --space etcd --dir app4"), "password\n");
    assert_eq!(desk.opens("app4"), ["default", "etcd"]);
    assert_eq!(desk.opens("app5"), ["foreign"]);
    desk.ok("difato put k v --space foreign --dir app5; difato get k --space foreign --client 3");
    desk.fails("give 6 --etcd --serve typo", 2, "there is no space");
}

#[test]
fn f13_an_export_guesses_no_rights_while_the_cluster_cannot_be_asked() {
    let new = Builder::without_flags(DIFATO).init();
    let desk = Desk::beside(&new);
    desk.ok("give 2");
    assert_eq!(desk.opens("app2"), ["default"]);
    desk.fails("give 3 --etcd", 1, "only a running cluster");

    let mut cluster = Builder::without_flags(DIFATO).start();
    let desk = Desk::beside(&cluster.folder);
    desk.ok("difato space change default --client 0 --users 1");
    cluster.kill_all();
    desk.fails("give 2", 1, "--spaces");
    desk.fails("give 1 --spaces default", 0, "not checked: the rights");
    assert_eq!(desk.opens("app1"), ["default"]);
}

#[test]
fn f11_a_revocation_that_reaches_no_host_fails() {
    let cluster = Builder::without_flags(DIFATO).start();
    let desk = Desk::beside(&cluster.folder);
    desk.ok("give 2; mkdir laptop; cp -a c/*.toml c/keys laptop");
    desk.fails("difato client revoke 2 --dir laptop", 1, "not yet in force");
    desk.ok("difato put k v --dir app2; difato client revoke 2");
    desk.fails("difato put k v --dir app2", 2, "revoked");
}

#[test]
fn f15_the_files_of_a_revoked_client_open_no_new_value() {
    let cluster = Builder::without_flags(DIFATO).start();
    let desk = Desk::beside(&cluster.folder);
    desk.ok("for space in own former deleted; do difato space create $space --client 0 --users 2
             done
             give 2; difato put k v --dir app2
             difato space change former --client 0 --users 0
             difato space delete deleted --client 0");
    assert_eq!(desk.opens("app2"), ["default", "deleted", "former", "own"]);
    let never_held = desk.key_id("etcd");
    desk.fails("difato client revoke 2", 0, "has the new keys, so save them");
    assert_eq!(desk.opens("app2"), [""; 0]);
    assert_eq!((desk.ok("difato get k").as_str(), desk.key_id("etcd")), ("v\n", never_held));
    assert!(!desk.ok("difato status").contains("may be known"));

    let new = desk.key_id("default");
    desk.ok("difato client revoke 2");
    assert_eq!(desk.key_id("default"), new);
}

#[test]
fn f15_a_revocation_cuts_no_exported_client_off_and_a_second_run_finishes_it() {
    let mut cluster = Builder::without_flags(DIFATO).start();
    let desk = Desk::beside(&cluster.folder);
    desk.ok("difato space create own --client 0 --users 2; give 2; give 3; give 4 --spaces ''");
    // Only the saved keys have the notes of these exports.
    desk.ok("difato cluster save-keys cluster.keys; rm c/keys/spaces/holders
             difato cluster restore-keys cluster.keys");
    cluster.kill_all();
    desk.fails("difato client revoke 2", 1, "too few of its servers run");
    let _cluster = cluster.serving();

    let said = desk.fails("difato client revoke 2", 1, "cut off the exported client 3.");
    assert_eq!(desk.opens("app2"), ["default"]);
    desk.ok("difato put k v --dir app3");
    desk.fails("difato client export --id 3 --to away", 1, "no route");
    desk.fails("difato client revoke 2", 1, "cut off the exported client 3.");

    desk.ok(&format!("give 3; {}", said.rsplit('`').nth(1).unwrap()));
    assert_eq!(desk.opens("app2"), [""; 0]);
    assert_eq!(desk.ok("difato get k --dir app3"), "v\n");
}

#[test]
fn f14_in_an_upgraded_folder_every_client_counts_as_exported_until_the_operator_denies_it() {
    let cluster = Builder::without_flags(DIFATO).level(5).start();
    let desk = Desk::beside(&cluster.folder);
    let old = ["default", "etcd"].map(|space| desk.key_id(space));
    assert_eq!(desk.ok("difato client list | grep -c exported"), "32\n");
    desk.fails("difato client revoke 2", 1, "exported clients 0-1,3-31.");
    desk.ok("difato client not-exported 0-30");
    desk.fails("difato client revoke 2", 1, "exported client 31.");
    assert_eq!(["default", "etcd"].map(|space| desk.key_id(space)), old);

    desk.ok("give 31; difato client revoke 2; difato put k v --dir app31");
    assert!(desk.key_id("default") > old[0] && desk.key_id("etcd") > old[1]);
    desk.fails("difato client not-exported 32", 2, "unknown client 32");
}

#[test]
fn f15_the_old_files_of_a_rotated_client_open_no_new_value() {
    let cluster = Builder::without_flags(DIFATO).start();
    let desk = Desk::beside(&cluster.folder);
    desk.ok("give 2; difato put k v --dir app2; difato client rotate 2 --keep-space-keys");
    assert_eq!(desk.opens("app2"), ["default"]);
    assert!(desk.ok("difato status").contains("may be known"));
    desk.ok("difato client rotate 2");
    assert_eq!(desk.opens("app2"), [""; 0]);
    assert_eq!(desk.ok("give 2; difato get k --dir app2"), "v\n");
}

#[test]
fn a11_the_advice_for_the_bundle_of_a_restored_cluster_keeps_the_clients_folder() {
    let mut cluster = Builder::without_flags(DIFATO).start();
    let desk = Desk::beside(&cluster.folder);
    desk.ok("give 2; difato put k v --dir app2; difato backup monday");
    cluster.kill_all();
    desk.ok("difato restore monday --dir new --keys c");
    let _servers = crate::difato(["cluster", "up", path(&desk.dir.join("new"))]).spawn();

    let give = "difato get k --dir new; DIFATO_DIR=new; give 2";
    let said = desk.fails(give, 2, "copy its cluster.toml into app2");
    assert!(!said.contains("away"), "{said}");
    assert_eq!(desk.ok("cp new/cluster.toml app2; difato get k --dir app2"), "v\n");
    desk.ok("DIFATO_DIR=new; difato space create later --client 0 --users 2
             give 2; difato put k v --space later --dir app2");
}

#[test]
fn a11_the_advice_to_replace_a_clients_folder_names_its_note_of_users() {
    let new = Builder::without_flags(DIFATO).init();
    let desk = Desk::beside(&new);
    desk.ok("cp -a c other; difato client add; give 2; difato client add --dir other");
    let give = "DIFATO_DIR=other; give 2";
    assert!(!desk.fails(give, 2, "move app2 away").contains("seen-users.toml"));
    desk.ok("touch app2/seen-users.toml");
    desk.fails(give, 2, "copy its seen-users.toml into the new folder");
}
