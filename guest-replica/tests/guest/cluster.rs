//! A test cluster: three guests, as threads or processes, with real host agents.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::thread::{self, JoinHandle};

use guest_replica::{GuestError, Options};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;
use protocol::application::{KeyValue, Log};
use protocol::messages::{OrderMessage, Status, ToClient, ToServer};
use shared_registers::cluster::{Cluster as Description, Paths};
use shared_registers::crypto::Secret;
use shared_registers::ids::{ClientId, ServerId};
use shared_registers::link::Party;
use testing::keys::{self, operator_key, reply_key};
use testing::mailboxes::Mailboxes;
use testing::processes::command::{CommandLine, CommandOutput, Running};
use testing::processes::own::TestProcess;
use testing::processes::peer::Peer;
use testing::processes::{Folder, counter, until};

pub(crate) const N: usize = 3;
const CLIENTS: u32 = 4;

/// The program that a guest's machine starts.
pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_guest-replica");

/// Longer than any wait in these tests. Test clients send a request to one server only, and do not
/// resend to all (P3). If that server suspected the sequencer on a busy machine, no other server
/// would follow it. A guest that is paused must also remain the sequencer.
const CHANGE_MS: u64 = 60_000;

/// The settings of a test cluster.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub(crate) application: &'static str,
    pub(crate) ring_bytes: u64,
    pub(crate) max_payload_bytes: usize,
    pub(crate) client_rate: u64,
}

impl Shape {
    /// Nothing is ever reclaimed.
    pub(crate) const ROOMY: Shape = Shape {
        application: "log",
        ring_bytes: 64 << 20,
        max_payload_bytes: 1 << 20,
        client_rate: 0,
    };
    /// Rings as small as can be, so that records are soon reclaimed, and an application with a
    /// state.
    pub(crate) const TIGHT: Shape = Shape {
        application: "kv",
        ring_bytes: 2 << 20,
        max_payload_bytes: 8 << 10,
        client_rate: 0,
    };
}

/// A handle that stops a guest when dropped, and the guest's result.
type Thread = (UnixStream, JoinHandle<Result<(), GuestError>>);

pub(crate) struct Cluster {
    pub(crate) folder: Folder,
    pub(crate) description: Description,
    shape: Shape,
    children: Vec<Option<Running>>,
    guests: Vec<Option<Thread>>,
    hosts: Vec<Running>,
}

impl Cluster {
    /// Creates a cluster's folder without starting anything.
    pub(crate) fn idle(shape: Shape) -> Cluster {
        let folder = Folder::made(1, CLIENTS, |cluster| {
            cluster.application = shape.application.to_owned();
            cluster.lease_clock = shape.application == "mailboxes";
            let (timing, limits) = (&mut cluster.timing, &mut cluster.limits);
            (timing.change_ms, timing.change_cap_ms) = (CHANGE_MS, CHANGE_MS);
            timing.host_down_ms = CHANGE_MS;
            (limits.ring_bytes, limits.write_ring_bytes) = (shape.ring_bytes, 8 << 20);
            limits.max_payload_bytes = shape.max_payload_bytes;
            limits.client_rate = shape.client_rate;
        });
        let (guests, children) = ((0..N).map(|_| None).collect(), (0..N).map(|_| None).collect());
        let (description, hosts) = (folder.description(), Vec::new());
        Cluster { folder, description, shape, children, guests, hosts }
    }

    pub(crate) fn start() -> Cluster {
        Cluster::start_with(Shape::ROOMY)
    }

    pub(crate) fn start_with(shape: Shape) -> Cluster {
        let mut cluster = Cluster::idle(shape);
        cluster.start_hosts();
        (0..N).for_each(|id| cluster.start_guest(id));
        cluster
    }

    pub(crate) fn paths(&self) -> Paths {
        self.folder.paths()
    }

    pub(crate) fn payload(&self, server: u16) -> SocketAddr {
        self.description.servers[usize::from(server)].payload
    }

