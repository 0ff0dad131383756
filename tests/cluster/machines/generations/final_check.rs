//! Tests that a command which changes access tries its result (F10), and that a revocation does not
//! wait for `--ssh` (F11). Hooks let a step report success without having any effect.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;

use super::Fleet;
use super::disasters::printed;
use crate::machines::Site;

/// The machine `a` claims to have taken each bundle.
const A_DROPS_BUNDLES: &str = r#"case $MACHINE:$command in
    a:*--describe*) ;; a:*receive*) cat >/dev/null; echo '"current"'; exit ;; esac"#;
const MOVES_FRONT_END: &str =
    r#"command=$(printf %s "$command" | sed "s|/var/lib/difato-etcd|$SITE/$MACHINE.etcd|g")"#;
/// systemd tells the start of a unit in whole seconds.
const AWAIT_NEXT_SECOND: &str =
    r#"until [ "$(date +%s)" -gt "$(date -d "$(cat unit-start)" +%s)" ]; do sleep 0.05; done"#;

impl Site {
    /// Puts a script into the `PATH` of all machines.
    fn add_program(&self, name: &str, script: &str) {
        let path = self.file("bin").join(name);
        fs::write(&path, format!("#!/bin/sh\n{script}")).unwrap();
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    }

    /// No front end runs. The files `unit-state` and `unit-start` say what systemd would. With the
    /// file `breaks`, a restart makes the unit fail, and with `ignores`, a restart does nothing.
    fn stand_in_for_front_ends(&self) {
        self.hook(MOVES_FRONT_END);
        self.add_program("runuser", r#"shift 3; exec "$@""#);
        self.add_program("install", r#"shift 7; mkdir "$1""#);
        self.add_program("journalctl", "");
        fs::rename(self.file("bin/systemctl"), self.file("bin/systemctl-of-servers")).unwrap();
        self.add_program(
            "systemctl",
            r#"case $* in
               'is-active difato-etcd') cat "$SITE/unit-state" ;;
               *'ExecMainStartTimestamp difato-etcd') cat "$SITE/unit-start" ;;
               show*difato-etcd) echo active ;;
               'restart difato-etcd')
                   [ -e "$SITE/ignores" ] || date -u '+%a %F %T UTC' >"$SITE/unit-start"
                   [ ! -e "$SITE/breaks" ] || echo activating >"$SITE/unit-state" ;;
               *difato-etcd) ;;
               *) exec systemctl-of-servers "$@" ;;
               esac"#,
        );
    }

    /// From now on, `ssh.log` gets the machine of each call, and whether ssh could have prompted.
    fn log_ssh(&self) {
        fs::rename(self.file("bin/ssh"), self.file("bin/unlogged-ssh")).unwrap();
        self.add_program(
            "ssh",
            r#"[ "$1" != -G ] || exit 0
               mode=prompts previous=
               for word; do
                   [ "$word" != BatchMode=yes ] || mode=batch
                   [ "$previous" != -- ] || { echo "$word $mode" >>"$SITE/ssh.log"; break; }
                   previous=$word
               done
               exec unlogged-ssh "$@""#,
        );
    }
}

#[track_caller]
fn assert_has(said: &str, words: &str) {
    assert!(said.contains(words), "expected {words:?} in:\n{said}");
}

#[test]
fn f11_a_revocation_reaches_the_hosts_without_the_flag_and_without_prompts() {
    let fleet = Fleet::with_two_folders();
    fleet.site.log_ssh();
    let said = fleet.ends_with("difato client revoke --dir c 4", 0, "is in force on all 3 hosts");
    assert!(
        said.ends_with("checked: the login on b can read the spaces default, etcd\n"),
        "{said}"
    );
    assert!(!said.contains("not yet in force"), "{said}");
    let calls = fleet.site.read("ssh.log");
    assert!(calls.contains("b batch") && !calls.contains("prompts"), "{calls}");
    assert!(!calls.lines().any(|call| call.starts_with("a ")), "{calls}");
    fleet.ends_with("ssh a difato get k", 2, "revoked");
    // The colleague's folder learns of it from the catalog.
    fleet.ends_with("difato client update --dir d", 2, "has caught up with version 3");

    // These commands need no ssh, so they say what they have left out.
    let said =
        fleet.ends_with("rm ssh.log; difato client add --dir c", 0, "not checked: the client list");
    assert_has(&said, "not checked: the client machines");
    assert_eq!(fleet.site.read("ssh.log"), "");
    let change = "touch b.down $M0.down; difato space change default --dir c --client 0 --read 0,5";
    assert_has(&fleet.ends_with(change, 0, "not checked: b cannot be asked"), "no route");
    assert!(!fleet.site.read("ssh.log").contains("prompts"));
}

