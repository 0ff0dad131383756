//! The normal case, counted (section 9 of docs/internals/protocol.md): per request 1 ORDER, 1
//! PROPOSE, n-1 ACCEPTs, n(n-1) record frames between hosts, n replies.

use std::time::{Duration, Instant};

use protocol::application::GAUGE_PREFIX;
use protocol::counters::DECLARED;
use testing::processes::clients::Caller;
use testing::processes::{Builder, Cluster};

use crate::DIFATO;
use crate::server_run::{await_status, start_all};

const REQUESTS: u64 = 50;
/// Counter, and what each request adds to it over all servers of three.
const PER_REQUEST: [(&str, u64); 6] = [
    ("orders_received", 1),
    ("host_records_propose", 1),
    ("host_records_accept", 2),
    ("host_records_change", 0),
    ("host_record_frames_sent", 6),
    ("replies_sent", 3),
];
/// How long the last records and replies may take to arrive.
const SETTLE: Duration = Duration::from_secs(3);

fn totals(cluster: &Cluster) -> Vec<u64> {
    PER_REQUEST.iter().map(|(name, _)| cluster.total(name)).collect()
}

#[test]
fn a_request_costs_what_the_protocol_says() {
    let cluster = Builder::new(DIFATO).start();
    let caller = Caller::new(&cluster.folder, 0);
    // Connections are made, and everything has settled.
    let last = *caller.invoke_all("warm-up", 5).last().unwrap();
    for id in cluster.ids() {
        cluster.await_delivered(id, last);
    }
    let wanted: Vec<u64> = PER_REQUEST.iter().map(|(_, each)| each * REQUESTS).collect();
    let mut counted = Vec::new();
    // On a busy machine a client may resend a request, or an exchange of lengths may resend a
    // record that is in transit. Guests also beat now and then (U4). So measure several times. One
    // run must match exactly.
    for _ in 0..6 {
        let before = totals(&cluster);
        for i in 0..REQUESTS {
            let order = caller.invoke(format!("counted {i}")).order.0;
            // The client needs only two of three replies, and a lagging guest votes for several
            // batches at once (P2). So wait for all votes before the next request.
            for id in cluster.ids() {
                cluster.await_delivered(id, order);
            }
        }
        let start = Instant::now();
        loop {
            let now = totals(&cluster);
            counted = now.iter().zip(&before).map(|(now, before)| now - before).collect();
            if counted == wanted {
                return;
            }
            if start.elapsed() > SETTLE {
                break;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    assert_eq!(counted, wanted, "of {PER_REQUEST:?}, each {REQUESTS} times");
}

#[test]
fn a_guest_reports_every_declared_counter_and_no_other() {
    let mut names = Vec::from_iter(DECLARED.iter().map(|counter| counter.name));
    assert!(names.len() > 40);
    let folder = Builder::new(DIFATO).init();
    let _servers = start_all(&folder, &[]);
    let said = await_status(&folder, 0, |said| {
        said.catching_up.is_none() && said.counters.iter().any(|it| it.0 == "replaced_for")
    });
    for (name, _) in &said.counters {
        let is_computed = name.starts_with(GAUGE_PREFIX) || name.contains([':', '/']);
        let is_declared = names.contains(&name.as_str());
        assert!(is_computed || is_declared, "add `{name}` to protocol/src/counters/table.rs");
    }
    names.retain(|name| !said.counters.iter().any(|it| it.0 == *name));
    // The client library adds this one.
    assert_eq!(names, ["unverified"]);
}