    /// A host agent, as a process made of this target.
    fn host(&self, id: usize) -> Running {
        // It inherits this, so that its test runner's own thread does not take the signal.
        let mut set = SigSet::empty();
        set.add(Signal::SIGTERM);
        set.thread_block().unwrap();
        let own = TestProcess::command("as_a_host", "host", &self.folder.dir, id as u32);
        let running = CommandLine::from(own).spawn();
        set.thread_unblock().unwrap();
        running
    }

    pub(crate) fn start_hosts(&mut self) {
        self.hosts = (0..N).map(|id| self.host(id)).collect();
    }

    pub(crate) fn stop_hosts(&mut self) {
        for host in self.hosts.drain(..) {
            let said = host.stop(Signal::SIGTERM);
            assert_eq!(said.code, Some(0), "{said}");
        }
    }

    pub(crate) fn start_guest(&mut self, id: usize) {
        let (stop, stopped) = UnixStream::pair().unwrap();
        let options = Options { dir: self.folder.dir.clone(), id: id as u16 };
        let name = self.shape.application;
        let thread = thread::spawn(move || match name {
            "kv" => guest_replica::run_until(options, KeyValue::default, stopped),
            "mailboxes" => guest_replica::run_until(options, Mailboxes::default, stopped),
            _ => guest_replica::run_until(options, || Log, stopped),
        });
        self.guests[id] = Some((stop, thread));
    }

    /// A guest begins on a fresh machine, with an empty disk.
    pub(crate) fn wipe_guest(&self, id: usize) {
        let _ = fs::remove_dir_all(self.paths().snapshots(ServerId(id as u16)));
    }

    /// Starts a guest as a separate process, which can be paused.
    pub(crate) fn start_child(&mut self, id: usize) {
        let line = CommandLine::new(PROGRAM, ["--dir", self.folder.dir.to_str().unwrap()]);
        self.children[id] = Some(line.args(["--id", &id.to_string()]).spawn());
    }

    pub(crate) fn signal_child(&self, id: usize, signal: Signal) {
        kill(Pid::from_raw(self.children[id].as_ref().unwrap().pid()), signal).unwrap();
    }

    pub(crate) fn stop_child(&mut self, id: usize) -> CommandOutput {
        self.children[id].take().unwrap().stop(Signal::SIGTERM)
    }

    pub(crate) fn stop_guest(&mut self, id: usize) -> Result<(), GuestError> {
        let Some((stop, thread)) = self.guests[id].take() else { return Ok(()) };
        drop(stop);
        thread.join().unwrap()
    }

    pub(crate) fn dial(&self, me: Party, server: u16, key: &Secret) -> Peer {
        Peer::dial(&self.description, me, server, key)
    }

    pub(crate) fn client(&self, client: u32, server: u16) -> Peer {
        let (client, key) = (ClientId(client), reply_key(ClientId(client), ServerId(server)));
        self.dial(Party::Client(client), server, &key)
    }

    pub(crate) fn operator(&self, server: u16) -> Peer {
        self.dial(Party::Operator, server, &operator_key(ServerId(server)))
    }

    pub(crate) fn status(&self, server: u16) -> Status {
        let mut operator = self.operator(server);
        operator.send(&ToServer::Status);
        match operator.receive() {
            Some(ToClient::Status(status)) => *status,
            other => panic!("no status but {other:?}"),
        }
    }

    pub(crate) fn count(&self, server: u16, name: &str) -> u64 {
        counter(&self.status(server), name)
    }

    pub(crate) fn await_count(&self, server: u16, name: &str, at_least: u64) {
        until(&format!("{name} reaches {at_least} at {server}"), || {
            self.count(server, name) >= at_least
        });
    }

    /// Waits until a guest has found its host again.
    pub(crate) fn await_host(&self, server: u16) {
        until("the guest finds its host", || self.status(server).host_up);
    }

    pub(crate) fn order(&self, client: u32, count: u64, payload: &[u8]) -> OrderMessage {
        keys::order(N, client, 1, count, payload)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !thread::panicking() {
            (0..N).for_each(|id| self.stop_guest(id).unwrap());
        }
    }
}
