//! The parent's side: starts and kills server processes, and runs the clients on one thread.
//!
//! Process `i` runs server `i`. Further processes are [twins](Cluster::start_twin).

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use std::{fs, io};

use bytes::Bytes;
use guard::process::Process;
use shared_registers::ids::Micros;
use tempfile::TempDir;

pub(crate) use super::control::{Figures, Settings};
use super::control::{Hello, Instruction, Report, Setup};
use super::link::{Link, exchange};
use super::{Launcher, RunError, now};
use crate::client::RivalClient;
use crate::config::RivalConfig;
use crate::crypto::{KeySeed, Keys};
use crate::message::{Message, Reply, decode, encode};
use crate::server::Note;

/// A wait fails after this time plus [`PATIENCE_EPOCHS`].
const PATIENCE: Micros = Micros::from_ms(30_000);
const PATIENCE_EPOCHS: u64 = 300;
/// The longest sleep while waiting for a condition.
const POLL_INTERVAL: Micros = Micros::from_ms(20);
/// The time that servers get to connect before epoch 1.
const LEAD_TIME: Micros = Micros::from_ms(30);

/// A running server. Dropping it kills it.
struct ServerProcess {
    id: u16,
    child: Process,
    control: Link,
    port: Option<u16>,
    clients: Option<Link>,
    figures: Option<Figures>,
}

/// A client and its place in the network.
pub(crate) struct Caller {
    pub(crate) client: RivalClient,
    /// Processes that its requests do not reach.
    pub(crate) mute_to: Vec<u16>,
    /// Processes whose replies do not reach it.
    pub(crate) deaf_to: Vec<u16>,
    submitted: Instant,
}

pub(crate) struct Cluster {
    /// This field is first, so that the processes are killed before their folder is removed.
    processes: BTreeMap<u16, ServerProcess>,
    folder: TempDir,
    launcher: Launcher,
    settings: Settings,
    /// The servers' seeds, then the clients'.
    seeds: Vec<KeySeed>,
    public: Vec<Bytes>,
    token: KeySeed,
    pub(crate) callers: Vec<Caller>,
    /// While this is set, every idle client sends it.
    pub(crate) load: Option<Bytes>,
    /// Accepted replies and their latencies, until the owner takes them.
    pub(crate) answers: Vec<(Reply, Duration)>,
    /// Notes and their processes, until the owner takes them.
    pub(crate) notes: Vec<(u16, Note)>,
    /// The number of messages that clients have sent.
    pub(crate) sent: u64,
}

fn random_seed() -> io::Result<KeySeed> {
    let mut seed = KeySeed([0; 32]);
    getrandom::fill(&mut seed.0).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(seed)
}

impl Cluster {
    /// Starts all servers with new keys in a temporary folder. Epoch 1 begins once they listen.
    pub(crate) fn start(launcher: &Launcher, settings: Settings) -> Result<Cluster, RunError> {
        let (n, clients) = (settings.config.n(), settings.config.clients);
        let seeds = (0..n + clients).map(|_| random_seed()).collect::<io::Result<Vec<_>>>()?;
        let mut this = Cluster {
            processes: BTreeMap::new(),
            folder: tempfile::Builder::new().prefix("difato-rival-").tempdir()?,
            launcher: launcher.clone(),
            settings,
            public: seeds.iter().map(KeySeed::public).collect(),
            seeds,
            token: random_seed()?,
            callers: Vec::new(),
            load: None,
            answers: Vec::new(),
            notes: Vec::new(),
            sent: 0,
        };
        for id in 0..clients {
            let (client, submitted) = (RivalClient::new(this.client_keys(id)), Instant::now());
            this.callers.push(Caller { client, mute_to: vec![], deaf_to: vec![], submitted });
        }
        (0..n).try_for_each(|id| this.spawn(id, id))?;
        this.settings.config.genesis = now().plus(LEAD_TIME);
        (0..n).try_for_each(|id| this.set_up(id))?;
        this.connect(&this.running());
        this.query()?;
        Ok(this)
    }

    pub(crate) fn config(&self) -> RivalConfig {
        self.settings.config
    }

