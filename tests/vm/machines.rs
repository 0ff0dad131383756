//! Tests a cluster of three virtual machines that loses one at a time.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::Instant;

use testing::processes::machines::{Machines, clean_image, run, sources, try_run, until};
use testing::processes::path;

#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn three_machines_order_requests_and_any_one_may_be_lost() {
    let started = Instant::now();
    let cluster = Machines::up(&[]);
    println!("three machines serve {:.1} s after vm/cluster up", started.elapsed().as_secs_f64());
    assert_eq!(cluster.send("0", &["one", "two", "three"]), [1, 2, 3]);
    (0..3).for_each(|server| cluster.until_active(server, 3));

    let sequencer = cluster.status()[0]["sequencer"].as_u64().unwrap() as usize;
    cluster.script("stop-guest", &[&sequencer.to_string()]);
    let lost = Instant::now();
    assert_eq!(cluster.send("0", &["four", "five"]), [4, 5]);
    println!("the next two requests took {:.1} s", lost.elapsed().as_secs_f64());

    let again = Instant::now();
    cluster.script("start-guest", &[&sequencer.to_string()]);
    cluster.until_active(sequencer, 5);
    println!("the machine is active again after {:.1} s", again.elapsed().as_secs_f64());
    assert_eq!(cluster.send("0", &["six"]), [6]);
    until("the guest that came back votes", || {
        let status = cluster.status();
        let counters = &status.get(sequencer)?["counters"];
        (counters["votes_written"].as_u64()? > 0).then_some(())
    });
    println!("its first vote is seen after {:.1} s", again.elapsed().as_secs_f64());

    // Without another one, the one that came back is needed.
    let other = (sequencer + 1) % 3;
    cluster.script("stop-guest", &[&other.to_string()]);
    assert_eq!(cluster.send("1", &["seven", "eight"]), [7, 8]);
    cluster.until_active(sequencer, 8);

    // Running machines learn of a new client from their hosts.
    let dir = cluster.dir().display().to_string();
    let difato = format!("{dir}/bin/difato");
    run(&[&difato, "client", "add", "--dir", &dir]);
    for host in 0..3 {
        let (host, list) = (format!("{dir}/hosts/{host}"), format!("{dir}/keys/clients.key"));
        run(&[&difato, "client", "apply", "--dir", &host, &list]);
    }
    assert_eq!(cluster.send("4", &["nine"]), [9]);
}

#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn a_machine_without_a_disk_comes_back_by_a_snapshot_of_the_others() {
    // Rings that hold some hundred messages.
    let settings = ["ring_bytes=2097152", "write_ring_bytes=1048576", "max_payload_bytes=65536"];
    let settings: Vec<_> = settings.iter().flat_map(|one| ["--set", one]).collect();
    let cluster = Machines::up(&settings);
    let payload = "x".repeat(8000);
    let mut sent = 0;
    let mut send = |commands: u64| {
        for _ in 0..commands {
            let orders = cluster.send("0", &[payload.as_str(); 100]);
            sent += 100;
            assert_eq!(orders.last(), Some(&sent));
        }
        sent
    };
    send(4);
    until("records are reclaimed", || {
        let stable = cluster.status().first()?["stable"]["batch"].as_u64()?;
        (stable > 0).then_some(())
    });
    cluster.script("stop-guest", &["1"]);
    let all = send(4);
    let again = Instant::now();
    cluster.script("start-guest", &["1"]);
    cluster.until_active(1, all);
    println!("by way of a snapshot it took {:.1} s", again.elapsed().as_secs_f64());
    let said = cluster.log("guest-1.log");
    assert!(said.contains("restored from a snapshot"), "{said}");
    // And it is needed again.
    cluster.script("stop-guest", &["2"]);
    let all = send(1);
    cluster.until_active(1, all);
}

#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn a_machine_goes_on_with_a_host_agent_that_was_killed() {
    let cluster = Machines::up(&[]);
    assert_eq!(cluster.send("0", &["one"]), [1]);
    cluster.script("stop-host", &["1"]);
    assert_eq!(cluster.send("0", &["two", "three"]), [2, 3]);
    cluster.script("start-host", &["1"]);
    cluster.until_active(1, 3);
    // The same VM's doorbell must work again. Stop another guest, so that this one is needed.
    cluster.script("stop-guest", &["2"]);
    assert_eq!(cluster.send("0", &["four"]), [4]);
    cluster.until_active(1, 4);
    assert_eq!(cluster.log("guest-1.log").matches("this machine has booted").count(), 1);
}

#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn a_restart_boots_the_image_that_the_cluster_had() {
    let own = tempfile::tempdir().unwrap();
    for file in ["vmlinuz", "initramfs", "image.txt", "difato", "guard", "host-agent"] {
        symlink(clean_image().join(file).canonicalize().unwrap(), own.path().join(file)).unwrap();
    }
    let cluster = Machines::up(&["--image", path(own.path()), "--no-guests"]);
    let (script, dir) = (sources().join("vm/cluster"), cluster.dir());
    let restart = [path(&script), "up", path(&dir), "--name", &cluster.name, "--accel", "tcg"];
    cluster.script("down", &[]);
    run(&restart);
    assert_eq!(cluster.send("0", &["one"]), [1]);

    // Without that image, the cluster must not fall back to one with another application.
    cluster.script("down", &[]);
    fs::remove_file(own.path().join("initramfs")).unwrap();
    let said = try_run(&restart).unwrap_err();
    assert!(said.contains(&format!("there is no image in {}", path(own.path()))), "{said}");
    run(&[&restart[..], &["--image", path(&clean_image()), "--no-guests"]].concat());
}
