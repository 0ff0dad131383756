//! Tests that ordinary faults raise no alarm about an attack, and that a wrong key still does.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;

use client::admin::StatusError;
use serde_json::{Value, json};
use shared_registers::crypto::Secret;
use shared_registers::ids::ServerId;
use shared_registers::layout::{read, write};
use testing::processes::clients::{Caller, runtime};
use testing::processes::peer::{await_raw_closed, connect};
use testing::processes::{Builder, Cluster, PATIENCE, Role, until};

use crate::DIFATO;
use crate::monitoring::Web;

/// The dashboard shows all servers, and nothing that they refused.
#[track_caller]
fn assert_no_alarm(cluster: &Cluster) {
    let (dashboard, mut state) = (Web::start(&cluster.folder, "dashboard"), Value::Null);
    until("the dashboard has all reports", || {
        state = serde_json::from_str(&dashboard.get("/state.json").1).unwrap();
        (0..3).all(|id| state["servers"][id]["answers"] == true)
    });
    for id in 0..3 {
        assert_eq!(state["servers"][id]["report"]["refusals"], json!([]), "server {id}");
    }
}

#[test]
fn a_pause_raises_no_alarm_but_a_wrong_key_does() {
    let cluster = Builder::new(DIFATO).start();
    let (folder, addresses) = (&cluster.folder, cluster.description.servers[0]);
    // This is what server 0 sees of a peer that is paused just after it has connected.
    let mut silent = [addresses.trusted, addresses.payload].map(connect);
    [Role::Host, Role::Guest].into_iter().for_each(|role| cluster.pause(role, 2));
    Caller::new(folder, 0).invoke("during the pause");
    assert_eq!(folder.query_status()[2], Err(StatusError::TimedOut));
    silent.iter_mut().for_each(await_raw_closed);
    [Role::Host, Role::Guest].into_iter().for_each(|role| cluster.resume(role, 2));
    cluster.await_delivered(2, 1);
    assert_no_alarm(&cluster);
    cluster.await_counter(2, "handshakes_abandoned", 1);
    cluster.await_counter(0, "handshake_timeouts", 1);

    let mut keys = folder.operator_keys();
    keys.replies[0] = Secret::new([7; 32]);
    let query = client::admin::query_server(&cluster.description, &keys, ServerId(0), PATIENCE);
    assert_eq!(runtime().block_on(query), Err(StatusError::WrongKey));
    cluster.await_counter(0, "refused_connections", 1);
}

/// The disk may have an old header of the write file, or a new header without its frames.
#[test]
fn a_write_file_that_a_power_failure_has_torn_raises_no_alarm() {
    let mut cluster = Builder::new(DIFATO).start();
    let (caller, paths) = (Caller::new(&cluster.folder, 0), cluster.folder.paths());
    caller.invoke_all("before", 3);
    for (id, shift) in [(1, -8), (2, 64)] {
        cluster.await_delivered(id, 3);
        cluster.kill(Role::Guest, id);
        cluster.stop(Role::Host, id);
        let [read_file, write_file] =
            [paths.read_file(ServerId(id)), paths.write_file(ServerId(id))]
                .map(|path| OpenOptions::new().read(true).write(true).open(path).unwrap());
        let mut consumed = [0; 8];
        read_file.read_exact_at(&mut consumed, 8 * read::CONSUMED as u64).unwrap();
        let head = u64::from_le_bytes(consumed).wrapping_add_signed(shift);
        write_file.write_all_at(&head.to_le_bytes(), 8 * write::HEAD as u64).unwrap();
        read_file.write_all_at(&[0x55; 8], 8 * read::BOOT as u64).unwrap();
        cluster.start(Role::Host, id);
        cluster.restart(Role::Guest, id);
    }
    let last = caller.invoke("after").order.0;
    cluster.ids().for_each(|id| cluster.await_delivered(id, last));
    assert_no_alarm(&cluster);
}
