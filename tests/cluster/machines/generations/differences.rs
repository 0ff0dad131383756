//! Tests that `difato status` shows each difference between the access that was decided and the
//! access that is in force, and that its command ends the difference (F9). `c` is Ann's folder, and
//! `d` is Bob's.

use cluster_folder::open_items::{Item, Kind, OpenItems};
use shared_registers::cluster::Paths;
use testing::processes::until;

use super::Fleet;
use super::team::{FETCH, SAVE};
use super::watchers::get;

const HOSTS_DOWN: &str = "touch $M0.down $M1.down $M2.down";
const ALL_UP: &str = "rm -f *.down";
const DEFAULT_IS_KNOWN: &str = "the key of the space \"default\" may be known to";
const ETCD_IS_KNOWN: &str = "the key of the space \"etcd\" may be known to";

/// The machines of these tests have no front end, so this hook answers in its place.
const FRONT_END: &str = r#"
    case $command in
        *difato-etcd*enable) echo true; exit ;;
        *runuser*--limit*) echo 99; sed 's/.*/0 /'; exit ;;
        *runuser*--describe) echo null; exit ;;
        *runuser*) echo '"current"'; exit ;;
    esac"#;

impl Fleet {
    /// The output of `status`, which must exit with 0, and must not use ssh.
    #[track_caller]
    fn status_without_ssh(&self, dir: &str) -> String {
        let said = self.run(&format!(
            "mkdir -p no-ssh; printf '#!/bin/sh\\ntouch used-ssh\\n' >no-ssh/ssh; chmod +x no-ssh/ssh
             PATH=$SITE/no-ssh:$PATH difato status --dir {dir}"
        ));
        assert!(!self.site.file("used-ssh").exists());
        said
    }

    /// Waits for the warning with these words, and returns its first command.
    #[track_caller]
    fn warns(&self, dir: &str, words: &str) -> String {
        let mut command = None;
        until(&format!("{dir} warns: {words}"), || {
            let said = self.status_without_ssh(dir);
            let line = said.lines().find(|line| line.contains(words));
            command = line.and_then(|line| line.split('`').nth(1)).map(str::to_owned);
            command.is_some()
        });
        command.unwrap()
    }

    /// Waits until no folder of these has a warning with these words.
    #[track_caller]
    fn is_over(&self, dirs: &str, words: &str) {
        for dir in dirs.split(' ') {
            until(&format!("{dir} no longer warns: {words}"), || {
                !self.status_without_ssh(dir).contains(words)
            });
        }
    }

    /// Runs the command of a warning, and checks that the warning has ended.
    #[track_caller]
    pub(super) fn mend(&self, dir: &str, words: &str) {
        self.run(&self.warns(dir, words));
        self.is_over(dir, words);
    }

    /// Checks that the verdict has no warning about access.
    #[track_caller]
    fn has_no_difference(&self, dir: &str) {
        let said = self.status_without_ssh(dir);
        let verdict = said.lines().last().unwrap();
        for words in
            ["in force", "may lack", "may be known", "unfinished", "undone", ".toml", "list"]
        {
            assert!(!verdict.contains(words), "{said}");
        }
    }

    /// A machine's warnings say what it *may* lack, so the tests check that it is locked out.
    #[track_caller]
    fn cannot_read(&self, machine: &str) {
        let said = self.try_run(&format!("ssh {machine} difato get k --timeout 3"));
        assert_ne!(said.code, Some(0), "{said}");
    }
}

