//! The libraries, `difato lock` and a front end get round a dead connection and a slow server (Z7
//! to Z9), and leave a path alone that is only long.

use std::thread;
use std::time::Duration;

use anyhow::Result;
use client::{Client, ClientConfig, OrderNumber};
use coordination_client::batch::Get;
use coordination_client::calls::boot_time;
use coordination_client::raw::SpaceRequest;
use coordination_client::{Batch, Config, Coordination, Range, Space, key};
use testing::processes::clients::{Caller, runtime};
use testing::processes::command::Running;
use testing::processes::{Builder, Cluster, PATIENCE, Role, path, until};

use super::proxy::{Proxy, Shape};
use super::{Place, assert_reports, cluster, has, shared};
use crate::{DIFATO, difato};

const LEASE: Duration = Duration::from_secs(10);
const VALUES: i64 = 100;
const VALUE_BYTES: usize = 20_000;

fn encrypted_cluster() -> Cluster {
    shared(Builder::new(DIFATO).application("coordination").clients(16).encrypted().start())
}

fn holder(link: &Proxy, name: &str) -> Running {
    let lock = difato(["lock", name, "--dir", path(&link.dir)]);
    let holder = lock.args(["--", "sh", "-c", "echo held; exec sleep 300"]).spawn();
    until("the lock is held", || holder.stdout().contains("held"));
    holder
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn z7_leases_locks_and_watches_outlast_a_firewall_that_drops_their_connections() -> Result<()> {
    let cluster = encrypted_cluster();
    let link = Proxy::new(&cluster, Shape::default());
    let etcd = Place { dir: link.dir.clone(), space: "etcd".into() }.serve("");
    let mut watch = etcd.watch("'key': <k>");
    // Each is at another point between two renewals.
    let holders = ["a", "b", "c", "d"].map(|name| {
        thread::sleep(LEASE / 10);
        holder(&link, name)
    });
    etcd.ask("lease/grant", "'ID': 7, 'TTL': 10");
    runtime().block_on(async {
        let space = Coordination::connect(&link.dir, None)?.space("etcd").await?;
        let lease = space.lease(None).await?;
        link.drop_connections();
        let end = boot_time() + LEASE;
        while boot_time() < end {
            lease.renewed_beyond(lease.valid_until().unwrap()).await?;
            has(&etcd.ask("lease/keepalive", "'ID': 7"), "'TTL': '10'");
        }
        anyhow::Ok(())
    })?;
    link.drop_connections();
    let revision = etcd.put("k", "v");
    assert_reports(&mut watch, revision..=revision);
    for mut holder in holders {
        assert!(!holder.has_ended(), "{}", holder.stderr());
    }
    Ok(())
}

#[test]
#[ignore = "a guest that other tests stall looks silent: .ci/run slow-link"]
fn z7_servers_that_are_slow_to_order_keep_their_connections() -> Result<()> {
    let cluster = shared(cluster());
    let link = Proxy::new(&cluster, Shape::default());
    runtime().block_on(async {
        let space = Coordination::connect(&link.dir, None)?.space("etcd").await?;
        space.put(key![1], "before").await?;
        cluster.ids().for_each(|id| cluster.pause(Role::Host, id));
        let resume = async {
            tokio::time::sleep(Duration::from_secs(3)).await;
            cluster.ids().for_each(|id| cluster.resume(Role::Host, id));
        };
        tokio::join!(space.put(key![1], "during").into_future(), resume).0?;
        assert_eq!(link.accepted(), cluster.n());
        Ok(())
    })
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn a_client_connects_and_writes_with_round_trips_of_six_seconds() -> Result<()> {
    let cluster = shared(cluster());
    let link = Proxy::new(&cluster, Shape { delay: Duration::from_secs(3), ..Shape::default() });
    runtime().block_on(async {
        let config = Config::load(&link.dir, None)?.deadline(Duration::from_secs(60));
        Coordination::with_config(config)?.space_unchecked("etcd").put(key![1], "far").await?;
        Ok(())
    })
}

/// Reads all values ten times, with a get after each.
async fn read_often(space: &Space, is_ordered: bool) -> Result<()> {
    for _ in 0..10 {
        if is_ordered {
            for first in (0..VALUES).step_by(10) {
                let gets = (first..first + 10).map(|number| Get::new(key![number]));
                let batch = gets.fold(Batch::default(), Batch::then);
                space.request(SpaceRequest::Batch(batch)).await?.answer?;
            }
        } else {
            assert_eq!(space.list(Range::ALL).await?.entries.len(), VALUES as usize);
        }
        assert_eq!(space.get(key![0]).await?.unwrap().value.len(), VALUE_BYTES);
    }
    Ok(())
}

#[test]
#[ignore = "servers that other tests stall look slow too: .ci/run slow-link"]
fn z8_a_follower_behind_a_slow_link_sends_neither_results_nor_replies() -> Result<()> {
    let cluster = encrypted_cluster();
    runtime().block_on(async {
        let space = Coordination::connect(&cluster.folder.dir, None)?.space("etcd").await?;
        for number in 0..VALUES {
            space.put(key![number], vec![1; VALUE_BYTES]).await?;
        }
        anyhow::Ok(())
    })?;
    // After a fetch, a server sends that client id 1 MiB of replies unasked, also in its next
    // process. No reply is late meanwhile, so each case needs a client that has fetched nothing.
    for (client, steps, is_ordered) in [(2, 1, false), (3, 2, false), (4, 1, true)] {
        let slow = cluster.after_sequencer(steps);
        let byte_time = Duration::from_micros(4);
        let link = Proxy::new(&cluster, Shape { only: Some(slow), byte_time, ..Shape::default() });
        let queued = || cluster.counter(slow, "reply_bytes_sent") as usize;
        let before = queued();
        runtime().block_on(async {
            let space = Coordination::connect(&link.dir, Some(client))?.space("etcd").await?;
            read_often(&space, is_ordered).await
        })?;
        let bytes = link.take_counts()[1].max(queued() - before);
        println!("server {slow} sent {bytes} bytes; ordered: {is_ordered}");
        assert!(bytes < VALUES as usize * VALUE_BYTES / 2, "more than a twentieth of all");
    }
    Ok(())
}

#[test]
#[ignore = "a client that other tests stall gives the slow link time: .ci/run slow-link"]
fn z9_a_subscription_takes_its_payloads_from_the_quick_servers() -> Result<()> {
    const MESSAGES: usize = 2_000;
    const BYTES: usize = 4_000;
    let cluster = Builder::new(DIFATO).start();
    Caller::new(&cluster.folder, 0).invoke_many((0..MESSAGES).map(|_| vec![1; BYTES]));
    for slow in cluster.ids() {
        let byte_time = Duration::from_micros(4);
        let link = Proxy::new(&cluster, Shape { only: Some(slow), byte_time, ..Shape::default() });
        runtime().block_on(async {
            let client = Client::connect(ClientConfig::load(&link.dir, 1)?);
            let mut messages = client.subscribe(OrderNumber(1));
            for _ in 0..MESSAGES {
                tokio::time::timeout(PATIENCE, messages.next()).await??;
            }
            anyhow::Ok(())
        })?;
        let bytes = link.take_counts()[1];
        println!("server {slow} sent {bytes} bytes");
        assert!(bytes < MESSAGES * BYTES / 10, "more than a tenth of all");
    }
    Ok(())
}
