//! Tests two operators' folders of one cluster (F1 to F7). `c` is Ann's, and `d` is Bob's copy.

use super::Fleet;

const ALL_LOSE_SSH: &str = "touch $M0.down $M1.down $M2.down";
pub(super) const SAVE: &str = "difato cluster save-keys --dir c cluster.keys";
pub(super) const FETCH: &str = "difato cluster restore-keys --dir d cluster.keys";

impl Fleet {
    /// The machines `a` and `b` are the clients 4 and 5. Both folders and the saved keys know that.
    pub(super) fn with_two_folders() -> Fleet {
        let fleet = Fleet::with_machine();
        fleet.run(&format!("difato client setup --dir c b; {SAVE}; cp -a c d"));
        fleet
    }

    #[track_caller]
    pub(super) fn works(&self, machine: &str) {
        assert_eq!(self.run(&format!("ssh {machine} difato get k")), "v\n");
    }

    /// The machine gets Bob's `cluster.toml`, which is no secret.
    #[track_caller]
    fn is_locked_out(&self, machine: &str) {
        self.run(&format!("cp d/cluster.toml {machine}.home/.config/difato"));
        self.ends_with(&format!("ssh {machine} difato get k"), 2, "revoked");
    }

    /// Runs the command of an error that begins with these words.
    #[track_caller]
    fn follow(&self, said: &str, start: &str) {
        self.run(said.split('`').find(|it| it.starts_with(start)).expect(said));
    }

    #[track_caller]
    fn all_hosts_ship_with(&self, command: &str) {
        let lines = self.run("grep -h ^ship {$M0,$M1,$M2}/backups.toml");
        assert_eq!(lines, format!("ship = \"{command}\"\n").repeat(3));
    }
}

#[test]
fn f1_a_higher_version_from_another_folder_revives_no_client() {
    let fleet = Fleet::with_two_folders();
    fleet.run("difato client revoke --dir c --ssh 4 --keep-space-keys");
    // Release 0.5.0 compared nothing.
    fleet.run(
        "for i in 1 2; do difato client add --dir d --force; done
         difato client rotate --dir d --force 0 5 --keep-space-keys; cp -a d fork",
    );
    let change = "difato cluster change --dir d --keys cluster.keys --yes";
    let said = fleet.ends_with(change, 1, "another folder has changed the clients first");
    assert!(said.contains("the rotation of clients 0,5; the addition of clients 6-7"), "{said}");
    fleet.run(change);
    fleet.is_locked_out("a");
    fleet.works("b");
    assert_eq!(fleet.run("difato get --dir d --client 5 k"), "v\n");
    fleet.ends_with("difato client add --dir c --ssh", 0, "caught up with a change of the servers");

    // The guests do not know this copy's key of client 0, so only the hosts could tell.
    let export = "difato client export --dir fork --id 5 --spaces default >bundle";
    let said = fleet.ends_with(&format!("{ALL_LOSE_SSH}; {export}"), 1, "nothing was exported");
    assert!(said.contains("was not compared with the cluster"), "{said}");
}

#[test]
fn f6_a_revocation_beside_a_mistake_in_the_files_undoes_no_change_of_a_colleague() {
    let fleet = Fleet::with_two_folders();
    fleet.run(
        "difato cluster backups --dir c --ship one; difato cluster backups --dir d --ship two",
    );
    fleet.run("cp c/machines.toml good; echo '[[machine' >>c/machines.toml");
    fleet.ends_with("difato client revoke --dir c --ssh 4 --keep-space-keys", 1, "has a mistake");
    fleet.run("cp good c/machines.toml; difato cluster backups --dir c");
    fleet.all_hosts_ship_with("two");
}

#[test]
fn f1_neither_a_host_nor_a_machine_takes_a_rival_list() {
    let fleet = Fleet::with_two_folders();
    fleet.run("difato client revoke --dir c --ssh 4 --keep-space-keys");
    fleet.run("for i in 1 2; do difato client add --dir d --force; done");
    // Without this key, a folder compares nothing.
    fleet.ends_with(
        "mv d/keys/client-0.key .; difato client export --dir d --id 5 --to b",
        2,
        "the bundle lacks changes of clients",
    );
    // Nor can one that reaches neither hosts nor guests.
    fleet.stop("$M0 $M1 $M2");
    let plan = format!(
        "mv client-0.key d/keys; {ALL_LOSE_SSH}
         for m in $M0 $M1 $M2; do difato server prepare --dir $m >$m.pub; done
         difato cluster plan --dir d --keys cluster.keys $M0.pub $M1.pub $M2.pub"
    );
    fleet.ends_with(&plan, 0, "this folder was not compared with the cluster");
    fleet.ends_with("difato server switch d/plan.toml --dir $M0", 2, "another client list");
}

