//! The commands that show and set the capacity, and the first settings (U11).

use std::fs;

use testing::processes::permit::Permit;
use testing::processes::{Folder, path, until};

use super::{Shell, assert_ended, assert_sentence, builder};
use crate::backup::{back_up, restore};
use crate::difato;
use crate::up::{interrupt, up};

fn shell(folder: &Folder) -> Shell {
    Shell { dir: folder.dir.clone(), space: "etcd".into() }
}

fn put_mebibytes(shell: &Shell, keys: impl Iterator<Item = u32>) {
    for key in keys {
        shell.command(&format!("put k{key}")).stdin(&vec![b'x'; 1 << 20]).run().done();
    }
}

fn await_status(shell: &Shell, words: &str) {
    until(words, || shell.command("status").run().stdout.contains(words));
}

#[test]
fn the_capacity_follows_the_operator_and_the_spaces_within_the_guests_limits() {
    let _permit = Permit::wait();
    let folder = builder().capacity("1GiB").init();
    fs::write(folder.paths().server_toml(), "wall = \"sandbox\"\nmemory = \"1GiB\"\n").unwrap();
    let (running, shell) = (up(&folder), shell(&folder));
    let mib = || shell.json("settings")["capacity_bytes"].as_u64().unwrap() >> 20;
    let says = |line: &str, words| assert_ended(&shell.command(line).run(), 0, words);
    await_status(&shell, "servers 0, 1, 2 are too small for a capacity of 1024MiB");
    shell.open_etcd();
    put_mebibytes(&shell, (0..26).chain(0..12));
    shell.fails("settings --capacity 40MiB", 2, "client 0");
    shell.fails("settings --client 0 --capacity 32MiB", 2, "of data need a capacity");
    says("settings --client 0 --capacity 40MiB", "history will go");
    shell.fails("settings --client 0 --capacity 1GiB", 2, "of memory, but has 1024MiB");
    await_status(&shell, "new locks; delete entries, or run `difato settings");
    assert!(!shell.ok("status").contains("too small"));
    until("server 0 shows it", || {
        let all: serde_json::Value =
            serde_json::from_str(&shell.command("status --json").run().stdout).unwrap();
        all[0]["service"]["capacity_bytes"] == 40 << 20
    });

    says("space create big --client 0 --bytes 100MiB --administer 1", "raised the capacity");
    let first = mib();
    shell.ok("settings --client 0 --creators 1");
    says("space change big --client 1 --bytes 150MiB", "only client 0");
    says("space change big --client 0 --bytes 200MiB", "raised the capacity");
    let second = mib();
    says("space change big --client 0 --bytes 2GiB", "servers 0, 1, 2 are too small");
    says("space change big --client 0 --bytes 1900MiB", "servers 0, 1, 2 are too small");
    assert!(first > 168 && second > 300 && mib() == second, "{first} {second}");
    interrupt(running);
}

#[test]
fn a_restore_keeps_the_first_settings_and_no_guest_starts_with_others() {
    let _permit = Permit::wait();
    let folder = builder().capacity("100000001").init();
    let (running, shell) = (up(&folder), shell(&folder));
    shell.open_etcd();
    shell.ok("put k v");
    interrupt(running);
    // It has no snapshot, so its requests are replayed on the first state.
    restore(&folder, &[&back_up(&folder, "backup").0]);
    let file = folder.paths().cluster_toml();
    let text = fs::read_to_string(&file).unwrap();
    fs::remove_file(folder.dir.join("first-settings")).unwrap();
    for (from, to, why) in [("=100", "=200", "does not match"), ("settings:", "", "is missing")] {
        fs::write(&file, text.replace(from, to)).unwrap();
        assert_sentence(&folder.command("guest-replica", &["--id", "0"]), 2, why);
        assert_ended(&difato(["cluster", "up", path(&folder.dir)]).run(), 2, why);
    }
    fs::write(&file, text).unwrap();
    let running = up(&folder);
    assert_eq!(shell.json("settings")["capacity_bytes"], 100_000_001);
    assert_eq!(shell.ok("get k"), "v");
    interrupt(running);
}
