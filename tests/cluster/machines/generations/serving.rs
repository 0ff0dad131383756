//! Changes of a cluster that serves: clients follow, and nothing is lost or repeated.

use std::cell::Cell;
use std::time::Duration;

use coordination_client::admin::{SpaceOptions, Who};
use coordination_client::{Config, Coordination, key, secret};
use testing::processes::clients::runtime;
use testing::processes::{PATIENCE, until, wall};
use tokio::time::{sleep, timeout};

use super::Fleet;

const LONG: Duration = Duration::from_secs(600);
const CHANGES: [(&str, usize); 3] =
    [("--machines $M0,$M1,$M2,$M3,$M4", 5), ("--machines $M3,$M1,$M4", 3), ("", 3)];

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn three_servers_become_five_and_three_and_get_new_keys_under_load() {
    let fleet = Fleet::new();
    fleet.init("--machines $M0,$M1,$M2 --plain");
    // G9: the keys that `init` has made for the servers are never used.
    assert!(fleet.change("").contains("has never run"));
    // From here on, the operator's folder is that of a cluster in the quick mode.
    fleet.run("sed -i /^always_sync_first/s/true/false/ c/server.toml");
    fleet.run(
        "[ ! -e c/keys/host-0.key ]; difato client add --dir c --ssh
         difato client export --dir c --id 1,4 | difato client install - --dir app; cp -a app old",
    );
    let connect = |client| {
        let config = Config::load(fleet.site.file("app"), Some(client)).unwrap();
        Coordination::with_config(config.default_lease(LONG).deadline(LONG)).unwrap()
    };
    // Emulators under full load would leave the new machines no processor to boot on.
    let pause = Duration::from_millis(if wall::is_vm() { 500 } else { 5 });
    let check = async {
        let admin = Coordination::connect(fleet.site.file("c"), Some(0))?;
        admin.create_plain_space("s", SpaceOptions::open_to(Who::All)).await?;
        let (a, b) = (connect(1).space("s").await?, connect(4).space("s").await?);
        a.put(key!["secret"], secret("hunter2")).readers(&[4]).await?;
        let (lock, mut watch) = (a.lock("leader").await?, b.watch(key!["count"]).await?);
        let (written, seen, is_over) = (Cell::new(0u64), Cell::new(0), Cell::new(false));
        let write = async {
            while !is_over.get() {
                a.put(key!["count"], (written.get() + 1).to_le_bytes().to_vec()).await?;
                written.set(written.get() + 1);
                sleep(pause).await;
            }
            anyhow::Ok(())
        };
        // One writer counts, so this is all that linearizability asks of the reads.
        let read = async {
            while !is_over.get() {
                let least = written.get().max(seen.get());
                let entry = b.get(key!["count"]).await?;
                seen.set(entry.map_or(0, |entry| entry.version));
                assert!((least..=written.get() + 1).contains(&seen.get()));
                sleep(pause).await;
            }
            anyhow::Ok(())
        };
        let change = async {
            for (flags, n) in CHANGES {
                let script = format!("difato cluster change --dir c --yes {flags}");
                let mut command = fleet.site.script(&script).spawn();
                while !command.has_ended() {
                    sleep(Duration::from_millis(20)).await;
                }
                let (said, before) = (command.wait().done(), written.get());
                assert!(!said.contains("not erased"), "{said}");
                let warning = "the boot of the virtual machines.\nLocks may be lost";
                assert_eq!(said.contains(warning), wall::is_vm(), "{said}");
                while written.get() < before + 2 {
                    sleep(Duration::from_millis(5)).await;
                }
                let (saved, present) = (fleet.cluster("app"), fleet.cluster("c"));
                assert_eq!((saved.id(), saved.n()), (present.id(), n));
                assert_eq!(a.coordination().shortest_lease().as_secs(), 5 * (n as u64 / 2));
            }
            is_over.set(true);
            anyhow::Ok(())
        };
        tokio::try_join!(write, read, change)?;

        let mut revision = None;
        for count in 1..=written.get() {
            let entry = watch.next().await?.new.unwrap();
            assert_eq!((entry.version, &entry.value[..]), (count, &count.to_le_bytes()[..]));
            assert_eq!(revision.replace(entry.changed).map_or(1, |last| entry.changed - last), 1);
        }
        assert!(lock.is_held() && b.lock("leader").try_now().await?.is_none());
        assert_eq!(b.get(lock.key().clone()).await?.unwrap().created, lock.token());
        let fresh = Coordination::connect(fleet.site.file("c"), Some(4))?.space("s").await?;
        assert_eq!(fresh.get_secret(key!["secret"]).await?.unwrap().expose(), b"hunter2");
        anyhow::Ok(())
    };
    runtime()
        .block_on(async { timeout(wall::stretch(10 * PATIENCE), check).await })
        .unwrap()
        .unwrap();

    let mode = |at: &str| fleet.run(&format!("cat {at}/server.toml")).contains("first = true");
    assert_eq!(["$M1", "$M3"].map(mode), [true, false], "a new server keeps the operator's mode");

    // A client that has slept through all of it finds the one address that it still knows.
    fleet.run("difato put --dir old greeting hello; cmp old/cluster.toml app/cluster.toml");
    assert_eq!(fleet.run("ls -A $M3/keys $M3/registers | xargs").split(' ').count(), 8);
    assert_eq!(
        fleet.run(
            "find $M0 $M2 -type f -size +0 ! -path '*/run/*' ! -name server.toml ! -name .switch"
        ),
        ""
    );
    fleet.run("difato client rotate 0 --dir c --ssh");
    fleet.await_all();
}

#[test]
fn a_waiting_command_checks_the_health_of_the_generation_that_it_has_followed() {
    let fleet = Fleet::running();
    fleet.run("cp c/keys/operator.key app/keys");
    let watcher = fleet.site.script("exec difato watch greeting --dir app").spawn();
    let says = |words: &str| until(words, || watcher.stderr().contains(words));
    says("watching the changes");
    fleet.change("");
    says("cannot check this cluster's health: keys/operator.key");
    fleet.run("cp c/keys/operator.key app/keys; cp c/cluster.toml app");
    says("the new files work");
}
