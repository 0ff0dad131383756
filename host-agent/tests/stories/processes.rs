//! Three host agents as real processes, on loopback addresses and in a folder of their own; the
//! tests play the guests. Every wait is for a condition, and bounded.

use std::fs::{self, File};
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::time::Instant;

use host_agent::MAX_STRANGERS;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use protocol::guest::registers::Next;
use shared_registers::host_side::Counter;
use shared_registers::ids::{Seq, ServerId};
use shared_registers::layout::{LinkState, SET, read};
use testing::bodies::accept;
use testing::processes::command::{CommandLine, CommandOutput, Running};
use testing::processes::fake_guest::FakeGuest;
use testing::processes::{Folder, PATIENCE, path, until};

/// The program under test.
pub(crate) const AGENT: &str = env!("CARGO_BIN_EXE_host-agent");

/// A cluster of three, with rings of 4 MiB.
pub(crate) fn folder() -> Folder {
    Folder::made(1, 1, |cluster| {
        cluster.limits.max_payload_bytes = 1000;
        cluster.limits.ring_bytes = 4 << 20;
        cluster.limits.write_ring_bytes = 4 << 20;
    })
}

/// The host agent of a server.
pub(crate) fn host(folder: &Folder, id: u16) -> CommandLine {
    let id = id.to_string();
    CommandLine::new(AGENT, ["--dir", path(&folder.dir), "--id", &id])
}

/// The sentence of one that must refuse.
pub(crate) fn refusal(said: CommandOutput) -> String {
    assert_eq!(said.code, Some(2), "{said}");
    said.stderr.lines().last().unwrap_or_default().to_owned()
}

/// It is told to stop, and does.
pub(crate) fn stops(agent: Running) {
    let said = agent.stop(Signal::SIGTERM);
    assert_eq!(said.code, Some(0), "{said}");
}

fn word(folder: &Folder, id: u16, word: usize) -> u64 {
    let mut bytes = [0; 8];
    let file = File::open(folder.paths().read_file(ServerId(id))).unwrap();
    file.read_exact_at(&mut bytes, 8 * word as u64).unwrap();
    u64::from_le_bytes(bytes)
}

/// Agents of all three, and the tests in the places of their guests.
fn all(folder: &Folder) -> (Vec<Running>, Vec<Guest>) {
    let agents = (0..3).map(|id| host(folder, id).spawn()).collect();
    (agents, (0..3).map(|id| Guest::attach(folder, id)).collect())
}

pub(crate) struct Guest {
    seat: FakeGuest,
    pub(crate) written: u64,
    /// Bodies read, by writer.
    bodies: Vec<Vec<Vec<u8>>>,
}

impl Guest {
    pub(crate) fn attach(folder: &Folder, id: u16) -> Guest {
        Guest { seat: FakeGuest::take(folder, id), written: 0, bodies: vec![vec![]; 3] }
    }

    pub(crate) fn write(&mut self, body: &[u8]) {
        self.written += 1;
        self.seat.write(Seq(self.written), body);
    }

    fn read(&mut self) {
        for writer in ServerId::all(3) {
            while let Next::Record(record) = self.seat.registers.next(writer) {
                self.bodies[writer.index()].push(record.body.to_vec());
                self.seat.registers.advance(writer);
            }
        }
    }

    /// Sleeps as a guest does, woken by the bell alone, until so many records of `writer` are here.
    pub(crate) fn await_records(&mut self, writer: usize, count: usize) {
        let start = Instant::now();
        loop {
            self.read();
            if self.bodies[writer].len() >= count {
                return;
            }
            self.seat.sleep(start);
            assert!(start.elapsed() < PATIENCE, "no record {count} of server {writer}");
        }
    }

    fn counter(&self, counter: Counter) -> u64 {
        self.seat.registers.counters()[counter as usize]
    }

    fn link(&self, to: usize) -> LinkState {
        self.seat.registers.hints().nth(to).unwrap().state
    }
}

#[test]
fn what_one_guest_writes_all_guests_read_through_kills_and_restarts() {
    let folder = folder();
    let (mut agents, mut guests) = all(&folder);
    for upto in 1..=50 {
        guests[0].write(&accept(upto));
        for guest in &mut guests {
            guest.await_records(0, upto as usize);
        }
    }
    until("all links", || (1..3).all(|to| guests[0].link(to) == LinkState::Up));

    // R8, and R5 while a host is down.
    agents[0].kill();
    until("word that host 0 is down", || guests[1].link(0) == LinkState::Lost);
    guests[1].write(&accept(1));
    guests[2].await_records(1, 1);
    // Its guest goes on writing; the host takes it when it is back, once (R3, R6).
    guests[0].written += 1;
    let seq = Seq(guests[0].written);
    let body = accept(51);
    guests[0].seat.registers.write(seq, &body).unwrap();
    agents[0] = host(&folder, 0).spawn();
    let fresh = Guest::attach(&folder, 0);
    guests[0] = Guest { written: 51, ..fresh };
    for guest in &mut guests {
        guest.await_records(0, 51);
        guest.await_records(1, 1);
        assert_eq!(guest.bodies[0], (1..=51).map(accept).collect::<Vec<_>>());
    }

    // A clean stop, and a start after it.
    let said = agents.pop().unwrap().stop(Signal::SIGTERM);
    assert_eq!(said.code, Some(0), "{said}");
    for line in ["host agent 2 started", "link to host 0 up", "host agent 2 stopped"] {
        assert!(said.stderr.contains(line), "{line}: {said}");
    }
    assert_eq!(word(&folder, 2, read::CLEAN), SET);
    assert!(!folder.paths().bell(ServerId(2)).exists());
    let _again = host(&folder, 2).spawn();
    guests[2] = Guest::attach(&folder, 2);
    assert_eq!(word(&folder, 2, read::CLEAN), 0);
    guests[0].write(&accept(52));
    guests[2].await_records(0, 52);
}

