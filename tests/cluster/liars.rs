//! Tests a guest that lies to clients, and a client that ignores all limits. Honest clients must
//! keep getting correct answers.

use std::path::Path;
use std::process::Command;

use protocol::messages::ToClient;

use crate::attacker::RawClient;
use crate::{DIFATO, faulty_guest};
use testing::processes::clients::{Caller, Traffic, one_order};
use testing::processes::command::CommandOutput;
use testing::processes::resident::Memory;
use testing::processes::{Builder, Program, Role, path, until};

const FAULTS: [&str; 7] =
    ["wrong-batches", "slow:50", "starve:0", "silent", "liar", "flood", "nag"];

/// Guest 0 has this fault, and the others none.
fn guest<const FAULT: usize>(dir: &Path, id: u16) -> Command {
    run_guest(&if id == 0 { faulty_guest() } else { DIFATO.into() }, FAULTS[FAULT], dir, id)
}

pub(crate) fn run_guest(program: &Path, fault: &str, dir: &Path, id: u16) -> Command {
    let mut command = Command::new(program);
    command
        .args(["guest-replica", "--dir", path(dir), "--id", &id.to_string()])
        .args(["--supervised-by", &std::process::id().to_string()])
        .env("DIFATO_FAULT", fault);
    command
}

#[test]
fn whatever_a_guest_does_on_purpose_honest_clients_are_answered_right() {
    let guests: [Program; FAULTS.len()] =
        [guest::<0>, guest::<1>, guest::<2>, guest::<3>, guest::<4>, guest::<5>, guest::<6>];
    for (fault, guest) in FAULTS.into_iter().zip(guests) {
        println!("{fault}");
        let mut cluster = Builder::new(DIFATO).guest(guest).start();
        let caller = Caller::new(&cluster.folder, 0);
        assert_eq!(caller.invoke_all("honest", 12), (1..=12).collect::<Vec<_>>());
        // Listeners get correct messages too, and `send` names the faulty server.
        assert_eq!(one_order(&cluster.folder, 12).len(), 12);
        let many: Vec<String> = (0..50).map(|i| i.to_string()).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        let said = cluster.folder.command("send", &[&["--client", "1"], &many[..]].concat());
        assert_eq!(said.lines().last(), Some(&"62"), "{said}");
        assert!(!said.stderr.contains("from server 1") && !said.stderr.contains("from server 2"));
        let named = |said: CommandOutput| said.stderr.contains("ignored from server 0: ");
        match fault {
            "liar" => {
                // The correct answers may all arrive before the faulty one.
                let send = || cluster.folder.command("send", &["--client", "1", "again"]);
                until("`send` names the liar", || named(send()));
                let few = ["--client", "2", "--requests", "100", "--payloads", "0/0"];
                assert!(named(cluster.folder.command("bench", &few)));
            }
            // The command may finish before the frames count as a flood.
            "flood" => {}
            _ => assert!(!named(said)),
        }
        cluster.assert_all_run();
    }
}

/// Every guest makes one of its batches in ten wrong. Each request is a batch of its own.
#[test]
fn a_wrong_batch_ends_its_term_and_no_request_is_lost() {
    const REQUESTS: u64 = 50;
    // No stall of the machine may end a term.
    let patient = ["change_ms", "change_cap_ms", "host_down_ms"].into_iter();
    let cluster = patient
        .fold(Builder::new(DIFATO), |builder, setting| builder.set(setting, 60_000))
        .guest(|dir, id| run_guest(&faulty_guest(), "wrong-batches", dir, id))
        .start();
    let caller = Caller::new(&cluster.folder, 0);
    for number in 1..=REQUESTS {
        assert_eq!(caller.invoke_all("alone", 1), [number]);
    }
    let wrong = cluster.total("wrong_proposals");
    assert!(cluster.counter(0, "wrong_proposals") > 0 && wrong >= REQUESTS / 10 - 3, "{wrong}");
    for id in cluster.ids() {
        until("each wrong batch has ended a term", || cluster.status(id).term.0 >= wrong);
        assert_eq!(cluster.status(id).term.0, wrong);
    }
}

/// Long before anything is overdue.
#[test]
fn a_sequencer_that_is_slow_on_purpose_is_replaced() {
    // With and without a rate limit.
    for rate in [0, 500] {
        let builder = Builder::new(DIFATO).set("client_rate", rate).set("change_ms", 5_000);
        let mut cluster = builder.guest(guest::<1>).start();
        let mut traffic = Traffic::start(&cluster, 0, 4);
        until("the others leave its term as slow", || cluster.total("changes_as_slow") > 1);
        until("another is the sequencer", || cluster.term() > 0);
        traffic.await_more(200);
        let answers = traffic.finish();
        answers.assert_delivered_in(&one_order(&cluster.folder, answers.last()));
        cluster.assert_all_run();
    }
}

#[test]
fn a_guest_that_does_not_know_its_fault_says_so() {
    let folder = Builder::new(DIFATO).init();
    let mut command = Command::new(faulty_guest());
    command.args(["guest-replica", "--dir", path(&folder.dir), "--id", "0"]);
    let said = command.env("DIFATO_FAULT", "honest").output().unwrap();
    let stderr = String::from_utf8_lossy(&said.stderr);
    assert_eq!(said.status.code(), Some(2), "{stderr}");
    assert!(stderr.contains("DIFATO_FAULT is `honest`; it can be wrong-batches,"), "{stderr}");
}

/// The client sends thousands of valid requests ahead to all servers, and its first request last.
#[test]
fn a_client_that_knows_no_limits_harms_nobody_else() {
    // 40 MB, of which each server holds a tenth.
    const AHEAD: u64 = 5000;
    const BYTES: usize = 8000;
    let mut cluster = Builder::new(DIFATO).start();
    let mut traffic = Traffic::start(&cluster, 0, 16);
    traffic.await_more(200);
    let term = cluster.term();
    let flooder = RawClient::new(&cluster, 1);
    let mut connections: Vec<_> = cluster.ids().map(|id| flooder.dial(&cluster, id)).collect();
    let private = |id| Memory::of(cluster.pid(Role::Guest, id), &cluster.folder.dir).private;
    let before: Vec<u64> = cluster.ids().map(private).collect();
    let payload = "x".repeat(BYTES);
    for count in (1..=AHEAD).rev() {
        let order = flooder.order(&cluster, count, &payload);
        connections.iter_mut().for_each(|connection| connection.order(&order));
    }
    // Servers throttle useless frames, and the client's first request came last.
    connections[0].await_message("the client that floods is served too", |message| {
        matches!(message, ToClient::Reply(reply) if reply.count == 1).then_some(())
    });
    traffic.await_more(200);
    for (id, before) in cluster.ids().zip(before) {
        let now = private(id);
        println!("guest {id} grew from {before} to {now} KiB");
        assert!(now < before + (24 << 10), "guest {id} grew from {before} to {now} KiB");
    }
    // The requests that servers kept are delivered in the client's order.
    let answers = traffic.finish();
    let order = one_order(&cluster.folder, answers.last());
    answers.assert_delivered_in(&order);
    let of_flooder = order.iter().filter(|message| message.client.0 == 1);
    let counts: Vec<u64> = of_flooder.map(|message| message.count).collect();
    assert!(!counts.is_empty() && counts.iter().copied().eq(1..=counts.len() as u64), "{counts:?}");
    assert_eq!(cluster.term(), term, "a client that floods changed the sequencer");
    cluster.assert_all_run();
}
