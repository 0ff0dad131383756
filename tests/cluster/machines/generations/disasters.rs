//! One command for each task: the set-up, the saved keys, a check, and a restore from nothing else.

use super::Fleet;
use crate::backup::assert_refused;

const CHANGE: &str = "difato cluster change --dir c --keys cluster.keys --yes";

/// The command in a message that has these words: in backticks, or on a line of its own.
#[track_caller]
pub(super) fn printed<'a>(message: &'a str, words: &str) -> &'a str {
    let mut parts = message.split(['`', '\n']);
    parts.find(|it| it.contains(words)).unwrap_or_else(|| panic!("{words} in {message}")).trim()
}

impl Fleet {
    /// As the manual does it. Client 1 is on the machine `app`, and has a secret.
    fn set_up() -> Fleet {
        let fleet = Fleet::new();
        fleet.init("--machines $M0,$M1,$M2 --plain");
        let early = fleet.try_run("difato cluster save-keys --dir c cluster.keys");
        assert_refused(&early, 2, "not set up yet");
        let said = fleet.change("");
        assert!(fleet.run("difato status --dir c").contains("this folder holds the admin key,"));
        fleet.run(printed(&said, "save-keys"));
        fleet.run(&printed(&said, "--to").replace("MACHINE", "app"));
        assert!(!fleet.run("difato status --dir c").contains("this folder"));
        fleet.run("[ -z $(find c -name 'admin.key' -o -name 'host-*') ]");
        fleet.run("back-up empty; difato backup --check empty");
        fleet.run("difato put --dir c --client 1 --secret password swordfish");
        fleet
    }

