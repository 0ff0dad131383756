//! Tests the replacement of virtual machines: on schedule under load, and after a conviction.

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::{Command, Stdio};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use guard::process::Process;
use testing::processes::background::Background;
use testing::processes::machines::{Machines, clean_image, intruder_image, run, try_run, until};

/// Under TCG a machine needs several seconds to become active. This period gives each twenty.
const PERIOD: &str = "60s";
/// Enough for startup, two rounds and one missed turn.
const LONGEST: Duration = Duration::from_secs(240);
/// The longest allowed wait for an answer: several timeouts, plus a margin for TCG on a busy
/// machine.
const PAUSE: Duration = Duration::from_secs(20);
/// Between two requests of the load, answered or not.
const EVERY: Duration = Duration::from_millis(20);

/// Requests of client 0, `load 0` and so on, without end: many may wait for an answer at a time.
struct Load {
    send: Process,
    sends: Background<u64>,
    answers: JoinHandle<Answers>,
}

/// The answers, in order of arrival.
struct Answers {
    orders: Vec<u64>,
    longest_pause: Duration,
}

impl Load {
    fn start(cluster: &Machines) -> Load {
        let mut send = in_client(cluster, &["send", "--client", "0", "--lines"]);
        let mut send = Process::spawn(send.stdin(Stdio::piped()).stdout(Stdio::piped())).unwrap();
        let mut to = send.take_stdin().unwrap();
        let from = send.take_stdout().unwrap();
        let sends = Background::start(move |stop| {
            let mut sent = 0;
            while !stop.is_requested() {
                writeln!(to, "load {sent}").unwrap();
                thread::sleep(EVERY);
                sent += 1;
            }
            sent
        });
        let answers = thread::spawn(move || {
            let mut orders = Vec::new();
            let mut longest_pause = Duration::ZERO;
            let mut last = None;
            for line in BufReader::new(from).lines() {
                orders.push(line.unwrap().trim().parse().unwrap());
                let now = Instant::now();
                let pause = now - last.replace(now).unwrap_or(now);
                longest_pause = longest_pause.max(pause);
            }
            Answers { orders, longest_pause }
        });
        Load { send, sends, answers }
    }

    fn is_running(&self) -> bool {
        !self.sends.has_ended() && !self.answers.is_finished()
    }

    /// Sends no more, and waits for all answers. None may be lost, and none given twice.
    fn finish(mut self) -> Answers {
        let sent = self.sends.finish();
        let answers = self.answers.join().unwrap();
        assert!(self.send.wait().unwrap().success(), "the client did not get all its answers");
        assert!(answers.orders.iter().copied().eq(1..=sent), "{sent}: {:?}", answers.orders);
        answers
    }
}

/// The command on the payload network, to be killed with the cluster.
fn in_client(cluster: &Machines, args: &[&str]) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", &format!("{}-client", cluster.name)]);
    command.arg(cluster.dir().join("bin/difato")).arg(args[0]);
    command.arg("--dir").arg(cluster.dir()).args(&args[1..]);
    command
}

/// How often a machine was replaced in its turn.
fn replaced(cluster: &Machines, server: u16) -> usize {
    let said = cluster.log(&format!("run-guest-{server}.log"));
    let count = |what: &str| said.matches(what).count();
    count("is replaced by a clean one: it is its turn").min(count("is active again"))
}

#[test]
#[ignore = "needs root, QEMU, vm/build-image and minutes: see tests/vm/main.rs"]
fn a_machine_of_an_idle_cluster_is_replaced() {
    let cluster = Machines::up(&["--rejuvenate", PERIOD]);
    until("one is replaced", || (0..3).find(|server| replaced(&cluster, *server) > 0));
}

