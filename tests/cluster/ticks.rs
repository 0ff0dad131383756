//! Tests that idle time counts for leases across a restart of all servers (L3).

use std::time::{Duration, Instant};

use testing::processes::{Builder, Cluster, until};

use crate::DIFATO;

/// Gives an entry a lease of 8 s, and returns when it has run out on an idle cluster.
pub(crate) fn let_a_lease_run_out(cluster: &Cluster) {
    let before = cluster.counter(0, "orders_skipped");
    cluster.folder.command("put", &["--client", "1", "--ttl", "8s", "leased", "here"]).done();
    // Two other servers may have answered before server 0 has delivered.
    let delivered = cluster.ids().map(|id| cluster.status(id).delivered).max().unwrap();
    let granted = Instant::now();
    // Each tick adds at least 2 s. After a stall of the machine, fewer than four are enough.
    until("the ticks add up to the lease", || {
        let ticks = cluster.counter(0, "orders_skipped") - before;
        ticks >= 4 || ticks > 0 && granted.elapsed() > Duration::from_secs(20)
    });
    assert_eq!(cluster.status(0).delivered, delivered, "a tick takes no order number");
}

pub(crate) fn assert_the_entry_is_gone(cluster: &Cluster) {
    let said = cluster.folder.command("get", &["--client", "1", "leased"]);
    assert!(said.code == Some(1) && said.stdout.is_empty(), "{said}");
}

/// A coordination cluster in which a stall of the machine does not cost the sequencer its term.
pub(crate) fn patient() -> Builder {
    Builder::new(DIFATO)
        .application("coordination")
        .set("change_ms", 600)
        .set("host_down_ms", 5_000)
}

#[test]
fn a_lease_that_ran_out_in_an_idle_cluster_has_not_begun_again_after_a_restart() {
    let mut cluster = patient().start();
    let_a_lease_run_out(&cluster);
    cluster.kill_all();
    assert_the_entry_is_gone(&cluster.serving());
}