#[test]
fn f9_a_folder_that_is_ahead_names_each_change_and_each_host_that_lacks_it() {
    let fleet = Fleet::with_two_folders();
    fleet.has_no_difference("c");
    fleet.run(
        "difato client revoke --dir c --force 4 --keep-space-keys || [ $? = 1 ]
         difato client rotate --dir c --force 1 --keep-space-keys
         difato client add --dir c --force",
    );
    fleet.works("a");
    let revocation = "the revocation of client 4 is not in force on servers 0, 1, 2";
    let as_json = fleet.try_run("difato status --dir c --json");
    assert!(as_json.code == Some(0) && as_json.stderr.contains(revocation), "{as_json}");
    let dashboard = fleet.site.script("exec difato dashboard --dir c --listen 127.0.0.1:0").spawn();
    until("the dashboard serves", || dashboard.stdout().ends_with('\n'));
    until("the dashboard warns", || get(&dashboard, "/state.json").contains(revocation));
    fleet.warns("c", "the rotation of client 1 is not in force");
    fleet.warns("c", "the addition of client 6 is not in force");

    fleet.run(&format!("{SAVE}; difato cluster restore-keys --dir new cluster.keys"));
    let apply = fleet.warns("new", revocation);
    assert!(!fleet.status_without_ssh("new").contains("is behind"));
    fleet.ends_with(&format!("touch $M2.down; {apply}"), 1, "server 2");
    fleet.warns("c", "the revocation of client 4 is not in force on server 2");
    // Bob's folder knows nothing of these changes.
    fleet.run(ALL_UP);
    fleet.mend("d", "server 2 has an older client list");
    fleet.is_over("c new", "not in force");
    fleet.cannot_read("a");
    fleet.run(FETCH);
    fleet.is_over("d", "lacks the present key");

    // One command catches up with Ann's list, and then goes ahead of that.
    fleet.run("difato client add --dir c --ssh; difato client add --dir d");
    assert!(!fleet.status_without_ssh("d").contains("is behind"));
    fleet.mend("d", "the addition of client 8 is not in force");
}

#[test]
fn f9_a_revocation_that_a_silent_server_has_not_confirmed_is_shown() {
    let fleet = Fleet::with_two_folders();
    fleet.run("difato client revoke --dir c --ssh 5 --keep-space-keys");
    fleet.stop("$M2");
    // The server has confirmed this revocation, and a new folder knows nothing against it.
    fleet.run(&format!("{SAVE}; difato cluster restore-keys --dir new cluster.keys"));
    for dir in ["c", "new"] {
        let said = fleet.try_run(&format!("difato status --dir {dir}"));
        assert!(said.stdout.contains("server 2") && !said.stdout.contains("revocation"), "{said}");
    }
    fleet.ends_with(
        "touch $M2.down; difato client revoke --dir c --ssh 4 --keep-space-keys",
        1,
        "not yet in force",
    );
    let said = fleet.try_run("difato status --dir c").stdout;
    let warning = "the revocation of client 4 is not confirmed by server 2";
    let (_, advice) = said.split_once(warning).expect(&said);
    fleet.run(&format!("{ALL_UP}; {}", advice.split('`').nth(1).unwrap()));
    let said = fleet.try_run("difato status --dir c");
    assert!(!said.stdout.contains("revocation"), "{said}");
}

#[test]
fn f9_dead_machines_do_not_crowd_an_exposed_key_out_of_the_hosts_items() {
    let fleet = Fleet::with_two_folders();
    let paths = Paths::new(fleet.site.file("c"));
    fleet.run("touch b.down");
    for _ in 0..3 {
        fleet.try_run("difato client rotate --dir c --ssh 4 --keep-space-keys");
        fleet.try_run("difato space encrypt default --dir c --client 0 --force");
    }
    let mut items = OpenItems::load(&paths);
    let count = |kind| items.on_hosts.iter().filter(|item| item.is(kind)).count();
    // The earlier of the two space keys was in force when the later one was noted.
    assert_eq!((count(Kind::ClientList), count(Kind::SpaceKey)), (1, 2));

    // These items stand for more dead machines than the hosts have slots.
    items.unshared.extend((100..300).map(|client| Item::new(Kind::ClientKey, client, 1)));
    let json = serde_json::to_vec(&items).unwrap();
    std::fs::write(paths.dir().join("open-items.json"), json).unwrap();
    fleet.run(&format!("{SAVE}; {FETCH}"));
    assert!(OpenItems::load(&paths).on_hosts.len() > 90);
    fleet.ends_with("difato client revoke --dir c --ssh 4 --keep-space-keys", 1, "has missed b");
    fleet.warns("d", &format!("{DEFAULT_IS_KNOWN} the revoked client 4"));
}

