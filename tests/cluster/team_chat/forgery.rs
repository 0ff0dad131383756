//! Who may read and write: invitations, removals, and a member who writes entries by hand.

use std::time::Duration;

use coordination_client::admin::{RightChange, SpaceChange};
use coordination_client::{Batch, Coordination, Put, Range, Space, key, pattern, secret};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testing::processes::Cluster;
use testing::processes::clients::runtime;

use super::{Person, assert_refused, builder, chat, export, holds, said, script};

/// Uses a space through the library.
pub(super) fn by_hand(
    cluster: &Cluster,
    (client, space): (u32, &str),
    work: impl AsyncFnOnce(&Space) -> anyhow::Result<()>,
) {
    runtime().block_on(async {
        let connection = Coordination::connect(&cluster.folder.dir, Some(client)).unwrap();
        work(&connection.space_unchecked(space)).await.unwrap();
        connection.close().await;
    });
}

pub(super) fn resize(cluster: &Cluster, space: &str, bytes: u64) {
    by_hand(cluster, (0, space), async |space| {
        let mut change = SpaceChange::default();
        change.bytes = Some(bytes);
        space.change(change).await?;
        Ok(())
    });
}

#[test]
fn only_client_0_decides_who_reads_and_under_which_name() {
    let cluster = builder().start();
    assert_refused(script(&cluster, 1, ""), "difato chat init");
    chat(&cluster, "init rui=1 eve=2").run().done();
    assert_refused(script(&cluster, 3, ""), "difato chat invite NAME=3");
    for (args, words) in [
        ("invite \u{435}ve=3", "looks like eve"),
        ("invite tom=1", "is called rui"),
        ("invite tom=99", "client 99"),
        ("invite tom=3 --client 2", "only client 0"),
        ("remove tom", "nobody is called"),
        ("export nothing", "no topic"),
    ] {
        assert_refused(chat(&cluster, args).run(), words);
    }
    assert_refused(script(&cluster, 1, &format!("{}\none\n", "x".repeat(65_001))), "too long");
    script(&cluster, 2, "mine\n").done();
    forge_directory(&cluster);
    forge_log(&cluster);

    let mut log = vec!["rui: one"];
    log.extend(["eve: mine"; 32]);
    log.push("rui: two");
    assert_eq!(said(&script(&cluster, 1, "two\n/logs 2\n").done(), "log"), log[32..]);
    let blocked = script(&cluster, 1, "/topic blocked\nstill works\n/online\n").done();
    assert!(blocked.contains("still works") && blocked.contains(r#"["rui"]"#), "{blocked}");

    let (rui, eve) = (Person::join(&cluster, 1, "general"), Person::join(&cluster, 2, "general"));
    chat(&cluster, "remove EVE").run().done();
    assert_refused(eve.0.wait(), "was removed");
    assert_refused(chat(&cluster, "export general --client 2").run(), "was removed");
    rui.types("three");
    rui.sees("three");
    log.push("rui: three");
    by_hand(&cluster, (0, "chat-log"), async |log| {
        let all = log.list(Range::Under(key!["log", "general"])).await?.entries;
        let last = all.iter().max_by_key(|entry| entry.created).unwrap();
        assert_eq!(last.value[1..5], 2u32.to_le_bytes(), "the version of the key");
        let directory = log.coordination().space_unchecked("chat");
        assert_eq!(directory.count(key!["key", 2, 2]).await?, 0);
        Ok(())
    });
    chat(&cluster, "invite tom=3").run().done();
    assert_eq!(export(&cluster, "general --client 3"), log);
    catches_up_without_the_history(&cluster, &rui);
}

#[test]
fn a_sender_that_has_missed_a_removal_gives_the_guests_nothing() {
    let cluster = builder().start();
    chat(&cluster, "init rui=1 eve=2").run().done();
    let rui = Person::join(&cluster, 1, "general");
    // This is how a removal looks to a client whose directory is behind.
    by_hand(&cluster, (0, "chat-log"), async |log| {
        let old = log.list(Range::Under(key!["gate"])).await?.entries[0].lease.unwrap();
        log.put(key!["gate"], "").numbered().await?;
        log.end_lease(old).await?;
        Ok(())
    });
    rui.types("not for eve");
    rui.sees("client 0 is changing the chat");
    // The registers have every request, and one with a message has the key of its receipt.
    let was_handed_over = || holds(&cluster.folder.dir.join("registers"), "sent");
    assert!(!was_handed_over());
    chat(&cluster, "remove eve").run().done();
    assert_eq!(rui.log(1), ["rui: not for eve"]);
    assert!(was_handed_over());
}

#[test]
fn a_stolen_key_cannot_flush_the_log() {
    const LOG_BYTES: usize = 256 << 10;
    const JUNK_BYTES: usize = 2 << 10;
    let cluster = builder().start();
    chat(&cluster, "init rui=1 ana=2").run().done();
    resize(&cluster, "chat-log", LOG_BYTES as u64);
    script(&cluster, 1, "evidence\n").done();
    script(&cluster, 2, "before the theft\n").done();
    by_hand(&cluster, (2, "chat-log"), async |log| {
        let junk = Put::new(key!["log", "general", 0], vec![1u8; JUNK_BYTES]);
        let then = vec![Put { numbered: true, ..junk }.into(); 8];
        let batch = Batch { then, ..Batch::default() };
        let mut refused = 0;
        for _ in 0..2 * LOG_BYTES / (8 * JUNK_BYTES) {
            refused += usize::from(log.batch(batch.clone()).await.is_err());
        }
        assert!(refused > 0);
        Ok(())
    });
    script(&cluster, 1, "afterwards\n").done();
    let after = chat(&cluster, "export general").run();
    assert!(after.code == Some(0) && after.stderr.is_empty(), "{after}");
    let all = ["rui: evidence", "ana: before the theft", "rui: afterwards"];
    assert_eq!(said(&after.stdout, "message"), all);
}

fn forge_directory(cluster: &Cluster) {
    by_hand(cluster, (2, "chat"), async |space| {
        let name = r#"{"name":"boss","removed":false}"#;
        assert!(space.put(key!["name", 2], name).await.is_err());
        // Client 0 must delete this entry before it can invite client 3.
        space.put(key!["name", 3], name).readers(&[0, 1, 2]).await?;
        space.put(key!["name", 4], name).await?;
        for version in [2, 9] {
            space.put(key!["key", version, 1], secret([0u8; 32])).readers(&[1]).await?;
        }
        space.put(key!["key", 3, 3], "").readers(&[2]).await?;
        let closed = r#"{"cluster":0,"part":1,"closed":true}"#;
        space.put(key!["topic", "general", 1], closed).await?;
        space.put(key!["topic", "blocked"], closed).await?;
        assert!(space.delete(key!["topic", "blocked"]).await.is_err());
        space.put(key!["online", "blocked", 1], "").await?;
        Ok(())
    });
}

/// Of these entries, only 31 repetitions of her own message count, and in the order of writing.
fn forge_log(cluster: &Cluster) {
    by_hand(cluster, (2, "chat-log"), async |log| {
        let entries = log.list(pattern!["log", "general", 0, any]).await?.entries;
        let (others, own, at) = (&entries[0].value, &entries[1].value, key!["log", "general", 0]);
        assert!(log.delete(entries[1].key.clone()).await.is_err());
        log.put(at.clone(), others).numbered().await?;
        log.put(key!["log", "general", 0, 5, 5, 1], others).await?;
        log.put(at.clone(), "rubbish").numbered().await?;
        log.put(at.clone(), "\x01 an invented version of the key").numbered().await?;
        log.put(at.clone(), own).numbered().readers(&[1, 3]).await?;
        let lease = log.grant_lease(None, Duration::from_secs(600)).await?;
        log.put(at.clone(), own).numbered().lease(lease.number).await?;
        log.put(key!["gate"], "").numbered().await?;
        for number in (1000..1030i64).chain([-1]) {
            log.put(at.with(number), own).await?;
        }
        Ok(())
    });
}

/// Ends all leases and drops the history, as a restore does.
fn catches_up_without_the_history(cluster: &Cluster, reader: &Person) {
    let (pid, before) = (Pid::from_raw(reader.0.pid()), reader.log(0).len());
    kill(pid, Signal::SIGSTOP).unwrap();
    by_hand(cluster, (0, "chat-log"), async |log| {
        let options = log.info().await?.options;
        let mut change = SpaceChange::default();
        change.take = RightChange::Set(options.add);
        log.change(change.clone()).await?;
        for lease in log.leases().await? {
            // It may have run out meanwhile.
            let _ = log.end_lease(lease.number).await;
        }
        log.delete(Range::Under(key!["gate"])).await?;
        change.take = RightChange::Set(options.take);
        log.change(change).await?;
        Ok(())
    });
    script(cluster, 3, &String::from_iter((0..40).map(|n| format!("{n}\n")))).done();
    by_hand(cluster, (0, "chat-log"), async |log| {
        Ok(log.forget(log.info().await?.revision).await?)
    });
    kill(pid, Signal::SIGCONT).unwrap();
    let missed = Vec::from_iter((0..40).map(|n| format!("tom: {n}")));
    assert_eq!(reader.log(before + 40)[before..], missed[..]);
}