#[test]
fn f9_a_machine_that_has_missed_a_new_client_or_a_revocation_is_named() {
    let fleet = Fleet::with_two_folders();
    for (change, code) in [("add", 0), ("revoke 4", 1)] {
        let missing_b = format!("touch b.down; difato client {change} --dir c --ssh");
        fleet.ends_with(&missing_b, code, "has missed b");
        fleet.run("rm b.down");
        fleet.mend("c", "b (client 5) may lack the new list of clients");
    }
}

#[test]
fn f2_a_new_space_key_follows_the_clusters_list_of_machines() {
    let fleet = Fleet::with_two_folders();
    fleet.run(
        "difato client revoke --dir c --ssh 4 --keep-space-keys; difato client setup --dir c e",
    );
    fleet.run("cp -a a.home stolen");
    let status = fleet.run("difato status --dir d");
    assert!(status.contains("this folder is behind the cluster"), "{status}");

    let create = "difato space create vault --users all --dir d --client 0";
    fleet.ends_with(create, 2, "lacks the present key of client 6");
    let encrypt = "difato space encrypt default --dir d --client 0";
    let said = fleet.ends_with(encrypt, 2, "lacks the present key of client 6");
    fleet.run(&format!("cmp {{c,d}}/keys/spaces/default.key; {SAVE}"));
    fleet.follow(&said, "difato cluster restore-keys");
    fleet.run(&format!("{encrypt}; diff -r a.home stolen"));
    fleet.works("b");
    fleet.works("e");
    assert!(!fleet.run("difato status --dir d").contains("is behind"));
    assert!(fleet.run("difato status --dir c").contains("lacks the key of the encrypted space"));
}

#[test]
fn s4_machines_take_the_key_of_a_space_whose_deleted_namesake_the_folder_has_missed() {
    let fleet = Fleet::with_two_folders();
    let plain_at_first = "create t --plain --users all --dir d --client 0; difato space encrypt t";
    for (space, creation) in [("s", "create s --users all"), ("t", plain_at_first)] {
        // The counters of the keys come from the clock, in whole seconds.
        fleet.run(&format!(
            "difato space create {space} --users all --dir c --client 0; created=$(date +%s)
             difato space delete {space} --dir c --client 0
             until [ $(date +%s) -gt $created ]; do sleep 0.1; done
             difato space {creation} --dir d --client 0
             ssh a difato put k v --space {space}"
        ));
    }
}

#[test]
fn f2_a_revocation_during_a_new_space_key_withdraws_that_key() {
    let fleet = Fleet::with_two_folders();
    // Ann does not reach `b`, which would else refuse Bob's bundle for its older list.
    fleet.site.hook(
        r#"case $MACHINE:$command in b:*receive*) [ -e once ] || {
               touch once b.down
               (unset MACHINE
                difato client revoke --dir c --ssh 4 --keep-space-keys </dev/null >&2 || true)
               rm b.down; }
           esac"#,
    );
    let encrypt = "difato space encrypt default --dir d --client 0";
    fleet.ends_with(encrypt, 2, "the next one was withdrawn");
    assert!(fleet.run(encrypt).contains("under key 3-"));
    assert_eq!(fleet.run("grep -rl '\"3-' a.home || true"), "");
    fleet.works("b");
}

#[test]
fn f2_no_host_forges_a_machine_and_one_that_is_down_blocks_no_revocation() {
    let fleet = Fleet::with_two_folders();
    fleet.run(
        r#"sed -i 's/"name":"a"/"name":"thief"/; s/"ballot":[0-9]*/"ballot":999/' $M0/catalog.json
           grep -q thief $M0/catalog.json; rm d/seen.json d/machines.toml
           difato client rotate --dir d --ssh 4 --keep-space-keys; test ! -e thief.home"#,
    );
    fleet.works("a");
    fleet.stop("$M0");
    fleet.ends_with(
        "touch $M0.down; difato client revoke --dir c --ssh 4 --keep-space-keys",
        1,
        "not in effect on",
    );
    fleet.is_locked_out("a");
    fleet.run("difato cluster change --dir d --keys cluster.keys --yes --machines $M3,$M1,$M2");
    fleet.run("cmp {$M3,$M1}/catalog.json");
    fleet.is_locked_out("a");
    fleet.works("b");
}

