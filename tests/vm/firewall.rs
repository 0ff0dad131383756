//! Tests that a guest is connected only while its firewall rules are intact, and that the host
//! agent's user cannot become root through its folder.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};

use shared_registers::bell;
use testing::processes::machines::{Machines, clean_image, run, try_run, until};

/// `vm/network`'s arguments for server 1 of a `vm/cluster`.
pub(crate) const SERVER_1: [&str; 10] = [
    "--payload",
    "payload",
    "--trusted",
    "trusted",
    "--id",
    "1",
    "--guest-address",
    "10.99.1.2",
    "--user",
    "60601",
];

pub(crate) fn network(cluster: &Machines, what: &str) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/vm/network");
    cluster.inside("h1", &[&[script, what], &SERVER_1[..]].concat());
}

/// How often the log of guest 1's guard has these words.
fn count_in_log(cluster: &Machines, words: &str) -> usize {
    cluster.log("run-guest-1.log").matches(words).count()
}

fn ends_disconnected(cluster: &Machines, times: usize) {
    until("its machine has ended", || {
        (count_in_log(cluster, "have changed; restore them with vm/network") >= times).then_some(())
    });
}

#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn a_machine_ends_with_the_rules_around_it_and_comes_back_with_them() {
    // A guard runs each. No turn begins while this runs: they last for years.
    let cluster = Machines::up(&["--rejuvenate", "10000d"]);
    assert_eq!(cluster.send("0", &["one"]), [1]);
    let tap_is_up = || {
        let said = cluster.inside("h1", &["ip", "-o", "link", "show", "difato-tap"]);
        said.contains(",UP")
    };
    assert!(tap_is_up());
    // Somebody loads another firewall.
    cluster.inside("h1", &["nft", "flush", "ruleset"]);
    ends_disconnected(&cluster, 1);
    until("its guard tries again", || {
        (count_in_log(&cluster, "there are no rules around difato-tap in the firewall") > 0)
            .then_some(())
    });
    assert!(!tap_is_up());
    assert_eq!(cluster.send("0", &["two", "three"]), [2, 3]);
    network(&cluster, "rules");
    cluster.until_active(1, 3);
    // Reloading the same rules is harmless. A missing rule is detected even if the tables remain.
    network(&cluster, "rules");
    assert_eq!(cluster.send("0", &["four"]), [4]);
    assert_eq!(count_in_log(&cluster, "have changed; restore them"), 1);
    cluster.inside("h1", &["nft", "flush", "chain", "bridge", "difato", "from_guest"]);
    ends_disconnected(&cluster, 2);
    network(&cluster, "rules");
    cluster.until_active(1, 4);
    // Recreate the network under a running VM. It loses its device, and a new VM gets the new one.
    network(&cluster, "up");
    ends_disconnected(&cluster, 3);
    cluster.until_active(1, 4);
    cluster.script("stop-guest", &["2"]);
    assert_eq!(cluster.send("0", &["five"]), [5]);
}

#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn rules_are_the_last_to_go() {
    let cluster = Machines::up(&["--no-guests"]);
    let folder = tempfile::tempdir().unwrap();
    let (shim, early) = (folder.path().join("nft"), folder.path().join("early"));
    let (early_path, folder) = (early.to_str().unwrap(), folder.path().to_str().unwrap());
    let real = run(&["sh", "-c", "command -v nft"]);
    let script = format!(
        "#!/bin/sh\ncase \"$*\" in delete*)\n    for device in tap pay; do\n        \
         ! ip link show dev difato-$device >/dev/null 2>&1 || echo \"$*\" >>{early_path}\n    \
         done ;;\nesac\nexec {} \"$@\"\n",
        real.trim()
    );
    fs::write(&shim, script).unwrap();
    fs::set_permissions(&shim, Permissions::from_mode(0o755)).unwrap();
    let path = format!("PATH={folder}:{}", std::env::var("PATH").unwrap());
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/vm/network");
    cluster.inside("h1", &[&["env", &path, script, "up"], &SERVER_1[..]].concat());
    cluster.inside("h1", &["env", &path, script, "down"]);
    assert!(!early.exists(), "{}", fs::read_to_string(&early).unwrap());
    let left = cluster.inside("h1", &["ip", "-o", "link"]);
    assert!(!left.contains("difato-"), "{left}");
    assert_eq!(cluster.inside("h1", &["nft", "list", "tables"]), "");
}

