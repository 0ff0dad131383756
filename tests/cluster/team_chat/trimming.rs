//! A full log, and how client 0 makes room in it.

use coordination_client::admin::{RightChange, SpaceChange, Who};
use coordination_client::{Range, key};
use testing::processes::{Cluster, path};

use super::forgery::by_hand;
use super::{Person, assert_refused, builder, chat, export, script};
use crate::up::{interrupt, up};

/// The number of messages and of receipts in a space.
fn stored(cluster: &Cluster, space: &str) -> (u64, u64) {
    let mut counts = (0, 0);
    by_hand(cluster, (0, space), async |space| {
        let messages = space.count(Range::Under(key!["log"])).await?;
        counts = (messages, space.count(Range::Under(key!["sent"])).await?);
        Ok(())
    });
    counts
}

#[test]
fn an_older_chat_gets_the_rule_and_a_full_one_goes_on_after_a_trim() {
    let cluster = builder().start();
    chat(&cluster, "init rui=1 ana=2 eve=3").run().done();
    script(&cluster, 2, "one\n").done();
    script(&cluster, 1, "two\n").done();
    script(&cluster, 2, "three\n").done();
    chat(&cluster, "--client 2 --topic other").stdin(b"elsewhere\n").run().done();
    // These are the options of release 0.7.0, with a size that leaves no byte free.
    by_hand(&cluster, (0, "chat-log"), async |log| {
        let used = log.info().await?.used_bytes;
        let mut change = SpaceChange::default();
        (change.bytes, change.per_client) = (Some(used), Some(Some(used)));
        (change.take, change.drop_oldest) = (RightChange::Set(Who::NOBODY), Some(true));
        log.change(change).await?;
        Ok(())
    });
    let warning = || chat(&cluster, "export general").run().stderr;
    assert!(warning().contains("difato chat init"));
    chat(&cluster, "init").run().done();
    assert_eq!(warning(), "");

    let rui = Person::join(&cluster, 1, "general");
    rui.types("four");
    rui.sees("the chat is full");
    chat(&cluster, "remove eve").run().done();
    assert_eq!(export(&cluster, "general"), ["ana: one", "rui: two", "ana: three"]);

    assert_refused(chat(&cluster, "trim general --keep 1 --client 2").run(), "only client 0");
    assert_refused(chat(&cluster, "trim general").run(), "--keep");
    assert_refused(chat(&cluster, "trim nothing --keep 1").run(), "no topic");
    assert!(chat(&cluster, "trim general --keep 1").run().done().contains(r#""deleted":2"#));
    assert_eq!(rui.log(2), ["ana: three", "rui: four"]);
    assert_eq!(export(&cluster, "general"), ["ana: three", "rui: four"]);
    assert_eq!(export(&cluster, "other"), ["ana: elsewhere"]);
    assert_eq!(stored(&cluster, "chat-log"), (3, 3));
}

#[test]
fn a_trim_also_deletes_the_copies_that_moves_have_made() {
    // Both run under the first one's permit. To wait for another while holding it could deadlock.
    let (first, second) = (builder().start(), builder().init());
    let servers = up(&second);
    chat(&first, "init rui=1").run().done();
    script(&first, 1, "one\n").done();
    script(&first, 1, "two\n").done();
    chat(&first, "cluster add --name second").args([path(&second.dir)]).run().done();
    chat(&first, "move general second").run().done();
    script(&first, 1, "three\n").done();

    assert!(chat(&first, "trim general --keep 9").run().done().contains(r#""deleted":0"#));
    assert!(chat(&first, "trim general --keep 2").run().done().contains(r#""deleted":1"#));
    assert_eq!(export(&first, "general"), ["rui: two", "rui: three"]);
    assert_eq!(stored(&first, "chat-log"), (1, 1));
    assert!(chat(&first, "trim general --keep 0").run().done().contains(r#""deleted":2"#));
    assert!(export(&first, "general").is_empty());
    assert_eq!(stored(&first, "chat-log"), (0, 0));
    interrupt(servers);
}