    pub(crate) fn client_keys(&self, id: u16) -> Keys {
        let seed = &self.seeds[usize::from(self.config().n() + id)];
        Keys::ed25519(self.config(), id, seed, self.public.clone())
    }

    /// The processes that run.
    pub(crate) fn running(&self) -> Vec<u16> {
        self.processes.keys().copied().collect()
    }

    fn log(&self, process: u16) -> PathBuf {
        self.folder.path().join(format!("{process}.log"))
    }

    fn spawn(&mut self, process: u16, id: u16) -> Result<(), RunError> {
        let (ours, theirs) = UnixStream::pair()?;
        let control = Link::unix(ours)?;
        // With a process group of its own, the server does not get the terminal's Ctrl-C.
        let mut command = Command::new(&self.launcher.program);
        command.arg(self.launcher.subcommand).stdin(OwnedFd::from(theirs)).stdout(Stdio::null());
        let child = Process::spawn(command.process_group(0))?;
        // The command holds the server's end of the socket, which must close if the server exits.
        drop(command);
        let started =
            ServerProcess { id, child, control, port: None, clients: None, figures: None };
        self.processes.insert(process, started);
        self.wait_for("a server to start", |this| this.processes[&process].port.is_some())
    }

    fn set_up(&mut self, process: u16) -> Result<(), RunError> {
        let (log, token) = (self.log(process), self.token.clone());
        let process = self.processes.get_mut(&process).expect("it was spawned");
        let hello = Hello { token: token.clone(), clients: true };
        process.clients = process.port.map(|port| Link::dial(port, &hello)).transpose()?;
        let (id, settings) = (process.id, self.settings.clone());
        let (seed, public) = (self.seeds[usize::from(id)].clone(), self.public.clone());
        process.control.send(&encode(&Setup { settings, id, seed, public, token, log }));
        Ok(())
    }

    /// Lets these processes send to each other, and to no other process.
    pub(crate) fn connect(&mut self, group: &[u16]) {
        let members = group.iter().filter_map(|process| self.processes.get(process));
        let ports: Vec<_> = members.filter_map(|member| Some((member.id, member.port?))).collect();
        for (_, member) in self.processes.iter_mut().filter(|(key, _)| group.contains(key)) {
            let others = ports.iter().copied().filter(|(id, _)| *id != member.id).collect();
            member.control.send(&encode(&Instruction::Peers(others)));
        }
    }

    /// Kills a server with SIGKILL. Returns false if it was not running.
    pub(crate) fn kill(&mut self, id: u16) -> bool {
        self.processes.remove(&id).is_some()
    }

    /// Starts a server again from its disk. It is killed first if it runs.
    pub(crate) fn restart(&mut self, id: u16) -> Result<(), RunError> {
        self.kill(id);
        self.spawn(id, id)?;
        self.set_up(id)?;
        self.connect(&self.running());
        Ok(())
    }

    /// Starts a second process with a server's key and a copy of its disk. Together they are one
    /// faulty server that can tell two stories. Returns the process, which has no peers yet.
    pub(crate) fn start_twin(&mut self, id: u16) -> Result<u16, RunError> {
        let twin = self.config().n() + id;
        fs::copy(self.log(id), self.log(twin))?;
        self.spawn(twin, id)?;
        self.set_up(twin)?;
        Ok(twin)
    }

    /// Asks all processes for their figures. They have then followed all earlier instructions.
    pub(crate) fn query(&mut self) -> Result<Vec<Figures>, RunError> {
        let query = encode(&Instruction::Query);
        self.processes.values_mut().for_each(|process| process.control.send(&query));
        self.wait_for("the servers' status", |this| {
            this.processes.values().all(|process| process.figures.is_some())
        })?;
        Ok(self.processes.values_mut().filter_map(|process| process.figures.take()).collect())
    }

    /// The server that proposes next, according to the server in the median epoch or view.
    pub(crate) fn leader(&mut self) -> Result<Option<u16>, RunError> {
        let mut all = self.query()?;
        all.sort_by_key(|figures| figures.progress.round);
        Ok(all.get(all.len() / 2).map(|figures| figures.progress.leader))
    }