#[test]
fn f12_the_advice_for_a_setting_fits_the_file_and_cautions_against_a_weaker_value() {
    let fleet = Fleet::with_two_folders();
    let advice = |name: &str| {
        let said = fleet.status_without_ssh("c");
        let (_, rest) = said.split_once(&format!("cluster.toml has {name} =")).expect(&said);
        rest.split_once("configuration.md").unwrap().0.to_owned()
    };
    // The limits become dotted keys, so that the file has no such table.
    fleet.run(
        r#"sed -n '/^\[limits\]/,/^\[/s/^[a-z_]* =/limits.&/p' c/cluster.toml >limits
           sed -i '/^limits.window/d; /^limits.client_rate/d' limits
           printf 'limits.window = 3\nlimits.client_rate = 500\n' >>limits
           echo 'client_auth = "signature"' >>limits
           sed -i '/^\[limits\]/,/^\[/{/^[a-z]/d}; /^client_auth/d' c/cluster.toml
           sed -i '/^\[limits\]/d; /^f = /r limits' c/cluster.toml"#,
    );
    let all = ["window", "client_rate", "client_auth"].map(advice);
    let has_caution = all.each_ref().map(|advice| advice.contains("protects less"));
    assert_eq!(has_caution, [false, true, true], "{all:?}");
    for advice in all {
        fleet.run(advice.split('`').nth(1).unwrap());
    }
    fleet.has_no_difference("c");
    assert!(!fleet.status_without_ssh("c").contains("cluster.toml has"));
}

#[test]
fn f9_a_rotation_of_client_0_that_hosts_lack_is_not_taken_for_an_outdated_folder() {
    let fleet = Fleet::with_two_folders();
    fleet.run(
        "difato client revoke --dir c --force 4 --keep-space-keys || [ $? = 1 ]
         difato client rotate --dir c --force 0 --keep-space-keys",
    );
    let said = fleet.try_run("difato status --dir c");
    assert!(said.stdout.contains("the revocation of client 4 is not in force"), "{said}");
    let verdict = said.stdout.lines().last().unwrap();
    assert!(verdict.starts_with("the rotation of client 0 is not in force"), "{said}");
    let apply = verdict.split('`').nth(1).unwrap();
    fleet.ends_with(&format!("touch $M2.down; {apply}"), 1, "server 2");
    fleet.run(ALL_UP);
    fleet.mend("c", "server 2 may lack the rotation of client 0");
    fleet.is_over("c", "not in force");
}

#[test]
fn f9_changes_that_have_lost_against_a_colleagues_stay_in_sight() {
    let fleet = Fleet::with_two_folders();
    fleet.run(
        "difato client revoke --dir c --force 4 --keep-space-keys || [ $? = 1 ]
         difato client rotate --dir c --force 5 --keep-space-keys
         difato client add --dir d --ssh",
    );
    fleet.ends_with("difato client apply --dir c --ssh", 1, "its own changes are undone");
    fleet.works("a");
    fleet.mend("c", "the revocation of client 4 was undone");
    fleet.cannot_read("a");
    // That revocation has replaced the space keys.
    fleet.run(&format!("{SAVE}; {FETCH}"));
    fleet.mend("d", "the rotation of client 5 was undone");
    fleet.is_over("c", "undone");

    fleet.run("difato client apply --dir c --ssh || true");
    let fetch = fleet.warns("c", "this folder lacks the present key of client 5");
    fleet.run(&format!("difato cluster save-keys --dir d cluster.keys; {fetch}"));
    fleet.is_over("c", "lacks the present key");
}

#[test]
fn f9_no_machine_is_said_to_lack_a_list_that_has_lost() {
    let fleet = Fleet::with_two_folders();
    fleet.run("difato client add --dir c --force; difato client add --dir d --ssh");
    fleet.ends_with("difato client export --dir c --id 1 >bundle", 1, "its own changes are undone");
    let status = fleet.status_without_ssh("c");
    assert!(!status.contains("may lack the new list"), "{status}");
}

