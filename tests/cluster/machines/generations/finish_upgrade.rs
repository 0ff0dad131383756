//! Tests `difato cluster finish-upgrade` on several machines, and the restores that include it.

use testing::processes::origin::begin_at_level;
use testing::processes::{path, until};

use super::Fleet;
use crate::backup::assert_refused;
use crate::released::stored_cluster;

const FINISH: &str = "difato cluster finish-upgrade --dir c";
const MACHINES: &str = "--machines $M0,$M1,$M2";
/// Takes the marks out of the id, so that the cluster begins without shared keys and large limits.
const UNMARK: &str = r#"sed -Ei 's/^(cluster_id = ")(.{32}).{32}/\1\2\2/' c/cluster.toml"#;
const LOWER_PAYLOAD: &str = r"sed -Ei 's/^(max_payload_bytes =).*/\1 2097152/'";

impl Fleet {
    /// A folder `c` whose service begins at this level. No server has started.
    fn at_level(level: u32) -> Fleet {
        let fleet = Fleet::new();
        // Encryption has begun with level 2.
        fleet.init(&format!("{MACHINES} {}", if level < 2 { "--plain" } else { "" }));
        begin_at_level(&fleet.site.file("c"), level);
        fleet
    }

    #[track_caller]
    fn assert_is_finished(&self) {
        assert!(self.run("difato settings --dir c --json").contains("\"level\":6"));
        let again = self.run(FINISH);
        assert!(!again.contains("Plan"), "{again}");
    }
}

#[test]
fn one_command_orders_all_switches_once_all_servers_can_follow() {
    let fleet = Fleet::at_level(0);
    // An installation migrates what it unpacks, so the limit is lowered after it.
    fleet.run(&format!(
        "{UNMARK}; machines=($M0 $M1 $M2)
         for id in 0 1 2; do
             difato server export --dir c --id $id | difato server install - --dir ${{machines[id]}}
         done
         {LOWER_PAYLOAD} {{c,$M0,$M1,$M2}}/cluster.toml; touch {{$M0,$M1,$M2}}.enabled"
    ));
    fleet.await_all();
    assert!(fleet.run("difato status --dir c").contains(&format!("`{FINISH}`")));
    assert_refused(&fleet.try_run("difato cluster change --dir c --yes"), 2, FINISH);
    for id in 0..3 {
        let refused = fleet.try_run(&format!("{FINISH} --yes"));
        assert_refused(&refused, 2, &format!("server {id} runs with max_payload_bytes = 2097152"));
        fleet.stop(&format!("$M{id}"));
        assert_refused(&fleet.try_run(FINISH), 2, &format!("server {id} does not answer"));
        fleet.run(&format!("difato migrate --dir $M{id}; touch $M{id}.enabled"));
        fleet.await_all();
    }
    fleet.run("difato migrate --dir c; rm systemctl.log");

    let asked = fleet.try_run(FINISH);
    assert!(asked.stdout.contains("share keys\n  raise the level to 6"), "{asked}");
    assert!(asked.code == Some(2) && asked.stderr.contains("--yes"), "{asked}");
    fleet.ends_with("difato put --dir c k v", 2, "finish-upgrade");
    let said = fleet.run(&format!("{FINISH} --yes --capacity 100MiB; test ! -e systemctl.log"));
    assert!(said.contains("capacity 100MiB") && said.ends_with("is finished.\n"), "{said}");
    fleet.run("difato lock --dir c job -- difato put --dir c k v --fenced");
    fleet.assert_is_finished();
    assert!(fleet.run(&format!("{FINISH} --capacity 200MiB")).contains("To change the capacity"));
}

#[test]
fn m1_other_applications_get_shared_keys_and_no_padding() {
    for application in ["log", "kv", "own"] {
        let fleet = Fleet::new();
        let flag = match application {
            "own" => format!("--guest {}", fleet.ledger("1")),
            built_in => format!("--application {built_in}"),
        };
        fleet.init(&format!("--f 0 --machines $M0 {flag}"));
        fleet.run(UNMARK);
        fleet.install(1);
        assert_refused(&fleet.try_run("difato cluster change --dir c --yes"), 2, FINISH);
        let with_capacity = fleet.try_run(&format!("{FINISH} --yes --capacity 1GiB"));
        assert_refused(&with_capacity, 2, "only the coordination service");
        let said = fleet.run(&format!("{FINISH} --yes"));
        assert!(said.contains("can share a key") && !said.contains("checkpoint"), "{said}");
        until("nothing is left", || {
            fleet.run(&format!("{FINISH} --yes")) == "The upgrade is finished.\n"
        });
        fleet.change("");
    }
}