#[test]
fn f3_of_two_commands_at_once_one_wins_and_the_other_is_told() {
    let fleet = Fleet::with_two_folders();
    // Bob's command runs to its end while Ann's is between the promises and the first host's copy.
    fleet.site.hook(
        r#"case $command in *--accept*) [ -e once ] || {
               touch once; (unset MACHINE; difato client setup --dir d f </dev/null >&2); }
           esac"#,
    );
    let setup = "difato client setup --dir c e";
    fleet.ends_with(setup, 1, "are undone (the addition of client 6)");
    assert!(fleet.run(setup).contains("e is set up as client 7"));
    fleet.works("e");
    fleet.works("f");

    let codes = fleet.run(
        "add() { difato client add --dir $1 --ssh >/dev/null 2>$1.said && echo won || echo told; }
         add c & add d; wait",
    );
    let said = fleet.site.read("c.said") + &fleet.site.read("d.said");
    let winners = codes.matches("won").count();
    assert!(winners == 2 || (winners == 1 && said.contains("another folder")), "{said}");
    fleet.run("difato client apply --dir c --ssh; cmp {$M0,$M1}/clients.toml");
    assert!(fleet.site.read("c/clients.toml").contains(&format!("clients = {}", 8 + winners)));
}

#[test]
fn f3_hosts_that_cannot_write_block_no_revocation() {
    let fleet = Fleet::with_two_folders();
    fleet.site.hook("case $MACHINE:$command in *[01]:*--accept*) exit 1 ;; esac");
    fleet.ends_with(
        "difato client revoke --dir c --ssh 4 --keep-space-keys",
        0,
        "too few hosts can store",
    );
    fleet.is_locked_out("a");
}

#[test]
fn f4_a_folder_without_ssh_works_while_the_guests_agree_with_it() {
    let fleet = Fleet::with_two_folders();
    fleet.site.hook("echo $MACHINE >>ssh.log");
    let export = "difato client export --dir d --id 1 >bundle";
    assert_eq!(fleet.ends_with(&format!("{export} --spaces ''"), 0, ""), "");
    assert_eq!(fleet.site.read("ssh.log"), "");
    // Only the note of an export with space keys needs the hosts.
    fleet.ends_with(&format!("{ALL_LOSE_SSH}; {export}"), 0, "other folders do not know");
    fleet.run("rm *.down");
    fleet.run("difato client revoke --dir c --ssh 1 --keep-space-keys");
    let said = fleet.ends_with(&format!("{ALL_LOSE_SSH}; {export}"), 2, "cannot catch up");
    assert!(said.contains("difato client apply --dir d FILE"), "{said}");
}

#[test]
fn f5_the_first_list_of_machines_needs_the_operators_word() {
    let fleet = Fleet::with_two_folders();
    // So an upgrade leaves them.
    fleet.run("rm {c,d}/seen.json {$M0,$M1,$M2}/catalog.*");
    fleet.ends_with("difato client setup --dir c e", 0, "do not keep the list of client machines");
    assert_eq!(fleet.run("grep -l '\"machines\"' $M0/catalog.json || true"), "");
    let finish = "difato cluster finish-upgrade --dir c";
    let asked = fleet.try_run(finish);
    assert!(asked.stdout.contains("a (client 4), b (client 5), e (client 6)"), "{asked}");
    assert_eq!(asked.code, Some(2));
    fleet.run(&format!("{finish} --yes; {finish}; difato cluster backups --dir d"));
    assert!(fleet.run("difato status --dir d").contains("e (client 6)"));
}

#[test]
fn f6_a_setting_that_no_command_names_stays() {
    let fleet = Fleet::with_two_folders();
    fleet.run("difato cluster backups --dir c --ship one; difato cluster backups --dir d");
    fleet.all_hosts_ship_with("one");
    fleet.run("difato cluster backups --dir d --ship two");
    fleet.change("--keys cluster.keys");
    fleet.all_hosts_ship_with("two");

    // An empty file is no decision, but an edit is one.
    fleet.run(": >c/backups.toml; : >c/machines.toml; difato cluster backups --dir c");
    fleet.all_hosts_ship_with("two");
    fleet.run("sed -i s/two/three/ c/backups.toml; difato cluster backups --dir c");
    fleet.all_hosts_ship_with("three");
    fleet
        .run(r#"mv {a,e}.home; sed -i 's/"a"/"e"/' c/machines.toml; difato client update --dir c"#);
    fleet.run("difato client rotate --dir d --ssh 4 --keep-space-keys; test ! -e a.home");
    fleet.works("e");

    // Ann's command sleeps before it reaches the first host.
    fleet.site.hook(
        r#"case $command in *DIFATO_CATALOG_VERSION*) [ -e once ] || {
               touch once; (unset MACHINE; difato cluster backups --dir d --ship five </dev/null); }
           esac"#,
    );
    fleet.ends_with("difato cluster backups --dir c --ship four", 1, "another command has changed");
    fleet.all_hosts_ship_with("five");
}