#[test]
fn f9_a_space_key_that_a_withdrawn_client_had_is_shown_to_all_until_it_is_replaced() {
    let fleet = Fleet::with_two_folders();
    // Only a key that is not the cluster's first one needs a record.
    fleet.run(&format!(
        "difato client setup --dir c e --spaces default
         difato space encrypt default --dir c --client 0; {SAVE}; {FETCH}"
    ));
    fleet.has_no_difference("d");
    fleet.run("difato client revoke --dir c --ssh 6 --keep-space-keys");
    fleet.works("b");
    let known = format!("{DEFAULT_IS_KNOWN} the revoked client 6");
    fleet.warns("c", &known);
    assert!(!fleet.status_without_ssh("c").contains(ETCD_IS_KNOWN));
    fleet.mend("d", &known);
    fleet.is_over("c", DEFAULT_IS_KNOWN);
    fleet.has_no_difference("d");

    // The saved keys have the record too, for hosts that have lost theirs.
    fleet.run(&format!(
        "difato client rotate --dir d --ssh 4 --keep-space-keys
         difato cluster save-keys --dir d cluster.keys
         for m in $M0 $M1 $M2; do
             rm $m/catalog.items
             echo '{{\"opened\":[],\"closed\":[]}}' | difato server catalog --dir $m --items
         done
         {HOSTS_DOWN}; difato cluster restore-keys --dir new cluster.keys; {ALL_UP}"
    ));
    fleet.warns("new", ETCD_IS_KNOWN);
    fleet.mend("new", &format!("{DEFAULT_IS_KNOWN} whoever has the old files of client 4"));

    // Release 0.6 noted nothing, but the first key of a space is older than any rotation.
    fleet.run("cp -a d bare; rm bare/keys/spaces/exposed bare/open-items.json");
    fleet.run(
        "for m in $M0 $M1 $M2; do
             rm $m/catalog.items
             echo '{\"opened\":[],\"closed\":[]}' | difato server catalog --dir $m --items
         done",
    );
    fleet.warns("bare", ETCD_IS_KNOWN);
    fleet.mend("new", ETCD_IS_KNOWN);
    fleet.is_over("bare c d", "may be known");

    // Older saved keys take no record away.
    fleet.run(&format!(
        "{HOSTS_DOWN}; difato client revoke --dir new --force 1 --keep-space-keys || [ $? = 1 ]
         rm new/open-items.json
         difato cluster restore-keys --dir new cluster.keys"
    ));
    fleet.warns("new", &format!("{ETCD_IS_KNOWN} the revoked client 1"));
}

#[test]
fn f9_no_item_of_a_revoked_machine_reaches_the_hosts_late() {
    let fleet = Fleet::with_two_folders();
    fleet.run(&format!("cp -a d behind; {HOSTS_DOWN}; touch a.down b.down"));
    fleet.try_run("difato client add --dir c --force");
    fleet.run(&format!("{ALL_UP}; difato client revoke --dir d --ssh 5 --keep-space-keys"));
    fleet.ends_with("difato client apply --dir c --ssh", 1, "another folder");
    fleet.run("difato client apply --dir c --ssh");
    fleet.is_over("behind", "b (client 5) may lack");
}

#[test]
fn f9_a_lost_entry_hides_no_machine_that_has_missed_a_key() {
    let fleet = Fleet::with_two_folders();
    fleet.ends_with(
        "touch a.down b.down; difato client rotate --dir c --ssh 4 --keep-space-keys",
        1,
        "has missed a",
    );
    fleet.run(ALL_UP);
    for loss in [": >c/machines.toml", "rm c/machines.toml"] {
        fleet.run(loss);
        fleet.warns("c", "a (client 4) may lack the new client key");
        fleet.warns("c", "b (client 5) may lack the new list of clients");
    }
    fleet.mend("c", "a (client 4) may lack the new client key");
    fleet.works("a");
}