#[test]
fn noise_on_the_trusted_port_is_counted_and_the_agents_go_on() {
    let folder = folder();
    let (agents, mut guests) = all(&folder);
    let address = folder.description().servers[0].trusted;
    // More silent strangers than are kept, then noise.
    let silent: Vec<_> = (0..100).map(|_| TcpStream::connect(address).unwrap()).collect();
    for byte in 0..20u8 {
        let mut noise = TcpStream::connect(address).unwrap();
        let _ = noise.write_all(&[byte.wrapping_mul(37); 500]);
    }
    until("noise that is counted", || guests[0].counter(Counter::LinkRefused) >= 20);
    let open = fs::read_dir(format!("/proc/{}/fd", agents[0].pid())).unwrap().count();
    assert!(open < MAX_STRANGERS + 20, "{open} files are open");
    guests[0].write(&accept(1));
    for guest in &mut guests {
        guest.await_records(0, 1);
    }
    drop(silent);
    let log = agents[0].stderr();
    assert!(log.contains("refused 127."), "{log}");
    assert!(log.matches("refused").count() < 10, "not a line for each: {log}");
}

#[test]
fn an_agent_waits_for_its_predecessor_to_end() {
    let folder = folder();
    let old = host(&folder, 0).spawn();
    drop(Guest::attach(&folder, 0));
    let new = host(&folder, 0).spawn();
    let opened = || {
        let files = fs::read_dir(format!("/proc/{}/fd", new.pid())).ok()?;
        let registers = folder.paths().registers(ServerId(0)).canonicalize().ok()?;
        Some(files.flatten().any(|file| fs::read_link(file.path()).is_ok_and(|at| at == registers)))
    };
    until("it looks for its predecessor", || opened() == Some(true));
    stops(old);
    drop(Guest::attach(&folder, 0));
    stops(new);
}

#[test]
fn an_agent_waits_for_one_that_takes_long_to_end() {
    let folder = folder();
    let registers = folder.paths().registers(ServerId(0));
    fs::create_dir_all(&registers).unwrap();
    // It has the lock, and has left its doorbell.
    let ending = File::open(&registers).unwrap();
    let ending = Flock::lock(ending, FlockArg::LockExclusiveNonblock).unwrap();
    let agent = host(&folder, 0).spawn();
    until("it waits", || {
        agent.stderr().contains("host agent 0: another host agent has locked its files")
    });
    drop(ending);
    drop(Guest::attach(&folder, 0));
    stops(agent);
}

#[test]
fn a_port_that_is_taken_for_a_moment_is_waited_for() {
    let folder = folder();
    let taken = folder.description().servers[0].trusted;
    let listener = TcpListener::bind(taken).unwrap();
    let agent = host(&folder, 0).spawn();
    let locked = || {
        let folder = File::open(folder.paths().registers(ServerId(0)));
        folder.is_ok_and(|folder| Flock::lock(folder, FlockArg::LockExclusiveNonblock).is_err())
    };
    until("it is about to listen", locked);
    drop(listener);
    drop(Guest::attach(&folder, 0));
    stops(agent);
}

#[test]
fn a_host_that_hangs_is_given_up_and_found_again() {
    let folder = folder();
    let (agents, mut guests) = all(&folder);
    until("the link", || guests[0].link(1) == LinkState::Up);
    let hung = Pid::from_raw(agents[1].pid());
    kill(hung, Signal::SIGSTOP).unwrap();
    until("word that host 1 hangs", || guests[0].link(1) == LinkState::Lost);
    guests[0].write(&accept(1));
    guests[2].await_records(0, 1);
    kill(hung, Signal::SIGCONT).unwrap();
    guests[1].await_records(0, 1);
    until("the link again", || guests[0].link(1) == LinkState::Up);
}

#[test]
fn what_a_user_gets_wrong_is_one_sentence() {
    let folder = folder();
    let first = host(&folder, 0).spawn();
    drop(Guest::attach(&folder, 0));
    let said = refusal(host(&folder, 0).run());
    assert!(said.contains("another host agent of server 0 is running"), "{said}");
    let said = refusal(host(&folder, 3).run());
    assert!(said.contains("unknown server 3"), "{said}");

    let taken = folder.description().servers[1].trusted;
    let listener = TcpListener::bind(taken).unwrap();
    let said = refusal(host(&folder, 1).run());
    let expected = format!("host agent 1 cannot listen on {taken} (server 1's trusted address in");
    assert!(said.starts_with(&expected) && said.contains("already in use"), "{said}");
    drop(listener);

    // A file that another configuration made is a mistake, not a loss: it is left as it is.
    stops(first);
    let path = folder.paths().cluster_toml();
    let right = fs::read_to_string(&path).unwrap();
    let wrong = format!("\nring_bytes = {}", 4 << 20);
    fs::write(&path, right.replacen(&wrong, "\nring_bytes = 8388608", 1)).unwrap();
    let said = refusal(host(&folder, 0).run());
    assert!(said.contains("belongs to another server, cluster or configuration"), "{said}");
    fs::write(&path, right).unwrap();
    drop(host(&folder, 0).spawn());

    let keys = folder.paths().host_keys(ServerId(1));
    let text = fs::read_to_string(&keys).unwrap();
    fs::write(&keys, text.replace("server = 2", "server = 0")).unwrap();
    let said = refusal(host(&folder, 1).run());
    assert!(said.contains("no link key with server 2"), "{said}");
}
