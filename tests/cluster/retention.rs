//! Choosing how many messages the guests keep, and the warnings if these cannot fit.

use std::fs;

use serde_json::Value;
use shared_registers::cluster::{Cluster, Paths};
use testing::processes::clients::Caller;
use testing::processes::command::CommandOutput;
use testing::processes::permit::Permit;
use testing::processes::{Builder, path};

use crate::backup::assert_refused;
use crate::server_run::{await_line, await_status, command, start_all, stop};
use crate::{DIFATO, difato};

/// Runs `cluster init`, and returns the settings that it has written, if any.
fn init(flags: &str) -> (CommandOutput, Option<Cluster>) {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("c");
    let said = difato(["cluster", "init", path(&dir)]).args(flags.split_whitespace()).run();
    (said, Cluster::load(&Paths::new(dir)).ok())
}

#[test]
fn init_sets_the_retention_and_says_what_it_needs() {
    let flags = "--application log --machines 10.0.0.1,10.0.0.2,10.0.0.3 --retain-messages 3.6M \
                 --retain-bytes 1GiB";
    let (said, cluster) = init(flags);
    let limits = cluster.unwrap().limits;
    assert_eq!((limits.retain_messages, limits.retain_bytes), (3_600_000, 1 << 30));
    assert!(said.stdout.contains("the newest 3600000 messages, up to 1024MiB"), "{said}");
    assert!(!said.stderr.contains("retention"), "the machines are not known yet: {said}");
    let json: Value = serde_json::from_str(&init(&format!("{flags} --json")).0.done()).unwrap();
    let needed = json["retention_memory_bytes"].as_u64().unwrap();
    assert!(needed > (1 << 30) + 3_600_000 * 200, "{needed}");
    let sentence = format!("each guest needs {}MiB of memory", needed.div_ceil(1 << 20));
    assert!(said.stdout.contains(&sentence), "{said}");
}

#[test]
fn init_warns_of_a_trial_that_cannot_fit_and_of_the_limits_of_a_snapshot() {
    let warnings = |flags| {
        let (said, cluster) = init(flags);
        assert!(said.code == Some(0) && cluster.is_some(), "{said}");
        ["a guest on this machine gets", "no guest can load"].map(|it| said.stderr.contains(it))
    };
    assert_eq!(
        warnings("--application log --retain-messages 100 --retain-bytes 1MiB"),
        [false, false]
    );
    assert_eq!(
        warnings("--application log --retain-messages 100M --retain-bytes 90TiB"),
        [true, true]
    );
    let elsewhere =
        "--application log --machines 10.0.0.1,10.0.0.2,10.0.0.3 --retain-messages 120M";
    assert_eq!(warnings(elsewhere), [false, true]);
}

#[test]
fn init_refuses_a_retention_that_makes_no_sense() {
    for (flags, why) in [
        ("--retain-bytes 1GiB", "nobody can listen"),
        ("--machines 10.0.0.1,10.0.0.2,10.0.0.3 --retain-messages 5M", "--application log"),
        ("--retain-messages 0", "above 0"),
        ("--retain-bytes 1h", "such as 64MiB"),
    ] {
        let (said, cluster) = init(flags);
        assert_refused(&said, 2, why);
        assert!(cluster.is_none());
    }
}

#[test]
fn a_guest_warns_before_the_first_message_if_the_retention_exceeds_its_memory() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).application("log").set("retain_bytes", 1 << 30).init();
    let log_with = |memory: &str| {
        let settings = format!("wall = 'sandbox'\nmemory = '{memory}'");
        fs::write(folder.paths().server_toml(), settings).unwrap();
        let mut server = command(&folder, 1, &[]).spawn();
        await_line(&mut server, "is listening on the payload network");
        stop(server)
    };
    let log = log_with("512MiB");
    assert!(log.contains("of memory in each guest, but guest 1 gets 512MiB"), "{log}");
    let log = log_with("1500MiB");
    assert!(!log.contains("the retention"), "{log}");
}

/// The guests get just the memory that `cluster init` asks for, and the messages turn over.
#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn a_full_retention_fits_into_the_memory_that_it_is_said_to_need() {
    const MESSAGES: usize = 1_000_000;
    const PAYLOAD: usize = 100;
    let _permit = Permit::wait();
    let builder = Builder::new(DIFATO).application("log").set("retain_messages", MESSAGES);
    let folder = builder.set("retain_bytes", MESSAGES * PAYLOAD).set("ring_bytes", 64 << 20).init();
    let needed = guest_replica::sizing::Retention::of(&folder.description().limits).guest_memory();
    let settings = format!("wall = 'sandbox'\nmemory = '{needed}'");
    fs::write(folder.paths().server_toml(), settings).unwrap();
    let servers = start_all(&folder, &[]);
    let caller = Caller::new(&folder, 0);
    for _ in 0..15 {
        let sent = caller.invoke_many((0..MESSAGES / 10).map(|_| vec![b'x'; PAYLOAD]));
        let last = sent.into_iter().max().unwrap();
        let status = await_status(&folder, 0, |it| it.delivered.0 >= last);
        let used = testing::processes::counter(&status, "memory_bytes");
        println!("after {last} messages, guest 0 has used {used} of {needed} bytes");
    }
    for log in servers.map(stop) {
        assert_eq!(log.matches("is listening on the payload network").count(), 1, "{log}");
        assert!(!log.contains("the retention"), "{log}");
    }
}
