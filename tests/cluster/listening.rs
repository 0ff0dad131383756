//! Tests where `difato listen` starts and stops, and what it reports while the servers are
//! unavailable.

use std::fs;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::process::Command;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testing::processes::command::Running;
use testing::processes::permit::Permit;
use testing::processes::{Builder, Cluster, Role, path, until, until_ok};

use crate::backup::{back_up, restore};
use crate::pipelines::{assert_fails, shell};
use crate::up::{interrupt, up};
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

#[test]
fn a_listener_starts_and_stops_by_number_and_by_time() {
    let cluster = Builder::new(DIFATO).set("retain_messages", 100).start();
    let heard = |flags: &str| shell(&cluster.folder, &format!("difato listen --raw {flags}")).run();
    let lines = |first: u64, last| (first..=last).map(|n| format!("{n}\n")).collect::<String>();
    assert_eq!(heard("--until now").done(), "");
    // Messages of one batch share their time, so these ranges are sent one after the other.
    [1..=210, 211..=240, 241..=300].into_iter().for_each(|range| send(&cluster, range));
    cluster.ids().for_each(|id| cluster.await_delivered(id, 300));
    let time = |order: u64| {
        let line = listen(&cluster, &["--from", &order.to_string(), "--count", "1", "--json"]);
        let line: serde_json::Value = serde_json::from_str(&line.wait().done()).unwrap();
        let micros = line["time_us"].as_u64().unwrap();
        format!("@{}.{:06}", micros / 1_000_000, micros % 1_000_000)
    };
    for (flags, first, last, notice) in [
        ("--last 3 --until now".to_owned(), 298, 300, ""),
        ("--last 0 --until now".into(), 301, 300, ""),
        ("--last 150 --until now".into(), 201, 300, "message 151 has expired"),
        (format!("--since {} --until {}", time(211), time(240)), 211, 240, ""),
        (format!("--since {} --until now", time(241)), 241, 300, ""),
        ("--since 1day --until now".into(), 201, 300, "may have expired"),
        ("--since 2999-01-01T00:00:00Z --until now".into(), 301, 300, ""),
        ("--from 299 --until @$(($(date +%s) + 2))".into(), 299, 300, ""),
        ("--from 301 --until now".into(), 301, 300, ""),
    ] {
        let said = heard(&flags);
        assert!(said.stderr.contains(notice), "{said}");
        assert_eq!(said.done(), lines(first, last), "{flags}");
    }
    assert_fails(&heard("--from 302 --until now"), 2, "ends at 300, before message 302");
    assert_fails(&heard("--since -1s --until 1h"), 2, "--since is later than --until");
}

#[test]
fn a_listener_says_that_a_restored_log_ends_before_its_number_and_waits() {
    let _permit = Permit::wait();
    let folder = &Builder::new(DIFATO).init();
    let running = up(folder);
    shell(folder, "seq 12 | difato send --lines").run().done();
    let (backup, _) = back_up(folder, "backup");
    shell(folder, "seq 13 102 | difato send --lines").run().done();
    interrupt(running);
    restore(folder, &[&backup]);
    let running = up(folder);
    let listener = shell(folder, "exec difato listen --from 103 --count 1").spawn();
    until("it says so", || listener.stderr().contains("at 12, before message 103; waiting"));
    shell(folder, "seq 13 103 | difato send --lines").run().done();
    assert!(listener.wait().done().ends_with(" 103\n"));
    interrupt(running);
}

/// Restarts host 2 with wrong addresses for the others. It is the one that dials, so it stays
/// alone, and its guest still takes connections. The others keep their open link.
fn cut_off_host_2(cluster: &mut Cluster) {
    let file = cluster.folder.paths().cluster_toml();
    let mut text = fs::read_to_string(&file).unwrap();
    for server in &cluster.folder.description().servers[..2] {
        let (right, ip) = (server.trusted, server.trusted.ip());
        text = text.replace(&format!("\"{right}\""), &format!("\"{ip}:1\""));
    }
    cluster.kill(Role::Host, 2);
    fs::write(&file, text).unwrap();
    cluster.start(Role::Host, 2);
}

/// The guest of server 2 answers with an old number, and that of server 1 answers late.
#[test]
fn now_is_not_the_end_of_a_server_that_is_cut_off() {
    let mut cluster = Builder::new(DIFATO).start();
    send(&cluster, 1..=1);
    cluster.await_delivered(2, 1);
    cut_off_host_2(&mut cluster);
    send(&cluster, 2..=5001);
    assert_eq!(cluster.status(2).delivered.0, 1);
    // On a loaded machine, the late answer can take more than the second that the listener waits.
    let listener = until_ok("a listener is certain of the end", || {
        cluster.pause(Role::Guest, 1);
        let before = cluster.counter(0, "brief_statuses");
        let listener = listen(&cluster, &["--from", "now", "--count", "1"]);
        until("it has asked again, or has begun", || {
            cluster.counter(0, "brief_statuses") >= before + 5
                || listener.stderr().contains("listening")
        });
        cluster.resume(Role::Guest, 1);
        until("it listens", || listener.stderr().contains("listening"));
        let said = listener.stderr();
        if said.contains("not all servers have confirmed") { Err(said) } else { Ok(listener) }
    });
    send(&cluster, 5002..=5002);
    assert_eq!(listener.wait().done(), "5002 0 5002\n");
    cluster.kill(Role::Guest, 2);
    let said = listen(&cluster, &["--last", "0", "--until", "now"]).wait();
    assert!(
        said.stderr.contains("not all servers have confirmed that the log ends at 500"),
        "{said}"
    );
}

#[test]
fn a_listener_with_a_time_out_gives_up_when_the_servers_hang_or_are_gone() {
    let mut cluster = Builder::new(DIFATO).start();
    send(&cluster, 1..=1);
    let listener = listen(&cluster, &["--timeout", "6s"]);
    until("it is connected", || !listener.stdout().is_empty());
    cluster.ids().for_each(|id| cluster.pause(Role::Guest, id));
    let said = listener.wait();
    assert!(said.code == Some(1) && said.stderr.contains("have been away for 6s"), "{said}");
    cluster.kill_all();
    let said = listen(&cluster, &["--timeout", "0.5", "--last", "1"]).wait();
    assert!(said.code == Some(1) && said.stderr.contains("connected to 0 of 3"), "{said}");
}
