//! Tests `difato cluster change` and its single steps (G1 to G11).

mod bad_days;
mod checked_backups;
mod client_machines;
mod daily_backups;
mod decoders;
mod differences;
mod disasters;
mod early_refusals;
mod final_check;
mod finish_upgrade;
mod lagging;
mod marks;
mod other_settings;
mod packages;
mod previous_release;
mod programs;
mod real_ssh;
mod replace_keys;
mod revived_keys;
mod serving;
mod small_machines;
mod space_keys;
mod steps;
mod stored_backups;
mod team;
mod watchers;

use std::collections::BTreeMap;

use shared_registers::cluster::{Cluster, Paths};
use testing::processes::command::{CommandOutput, Running};
use testing::processes::permit::Permit;
use testing::processes::until;

use super::Site;

/// Stands in for the unit: runs the server of the machine `$M` whenever that is enabled.
const UNIT: &str = r#"
    mkfifo $M.silent # Unlike `sleep`, reading this starts no process.
    while :; do
        until [ -e $M.enabled ]; do read -t 0.02 <>$M.silent || true; done
        difato server run --dir $M --supervised-by $$ & echo $! >$M.pid
        wait $! || sleep 0.1
        rm $M.pid
    done
"#;

/// A site whose machines `$M0` to `$M4` have a unit.
struct Fleet {
    units: BTreeMap<usize, Running>,
    site: Site,
    _permit: Permit,
}

impl Fleet {
    fn new() -> Fleet {
        let (_permit, site) = (Permit::wait(), Site::new());
        let unit = |id| (id, site.script(&format!("M=$M{id}\n{UNIT}")).spawn());
        Fleet { units: (0..5).map(unit).collect(), site, _permit }
    }

    /// Three servers from `cluster init` and `server export`. The folder `app` has clients 1 and 2.
    fn running() -> Fleet {
        let fleet = Fleet::new();
        fleet.init("--machines $M0,$M1,$M2 --plain");
        fleet.install(3);
        fleet.run("difato client export --dir c --id 1-2 | difato client install - --dir app");
        fleet.run("difato put --dir app greeting hello");
        fleet
    }

    fn init(&self, flags: &str) {
        self.run(&format!("difato cluster init c --clients 4 $WALL {flags}"));
    }

    /// Exports the servers of `c` to the first machines, and waits until they serve.
    fn install(&self, servers: usize) {
        for id in 0..servers {
            self.run(&format!(
                "difato server export --dir c --id {id} | difato server install - --dir $M{id}
                 touch $M{id}.enabled"
            ));
        }
        self.await_all();
    }

    fn await_all(&self) {
        super::until_repaired(|| self.site.is_healthy("c"));
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        self.try_run(script).done()
    }

    fn try_run(&self, script: &str) -> CommandOutput {
        self.site.script(script).measure()
    }

    #[track_caller]
    fn change(&self, flags: &str) -> String {
        self.run(&format!("difato cluster change --dir c --yes {flags}"))
    }

    /// Seals the cluster as soon as its new servers run. The others have not begun to switch.
    fn seal(&self) {
        until("the cluster is sealed", || {
            let said = self.try_run("difato cluster seal --dir c --timeout 0.1");
            assert_eq!(said.code, Some(1), "{said}");
            said.stdout.starts_with("Sealed.")
        });
    }

    /// Stops the servers of these machines, such as `$M0 $M1`.
    fn stop(&self, machines: &str) {
        self.run(&format!("for m in {machines}; do ssh $m systemctl stop difato-server; done"));
    }

    fn cluster(&self, dir: &str) -> Cluster {
        Cluster::load(&Paths::new(self.site.file(dir))).unwrap()
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.units.iter().for_each(|(id, unit)| println!("== machine {id}\n{}", unit.stderr()));
        }
    }
}
