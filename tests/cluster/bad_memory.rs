//! Tests that a guest whose memory was damaged is replaced with no command (U7, U8).

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use guard::notice::Cause;
use testing::processes::command::Running;
use testing::processes::{Builder, Folder, counter, poll};

use crate::DIFATO;
use crate::containers::{CAP_SYS_PTRACE, is_root_without};
use crate::server_run::{await_status, child, start_all, stop};

/// Flips a bit in each copy of `text` in the private memory of a server's guest.
fn damage(server: &Running, text: &str) {
    let pid = child(server, "guest-replica");
    let memory =
        OpenOptions::new().read(true).write(true).open(format!("/proc/{pid}/mem")).unwrap();
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap();
    let mut copies = 0;
    for line in maps.lines().filter(|line| line.contains(" rw-p ")) {
        let (from, to) = line.split(' ').next().unwrap().split_once('-').unwrap();
        let [from, to] = [from, to].map(|hex| u64::from_str_radix(hex, 16).unwrap());
        let mut bytes = vec![0; (to - from) as usize];
        // The guest may have freed this meanwhile.
        let _ = memory.read_exact_at(&mut bytes, from);
        for at in memchr::memmem::find_iter(&bytes, text) {
            copies += memory.write_at(&[bytes[at] ^ 1], from + at as u64).unwrap_or(0);
        }
    }
    assert!(copies > 0, "the guest does not hold {text:?}");
}

fn await_replacement(folder: &Folder, (id, server): (u16, &Running), words: &str) {
    let (patience, every) = (Duration::from_secs(150), Duration::from_millis(200));
    poll("the guest exits", patience, every, || server.stderr().find(words));
    let cause = ("replaced_for".to_owned(), Cause::StateDiffers as u64);
    await_status(folder, id, |said| said.counters.contains(&cause));
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn a_guest_with_a_flipped_bit_in_a_new_or_an_old_value_is_replaced() {
    let folder = Builder::new(DIFATO).application("coordination").init();
    if is_root_without(CAP_SYS_PTRACE) {
        fs::write(folder.dir.join("server.toml"), "wall = \"none\"\n").unwrap();
    }
    let servers = start_all(&folder, &[]);
    let put = |key, value: &str| folder.command("put", &["--client", "1", key, value]).done();
    put("old", "a value that has its digest");
    (0..35).for_each(|_| _ = put("filling", &"x".repeat(60_000)));
    put("new", "a value that is still new");
    for id in [1, 2] {
        let beats = counter(&await_status(&folder, id, |_| true), "beats_written");
        await_status(&folder, id, |said| counter(said, "beats_written") > beats);
    }
    damage(&servers[1], "a value that is still new");
    await_replacement(&folder, (1, &servers[1]), "state differs from that of the other servers");
    damage(&servers[2], "a value that has its digest");
    await_replacement(&folder, (2, &servers[2]), "state was damaged in memory");

    // From here on, an answer needs both of the new guests.
    let [zero, _one, _two] = servers;
    assert!(!stop(zero).contains("a clean"));
    let get = |key| folder.command("get", &["--client", "1", key]).done();
    assert_eq!(get("old").trim(), "a value that has its digest");
    assert_eq!(get("new").trim(), "a value that is still new");
}
