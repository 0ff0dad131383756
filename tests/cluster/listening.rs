//! Tests where `difato listen` starts, and what it reports while the servers are unavailable.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::process::Command;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testing::processes::command::Running;
use testing::processes::{Builder, Cluster, Role, path, until};

use crate::{DIFATO, difato};

fn listen(cluster: &Cluster, more: &[&str]) -> Running {
    let args = ["listen", "--dir", path(&cluster.folder.dir), "--client", "2"];
    difato(args).args(more.iter().copied()).spawn()
}

/// Sends numbers, a line each.
fn send(cluster: &Cluster, lines: std::ops::RangeInclusive<u64>) {
    let args = ["send", "--dir", path(&cluster.folder.dir), "--client", "0", "--lines"];
    let input: String = lines.map(|line| format!("{line}\n")).collect();
    difato(args).stdin(input.as_bytes()).run().done();
}

#[test]
fn listeners_begin_with_the_oldest_message_or_now_or_say_what_has_expired() {
    let cluster = Builder::new(DIFATO).set("retain_messages", 100).start();
    send(&cluster, 1..=300);
    cluster.ids().for_each(|id| cluster.await_delivered(id, 300));
    let plain = listen(&cluster, &["--count", "2"]).wait();
    assert_eq!((plain.code, plain.stdout.as_str()), (Some(0), "201 0 201\n202 0 202\n"), "{plain}");
    let words = "difato: message 1 has expired; the oldest available is 201\n";
    assert_eq!(plain.stderr, words);
    for oldest in ["oldest", "OLDEST"] {
        let said = listen(&cluster, &["--from", oldest, "--count", "1"]).wait();
        assert_eq!((said.stdout.as_str(), said.stderr.as_str()), ("201 0 201\n", ""), "{said}");
    }
    let expired = listen(&cluster, &["--from", "3"]).wait();
    let words = "difato: message 3 has expired; the oldest available is 201\n";
    assert_eq!((expired.code, expired.stderr.as_str()), (Some(2), words), "{expired}");

    let now = listen(&cluster, &["--from", "Now", "--count", "1"]);
    until("it says that it listens", || now.stderr().contains("the next message is 301"));
    send(&cluster, 301..=301);
    assert_eq!(now.wait().done(), "301 0 301\n");
}

#[test]
fn a_listener_whose_reader_does_not_read_ends_at_ctrl_c() {
    let cluster = Builder::new(DIFATO).start();
    let line = "x".repeat(1000);
    let args = ["send", "--dir", path(&cluster.folder.dir), "--client", "0", "--lines"];
    difato(args).stdin(format!("{line}\n").repeat(200).as_bytes()).run().done();
    let (_unread, pipe) = io::pipe().unwrap();
    let mut listener = Command::new(DIFATO)
        .args(["listen", "--dir", path(&cluster.folder.dir), "--client", "2"])
        .stdout(pipe.try_clone().unwrap())
        .spawn()
        .unwrap();
    until("the pipe is full", || {
        poll(&mut [PollFd::new(pipe.as_fd(), PollFlags::POLLOUT)], PollTimeout::ZERO) == Ok(0)
    });
    kill(Pid::from_raw(listener.id() as i32), Signal::SIGINT).unwrap();
    assert_eq!(listener.wait().unwrap().code(), Some(0));
}

#[test]
fn a_listener_starts_while_messages_come_at_full_rate() {
    let cluster = Builder::new(DIFATO).set("retain_messages", 3000).start();
    let args = ["send", "--dir", path(&cluster.folder.dir), "--client", "0", "--lines"];
    let (mut sender, mut lines) = difato(args).spawn_fed();
    let feeder = std::thread::spawn(move || {
        let mut count = 0u32;
        while writeln!(lines, "line {count}").is_ok() {
            count += 1;
        }
    });
    cluster.await_delivered(0, 6000);
    for from in [&[][..], &["--from", "oldest"], &["--from", "now"]] {
        let heard = listen(&cluster, &[from, &["--count", "500"]].concat()).wait().done();
        let numbers = heard.lines().map(|line| line.split(' ').next().unwrap().parse().unwrap());
        let numbers: Vec<u64> = numbers.collect();
        assert!(numbers.windows(2).all(|two| two[0] + 1 == two[1]), "a gap: {numbers:?}");
        assert_eq!(numbers.len(), 500);
        assert!(!sender.has_ended(), "messages no longer come");
    }
    sender.kill();
    feeder.join().unwrap();
}

#[test]
fn a_listener_says_when_servers_answer_and_order_nothing() {
    let mut cluster = Builder::new(DIFATO).start();
    let listener = listen(&cluster, &["--from", "1", "--count", "2"]);
    send(&cluster, 1..=1);
    until("it is connected", || !listener.stdout().is_empty());
    cluster.ids().for_each(|id| cluster.kill(Role::Host, id));
    until("it says so", || listener.stderr().contains("this cluster cannot order requests: "));
    assert!(listener.stderr().contains("the host agents of servers 0, 1, 2 are not running"));
    cluster.ids().for_each(|id| cluster.start(Role::Host, id));
    until("it says so", || listener.stderr().contains("this cluster orders requests again"));
    send(&cluster, 2..=2);
    assert_eq!(listener.wait().done(), "1 0 1\n2 0 2\n");
}

#[test]
fn a_listener_says_when_servers_do_not_answer_and_when_they_are_back() {
    let mut cluster = Builder::new(DIFATO).start();
    cluster.kill_all();
    let listener = listen(&cluster, &["--count", "1"]);
    until("it says so", || listener.stderr().contains("; retrying"));
    let said = listener.stderr();
    assert_eq!(said.lines().count(), 1, "{said}");
    assert!(said.contains("connected to 0 of 3 servers, and 2 are needed: server 0"), "{said}");
    let all = "server 0, server 1 and server 2 unreachable (Connection refused)";
    assert!(said.contains(all), "{said}");
    for role in [Role::Host, Role::Guest] {
        cluster.ids().for_each(|id| cluster.start(role, id));
    }
    until("it says so", || listener.stderr().contains("that is enough again"));
    send(&cluster, 1..=1);
    assert_eq!(listener.wait().done(), "1 0 1\n");
}
