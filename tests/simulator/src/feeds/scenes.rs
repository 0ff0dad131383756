//! Fixed scenes for what one correct guest owes by itself, whatever a client makes of it.

use coordination::{SpaceOptions, SpaceRequest, Who, key};
use protocol::guest::Connection;
use protocol::polls::POLL;
use protocol::queries::QueryFrame;
use shared_registers::ids::ClientId;

use super::cluster::{Cluster, FOLLOWER};

const BACKUP: usize = 2;

pub(super) const SCENES: [fn(); 3] = [stuck_disk, greedy_client, withdrawn_right];

fn poll(cluster: &mut Cluster, on: Connection, client: ClientId) {
    let payload = cluster.next_poll().encode().into();
    let frame = QueryFrame { number: POLL, wants_bytes: true, payload };
    cluster.guests.query(BACKUP, (on, client), &frame);
}

/// For each answer on connection 0, whether it has a result.
fn results(cluster: &Cluster) -> Vec<bool> {
    let answers = cluster.guests.answers.iter().filter(|(on, ..)| *on == 0);
    answers.map(|(.., answer)| answer.result.is_some()).collect()
}

fn stuck_disk() {
    let mut cluster = Cluster::new(1, true);
    poll(&mut cluster, 0, FOLLOWER);
    let disk = cluster.guests.hosts.files(BACKUP).0;
    disk.break_disk(true);
    cluster.write(&[key!["a"]], 1);
    assert!(results(&cluster).is_empty(), "an event has left before the disk had it");
    disk.break_disk(false);
    cluster.guests.hosts.sync_now(BACKUP);
    cluster.guests.read(BACKUP);
    assert!(results(&cluster) == [true], "an event does not leave after the sync");
}

fn greedy_client() {
    let mut cluster = Cluster::new(1, false);
    (1..1000).for_each(|on| poll(&mut cluster, on, ClientId(2)));
    poll(&mut cluster, 0, FOLLOWER);
    cluster.write(&[key!["a"]], 1);
    assert!(results(&cluster) == [true], "a poll has no result beside those of another client");
}

fn withdrawn_right() {
    let mut cluster = Cluster::new(1, false);
    poll(&mut cluster, 0, FOLLOWER);
    let options = SpaceOptions { read: Who::NOBODY, ..SpaceOptions::open_to(Who::All) };
    cluster.commit(SpaceRequest::Change(options));
    cluster.write(&[key!["a"]], 1);
    assert!(results(&cluster) == [false], "a poll has outlived the right to read");
}
