//! Tests the list of client machines. `tests/deploy` tests their packages and front ends.

use super::Fleet;

const SAVE: &str = "difato cluster save-keys --dir c cluster.keys";

impl Fleet {
    /// An encrypted cluster whose saved keys list the machine `a` as client 4. All clients may use
    /// both first spaces.
    pub(super) fn with_machine() -> Fleet {
        let fleet = Fleet::new();
        // These machines have no user for a front end, so this answers in its place.
        fleet.site.hook(r#"case $command in *runuser*) echo '"needs_restart"'; exit; esac"#);
        fleet.init("--machines $M0,$M1,$M2");
        fleet.ends_with("difato client setup --dir c a", 2, "not set up yet");
        fleet.change("");
        fleet.run("difato space change etcd --dir c --client 0 --users all");
        fleet.run(&format!("difato client setup --dir c a; {SAVE}; ssh a difato put k v"));
        fleet
    }

    /// Returns what the script has printed on stderr.
    #[track_caller]
    pub(super) fn ends_with(&self, script: &str, code: i32, words: &str) -> String {
        let said = self.try_run(script);
        assert!(said.code == Some(code) && said.stderr.contains(words), "{said}");
        said.stderr
    }

    #[track_caller]
    fn catch_up(&self, said: &str) {
        self.run(said.split('`').find(|it| it.starts_with("difato client update")).expect(said));
    }
}

#[test]
fn a_machine_has_one_id_of_its_own_and_the_saved_keys_keep_the_list() {
    let fleet = Fleet::with_machine();
    fleet.run("difato client export --dir c --id 1 --to old; touch gone.down");
    fleet.run("difato space change etcd --dir c --client 0 --users none");
    for (words, code, cause) in [
        ("b --id 0", 2, "the operator's"),
        ("b --id 4", 2, "a is listed as client 4"),
        ("a --id 2", 2, "a is listed as client 4"),
        ("b --spaces typo", 2, "no key for the space"),
        ("b --etcd", 2, "nobody may write"),
        ("b,d", 2, "expected one machine"),
        ("old", 2, "--id 1"),
        ("gone", 1, "no route"),
    ] {
        fleet.ends_with(&format!("difato client setup --dir c {words}"), code, cause);
    }
    assert!(fleet.run("difato client setup --dir c ' A '").contains("a is set up as client 4"));
    assert!(!fleet.run("difato status --dir c").contains("outdated"));
    fleet.ends_with("difato client setup --dir c old --id 1", 0, "saved keys are outdated");

    fleet.run(&format!("{SAVE} --print >note"));
    for lost in ["c/machines.toml", "c"] {
        fleet.run(&format!("rm -r {lost}; difato cluster restore-keys --dir c note"));
        let status = fleet.run("difato status --dir c");
        assert!(status.contains("a (client 4), old (client 1)"), "{status}");
        assert!(!status.contains("outdated"), "{status}");
    }
    assert!(fleet.run("difato client list --dir c --json").contains(r#""machine":"old""#));
}

#[test]
fn only_a_machine_of_the_space_holds_its_new_key_back() {
    let fleet = Fleet::with_machine();
    let encrypt = "difato space encrypt default --dir c --client 0";
    fleet.run("difato client setup --dir c b --spaces etcd; touch b.down");
    fleet.ends_with(encrypt, 0, "has missed b");
    fleet.ends_with(&format!("mv b.down a.down; {encrypt}"), 1, "the space is unchanged");
    let said = fleet.ends_with(&format!("{encrypt} --force"), 1, "the space has switched");
    fleet.run("rm a.down");
    fleet.catch_up(&said);
    assert_eq!(fleet.run("ssh a difato get k"), "v\n");

    fleet.run("difato space create new --dir c --client 0 --users all");
    fleet.run("ssh a difato put k v --space new");
    fleet.ends_with("ssh b difato put k v --space new", 2, "lacks its key");
}

#[test]
fn a_rotated_key_reaches_its_machine_only_after_the_servers() {
    let fleet = Fleet::with_machine();
    fleet.ends_with("difato client rotate --dir c 4", 1, "after the servers");
    fleet.run("ssh a difato put k w; difato client apply --dir c --ssh; ssh a difato put k x");
    fleet.run("cmp {c,a.home/.config/difato}/keys/client-4.key");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn g9_machines_follow_a_restore_from_saved_keys_that_a_new_machine_has_outdated() {
    let fleet = Fleet::with_machine();
    fleet.run(
        "difato client setup --dir c b; difato client setup --dir c d
         difato client rotate --dir c --ssh 4 --keep-space-keys; back-up bare",
    );
    fleet.stop("$M0 $M1 $M2");
    fleet.run("rm -r c $M0 $M1 $M2");
    fleet.change("--keys cluster.keys --backup bare --older-clients --confirm-restore");
    assert_eq!(fleet.run("ssh a difato get k"), "v\n");
    // Each now gets the id that the other had.
    for name in ["d", "b"] {
        let setup = format!("difato client setup --dir c {name}");
        fleet.catch_up(&fleet.ends_with(&setup, 1, "has not followed the last restore"));
        assert_eq!(fleet.run(&format!("ssh {name} difato get k")), "v\n");
        fleet.run(&format!("{setup}; ls {name}.home/.config/difato/keys/*.lost"));
    }
}

#[test]
fn no_command_starts_a_front_end_that_is_held_for_etcd() {
    let fleet = Fleet::with_machine();
    fleet.run("echo 'front_end = \"held\"' >>c/machines.toml");
    fleet.ends_with("difato client setup --dir c a --etcd", 2, "etcd has replaced");
    // The stand-in for systemctl calls every unit enabled.
    fleet.run("difato client update --dir c --confirm-restore");
    assert!(!fleet.site.read("systemctl.log").contains("difato-etcd"));
}
