//! Tests `difato server upgrade` on clusters of release 0.7.0, while clients of that release work.
//! `DIFATO_PREVIOUS` names its command, which has that release's example `counter` beside it.

use std::path::Path;

use testing::processes::command::Running;
use testing::processes::{path, until};

use super::{Fleet, UPGRADE};
use crate::DIFATO;

/// Each machine runs `$old` until it has a package. A copy that is unpacked from one runs `$new`.
/// The operator's plain `difato` stays old.
const EITHER_RELEASE: &str = r#"
    case $0 in */usr/bin/difato) exec "$new" "$@" ;; esac
    [ "$1 $2" != 'server run' ] || MACHINE=$4
    [ ! -e "$SITE/$MACHINE.deb" ] || exec "$new" "$@"
    exec "$old" "$@"
"#;
/// Holds a lock throughout, and counts under it with fenced writes. Any failure ends it.
const LOCKED_COUNTING: &str = r#"
    export DIFATO_DIR=app
    exec difato lock --ttl 5m job -- bash -ec 'i=0
        until [ -e enough ]; do
            difato put --fenced count $((++i)) >/dev/null
            echo $i $(difato get count)
        done'
"#;
/// One connection adds 1 again and again, and prints the number of each request with its reply.
const ADDING: &str = r#"
    mkfifo idle
    until [ -e enough ]; do echo 1; read -t 0.02 <>idle || true; done |
        difato send --dir app --client 1 --lines --replies --timeout 2m
"#;

fn old() -> String {
    std::env::var("DIFATO_PREVIOUS").expect("DIFATO_PREVIOUS names the command of that release")
}

impl Fleet {
    /// A fleet on which only release 0.7.0 is installed, and its cluster `c`, which has not started.
    fn of_previous_release(flags: &str) -> Fleet {
        let fleet = Fleet::with_package();
        let script = format!("old='{}' new='{DIFATO}'\n{EITHER_RELEASE}", old());
        fleet.write_program("bin/difato", &script);
        fleet.init(&format!("--machines $M0,$M1,$M2 {flags}"));
        fleet
    }

    /// Which of the three servers run this build.
    fn upgraded_servers(&self) -> [bool; 3] {
        let new = Path::new(DIFATO).canonicalize().unwrap();
        [0, 1, 2].map(|id| {
            let program = self.run(&format!("readlink /proc/$(cat $M{id}.pid)/exe"));
            Path::new(program.trim_end()).parent() == new.parent()
        })
    }

    /// Upgrades all servers, takes one back, and upgrades again, while the `load` goes on. Each of
    /// its lines must have the same number twice, and none may be missing.
    fn upgrade_under(&self, load: &str) {
        let mut load = self.site.script(load).spawn();
        let upgrade = format!("{DIFATO} {UPGRADE} --dir c");
        await_progress(&mut load);
        assert_eq!(self.upgraded_servers(), [false; 3]);
        self.run(&upgrade);
        assert_eq!(self.upgraded_servers(), [true; 3]);
        await_progress(&mut load);

        self.run("rm $M1.deb; ssh $M1 systemctl restart difato-server");
        self.await_all();
        assert_eq!(self.upgraded_servers(), [true, false, true]);
        // Now each answer needs the server that has gone back.
        self.stop("$M2");
        await_progress(&mut load);
        self.run("touch $M2.enabled");
        self.await_all();

        self.run(&upgrade);
        assert_eq!(self.upgraded_servers(), [true; 3]);
        let finished = self.run(&format!("{DIFATO} cluster finish-upgrade --dir c --yes"));
        assert!(finished.contains("The upgrade is finished."), "{finished}");
        await_progress(&mut load);
        self.run("touch enough");
        for (line, number) in load.wait().done().lines().zip(1..) {
            assert_eq!(line, format!("{number} {number}"));
        }
    }
}

fn await_progress(load: &mut Running) {
    let before = load.stdout().lines().count();
    until("the load gets further answers", || {
        assert!(!load.has_ended(), "{}", load.stderr());
        load.stdout().lines().count() > before + 2
    });
}

#[test]
#[ignore = "needs the programs of the previous release: see .ci/previous-release"]
fn an_encrypted_cluster_upgrades_and_goes_back_while_an_old_client_holds_a_lock_and_writes() {
    let fleet = Fleet::of_previous_release("--encrypted");
    fleet.change("");
    fleet.run("difato client export --dir c --id 1 | difato client install - --dir app");
    fleet.run("difato client setup --dir c a");
    fleet.upgrade_under(LOCKED_COUNTING);
    assert!(fleet.have_package("a"));
    assert_eq!(fleet.run("ssh a difato get count"), fleet.run("difato get --dir app count"));
}

#[test]
#[ignore = "needs the programs of the previous release: see .ci/previous-release"]
fn a_named_program_of_0_7_0_runs_on_while_its_cluster_upgrades_and_goes_back_under_load() {
    let counter = Path::new(&old()).with_file_name("counter");
    let fleet = Fleet::of_previous_release(&format!("--guest {}", path(&counter)));
    fleet.change("");
    fleet.run("difato client export --dir c --id 1 | difato client install - --dir app");
    fleet.upgrade_under(ADDING);
    fleet.run(&format!("for m in $M0 $M1 $M2; do cmp $m/programs/* {}; done", path(&counter)));
}

#[test]
#[ignore = "needs the programs of the previous release: see .ci/previous-release"]
fn a_cluster_with_fixed_keys_and_a_low_level_upgrades_once_it_has_followed_the_advice() {
    let fleet = Fleet::of_previous_release("--fixed-keys --older-servers");
    fleet.install(3);
    fleet.run("difato put --dir c --client 0 greeting hello");
    let (upgrade, finish) =
        (format!("{DIFATO} {UPGRADE}"), "difato cluster finish-upgrade --dir c");
    fleet.is_refused(&upgrade, 2, &[&format!("`{finish} --expire-keys`")]);

    // The operator's folder alone does not tell whether the servers still take fixed keys.
    fleet.run(&format!("difato keys prepare --dir c; cp -a c kept; {DIFATO} migrate --dir c"));
    fleet.is_refused(&upgrade, 2, &["it has fixed keys"]);
    fleet.run(&format!("rm -r c; mv kept c; {finish} --expire-keys --yes"));
    fleet.await_all();
    fleet.run(&format!("{upgrade} --dir c"));
    assert_eq!(fleet.upgraded_servers(), [true; 3]);
    assert_eq!(fleet.run(&format!("{DIFATO} get --dir c greeting")), "hello\n");
}