    /// Sends one request while there is no load, and waits for its result.
    pub(crate) fn call(&mut self, client: u16, payload: Bytes) -> Result<Reply, RunError> {
        self.answers.clear();
        self.callers[usize::from(client)].client.submit(payload)?;
        self.wait_for("a result", |this| !this.answers.is_empty())?;
        Ok(self.answers.remove(0).0)
    }

    /// Ends the load. Waits until all requests are answered, and executed by all correct servers.
    pub(crate) fn settle(&mut self) -> Result<(), RunError> {
        self.load = None;
        self.wait_for("the last results", |this| {
            this.callers.iter().all(|caller| caller.client.deadline().is_none())
        })?;
        let start = now();
        loop {
            let mut all = self.query()?;
            all.retain(|figures| !self.settings.faulty.contains(&figures.id));
            if all.iter().all(|one| one.progress.head.order == all[0].progress.head.order) {
                return Ok(());
            }
            self.check_patience(start, "all servers to catch up")?;
            self.run_until(now().plus(POLL_INTERVAL))?;
        }
    }

    pub(crate) fn run_until(&mut self, end: Micros) -> Result<(), RunError> {
        while now() < end {
            self.turn(end)?;
        }
        Ok(())
    }

    pub(crate) fn wait_for(
        &mut self,
        what: &str,
        is_done: impl Fn(&Cluster) -> bool,
    ) -> Result<(), RunError> {
        let start = now();
        while !is_done(self) {
            self.check_patience(start, what)?;
            self.turn(now().plus(POLL_INTERVAL))?;
        }
        Ok(())
    }

    fn check_patience(&self, start: Micros, what: &str) -> Result<(), RunError> {
        if now().since(start) > PATIENCE.plus(self.config().epochs(PATIENCE_EPOCHS)) {
            let advice = "this machine may be too busy for this Δ";
            return Err(RunError::Failed(format!("timed out waiting for {what}; {advice}")));
        }
        Ok(())
    }

    /// Sends what is due, waits until `deadline` at most, and handles what has arrived.
    pub(crate) fn turn(&mut self, deadline: Micros) -> Result<(), RunError> {
        self.send_requests()?;
        let resends = self.callers.iter().filter_map(|caller| caller.client.deadline());
        let deadline = resends.fold(deadline, Micros::min);
        let processes = self.processes.values_mut();
        let links = processes.flat_map(|p| p.clients.iter_mut().chain([&mut p.control]));
        exchange(links, None, deadline)?;
        if self.launcher.interrupted.load(Ordering::Relaxed) {
            return Err(RunError::Interrupted);
        }
        self.receive()
    }

    fn send_requests(&mut self) -> Result<(), RunError> {
        let now = now();
        for caller in &mut self.callers {
            if let (Some(payload), None) = (&self.load, caller.client.deadline()) {
                caller.submitted = Instant::now();
                caller.client.submit(payload.clone())?;
            }
            let Some(request) = caller.client.poll(now) else { continue };
            let bytes = encode(&Message::Request(request));
            let reached =
                self.processes.iter_mut().filter(|(key, _)| !caller.mute_to.contains(key));
            for link in reached.filter_map(|(_, process)| process.clients.as_mut()) {
                link.send(&bytes);
                self.sent += 1;
            }
        }
        Ok(())
    }

    fn receive(&mut self) -> Result<(), RunError> {
        for (key, process) in &mut self.processes {
            while let Some(frame) = process.clients.as_mut().and_then(Link::receive) {
                if let Ok(Message::Reply(reply)) = decode(&frame)
                    && let Some(caller) = self.callers.get_mut(usize::from(reply.body.client))
                    && !caller.deaf_to.contains(key)
                    && let Some(accepted) = caller.client.receive(reply)
                {
                    self.answers.push((accepted, caller.submitted.elapsed()));
                }
            }
            while let Some(frame) = process.control.receive() {
                match decode(&frame)? {
                    Report::Listening(port) => process.port = Some(port),
                    Report::Notes(notes) => self.notes.extend(notes.into_iter().map(|n| (*key, n))),
                    Report::Figures(figures) => process.figures = Some(*figures),
                }
            }
            if process.control.closed {
                let (id, status) = (process.id, process.child.wait()?);
                return Err(RunError::Failed(format!("server {id} ended unexpectedly ({status})")));
            }
        }
        Ok(())
    }
}