#[test]
#[ignore = "needs root, QEMU, vm/build-image and minutes: see tests/vm/main.rs"]
fn every_machine_is_replaced_twice_under_load_and_no_request_is_lost() {
    let cluster = Machines::up(&["--rejuvenate", PERIOD]);
    let (started, load) = (Instant::now(), Load::start(&cluster));
    while (0..3).any(|server| replaced(&cluster, server) < 2) {
        assert!(load.is_running(), "the client has ended");
        assert!(started.elapsed() < LONGEST, "not all were replaced twice in {LONGEST:?}");
        thread::sleep(Duration::from_millis(100));
    }
    let took = started.elapsed().as_secs();
    let Answers { orders, longest_pause } = load.finish();
    let last = orders.len() as u64;
    println!(
        "{last} requests in {took} s in which six machines were replaced; the longest pause between \
         two answers was {} ms",
        longest_pause.as_millis()
    );
    assert!(longest_pause < PAUSE, "no answer for {longest_pause:?}");
    (0..3).for_each(|server| cluster.until_active(server, last));
    // All of them were delivered.
    let listen = in_client(&cluster, &["listen", "--client", "1", "--count", &last.to_string()]);
    let words: Vec<_> = listen.get_args().map(|word| word.to_str().unwrap()).collect();
    let heard = run(&[&["ip"], &words[..]].concat());
    let wanted = (1..=last).map(|order| format!("{order} 0 load {}", order - 1));
    assert!(heard.lines().eq(wanted), "{heard}");
}

/// The first machine of server 0 has an intruder in it (`tests/vm/intruder`), who is the sequencer.
#[test]
#[ignore = "needs root, QEMU, vm/build-image and tests/vm/build-intruder: see tests/vm/main.rs"]
fn a_sequencers_machine_that_proposes_what_it_must_not_is_replaced_at_once() {
    let cluster = Machines::up(&["--no-guests", "--rejuvenate", "30d"]);
    let folder = tempfile::tempdir().unwrap();
    fs::set_permissions(folder.path(), Permissions::from_mode(0o755)).unwrap();
    let initramfs = folder.path().join("initramfs");
    symlink(clean_image().join("vmlinuz"), folder.path().join("vmlinuz")).unwrap();
    symlink(intruder_image().join("initramfs-as-guest"), &initramfs).unwrap();
    cluster.script("start-guest", &["0", "--image", folder.path().to_str().unwrap()]);
    cluster.script("start-guest", &["1"]);
    cluster.script("start-guest", &["2"]);
    until("the intruder has booted", || {
        cluster.log("guest-0.log").contains("intruder: waits to be told").then_some(())
    });
    // From now on the image is clean.
    fs::remove_file(&initramfs).unwrap();
    symlink(clean_image().join("initramfs"), &initramfs).unwrap();
    // Read the logs, because a status query would trigger the intruder.
    until("the others are active", || {
        let at_work = |i| cluster.log(&format!("guest-{i}.log")).contains("caught up; now active");
        (1..3).all(at_work).then_some(())
    });
    let said = |server: u16, what: &str| {
        cluster.log(&format!("run-guest-{server}.log")).matches(what).count()
    };
    assert!((0..3).all(|server| said(server, "is replaced") == 0));

    let space = format!("{}-client", cluster.name);
    let connect = "exec 3<>/dev/tcp/10.99.1.1/7000";
    try_run(&["ip", "netns", "exec", &space, "timeout", "10", "bash", "-c", connect]).unwrap();
    let told = Instant::now();
    until("its guard hears that others convict it", || {
        (said(0, "f + 1 servers report its invalid proposal in term 0") > 0).then_some(())
    });
    let heard = told.elapsed();
    cluster.until_active(0, 0);
    println!(
        "convicted after {:.1} s, a clean machine active after {:.1} s",
        heard.as_secs_f64(),
        told.elapsed().as_secs_f64()
    );
    assert_eq!(cluster.send("0", &["one", "two"]), [1, 2]);
    // Without another one, the clean one is needed.
    cluster.script("stop-guest", &["2"]);
    assert_eq!(cluster.send("0", &["three"]), [3]);
    cluster.until_active(0, 3);
    assert_eq!([0, 1, 2].map(|server| said(server, "is replaced")), [1, 0, 0]);
}
