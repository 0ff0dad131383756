//! Runs the client's commands of the trial in `docs/tasks/vm-scripts.md`, and checks their
//! output. The long step `checkout` runs that whole block, with the build of the image.

use std::fs;

use testing::processes::machines::{Machines, run, sources};
use testing::processes::path;

#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn the_manuals_client_sends_listens_and_measures() {
    let page = include_str!("../../docs/tasks/vm-scripts.md");
    let (_, rest) = page.split_once("sudo vm/cluster up /tmp/v\n").unwrap();
    let (commands, _) = rest.split_once("sudo vm/cluster down /tmp/v\n").unwrap();
    let cluster = Machines::up(&[]);
    let script = commands.replace("sudo ", "").replace("/tmp/v", path(&cluster.dir()));
    let said = run(&["env", "-C", path(sources()), "bash", "-ec", &script]);
    println!("{said}");
    for part in ["hello", "world", "0/0", "0/4096", "4096/4096"] {
        assert!(said.contains(part), "no `{part}`: {said}");
    }

    // No emulator may pass for KVM, in the status or under a table.
    let settings = fs::read_to_string(cluster.dir().join("vm.conf")).unwrap();
    let (kind, words) = match settings.lines().any(|line| line == "accel=kvm") {
        true => ("vm", "under KVM"),
        false => ("emulator", "on an emulated processor"),
    };
    assert!(said.contains(&format!("guests in virtual machines {words} by their word")), "{said}");
    let kinds = Vec::from_iter(cluster.status().iter().map(|it| it["wall"]["kind"].clone()));
    assert_eq!(kinds, [kind; 3]);
}
