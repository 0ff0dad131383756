//! The hosts of a `log` use marked records, whichever way they have got their servers (Y9).

use testing::processes::until;

use super::Fleet;

const LOG: &str = "--machines $M0,$M1,$M2 --application log";

impl Fleet {
    /// This counter of each server of the operator's folder `dir`, once all of them serve.
    fn counters(&self, dir: &str, name: &str) -> Vec<u64> {
        super::super::until_repaired(|| self.site.is_healthy(dir));
        let said = self.run(&format!("difato status --dir {dir} --json"));
        let servers: Vec<serde_json::Value> = serde_json::from_str(&said).unwrap();
        servers.iter().filter_map(|server| server["counters"][name].as_u64()).collect()
    }

    #[track_caller]
    pub(super) fn await_marks(&self, dir: &str) {
        until("all hosts mark", || self.counters(dir, "host_marks_votes") == [1; 3]);
    }
}

#[test]
fn the_set_up_and_a_new_machine_mark() {
    let fleet = Fleet::new();
    fleet.init(LOG);
    fleet.change("");
    fleet.await_marks("c");
    fleet.change("--machines $M0,$M1,$M3");
    fleet.await_marks("c");
}

#[test]
fn servers_from_bundles_and_from_a_restore_mark() {
    let fleet = Fleet::new();
    fleet.init(LOG);
    fleet.install(3);
    fleet.await_marks("c");
    fleet.run("difato send --dir c --client 0 hello");
    fleet.run("difato cluster save-keys --dir c saved; back-up monday");
    fleet.stop("$M0 $M1 $M2");
    fleet.run("rm -r c $M0 $M1 $M2");
    fleet.change("--keys saved --backup monday --machines $M2,$M3,$M4");
    fleet.await_marks("c");
}
