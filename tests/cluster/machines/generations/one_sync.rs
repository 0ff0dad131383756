//! The file `one-sync` reaches every server of a `log` that should have it, and no other (Y9).

use testing::processes::until;

use super::Fleet;

const LOG: &str = "--machines $M0,$M1,$M2 --application log";
const FINISH: &str = "difato cluster finish-upgrade --dir c --yes";

impl Fleet {
    /// This counter of each server of the operator's folder `dir`, once all of them serve.
    fn counters(&self, dir: &str, name: &str) -> Vec<u64> {
        super::super::until_repaired(|| self.site.is_healthy(dir));
        let said = self.run(&format!("difato status --dir {dir} --json"));
        let servers: Vec<serde_json::Value> = serde_json::from_str(&said).unwrap();
        servers.iter().filter_map(|server| server["counters"][name].as_u64()).collect()
    }

    #[track_caller]
    fn await_marks(&self, dir: &str) {
        until("all hosts mark", || self.counters(dir, "host_marks_votes") == [1; 3]);
    }

    /// Lets `sed` edit the offer of the machine whose name ends with this digit.
    fn edit_offer(&self, digit: u8, script: &str) {
        let edited = format!("sh -c \"$command\" | sed '{script}'; exit");
        let hook =
            format!("case \"$MACHINE $command\" in *{digit}\\ exec*prepare*) {edited} ;; esac");
        self.site.hook(&hook);
    }
}

#[test]
fn the_set_up_and_a_new_machine_get_it_even_from_a_folder_that_lacks_it() {
    let fleet = Fleet::new();
    fleet.init(LOG);
    fleet.change("");
    fleet.await_marks("c");
    fleet.run("difato cluster save-keys --dir c saved; difato cluster restore-keys --dir d saved");
    fleet.run("rm d/one-sync; difato cluster restore-keys --dir d saved; test -e d/one-sync");
    fleet.run("rm c/one-sync");
    fleet.change("--keys saved --machines $M0,$M1,$M3");
    fleet.await_marks("c");
    fleet.run("test ! -e $M2/one-sync");
}

#[test]
fn bundles_have_it_and_a_restore_takes_it_from_the_saved_keys() {
    let fleet = Fleet::new();
    fleet.init(LOG);
    fleet.install(3);
    fleet.await_marks("c");
    fleet.run("difato send --dir c --client 0 hello");
    fleet.run("difato cluster save-keys --dir c saved; difato backup --dir c --ssh monday");
    assert!(fleet.run("difato restore monday --dir bare").contains("has the file one-sync"));
    fleet.run("difato restore monday --dir trial --keys saved; test -e trial/one-sync");
    fleet.stop("$M0 $M1 $M2");
    fleet.run("rm -r c $M0 $M1 $M2");
    fleet.change("--keys saved --backup monday --machines $M2,$M3,$M4");
    fleet.await_marks("c");
}

#[test]
fn a_plan_leaves_it_out_for_a_host_of_an_earlier_release_and_warns_of_a_small_one() {
    let fleet = Fleet::new();
    fleet.init(&format!("{LOG} --retain-bytes 1GiB"));
    fleet.edit_offer(1, "/one-sync/d; /^# Memory/s/:.*/: 1000 9000/");
    let said = fleet.try_run("difato cluster change --dir c --yes");
    assert!(said.code == Some(0) && said.stderr.contains("will wait for two syncs"), "{said}");
    assert!(said.stderr.contains("in each guest, but the guest of server 1 ("), "{said}");
    fleet.run("test ! -e $M0/one-sync");
}

#[test]
fn only_finishing_an_upgrade_brings_it_to_an_older_cluster() {
    let fleet = Fleet::new();
    fleet.init(&format!("{LOG} --older-servers"));
    fleet.change("");
    fleet.change("--machines $M0,$M1,$M3");
    assert_eq!(fleet.counters("c", "one_sync"), [1; 3]);

    fleet.run("difato cluster save-keys --dir c saved");
    let said = fleet.run(&format!("touch $M3.down; {FINISH} 2>&1; rm $M3.down"));
    assert!(said.contains("the saved keys are outdated"), "{said}");
    assert!(said.contains("Restarted server 1") && !said.contains("switched"), "{said}");
    assert_eq!(fleet.counters("c", "one_sync"), [2, 2, 1]);
    assert_eq!(fleet.counters("c", "host_marks_votes"), [0; 3]);

    let by_hand = super::disasters::printed(&said, "complete-settings").replace("DIR", "$M3");
    fleet.run(&format!("{by_hand}; ssh $M3 systemctl restart difato-server"));
    fleet.await_marks("c");
    let said = fleet.run(FINISH);
    assert!(said.contains("have switched") && !said.contains("Plan"), "{said}");
}
