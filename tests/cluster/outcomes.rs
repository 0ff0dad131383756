//! Tests unanswered requests. The command and the library report them, and can resend them without
//! duplicates.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

use client::{Client, ClientConfig, ClientError, Outcome};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testing::processes::clients::{heard, runtime};
use testing::processes::command::CommandOutput;
use testing::processes::{Builder, Cluster, Role, path, until};

use crate::{DIFATO, difato};

/// A cluster of which one guest alone is left, so that nothing is ordered.
fn without_quorum() -> Cluster {
    let mut cluster = Builder::new(DIFATO).start();
    [1, 2].into_iter().for_each(|id| cluster.kill(Role::Guest, id));
    cluster
}

fn restore_quorum(cluster: &mut Cluster) {
    [1, 2].into_iter().for_each(|id| cluster.restart(Role::Guest, id));
}

/// Runs `send` and interrupts it once the remaining server has all messages.
fn send_unanswered(cluster: &Cluster, messages: &[&str]) -> CommandOutput {
    let args = ["send", "--dir", path(&cluster.folder.dir), "--client", "0"];
    let sending = difato(args).args(messages.iter().copied()).spawn();
    until("the messages are there", || {
        cluster.counter(0, "orders_received") >= messages.len() as u64
    });
    kill(Pid::from_raw(sending.pid()), Signal::SIGINT).unwrap();
    let said = sending.wait();
    assert_eq!((said.code, said.stdout.as_str()), (Some(1), ""), "{said}");
    assert!(said.stderr.contains("messages 1 to 3 may have been ordered"), "{said}");
    said
}

/// The flags that a command names to send the rest.
fn resume_flags(said: &CommandOutput) -> Vec<&str> {
    let advice = said.stderr.lines().find_map(|line| line.split_once("the same command "));
    let advice = advice.and_then(|(_, rest)| rest.split_once("with "));
    let (_, flags) = advice.unwrap_or_else(|| panic!("no advice: {said}"));
    flags.trim_end_matches(", and without --resume").split(' ').collect()
}

/// All payloads in their order, `last` of them.
fn payloads(cluster: &Cluster, last: u64) -> Vec<String> {
    let heard = heard(&cluster.folder, 2, last);
    heard.into_iter().map(|message| String::from_utf8(message.payload).unwrap()).collect()
}

#[test]
fn what_send_had_no_answer_to_is_sent_again_and_ordered_once() {
    let mut cluster = without_quorum();
    let messages = ["one", "two", "three"];
    let said = send_unanswered(&cluster, &messages);
    restore_quorum(&mut cluster);
    let again = [&["--client", "0"], &messages[..], &resume_flags(&said)].concat();
    // Resuming can be repeated until another request of this client is ordered.
    for _ in 0..2 {
        assert_eq!(cluster.folder.command("send", &again).done(), "1\n2\n3\n");
    }
    assert_eq!(cluster.folder.command("send", &["--client", "1", "last"]).done(), "4\n");
    assert_eq!(payloads(&cluster, 4), ["one", "two", "three", "last"]);
}

#[test]
fn after_a_later_session_nobody_knows_and_the_command_says_so() {
    let mut cluster = without_quorum();
    let messages = ["one", "two", "three"];
    let said = send_unanswered(&cluster, &messages);
    restore_quorum(&mut cluster);
    let later = cluster.folder.command("send", &["--client", "0", "later"]).done();
    let later: u64 = later.trim().parse().unwrap();
    let more = [&["--client", "0"], &messages[..], &["four"], &resume_flags(&said)].concat();
    let said = cluster.folder.command("send", &more);
    assert_eq!((said.code, said.stdout.as_str()), (Some(1), ""), "{said}");
    for words in
        ["whether messages 1 to 3 were ordered stays unknown", "find your last", "later session"]
    {
        assert!(said.stderr.contains(words), "{words}: {said}");
    }
    // No number is right without a look at the log, so the advice names none.
    assert!(!said.stderr.contains("--skip 3"), "{said}");
    let skip = (later - 1).to_string();
    let rest = [&["--client", "0", "--skip", &skip], &messages[..], &["four"]].concat();
    cluster.folder.command("send", &rest).done();
    let mut payloads = payloads(&cluster, 5);
    payloads.retain(|payload| payload != "later");
    assert_eq!(payloads, ["one", "two", "three", "four"]);
}

