//! Tests `difato cluster replace-keys` (F8). `tests/deploy` tests it with front ends under load.

use super::Fleet;
use super::team::{FETCH, SAVE};

const REPLACE: &str = "difato cluster replace-keys --dir c --keys cluster.keys";
const SECRETS: &str = "grep -hE '^(signing|admin|key|x25519) = \"' -r";

impl Fleet {
    /// Keeps all keys in `old`, and the saved ones in `old.keys`.
    fn steal_everything(&self) {
        self.run(
            "cp cluster.keys old.keys; difato cluster restore-keys --dir old old.keys --all
             cp -a a.home old.home; mkdir old.hosts; cp $M0/keys/host-0.x25519.key old.hosts",
        );
    }

    #[track_caller]
    fn the_stolen_keys_are_worthless(&self) {
        self.works("a");
        self.works("b");
        let reused = self.run(&format!(
            "rm -rf new; mkdir new; tar -xf cluster.keys -C new; rm new/keys/spaces/*.spare
             {SECRETS} old/keys old.hosts >stolen; test -s stolen
             {SECRETS} new/keys $M0/keys | grep -Fxf stolen || true"
        ));
        assert_eq!(reused, "");
        // The thief knows the new servers, because their plan is public.
        self.run("cp c/cluster.toml old; cp c/cluster.toml old.home/.config/difato");
        for theirs in ["--dir old --client 0", "--dir old --client 1", "--dir old.home/.config/*"] {
            self.ends_with(&format!("difato put {theirs} k stolen"), 2, "revoked or rotated");
        }
        assert_ne!(self.try_run("difato status --dir old").code, Some(0));
        let change = "difato cluster change --dir c --keys old.keys --yes";
        self.ends_with(change, 2, "old.keys lacks the present admin key");
        let status = self.run("difato status --dir c");
        assert!(!status.contains("unfinished") && !status.contains("outdated"), "{status}");
    }
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn f8_no_old_key_works_and_an_earlier_backup_restores() {
    let fleet = Fleet::with_two_folders();
    fleet.run("ssh a difato put s secret --secret --readers 4");
    fleet.run(&format!("difato client add --dir c --ssh; {SAVE}"));
    fleet.run("back-up backup");
    fleet.run("cp -a d fork; difato client add --dir fork --force");
    fleet.steal_everything();

    let asked = fleet.try_run(REPLACE);
    for line in ["client 4, on a", "clients 1-3, from the cluster's start", "client 6, added later"]
    {
        assert!(asked.stdout.contains(line), "{asked}");
    }
    fleet.run("cmp cluster.keys old.keys; cmp {c,old}/cluster.toml");
    let said = fleet.run(&format!("{REPLACE} --yes"));
    assert!(said.contains("exported clients 1-3,6 by hand") && said.contains("on a, b."), "{said}");
    fleet.the_stolen_keys_are_worthless();

    // A rival list does not keep a folder from the new keys.
    fleet.run("difato cluster restore-keys --dir fork cluster.keys; difato status --dir fork");

    // A colleague's folder follows with the new file, and can change the servers.
    fleet.ends_with("difato client add --dir d --ssh", 2, "keys were replaced");
    fleet.ends_with("difato space list --dir d --client 0", 69, "restore-keys --dir d");
    let status = fleet.try_run("difato status --dir d");
    assert!(status.to_string().contains("difato cluster restore-keys --dir d"), "{status}");
    assert!(!fleet.ends_with(FETCH, 0, "").contains("outdated"));
    fleet.run("difato cluster change --dir d --keys cluster.keys --yes");
    fleet.works("a");

    fleet.run("difato backup --check backup --keys cluster.keys");
    fleet.stop("$M0 $M1 $M2");
    fleet.run("rm -r c $M2");
    fleet.change("--keys cluster.keys --backup backup --confirm-restore");
    fleet.works("b");
    assert_eq!(fleet.run("ssh a difato get s --reveal"), "secret\n");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn f8_a_run_can_follow_a_kill_in_each_step() {
    let fleet = Fleet::with_two_folders();
    fleet.steal_everything();
    // Each run dies at the first such command of ssh, once the admin key is new.
    for (pattern, condition) in [
        ("*1:*--accept*", "true"),
        ("*1:*client?apply*", "true"),
        ("b:*receive", "true"),
        ("*1:*trust-admin-key*", "true"),
        ("*1:*server?switch*", "true"),
        ("*1:*server?finish*", "true"),
        ("a:*receive", "[ -e c/keys/spaces/etcd.next ]"),
    ] {
        fleet.site.hook(&format!(
            r#"case $MACHINE:$command in {pattern})
                   if ! grep -qFf before c/cluster.toml && {condition}; then kill -9 0; fi ;;
               esac"#
        ));
        let killed =
            format!("grep ^admin_key c/cluster.toml >before; setsid --wait {REPLACE} --yes");
        let said = fleet.try_run(&killed);
        assert!(!said.stdout.contains("All keys are replaced"), "{pattern}: {said}");
        assert!(!said.stderr.contains("run this command again"), "{pattern}: {said}");
        assert!(fleet.site.file("c/replacing-keys").exists());
    }
    fleet.site.hook("");
    assert!(fleet.run("difato status --dir c").contains("replacement of all keys is unfinished"));
    fleet.run(&format!("{REPLACE} --yes"));
    fleet.the_stolen_keys_are_worthless();
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn f8_a_lost_admin_key_and_a_dead_server_are_cured_together() {
    let fleet = Fleet::with_two_folders();
    fleet.stop("$M2");
    fleet.run("rm cluster.keys; touch $M2.down");
    fleet.ends_with("difato cluster change --dir c --yes", 2, "difato cluster replace-keys");
    fleet.ends_with(&format!("{REPLACE} --yes"), 1, "is dead, replace it with --machines");
    fleet.run(&format!("{REPLACE} --yes --machines $M0,$M1,$M3"));
    fleet.await_all();
    fleet.works("a");
    fleet.change("--keys cluster.keys");
    fleet.works("b");
}

#[test]
fn f8_nothing_begins_that_cannot_end() {
    let fleet = Fleet::with_two_folders();
    let replace = format!("{REPLACE} --yes");
    fleet.run("cp cluster.keys old.keys; cp c/cluster.toml before");
    fleet.ends_with(&format!("touch b.down; {replace}"), 1, "if b is gone or unknown");
    fleet.run("rm b.down; difato client setup --dir d thief");
    fleet.ends_with(&replace, 2, "lacks the present key of client 6, 6 on thief");
    fleet.run(
        "difato client revoke --dir c --ssh 6 --keep-space-keys
         difato space encrypt etcd --dir d --client 0",
    );
    fleet.ends_with(&replace, 2, "lacks the present key of the encrypted space etcd");
    fleet.ends_with("difato cluster replace-keys --dir c --keys c/inside", 2, "would be lost");
    fleet.run("cmp cluster.keys old.keys; cmp c/cluster.toml before; test ! -e c/replacing-keys");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn f8_a_run_can_follow_one_that_has_lost_against_a_colleague() {
    let fleet = Fleet::with_two_folders();
    fleet.steal_everything();
    fleet.site.hook(
        r#"case $command in *--accept*) [ -e once ] || [ ! -e c/replacing-keys ] || {
               touch once; (unset MACHINE
                difato client revoke --dir d --ssh 3 --keep-space-keys </dev/null >&2); }
           esac"#,
    );
    let replace = format!("{REPLACE} --yes");
    fleet.ends_with(&replace, 1, "another folder has changed the clients first");
    // A revoked client gets no new key.
    fleet.run(&format!("{replace}; rm old/keys/client-3.key"));
    fleet.the_stolen_keys_are_worthless();
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn f8_a_restore_can_follow_a_run_that_has_not_reached_the_hosts() {
    let fleet = Fleet::with_two_folders();
    fleet.run("back-up backup");
    fleet.steal_everything();
    let replace = format!("{REPLACE} --yes");
    fleet.site.hook("case $command in *trust-admin-key*) exit 1 ;; esac");
    fleet.ends_with(&replace, 1, "the replacement is unfinished");
    fleet.site.hook("");
    fleet.stop("$M0 $M1 $M2");
    fleet.change("--keys cluster.keys --backup backup --confirm-restore");
    fleet.works("a");
    fleet.run(&replace);
    fleet.the_stolen_keys_are_worthless();
}
