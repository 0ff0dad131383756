//! A front end names the server whose guest lies to it, and no other (U20).

use std::path::Path;
use std::process::Command;

use protocol::messages::{ToClient, ToServer};
use testing::processes::{Builder, Cluster, Role, counter, until};

use super::http::Exchange;
use super::{Etcd, Place, has};
use crate::liars::run_guest;
use crate::{DIFATO, faulty_guest};

/// Guest 2 falsifies results.
fn guest(dir: &Path, id: u16) -> Command {
    run_guest(&if id == 2 { faulty_guest() } else { DIFATO.into() }, "false-results", dir, id)
}

fn builder() -> Builder {
    Builder::new(DIFATO).application("coordination").encrypted()
}

fn serve(cluster: &Cluster) -> Etcd {
    Place { dir: cluster.folder.dir.clone(), space: "etcd".into() }.serve("")
}

/// By server.
fn wrong_answers(etcd: &Etcd) -> [u64; 3] {
    let page = Exchange::open(&etcd.address, "GET /metrics", "").last("").text();
    let page = String::from_utf8(page).unwrap();
    [0, 1, 2].map(|id| {
        let series = format!("difato_etcd_wrong_answers_total{{server=\"{id}\"}} ");
        page.lines().find_map(|line| line.strip_prefix(&series)).unwrap().parse().unwrap()
    })
}

fn read(etcd: &Etcd, value: &str) {
    let answer = etcd.ask("kv/range", "'key': <k>");
    has(&answer["kvs"][0], &format!("'value': <{value}>"));
}

#[test]
fn u20_a_guest_that_falsifies_only_the_results_of_queries_is_named() {
    let cluster = builder().guest(guest).start();
    let etcd = serve(&cluster);
    etcd.put("k", "v");
    let before = wrong_answers(&etcd)[2];
    until("reads name the liar", || {
        read(&etcd, "v");
        wrong_answers(&etcd)[2] > before
    });
    assert_eq!(wrong_answers(&etcd)[..2], [0, 0]);
}

#[test]
fn u20_a_correct_server_that_lags_is_never_named() {
    let cluster = builder().start();
    let etcd = serve(&cluster);
    let lagging = cluster.after_sequencer(2);
    etcd.put("k", "old");
    let last = cluster.ids().map(|id| cluster.status(id).delivered.0).max().unwrap();
    cluster.await_delivered(lagging, last);
    // A guest whose host is paused gets no ticket for a new connection.
    let mut asker = cluster.client(0, lagging);
    let mut answered = || {
        asker.send(&ToServer::Status);
        loop {
            if let ToClient::Status(status) = asker.receive().unwrap() {
                return counter(&status, "queries_answered");
            }
        }
    };
    let mut read_from_all = |value| {
        let before = answered();
        until("that server has answered some queries", || {
            read(&etcd, value);
            answered() >= before + 3
        });
    };
    read_from_all("old");
    cluster.pause(Role::Host, lagging);
    etcd.put("k", "new");
    read_from_all("new");
    cluster.resume(Role::Host, lagging);
    read_from_all("new");
    assert_eq!(wrong_answers(&etcd), [0, 0, 0]);
}