#[test]
fn f11_a_revocation_that_misses_a_host_says_so_first_until_that_ends() {
    let fleet = Fleet::with_two_folders();
    let list = |flags: &str| fleet.try_run(&format!("difato client list --dir c {flags}"));
    let first_line =
        "difato: not yet in force: the revocation of client 4 is not confirmed by server";
    let revoked = fleet.try_run("touch $M0.down $M1.down $M2.down; difato client revoke --dir c 4");
    assert!(revoked.code == Some(1) && revoked.stderr.starts_with(first_line), "{revoked}");
    assert!(revoked.stdout.starts_with("4       revoked"), "{revoked}");
    fleet.run("rm $M0.down $M1.down $M2.down; ssh a difato put k v");

    for flag in ["", "--ssh"] {
        let said = fleet.try_run(&format!("touch $M2.down; difato client revoke --dir c 4 {flag}"));
        assert_eq!(said.code, Some(1), "{said}");
        assert!(said.stderr.starts_with(&format!("{first_line} 2 ")), "{said}");
    }
    let listed = list("");
    assert!(listed.stderr.starts_with(&format!("{first_line} 2 ")), "{listed}");
    assert_has(&listed.stdout, "a  (not yet in force)\n");
    let row = &serde_json::from_str::<Value>(&list("--json").done()).unwrap()["clients"][4];
    assert!(row["state"] == "revoked" && row["not_yet_in_force"] == true, "{row}");

    fleet.run(&format!("rm $M2.down; {}", listed.stderr.split('`').nth(1).unwrap()));
    // A host that has confirmed the revocation need not run for ever.
    fleet.stop("$M2");
    assert!(!list("").to_string().contains("not yet in force"));
    fleet.ends_with(
        "difato client revoke --dir c --ssh 3",
        0,
        "stored for the next start of server 2",
    );
}

#[test]
fn f11_a_trial_cluster_gets_no_ssh() {
    let site = Site::new();
    site.log_ssh();
    let said =
        site.run("difato cluster init c --clients 4 --plain $WALL; difato client revoke --dir c 1");
    assert!(said.code == Some(0) && !said.stderr.contains("not yet in force"), "{said}");
    // Nor does it from a copy of its folder, which cannot tell what the hosts have.
    let said = site.run("cp -a c d; rm -r d/registers; difato client revoke --dir d 2");
    assert!(said.code == Some(1) && said.stderr.starts_with("difato: not yet in force"), "{said}");
    assert_eq!(site.read("ssh.log"), "");
}

#[test]
fn f10_a_list_that_is_only_on_a_hosts_disk_is_not_in_force() {
    let fleet = Fleet::with_machine();
    fleet.site.hook(
        "case $MACHINE:$command in *1:*client?apply*) cat >$MACHINE/keys/clients.key; exit ;; esac",
    );
    let lag = "still open: only version 1 of the client list is in force on server 1";
    for command in ["add --ssh", "rotate --ssh 2", "apply --ssh", "setup b"] {
        fleet.ends_with(&format!("difato client {command} --dir c"), 1, lag);
    }
    let revoked = fleet.try_run("difato client revoke --dir c --ssh 3 --json");
    assert!(revoked.code == Some(1) && revoked.stderr.starts_with("difato: not yet"), "{revoked}");
    let host = &serde_json::from_str::<Value>(&revoked.stdout).unwrap()["hosts"][1];
    assert!(host["version"] == 1 && host["current"] == false, "{host}");
    // This command was not asked to reach the hosts.
    let said = fleet.ends_with("difato client update --dir c", 0, lag);
    fleet.site.hook("");
    let advice = said.rsplit('`').nth(1).unwrap();
    fleet.ends_with(advice, 0, "checked: version 5 of the client list is in force on all 3 hosts");
}