    /// Kills the command at each of these steps in turn: before it on the first machine, and after
    /// it on the last. Then lets it finish.
    fn finish_despite_kills(&self, command: &str, steps: &[&str]) {
        for step in steps {
            for (machine, first) in [("*0", ":"), ("*2", r#"sh -c "$command""#)] {
                self.site.hook(&format!(
                    "case $MACHINE:$command in {machine}:*'{step}'*) {first}; kill -9 $PPID; exit
                     esac"
                ));
                let killed = self.try_run(&format!("exec {command}"));
                assert_eq!(killed.code, None, "{step}: {killed}");
            }
        }
        self.site.hook("");
        assert!(self.run("difato status --dir c").contains("a change is unfinished"));
        assert!(self.run(command).contains("The change is done"));
    }
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn outdated_saved_keys_and_a_backup_with_keys_restore_everything_and_no_host_gets_a_clients_key() {
    let fleet = Fleet::set_up();
    fleet.run("cp cluster.keys old.keys");
    let changed = fleet
        .try_run("difato client rotate 0,1 --dir c --ssh; difato client revoke 2 --dir c --ssh");
    assert!(changed.stderr.contains("the saved keys are outdated"), "{changed}");
    assert!(changed.stderr.contains("update them with"), "{changed}");
    assert!(changed.stderr.contains("rotated the keys of clients 0, 1\n"), "{changed}");
    assert!(changed.stderr.contains("the settings of the daily backups"), "{changed}");
    let away = fleet.run("mv cluster.keys away; difato status --dir c; mv away cluster.keys");
    assert!(away.contains("fetch that file"), "{away}");
    fleet.run(printed(&fleet.run("difato status --dir c"), "save-keys"));
    let said = fleet.run(CHANGE);
    assert!(said.contains("Requests will pause for about 1 to "), "{said}");
    assert!(!fleet.run("difato status --dir c").contains("outdated"));
    fleet.run("difato backup --dir c --ssh monday; cp monday bare; cp -r c/keys monday.keys");
    fleet.add_keys("monday");
    assert!(fleet.run("difato backup --check monday --keys old.keys").contains("its state loads"));
    fleet.run("difato backup --check - --keys cluster.keys <bare");
    let open = fleet.try_run("chmod 644 old.keys; difato backup --check monday --keys old.keys");
    assert_eq!(open.code, Some(0), "{open}");
    fleet.run(printed(&open.stderr, "chmod 600"));
    let check = fleet.try_run("difato backup --check bare --keys old.keys");
    assert_refused(&check, 2, "lacks the newest client list");

    let restore = "difato cluster change --dir c --keys <(cat old.keys) --backup <(cat monday) \
                   --machines $M2,$M3,$M4 --yes";
    let early = fleet.try_run(&format!("rm -r c cluster.keys; {restore}"));
    assert!(early.code == Some(2) && early.stderr.contains("the cluster still runs"), "{early}");
    fleet.stop("$M0 $M1 $M2");
    fleet.site.hook(r#"command="tee -a sent | $command""#);
    let said = fleet.run(&format!("rm -r c $M0 $M1 $M2; {restore}"));
    assert!(said.contains("This restores the backup of 20"), "{said}");
    let announced = fleet.run("echo disable these old servers over ssh: $M0, $M1.");
    assert!(said.contains(&announced), "{said}");
    fleet.site.hook("");
    fleet.run("grep -q 'difato backup 2' sent; ! grep -q signing sent");
    fleet.run(&printed(&said, "--to").replace("MACHINE", "app"));
    assert_eq!(fleet.run("ssh app difato get password"), "swordfish\n");
    assert_refused(&fleet.try_run("difato get --dir c --client 2 password"), 2, "revoked");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn the_saved_keys_bring_encrypted_spaces_back_and_no_host_gets_their_keys() {
    let fleet = Fleet::new();
    fleet.site.hook(r#"command="tee -a sent | $command""#);
    fleet.init("--machines $M0,$M1,$M2");
    fleet.change("");
    fleet.run(
        "difato cluster save-keys --dir c cluster.keys; difato put --dir c password swordfish
         difato space create --dir c --client 0 --users all team/a
         difato put --dir c --space team/a password marlin",
    );
    fleet.run(printed(&fleet.run("difato status --dir c"), "save-keys"));
    fleet.run("back-up monday; rm -r c");
    fleet.stop("$M0 $M1 $M2");
    fleet.run(&format!("rm -r $M0 $M1 $M2; {CHANGE} --backup monday"));
    let both = "difato get --dir c password; difato get --dir c --space team/a password";
    assert_eq!(fleet.run(both), "swordfish\nmarlin\n");
    fleet.run(
        r#"sed -n 's/^key = "\(.*\)"/\1/p' c/keys/spaces/* >secrets; [ $(wc -l <secrets) = 3 ]
           printf 'swordfish\nmarlin\n' >>secrets; grep -q password sent
           ! grep -rlFf secrets -D skip sent monday $M0 $M1 $M2"#,
    );
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn each_command_finishes_after_a_kill_at_any_step() {
    let fleet = Fleet::new();
    fleet.init("--machines $M0,$M1,$M2 --plain");
    let steps = ["--version", "server prepare", "server switch", "server finish"];
    fleet.finish_despite_kills("difato cluster change --dir c --yes", &steps);
    fleet.run("difato cluster save-keys --dir c cluster.keys; difato put --dir c greeting hello");
    fleet.finish_despite_kills(&format!("{CHANGE} --machines $M0,$M3,$M2"), &steps);
    fleet.run("back-up monday; rm -r c");
    fleet.stop("$M0 $M3 $M2");
    let steps = ["--version", "server prepare", "difato restore", "server finish"];
    fleet.finish_despite_kills(&format!("{CHANGE} --backup monday"), &steps);
    assert_eq!(fleet.run("difato get --dir c greeting"), "hello\n");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn what_restore_prints_works_after_a_change_of_generation() {
    let fleet = Fleet::running();
    fleet.run("tar -czf all-keys.tar.gz -C c keys");
    let status = fleet.run("difato status --dir c");
    assert!(status.contains("holds the admin key and the servers' keys"), "{status}");
    fleet.run(printed(&status, "save-keys"));
    fleet.run(&format!(
        "{CHANGE}; difato client add --dir c --ssh
         back-up monday; cp monday bare; cp -r c/keys monday.keys
         tar -xzf all-keys.tar.gz -C c --skip-old-files
         difato client revoke 2 --dir c --ssh --keep-space-keys
         difato cluster save-keys --dir c cluster.keys"
    ));
    fleet.add_keys("monday");
    for (backup, way) in [("monday", "--keys"), ("bare", "--keys"), ("monday", "tar -xzf")] {
        let said = fleet.run(&format!("rm -r c; difato restore {backup} --dir c"));
        let change = format!("{} --yes", printed(&said, way));
        assert_refused(&fleet.try_run(&format!("{change} --machines $M3")), 2, "still runs");
        fleet.stop("$M0 $M1 $M2");
        fleet.run(&format!("rm -r $M0 $M1 $M2; {change}"));
        assert_eq!(fleet.run("difato get --dir c greeting"), "hello\n");
        assert_eq!(fleet.run("difato client list --dir c").contains("revoked"), way == "--keys");
    }
}

#[test]
fn a_restore_without_the_newest_client_list_needs_the_operators_word() {
    let fleet = Fleet::set_up();
    fleet.run(
        "difato client add --dir c --ssh; difato put --dir c --client 4 greeting hello
         back-up bare; rm -r c",
    );
    fleet.stop("$M0 $M1 $M2");
    let restore = format!("{CHANGE} --backup bare --machines $M3");
    let refused = fleet.try_run(&restore);
    assert!(refused.code == Some(2) && refused.stderr.contains("--older-clients"), "{refused}");
    fleet.run(&format!("{restore} --older-clients"));
    assert_eq!(fleet.run("difato get --dir c greeting"), "hello\n");
}

#[test]
fn a_machine_moves_with_one_command_even_if_the_folder_is_lost_and_the_saved_keys_are_old() {
    let fleet = Fleet::set_up();
    fleet.run(&format!("cp cluster.keys old; {CHANGE}; mv old cluster.keys; rm -r c"));
    fleet.stop("$M1");
    fleet.run(&format!("mv $M1 $M3; {CHANGE} --machines $M0,$M3,$M2"));
    fleet.stop("$M0");
    assert_eq!(fleet.run("ssh app difato get password"), "swordfish\n");
}

#[test]
fn a_note_and_a_backup_restore_everything() {
    let fleet = Fleet::new();
    fleet.init("--machines $M0,$M1,$M2");
    fleet.change("");
    fleet.run(
        r"difato put --dir c --client 1 --secret password swordfish
          back-up monday
          difato cluster save-keys --dir c cluster.keys --print >text; [ $(wc -c <text) -lt 6000 ]
          (echo Production; fold -w 50 text) | sed 's/^/  /; s/$/\r/' >note
          difato backup --check monday --keys note",
    );
    fleet.stop("$M0 $M1 $M2");
    fleet.run(
        "rm -r c cluster.keys $M0 $M1 $M2
         difato cluster restore monday --dir c --keys note --yes
         grep -q Production note; difato cluster restore-keys --dir again note
         difato client export --dir again --id 1 | difato client install - --dir client",
    );
    assert_eq!(fleet.run("difato get --dir client password").trim(), "swordfish");
}

#[test]
fn a_bundle_from_before_the_set_up_gets_advice_that_helps() {
    let fleet = Fleet::new();
    fleet.init("--machines $M0,$M1,$M2");
    let said = fleet.try_run("difato client export --dir c --id 1 >early");
    assert!(said.stderr.contains("if this cluster's servers do not run yet"), "{said}");
    assert!(said.stderr.contains("export this bundle again afterwards"), "{said}");
    fleet.run("difato client install early --dir client");
    fleet.change("");
    let said = fleet.try_run("difato put --dir client k v");
    assert!(said.stderr.contains("exported before the cluster was set up"), "{said}");
    fleet.run("difato client export --dir c --id 1 | difato client install - --dir client");
    let said = fleet.try_run("difato client install early --dir client");
    assert_refused(&said, 2, "exported before the servers were set up");
    fleet.run("difato put --dir client k v");
}

#[test]
fn a_wrong_file_is_refused_and_never_costs_the_admin_key() {
    let fleet = Fleet::set_up();
    fleet.run(
        "back-up monday; head -c -600 cluster.keys >cut; gzip -k cut
         difato cluster init d; difato server export --dir d --id 0 >bundle
         difato cluster save-keys --dir d other; cksum monday cut other cluster.keys >sums",
    );
    for (command, words) in [
        ("cluster save-keys --dir c monday", "is not a file of"),
        ("cluster save-keys --dir c other", "another cluster"),
        ("cluster save-keys --dir c cut", "cut off"),
        ("cluster save-keys --dir c new", "admin key is neither"),
        ("cluster save-keys --dir c c/keys/saved", "would be lost with c"),
        ("cluster save-keys --dir c /dev/null", "not a regular file"),
        ("cluster change --dir c --yes", "give --keys"),
        ("cluster change --dir lost --backup monday", "give --keys"),
        ("cluster change --dir c --keys other", "another cluster"),
        ("cluster change --dir c --keys bundle", "is not a file of"),
        ("cluster change --dir c --keys cut.gz", "cut off"),
        ("cluster change --dir c --keys cluster.keys --package monday", "not a Debian package"),
        ("backup --check monday --keys other", "another cluster"),
        ("backup --check <(head -c -1 monday)", "incomplete"),
        ("client install cluster.keys --dir e", "saved keys"),
    ] {
        assert_refused(&fleet.try_run(&format!("difato {command}")), 2, words);
    }
    fleet.run("cksum monday cut other cluster.keys | cmp - sums");
}

#[test]
fn no_host_chooses_the_keys_that_clients_trust_after_a_restore() {
    let fleet = Fleet::running();
    fleet.run(
        "difato client add --dir c --ssh
         difato cluster init d --clients 4 --plain; difato client add --dir d",
    );
    let (ours, theirs) = (fleet.cluster("c"), fleet.cluster("d"));
    let keys = |it: &super::Cluster| [&it.sealing_keys[..], &[it.admin_key().unwrap()]].concat();
    for (our, their) in keys(&ours).iter().zip(keys(&theirs)) {
        let [our, their] = [our, &their].map(|key| hex::encode(key.bytes()));
        fleet.run(&format!("sed -i s/{our}/{their}/ $M0/cluster.toml"));
    }
    fleet.run(
        "sed 's/^version = 1/version = 2/' d/clients.toml >$M0/clients.toml
         back-up monday; difato restore monday --dir new
         cmp <(grep ^key c/clients.toml) <(grep ^key new/clients.toml); grep ^key c/clients.toml
         cp c/clients.toml $M0; difato backup --dir $M0 on-host; difato restore on-host --dir bad",
    );
    assert_eq!(keys(&fleet.cluster("new")), keys(&ours));
    assert_eq!(keys(&fleet.cluster("bad")), keys(&theirs));
    fleet.stop("$M0 $M1 $M2");
    fleet.change("--backup on-host --machines $M3");
    assert_eq!(keys(&fleet.cluster("c")), keys(&ours));
}

#[test]
fn a_login_that_talks_changes_no_result_and_a_sudo_that_asks_changes_nothing() {
    let fleet = Fleet::running();
    fleet.site.hook(r"echo 'Authorised use only' >&2; printf 'Ready\nSwitched\n\377no line end'");
    fleet.change("");
    fleet.run("back-up monday; difato backup --check monday");
    let twice = fleet.run("for _ in 1 2; do difato client export --dir c --id 1 --to b; done");
    assert!(twice.contains("\nb: these keys are installed"), "{twice}");

    let sums = "find c $M0/keys $M1/keys -type f | sort | xargs cksum";
    let before =
        fleet.run(&format!(r"touch $M2.password; printf '!<arch>\ndebian-binary' >deb; {sums}"));
    for command in [
        "cluster change --yes",
        "client revoke 1 --ssh",
        "client apply --ssh",
        "server upgrade deb",
    ] {
        assert_refused(&fleet.try_run(&format!("difato {command} --dir c")), 2, "wants a password");
    }
    assert_eq!(fleet.run(sums), before);
    assert!(!fleet.site.read("systemctl.log").contains("restart difato-server"));
    assert_eq!(fleet.try_run("difato client revoke 1 --dir c --ssh --force").code, Some(1));
    fleet.run("cmp {c,$M0}/keys/clients.key");
}