#[test]
fn f9_a_machine_that_has_missed_a_key_is_shown_to_all_until_any_folder_updates_it() {
    let fleet = Fleet::with_two_folders();
    fleet.ends_with(
        "touch a.down b.down; difato client rotate --dir c --ssh 4 --keep-space-keys",
        1,
        "has missed a",
    );
    let encrypt = "difato space encrypt default --dir c --client 0 --force";
    fleet.ends_with(encrypt, 1, "the space has switched");
    fleet.run(ALL_UP);
    let lacks = [
        "a (client 4) may lack the new client key",
        "b (client 5) may lack the new list of clients",
        "a (client 4), b (client 5) may lack the new key of the space \"default\"",
    ];
    for (dir, words) in ["c", "d"].into_iter().flat_map(|dir| lacks.map(|words| (dir, words))) {
        fleet.warns(dir, words);
    }
    fleet.warns("d", "it lacks the key of the encrypted space default");
    fleet.run(SAVE);
    fleet.mend("d", "clients were changed from another folder");
    fleet.cannot_read("a");
    fleet.mend("d", lacks[0]);
    fleet.works("a");
    fleet.cannot_read("b");
    fleet.mend("d", "b (client 5) may lack the new key of the space");
    fleet.works("b");
    fleet.is_over("c d", "may lack");
}

#[test]
fn f9_a_command_that_is_killed_leaves_its_steps_in_sight() {
    let fleet = Fleet::with_two_folders();
    let kill_at = |pattern: &str, command: &str| {
        fleet
            .site
            .hook(&format!("case $MACHINE:$command in {pattern}) kill -9 0 ;; esac{FRONT_END}"));
        assert_ne!(fleet.try_run(&format!("setsid --wait {command}")).code, Some(0));
        fleet.site.hook(FRONT_END);
    };
    kill_at("e:*receive", "difato client setup --dir c e");
    fleet.warns("d", "the machine of client 6 may lack");
    fleet.mend("c", "e (client 6) may lack the keys that machines.toml names");
    fleet.works("e");

    kill_at("a:*receive", "difato space encrypt default --dir c --client 0");
    let prepared = "a new key of the space \"default\" is prepared, but not in force";
    fleet.run("cp -a c/keys/spaces before");
    fleet.mend("c", prepared);
    // So a kill right after the switch leaves the folder.
    fleet.run("rm -r c/keys/spaces; mv before c/keys/spaces");
    fleet.mend("c", "the change of the key of the space \"default\" is unfinished");
    fleet.has_no_difference("c");

    kill_at("a:*runuser*receive", "difato client setup --dir c a --etcd");
    let set_up = fleet.warns("c", "the set-up of the front end on a is unfinished");
    fleet.run(&set_up);
    fleet.has_no_difference("c");
}