#[test]
fn f10_a_machine_that_cannot_read_with_the_new_keys_fails_the_command() {
    let fleet = Fleet::with_two_folders();
    for (command, unreadable) in [
        ("space encrypt etcd --client 0", "the space etcd"),
        ("space create vault --users all --client 0", "the space vault"),
        ("client rotate --ssh 4 --keep-space-keys", "the spaces default, etcd, vault"),
    ] {
        fleet.site.hook(A_DROPS_BUNDLES);
        let open = format!("still open: the login on a cannot read {unreadable} (");
        let said = fleet.ends_with(&format!("difato {command} --dir c"), 1, &open);
        assert_has(&said, &format!("checked: the login on b can read {unreadable}\n"));
        let advice = said.rsplit('`').nth(1).unwrap();
        fleet.ends_with(advice, 1, &open);
        fleet.site.hook("");
        fleet.ends_with(advice, 0, "checked: the login on a can read the spaces default, etcd");
    }
}

#[test]
fn f10_a_front_end_is_tried_and_so_is_a_login_that_the_list_has_lost() {
    let fleet = Fleet::with_machine();
    fleet.site.stand_in_for_front_ends();
    let works = "checked: the front end on a can read the space etcd\n";
    fleet.ends_with("echo active >unit-state; difato client setup --dir c a --etcd", 0, works);
    let rotate = "difato client rotate --dir c --ssh 4 --keep-space-keys";
    fleet.ends_with(&format!("touch breaks; {rotate}"), 1, "the front end on a keeps failing");

    fleet.run("rm breaks; echo active >unit-state; sed -i /^user/d c/machines.toml");
    let said = fleet.ends_with(rotate, 1, "still open: the login on a cannot connect");
    assert_has(&said, works);
    fleet.run(said.rsplit('`').nth(1).unwrap());
    fleet.works("a");

    let shut_out = "difato space change etcd --dir c --client 0 --read 0";
    let open = "still open: the front end on a may not read its space etcd";
    let advice = fleet.ends_with(shut_out, 0, open);
    fleet.ends_with(printed(&advice, "space change"), 0, "the front end on a can read");
    fleet.ends_with(shut_out, 0, open);
}