#[test]
fn the_set_up_of_a_folder_of_an_earlier_release_finishes_the_upgrade() {
    let fleet = Fleet::at_level(4);
    assert!(fleet.change("").contains("The level is 6"));
    fleet.assert_is_finished();
}

#[test]
fn a_restore_finishes_the_upgrade_before_it_visits_a_client_machine() {
    let fleet = Fleet::at_level(3);
    fleet.install(3);
    fleet.run(&format!(
        "back-up old; {FINISH} --yes; back-up new
         difato client setup --dir c a"
    ));
    // This notes the level that a front end on the machine would meet.
    fleet.site.hook(
        r#"[ $MACHINE != a ] || [ ! -e $M0.enabled ] ||
           difato status --dir c </dev/null | grep -c "upgrade is unfinished" >>unfinished"#
            .replace("$M0", &fleet.site.machines[0])
            .as_str(),
    );
    let restore = |backup: &str| {
        fleet.stop("$M0 $M1 $M2");
        fleet.run(&format!("difato cluster restore {backup} --dir c --yes --confirm-restore"))
    };
    assert!(restore("old").contains("The level is 6"));
    assert_eq!(fleet.run("sort -u unfinished"), "0\n");
    fleet.run("ssh a difato put k v");
    fleet.assert_is_finished();
    assert!(!restore("new").contains("upgrade"));
}

#[test]
fn the_seal_of_a_restore_finishes_the_upgrade_or_names_the_command() {
    let fleet = Fleet::at_level(2);
    fleet.install(3);
    fleet.run("back-up old");
    fleet.stop("$M0 $M1 $M2");
    fleet.run(
        "for m in $M0 $M1 $M2; do difato server prepare --dir $m >$m.pub; done
         difato cluster plan --dir c --backup old $M0.pub $M1.pub $M2.pub
         for m in $M0 $M1 $M2; do difato restore c/plan.backup --dir $m --plan c/plan.toml; done
         touch $M0.enabled $M1.enabled",
    );
    until("only the upgrade is left", || {
        let said = fleet.try_run("difato cluster seal --dir c --timeout 1s");
        assert_eq!(said.code, Some(1), "{said}");
        said.stderr.contains(FINISH) && said.stderr.contains("server 2")
    });
    let said = fleet.run("touch $M2.enabled; difato cluster seal --dir c");
    assert!(said.contains("The level is 6") && said.contains("The cluster serves"), "{said}");
    fleet.assert_is_finished();
    // The last run might have been killed right after the raise.
    assert!(fleet.run("difato cluster seal --dir c").contains("A stable checkpoint has level 6"));
}

#[test]
fn small_rings_are_sent_to_migrate_and_their_backup_is_restored_with_larger_ones() {
    let (fleet, stored) = (Fleet::new(), stored_cluster("data-937869b.tar.zst"));
    let (dir, beside) = (path(&stored.dir), path(stored.beside()));
    fleet.run(&format!("cp -a {dir} c; cp {beside}/monday.backup .; difato migrate --dir c"));
    for id in 0..3 {
        let addresses = format!("--trusted $M{id}:7000 --payload $M{id}:7001");
        fleet.run(&format!("difato server move --dir c --id {id} {addresses}"));
    }
    fleet.install(3);
    let refused = fleet.try_run(&format!("{FINISH} --yes"));
    assert_refused(&refused, 2, "run `difato migrate --dir c --into NEW`");
    assert!(!refused.stderr.contains("restore"), "{refused}");

    fleet.stop("$M0 $M1 $M2");
    let said = fleet.run("difato cluster restore monday.backup --dir c --yes");
    assert!(said.contains("can share a key") && said.contains("The level is 6"), "{said}");
    let secret = fleet.run("difato get --dir c --client 4 --space billing db-password");
    assert_eq!(secret, "correct horse\n");
    fleet.assert_is_finished();
}