#[test]
fn sends_with_one_key_run_side_by_side_and_one_in_a_lane_is_resumed() {
    let mut cluster = Builder::new(DIFATO).start();
    let send = |flags: &[&str]| {
        let args = ["send", "--dir", path(&cluster.folder.dir), "--client", "0", "--lines"];
        difato(args).args(flags.iter().copied()).spawn_fed()
    };
    let mut all = Vec::new();
    for flags in [&[][..], &[], &["--share"]] {
        let (sending, mut input) = send(flags);
        writeln!(input, "first").unwrap();
        until("it is answered", || sending.stdout().contains('\n'));
        all.push((sending, input));
    }
    let (last, mut input) = all.pop().unwrap();
    for (sending, mut input) in all {
        writeln!(input, "second").unwrap();
        drop(input);
        assert_eq!(sending.wait().done().lines().count(), 2);
    }
    [1, 2].into_iter().for_each(|id| cluster.kill(Role::Guest, id));
    let before = cluster.counter(0, "orders_taken");
    writeln!(input, "unanswered").unwrap();
    until("the message is there", || cluster.counter(0, "orders_taken") > before);
    let said = last.stop(Signal::SIGINT);
    restore_quorum(&mut cluster);
    cluster.folder.command("send", &["--client", "0", "later"]).done();
    let again = [&["--client", "0", "first", "unanswered"], &resume_flags(&said)[..]].concat();
    cluster.folder.command("send", &again).done();
    assert_eq!(cluster.folder.command("send", &["--client", "1", "last"]).done(), "8\n");
}

#[test]
fn the_library_tells_an_unknown_outcome_and_another_client_goes_on() {
    let mut cluster = without_quorum();
    let config = || ClientConfig::load(&cluster.folder.dir, 0).unwrap();
    let runtime = runtime();
    let (first, config) = runtime.block_on(async {
        let mut hasty = config();
        hasty.deadline = Duration::from_secs(1);
        let client = Client::connect(hasty);
        let pending = client.submit(b"one".to_vec()).await.unwrap();
        let second = client.submit(b"two".to_vec()).await.unwrap();
        let error = pending.await.unwrap_err();
        assert!(error.to_string().contains("may have been ordered"), "{error}");
        let Outcome::Unknown { id: Some(first) } = error.outcome() else { panic!("{error:?}") };
        assert!(matches!(second.await.unwrap_err().outcome(), Outcome::Unknown { id: Some(_) }));
        assert_eq!(client.unanswered().await.unwrap()[0], first);
        client.close().await;
        (first, config())
    });
    restore_quorum(&mut cluster);
    runtime.block_on(async {
        let client = Client::connect(config.clone().resume(first).unwrap());
        for (payload, order) in [("one", 1), ("two", 2), ("three", 3)] {
            let delivered = client.broadcast(payload.into()).await.unwrap();
            assert_eq!((delivered.order.0, delivered.id.session), (order, first.session));
        }
        client.close().await;
        let later = Client::connect(config.clone());
        assert_eq!(later.broadcast(b"later".to_vec()).await.unwrap().order.0, 4);
        let late = Client::connect(config.resume(first).unwrap());
        let error = late.invoke(b"one".to_vec()).await.unwrap_err();
        assert!(error.to_string().contains("stays unknown"), "{error}");
        let ClientError::Deadline(why) = error else { panic!("{error}") };
        assert!(why.later_session.is_some() && why.outcome == Outcome::Unknown { id: Some(first) });
    });
    assert_eq!(payloads(&cluster, 4), ["one", "two", "three", "later"]);
}

#[test]
fn everything_is_sent_though_nobody_reads_the_numbers() {
    const LINES: u64 = 3000;
    let cluster = Builder::new(DIFATO).start();
    let mut sending = Command::new(DIFATO)
        .args(["send", "--dir", path(&cluster.folder.dir), "--client", "0", "--lines"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = sending.stdin.take().unwrap();
    let mut numbers = BufReader::new(sending.stdout.take().unwrap());
    writeln!(input, "1").unwrap();
    let mut first = String::new();
    numbers.read_line(&mut first).unwrap();
    assert_eq!(first, "1\n");
    drop(numbers);
    // The command exits early if it has the bug that this test looks for.
    let fed = (2..=LINES).try_for_each(|line| writeln!(input, "{line}"));
    drop(input);
    until("it ends", || sending.try_wait().unwrap().is_some());
    assert!(sending.wait().unwrap().success());
    fed.unwrap();
    let next = cluster.folder.command("send", &["--client", "1", "next"]).done();
    assert_eq!(next, format!("{}\n", LINES + 1));
}