#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn the_trusted_network_carries_no_ipv6() {
    let cluster = Machines::up(&["--no-guests"]);
    for (space, address) in [("h0", "fd00:d1fa::1/64"), ("h1", "fd00:d1fa::2/64")] {
        let add = ["ip", "address", "add", address, "dev", "trusted", "nodad"];
        cluster.inside(space, &add);
    }
    // Nothing listens there, so a reachable host refuses the connection at once.
    let space = format!("{}-h0", cluster.name);
    let connect = "exec 3<>/dev/tcp/fd00:d1fa::2/9";
    let connect = ["ip", "netns", "exec", &space, "timeout", "2", "bash", "-c", connect];
    let reaches = || try_run(&connect).unwrap_err().contains("Connection refused");
    assert!(!reaches(), "IPv6 passes");
    // Each host lets none out, and none in.
    let no_rules =
        |space: &str| cluster.inside(space, &["nft", "delete", "table", "inet", "difato"]);
    cluster.inside("h0", &["nft", "flush", "chain", "inet", "difato", "input"]);
    no_rules("h1");
    assert!(!reaches(), "IPv6 leaves");
    no_rules("h0");
    network(&cluster, "rules");
    cluster.inside("h1", &["nft", "flush", "chain", "inet", "difato", "output"]);
    assert!(!reaches(), "IPv6 comes in");
    no_rules("h1");
    until("without the rules it passes", || reaches().then_some(()));
}

/// The host agent's user can put anything into its folder, and `vm/run-guest` runs as root.
#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn a_host_agents_user_does_not_become_root_by_its_guest() {
    let cluster = Machines::up(&["--no-guests"]);
    let host = cluster.dir().join("hosts/1");
    // They come last.
    let files = ["registers/1/read", "registers/1/write"];
    let all = || files.iter().all(|file| host.join(file).exists()).then_some(());
    until("the host agent has its files", all);
    cluster.script("stop-host", &["1"]);
    // A VM starts only if the doorbell socket has a listener.
    let path = host.join("run/bell-1");
    let _bell = bell::listen(&path).unwrap();
    lchown(&path, Some(60641), Some(60641)).unwrap();
    let prize = tempfile::tempdir().unwrap();
    fs::set_permissions(prize.path(), Permissions::from_mode(0o700)).unwrap();
    let secret = prize.path().join("secret");
    fs::write(&secret, "root's own").unwrap();
    fs::set_permissions(&secret, Permissions::from_mode(0o600)).unwrap();
    let look = || {
        let about = |path| fs::metadata(path).map(|data| (data.mode(), data.gid())).unwrap();
        (about(prize.path()), about(&secret))
    };
    let before = look();
    let image = clean_image();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/vm/run-guest");
    let start = || {
        let space = format!("{}-h1", cluster.name);
        let command = ["ip", "netns", "exec", &space, "timeout", "10", script, "--id", "1"];
        let options = ["--tap", "difato-tap", "--user", "60601", "--accel", "tcg"];
        let where_from = ["--image", image.to_str().unwrap(), "--dir", host.to_str().unwrap()];
        try_run(&[&command[..], &options, &where_from].concat()).unwrap_err()
    };
    let aside = host.join("aside");
    for (name, target) in [
        (host.join("run"), prize.path()),
        (host.join("registers/1/read"), &secret),
        (host.join("registers/1/write"), &secret),
        (host.join("registers/1"), prize.path()),
        (host.join("keys/guest-1.key"), &secret),
        (host.join("cluster.toml"), &secret),
        (host.join("logs"), prize.path()),
    ] {
        fs::rename(&name, &aside).unwrap();
        symlink(target, &name).unwrap();
        lchown(&name, Some(60641), Some(60641)).unwrap();
        let said = start();
        // The script has finished all its work in that folder.
        assert!(name.ends_with("run") || !said.contains("to listen at"), "{said}");
        assert_eq!(look(), before, "{}: {said}", name.display());
        assert_eq!(fs::read_to_string(&secret).unwrap(), "root's own", "{}", name.display());
        assert_eq!(fs::read_dir(prize.path()).unwrap().count(), 1, "{}: {said}", name.display());
        fs::remove_file(&name).unwrap();
        fs::rename(&aside, &name).unwrap();
    }
}