#[test]
fn f6_a_lost_line_gives_a_machine_no_other_space_key() {
    let fleet = Fleet::with_two_folders();
    fleet.run(
        "difato client setup --dir c e --spaces default; cp c/machines.toml whole
         sed -i /^spaces/d c/machines.toml; difato client update --dir c e
         cmp c/machines.toml whole; ! grep -q ^key e.home/.config/difato/keys/spaces/etcd.key",
    );
}

#[test]
fn f7_shared_saved_keys_lose_no_key() {
    let fleet = Fleet::with_two_folders();
    let bobs_save = "difato cluster save-keys --dir d cluster.keys";
    fleet.run(&format!(
        "difato client rotate --dir c --ssh 0 --keep-space-keys; {SAVE}; cp cluster.keys before"
    ));
    fleet.run("for i in 1 2; do difato client add --dir d --force; done; cp -a d fork");
    fleet.ends_with(bobs_save, 1, "its own changes are undone");
    fleet.ends_with(bobs_save, 2, "client 0 has a newer key");
    fleet.run("cmp cluster.keys before");

    // Each has a key that the other lacks.
    fleet.run(&format!(
        "{FETCH}; difato client rotate --dir d --ssh 4 --keep-space-keys
         difato client rotate --dir c --ssh 5 --keep-space-keys
         {SAVE}; {bobs_save}; {SAVE}; difato cluster restore-keys --dir new cluster.keys
         for id in 0 4 5; do cmp {{c,new}}/keys/client-$id.key; done"
    ));
    assert_eq!(fleet.run("difato get --dir new --client 4 k"), "v\n");

    // Without the cluster, the file itself shows the rival list.
    fleet.run("back-up backup; difato client add --dir fork --force");
    fleet.stop("$M0 $M1 $M2");
    fleet.run(&format!("{ALL_LOSE_SSH}; difato client add --dir fork --force"));
    let save = "difato cluster save-keys --dir fork";
    fleet.ends_with(&format!("{save} cluster.keys"), 2, "has changes of clients that fork lacks");
    fleet.run(&format!("tar -xf before -C fork keys/admin.key; {save} forked.keys"));
    fleet.ends_with(
        "difato backup --check backup --keys forked.keys",
        2,
        "lacks changes of clients",
    );
    fleet.run("difato backup --check backup --keys cluster.keys");
}

#[test]
fn f7_the_last_key_of_a_revoked_client_stays_saved() {
    let fleet = Fleet::with_two_folders();
    fleet.run(&format!(
        "difato client rotate --dir c --ssh 4 --keep-space-keys
         {SAVE}; cp c/keys/client-4.key last.key
         difato client revoke --dir c --ssh 4 --keep-space-keys
         difato cluster save-keys --dir d cluster.keys
         tar -xOf cluster.keys keys/client-4.key | cmp - last.key"
    ));
}

#[test]
fn a_space_key_that_was_never_saved_locks_no_machine_out() {
    let fleet = Fleet::with_two_folders();
    fleet.run("difato space encrypt default --dir c --client 0; rm -r c");
    let rotate = "difato client rotate --dir d --ssh 4-5 --keep-space-keys";
    for command in [rotate, "difato client setup --dir d e", "difato client update --dir d"] {
        fleet.ends_with(command, 2, "lacks the present key of the encrypted space default");
    }
    fleet.works("a");
    fleet.run(
        "difato client revoke --dir d --ssh 3 --keep-space-keys
         grep -q 'revoked = .3' a.home/.config/*/cl*s.toml",
    );
    fleet.run("difato cluster restore-keys --dir d a.home/.config/difato/keys/spaces/default.key");
    fleet.run(rotate);
    fleet.works("a");
    fleet.works("b");
}

#[test]
fn a_machine_that_a_lost_folder_has_set_up_keeps_its_id() {
    let fleet = Fleet::with_two_folders();
    fleet.run("difato client setup --dir c e; rm -r c");
    let setup = "difato client setup --dir d e";
    let said = fleet.ends_with(setup, 2, "lacks the present key of client 6");
    fleet.works("e");
    fleet.follow(&said, "difato client rotate");
    assert!(fleet.run(setup).contains("e is set up as client 6"));
    fleet.works("e");
}
