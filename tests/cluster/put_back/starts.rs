//! A starting host asks its peers first, so that a rollback needs no operator (R13).

use std::fs::File;

use shared_registers::ids::ServerId;
use shared_registers::layout::{read, write};
use testing::processes::{counter, until};

use super::{ORDERS, Servers, await_verdict};
use crate::DIFATO;
use crate::recovery::word;
use crate::server_run::{await_line, await_status};

impl Servers {
    /// Starts a server, and waits until its guest has written a frame. A host that admitted it
    /// would use a position again.
    fn start_alone(&mut self, id: u16) {
        let write_file = File::open(self.folder.paths().write_file(ServerId(id))).unwrap();
        let written = word(&write_file, write::HEAD).max(word(&self.read_file(id), read::CONSUMED));
        self.start(id);
        until("the guest has written", || word(&write_file, write::HEAD) > written);
    }

    /// All servers take part again, have this key, and raise no alarm.
    fn assert_nothing_is_lost(&mut self, key: &str, ids: [u16; 3]) {
        self.put_on_all("after");
        self.await_healthy();
        assert!(self.has(key), "{ids:?}");
        for id in 0..3 {
            let status = await_status(&self.folder, id, |_| true);
            assert_eq!(counter(&status, "host_differs_from"), 0, "{ids:?}");
            assert!(!self.server(id).stderr().contains("may be missing"), "{ids:?}");
        }
    }
}

/// Server `off` misses a write, and server `back` is then rolled back. Both boot together, while
/// the third server, the keeper, runs and has the write.
fn two_boot_beside_the_keeper(mut servers: Servers, ids @ [back, off, _]: [u16; 3]) {
    // In this order, server `off` has no record that would reveal the rollback.
    servers.stop(&[off]);
    servers.copy(back);
    servers.put("answered");
    servers.stop(&[back]);
    servers.put_back(back);
    servers.pretend_reboot(off);
    // The keeper's dials become rare meanwhile.
    await_verdict(&servers.folder, 1, |_| true);
    [back, off].into_iter().for_each(|id| servers.spawn(id));
    await_line(servers.server(back), "this host recovers from the others");
    servers.assert_nothing_is_lost("answered", ids);
}

#[test]
fn two_booting_servers_do_not_outrun_a_running_one_whatever_their_ids() {
    ORDERS.into_iter().for_each(|ids| two_boot_beside_the_keeper(Servers::new(), ids));
}

#[test]
#[ignore = "needs the command of an earlier release: see .ci/previous-release"]
fn two_booting_servers_wait_for_a_running_one_of_the_previous_release() {
    let old = std::env::var("DIFATO_PREVIOUS").unwrap();
    let servers = Servers::of([DIFATO, DIFATO, &old]);
    two_boot_beside_the_keeper(servers, [0, 1, 2]);
}

/// The files of the first server go back without a reboot, and it starts before the others.
fn one_volume_is_rolled_back(ids @ [first, second, last]: [u16; 3]) {
    let mut servers = Servers::new();
    servers.copy(first);
    servers.put_on_all("answered");
    servers.stop(&[0, 1, 2]);
    servers.put_back_without_reboot(first);
    servers.start_alone(first);
    [second, last].into_iter().for_each(|id| servers.start(id));
    servers.assert_nothing_is_lost("answered", ids);
}

/// The files of all servers go back without a reboot. The oldest copy starts first.
fn all_volumes_are_rolled_back(ids: [u16; 3]) {
    let mut servers = Servers::new();
    for id in ids {
        servers.put_on_all(&format!("before-{id}"));
        servers.copy(id);
    }
    servers.stop(&[0, 1, 2]);
    ids.into_iter().for_each(|id| servers.put_back_without_reboot(id));
    servers.start_alone(ids[0]);
    ids[1..].iter().for_each(|id| servers.start(*id));
    servers.assert_nothing_is_lost(&format!("before-{}", ids[2]), ids);
}

#[test]
fn a_volume_that_is_rolled_back_and_starts_first_rejoins() {
    one_volume_is_rolled_back(ORDERS[1]);
}

#[test]
fn volumes_that_are_all_rolled_back_and_start_in_turn_serve_again() {
    all_volumes_are_rolled_back(ORDERS[1]);
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn volumes_that_are_rolled_back_need_no_operator_whatever_their_ids() {
    ORDERS.into_iter().for_each(one_volume_is_rolled_back);
    ORDERS.into_iter().for_each(all_volumes_are_rolled_back);
}
