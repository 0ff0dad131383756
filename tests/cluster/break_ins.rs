//! Two break-ins that never overlap, in a cluster with the default settings (U17).

use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use shared_registers::ids::ServerId;
use testing::bodies::claim;
use testing::processes::command::Running;
use testing::processes::fake_guest::FakeGuest;
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, counter, path, poll, until};

use crate::monitoring::on_terminal;
use crate::server_run::{await_line, await_status, child, start_all, stop};
use crate::{DIFATO, difato};

/// The batch that the false checkpoint names.
const FALSE_BATCH: u64 = 1_000_000;
/// A server that has left its term may wait ten minutes for the next one (U1).
const NEXT_TERM: Duration = Duration::from_secs(720);

/// Stops a guest, and writes in its place. Its guard starts a clean one when this is dropped.
struct Intruder {
    id: ServerId,
    guest: Pid,
    seat: FakeGuest,
}

impl Intruder {
    fn enter(folder: &Folder, server: &Running, id: u16) -> Intruder {
        let guest = Pid::from_raw(child(server, "--sandbox serve"));
        kill(guest, Signal::SIGSTOP).unwrap();
        let mut seat = FakeGuest::take(folder, id);
        seat.ring();
        until("the host has taken the guest's frames", || seat.registers.drained());
        Intruder { id: ServerId(id), guest, seat }
    }

    fn write(&mut self, body: &[u8]) {
        let next = self.seat.registers.copied(self.id).next();
        self.seat.write(next, body);
        until("the host admits the record", || self.seat.registers.copied(self.id) == next);
    }
}

impl Drop for Intruder {
    fn drop(&mut self) {
        let _ = kill(self.guest, Signal::SIGKILL);
    }
}

fn is_clean(folder: &Folder, id: u16) -> Option<bool> {
    let all: Value = serde_json::from_str(&folder.command("status", &["--json"]).stdout).unwrap();
    all[usize::from(id)]["clean"].as_bool()
}

/// Writes more than a ring holds, so that a restarted guest needs a stable snapshot.
fn wrap_rings(folder: &Folder) {
    let value = vec![b'x'; 1_400_000];
    let allow = "space change default --client 0 --max-entry-bytes 1500000 --dir";
    difato(allow.split(' ')).args([path(&folder.dir)]).run().done();
    for _ in 0..=folder.description().limits.ring_bytes / value.len() as u64 {
        difato(["put", "--dir", path(&folder.dir), "filler"]).stdin(&value).run().done();
    }
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn u17_a_second_intruder_cannot_complete_the_false_claim_of_the_first() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).application("coordination").encrypted().init();
    let mut servers = start_all(&folder, &[]);
    wrap_rings(&folder);
    folder.command("put", &["greeting", "hello"]).done();
    // A term that ends now would void the claim by chance.
    let term = poll("all servers vote", NEXT_TERM, Duration::from_secs(2), || {
        let said = [0, 1, 2].map(|id| await_status(&folder, id, |_| true));
        said.iter().all(|it| counter(it, "term_left") == 0).then_some(said[2].term.0)
    });
    let [first, second] = [1, 2].map(|after| ((term + after) % 3) as u16);

    let mut intruder = Intruder::enter(&folder, &servers[usize::from(first)], first);
    let cut = [0, 1, 2].map(|writer| intruder.seat.registers.copied(ServerId(writer)).0);
    let lie = claim(FALSE_BATCH, 7, &cut);
    intruder.write(&lie);
    drop(intruder);
    await_line(&mut servers[usize::from(first)], "an earlier guest claimed a checkpoint");
    let shown = on_terminal(&folder, "");
    assert!(shown.contains(&format!("server {first} has claimed a false checkpoint")), "{shown}");
    assert_eq!(is_clean(&folder, first), Some(false));
    poll("the server is clean", NEXT_TERM, Duration::from_secs(2), || {
        is_clean(&folder, first).filter(|clean| *clean)
    });

    Intruder::enter(&folder, &servers[usize::from(second)], second).write(&lie);
    await_status(&folder, second, |_| true);
    drop(servers.map(stop));
    let _servers = start_all(&folder, &[]);
    for id in 0..3 {
        let said = await_status(&folder, id, |it| counter(it, "taken_over") == 1);
        assert!(said.stable.is_some_and(|it| it.batch < FALSE_BATCH && it.term.0 > term));
    }
    assert_eq!(folder.command("get", &["greeting"]).done().trim_end(), "hello");
    folder.command("put", &["greeting", "again"]).done();
}