#[test]
fn f9_hand_edits_and_their_mistakes_are_shown_together() {
    let fleet = Fleet::with_two_folders();
    fleet.run(
        r#"difato cluster backups --dir c --ship one; sed -i s/one/two/ c/backups.toml
           sed -i 's/^client = 4$/&\nspaces = ["etcd"]/' c/machines.toml
           sed -i '/^client_rate/d; s/^\[limits\]/&\nclient_rate = 500/' c/cluster.toml
           sed -i '/^client_auth/d; s/^f = .*/&\nclient_auth = "signature"/' c/cluster.toml"#,
    );
    let edit = "the edit of a in machines.toml is not in force";
    fleet.warns("c", edit);
    fleet.warns("c", "backups.toml");
    fleet.mend("c", "cluster.toml has client_rate = 500, but the servers run with 0");
    fleet.mend(
        "c",
        "cluster.toml has client_auth = \"signature\", but the servers run with \"mac\"",
    );
    fleet.mend("c", edit);
    fleet.run("sed -i s/two/three/ c/backups.toml");
    fleet.mend("c", "backups.toml");
    fleet.run("grep -q three $M0/backups.toml");

    // The machine keeps a key that it has once got.
    fleet.works("a");
    fleet.mend("d", &format!("{DEFAULT_IS_KNOWN} the machine of client 4"));
    fleet.cannot_read("a");

    // Another command takes this edit into the catalog, and visits no machine.
    fleet.run(
        r#"sed -i 's/^spaces = .*/spaces = ["etcd", "default"]/' d/machines.toml
           difato cluster save-keys --dir d cluster.keys"#,
    );
    fleet.mend("d", "a (client 4) may lack the keys that machines.toml names");
    fleet.works("a");

    fleet.run("echo '[[machine' >>d/machines.toml");
    fleet.mend("d", "the list of client machines cannot be read");
    fleet.run(r#"printf '[[machine]]\nname = "typo"\nclient = 99\n' >>d/machines.toml"#);
    fleet.mend("d", "machines.toml lists typo (client 99), but there is no such client");
    fleet.has_no_difference("d");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn f9_machines_that_have_not_followed_a_restore_or_a_move_are_shown() {
    let fleet = Fleet::with_two_folders();
    fleet.run("back-up backup");
    fleet.stop("$M0 $M1 $M2");
    fleet.run("rm -r c $M0 $M1 $M2");
    fleet.change("--keys cluster.keys --backup backup");
    fleet.cannot_read("a");
    let waiting = "a (client 4), b (client 5) may lack the files of the restored cluster";
    fleet.warns("c", waiting);
    fleet.run("difato cluster restore-keys --dir new cluster.keys");
    fleet.mend("new", waiting);
    fleet.works("a");
    fleet.has_no_difference("c");

    fleet.run("touch b.down");
    fleet.change("--keys cluster.keys --machines $M3,$M1,$M2");
    fleet.run(ALL_UP);
    fleet.mend("c", "b (client 5) may lack the servers' new addresses");
    fleet.run("cmp c/cluster.toml b.home/.config/difato/cluster.toml");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn f9_a_colleague_sees_and_finishes_a_replacement_of_all_keys() {
    let fleet = Fleet::with_two_folders();
    // The rehearsal visits the machine too, before any key is replaced.
    fleet.site.hook(
        "case $MACHINE:$command in b:*receive) [ ! -e c/replacing-keys ] || kill -9 0 ;; esac",
    );
    let replace = "setsid --wait difato cluster replace-keys --dir c --keys cluster.keys --yes";
    assert_ne!(fleet.try_run(replace).code, Some(0));
    fleet.site.hook("");
    fleet.run(FETCH);
    fleet.warns("d", "b (client 5) may lack the new client key");
    let replace = fleet.warns("d", "the replacement of all keys is unfinished");
    fleet.run(&format!("{replace} --yes"));
    fleet.has_no_difference("d");
    fleet.run("difato cluster restore-keys --dir c cluster.keys");
    fleet.has_no_difference("c");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn f9_a_colleague_learns_of_a_restore_with_outdated_keys_from_the_hosts() {
    let fleet = Fleet::with_two_folders();
    fleet.run("difato client rotate --dir c --ssh 1 --keep-space-keys; back-up backup");
    fleet.stop("$M0 $M1 $M2");
    fleet.run("rm -r c $M0 $M1 $M2; cp cluster.keys old.keys");
    fleet.change("--keys cluster.keys --backup backup --older-clients --confirm-restore");
    fleet.run("difato cluster restore-keys --dir new old.keys");
    let restore = "a colleague's restore has used outdated keys";
    fleet.warns("new", restore);
    fleet.run("difato cluster restore-keys --dir new cluster.keys");
    fleet.is_over("new", restore);
    fleet.run(&format!("{} --yes", fleet.warns("new", "a restore has used outdated keys")));
    fleet.is_over("new", "outdated keys");
}

#[test]
fn f9_one_server_with_another_setting_is_named() {
    let fleet = Fleet::running();
    fleet.run(
        "sed -i 's/^client_rate = 0/client_rate = 70/' $M2/cluster.toml
         ssh $M2 systemctl restart difato-server",
    );
    fleet.await_all();
    let warning = "server 2 runs with client_rate = 70, but most others with 0";
    fleet.run(&fleet.warns("c", warning));
    fleet.await_all();
    fleet.is_over("c", warning);
}