#[test]
fn f10_a_front_end_that_has_missed_its_restart_is_named_and_restarted() {
    let fleet = Fleet::with_machine();
    fleet.site.stand_in_for_front_ends();
    let works = "checked: the front end on a can read the space etcd\n";
    let open = "still open: the front end on a has not restarted since it got new files";
    let look = "difato space change etcd --dir c --client 0 --read all";
    fleet.ends_with("echo active >unit-state; difato client setup --dir c a --etcd", 0, works);

    // The rotation dies between the files and the restart.
    fleet.site.hook(&format!(
        "{MOVES_FRONT_END}\ncase $command in *if-running*) kill -9 $PPID; exit ;; esac"
    ));
    let rotate = "difato client rotate --dir c --ssh 4 --keep-space-keys";
    assert_eq!(fleet.try_run(&format!("{AWAIT_NEXT_SECOND}; exec {rotate}")).code, None);
    fleet.site.hook(MOVES_FRONT_END);
    assert!(!fleet.ends_with(look, 0, open).contains(works));
    // Any later visit makes up for the restart, and the one after it restarts nothing.
    let add = "difato client add --dir c --ssh";
    assert_has(&fleet.ends_with(add, 0, "its front end has started"), works);
    assert!(!fleet.ends_with(add, 0, works).contains("has started"));

    let said = fleet.ends_with(&format!("{AWAIT_NEXT_SECOND}; touch ignores; {rotate}"), 1, open);
    fleet.ends_with(&format!("rm ignores; {}", said.rsplit('`').nth(1).unwrap()), 0, works);

    // A restore leaves the client's key as it is.
    fleet.run("difato cluster save-keys --dir c cluster.keys");
    fleet.run(&format!("back-up backup; {AWAIT_NEXT_SECOND}"));
    fleet.stop("$M0 $M1 $M2");
    let restore = "touch ignores; difato cluster change --dir c --keys cluster.keys --yes \
                   --backup backup --confirm-restore";
    let said = fleet.ends_with(restore, 1, open);
    fleet.ends_with(&format!("rm ignores; {}", said.rsplit('`').nth(1).unwrap()), 0, works);
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn f10_changes_of_all_keys_and_restores_end_by_trying_the_machines() {
    let fleet = Fleet::with_two_folders();
    let change = "difato cluster change --dir c --keys cluster.keys --yes";
    let works = "checked: the login on a can read the spaces default, etcd\n";
    fleet.ends_with(change, 0, works);

    fleet.site.hook(A_DROPS_BUNDLES);
    let open = "still open: the login on a cannot read the spaces default, etcd";
    let replace = "difato cluster replace-keys --dir c --keys cluster.keys --yes";
    assert_has(&fleet.ends_with(replace, 1, open), "checked: the login on b can read");
    fleet.site.hook("");
    fleet.ends_with("difato client update --dir c a", 0, works);

    fleet.run("back-up backup");
    fleet.stop("$M0 $M1 $M2");
    fleet.site.hook(A_DROPS_BUNDLES);
    fleet.ends_with(&format!("{change} --backup backup --confirm-restore"), 1, open);
}

#[test]
fn f10_no_check_contacts_a_machine_that_another_folder_has_revoked() {
    let fleet = Fleet::with_two_folders();
    fleet.run("cp -a c e; cp -a c f; difato client revoke --dir d --ssh 4 --keep-space-keys");
    fleet.site.log_ssh();
    let has_called_a = || fleet.site.read("ssh.log").lines().any(|call| call.starts_with("a "));
    let change = "difato space change default --client 0 --read all";
    fleet.ends_with(&format!("{change} --dir c"), 0, "checked: the login on b can read");
    let create = "difato space create open --dir e --client 0 --plain --read 0,4,5";
    fleet.ends_with(create, 0, "checked: the login on b can read the space open");
    assert!(!has_called_a());

    // A folder that cannot catch up still changes the space.
    let unchecked = "not checked: the client machines, because this folder was not compared";
    fleet.ends_with(&format!("touch $M0.down $M1.down $M2.down; {change} --dir f"), 0, unchecked);
    assert!(!has_called_a() && !fleet.site.read("ssh.log").contains("prompts"));
}

#[test]
fn f10_a_command_that_has_missed_a_machine_still_tries_its_result() {
    let fleet = Fleet::with_two_folders();
    let encrypt = "difato space encrypt etcd --dir c --client 0";
    let refused = fleet.ends_with(&format!("touch a.down; {encrypt}"), 1, "space is unchanged");
    assert!(!refused.contains("checked"), "{refused}");
    let said = fleet.ends_with(&format!("{encrypt} --force"), 1, "its new key has missed a");
    assert_has(&said, "checked: the login on b can read the space etcd");
    assert_has(&said, "still open: a cannot be asked");

    fleet.site.hook(
        "case $MACHINE:$command in x:*--describe*) ;; x:*60?difato?client?receive*) exit 1; esac",
    );
    let said = fleet.ends_with("difato client setup --dir c x", 1, "the set-up has stopped at x");
    assert_has(&said, "is in force on all 3 hosts");
    assert_has(&said, "still open: the login on x cannot read");

    // A machine that does not get the key of the space may be away.
    fleet.site.hook("");
    fleet.run("difato client revoke --dir c 4 6; difato client setup --dir c y --spaces default");
    let said = fleet.ends_with(&format!("touch y.down; {encrypt}"), 0, "key has missed y");
    assert!(said.ends_with("checked: the login on b can read the space etcd\n"), "{said}");
}

#[test]
fn f10_a_stopped_cluster_leaves_only_the_keys_to_compare() {
    let fleet = Fleet::with_machine();
    fleet.stop("$M0 $M1 $M2");
    let rotate = "difato client rotate --dir c --ssh 4";
    let said =
        fleet.ends_with(rotate, 1, "checked: the login on a has the present key of client 4");
    assert_has(&said, "may still open new values of the spaces default, etcd");
    assert_has(&said, "not checked: what the client machines can read, because too few servers");
    assert_has(&said, "is stored for the next start of all 3 hosts");
    fleet.site.hook(A_DROPS_BUNDLES);
    fleet.ends_with(rotate, 1, "still open: the login on a lacks the present key of client 4");
}
