//! Starts and kills client and listener processes, and collects the events from their logs.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use nix::sys::signal::Signal;
use shared_registers::ids::{ClientId, Micros};
use simulator::history::Event;
use testing::processes::Cluster;
use testing::processes::command::Process;

use crate::log::{Line, Tail, now};
use crate::process;

/// What a client is for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Job {
    /// Sends with `in_flight` requests outstanding and pauses of at most `pause_ms`.
    Send { in_flight: usize, pause_ms: u64 },
    /// It listens.
    Listen,
}

struct ClientProcess {
    job: Job,
    /// How often it was started.
    life: u64,
    child: Option<Process>,
    tail: Option<Tail>,
    /// It has said that it is done.
    ended: bool,
    /// The submission time of each unanswered request of this run, by ticket.
    waiting: BTreeMap<u64, Micros>,
    /// The submission time of the last answered request.
    served: Micros,
    /// The last order number that it received.
    heard: u64,
}

/// All clients of a cluster.
pub(crate) struct Clients {
    seed: u64,
    dir: PathBuf,
    notes: PathBuf,
    people: Vec<ClientProcess>,
    /// All events that the clients logged.
    pub(crate) noted: Vec<(Micros, Event)>,
    pub(crate) requests: u64,
    pub(crate) answers: u64,
    /// The highest order number in any answer.
    pub(crate) last: u64,
    /// The longest that a request waited for its answer.
    pub(crate) longest: Micros,
}

impl Clients {
    /// The clients 0, 1, ... of a cluster, with a job each. None is started.
    pub(crate) fn new(cluster: &Cluster, seed: u64, jobs: &[Job]) -> Clients {
        let notes = cluster.folder.beside().join("notes");
        fs::create_dir(&notes).unwrap();
        let person = |job: &Job| ClientProcess {
            job: *job,
            life: 0,
            child: None,
            tail: None,
            ended: false,
            waiting: BTreeMap::new(),
            served: Micros(0),
            heard: 0,
        };
        Clients {
            seed,
            dir: cluster.folder.dir.clone(),
            notes,
            people: jobs.iter().map(person).collect(),
            noted: Vec::new(),
            requests: 0,
            answers: 0,
            last: 0,
            longest: Micros(0),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.people.len()
    }

    pub(crate) fn start_all(&mut self) {
        (0..self.len()).for_each(|id| self.start(id));
    }

    /// Starts or restarts a client.
    pub(crate) fn start(&mut self, id: usize) {
        let person = &mut self.people[id];
        assert!(person.child.is_none(), "client {id} runs");
        person.life += 1;
        let (seed, life) = (self.seed, person.life);
        let log = self.notes.join(format!("{id}-{life}"));
        fs::write(&log, "").unwrap();
        person.tail = Some(Tail::open(&log, id as u32));
        let said = self.dir.join("logs").join(format!("client-{id}.log"));
        let run = [seed, life, person.heard + 1];
        let mut command = process::client(&self.dir, id as u32, person.job, run, &log);
        person.child = Some(Process::logged(&mut command, &said));
    }

    /// Starts a listener afresh from the first order number.
    pub(crate) fn start_over(&mut self, id: usize) {
        self.people[id].heard = 0;
        self.start(id);
    }

    pub(crate) fn runs(&self, id: usize) -> bool {
        self.people[id].child.is_some()
    }

    /// Kills a client (SIGKILL). Its outstanding requests no longer need answers.
    pub(crate) fn kill(&mut self, id: usize) {
        drop(self.people[id].child.take().expect("a client that runs"));
        self.read(id);
        self.people[id].waiting.clear();
        let client = ClientId(id as u32);
        self.noted.push((now(), Event::ClientCrashed { client }));
    }

    /// SIGSTOP, SIGCONT.
    pub(crate) fn signal(&self, id: usize, signal: Signal) {
        self.people[id].child.as_ref().expect("a client that runs").signal(signal);
    }

    /// Tells a client to do nothing new, and to end when it is done.
    pub(crate) fn dismiss(&mut self, id: usize) {
        self.people[id].child.iter_mut().for_each(Process::close_input);
    }

    /// Whether a client that was dismissed has said that it is done, and ended.
    pub(crate) fn has_ended(&mut self, id: usize) -> bool {
        let person = &mut self.people[id];
        if !person.ended {
            return false;
        }
        if let Some(mut child) = person.child.take() {
            child.wait();
        }
        true
    }

    /// Reads the events logged since the last call.
    ///
    /// # Panics
    ///
    /// If a client reports a failed request or has exited unexpectedly.
    pub(crate) fn poll(&mut self) {
        for id in 0..self.len() {
            self.read(id);
            let person = &mut self.people[id];
            if let Some(child) = &mut person.child
                && let Some(status) = child.ended()
            {
                self.read(id);
                assert!(self.people[id].ended, "client {id} has ended: {status}");
            }
        }
    }

    fn read(&mut self, id: usize) {
        let Some(tail) = &mut self.people[id].tail else { return };
        for line in tail.read() {
            match line {
                Line::Happened(at, event) => self.take(id, at, event),
                Line::Failed(what) => panic!("client {id} was failed: {what}"),
                Line::Ended => self.people[id].ended = true,
            }
        }
    }

    fn take(&mut self, id: usize, at: Micros, event: Event) {
        let person = &mut self.people[id];
        match &event {
            Event::Broadcast { ticket, .. } => {
                self.requests += 1;
                person.waiting.insert(*ticket, at);
            }
            Event::Answered { ticket, order, .. } => {
                self.answers += 1;
                self.last = self.last.max(order.0);
                if let Some(wanted) = person.waiting.remove(ticket) {
                    person.served = person.served.max(wanted);
                    self.longest = self.longest.max(at.since(wanted));
                }
            }
            Event::ListenerDelivered { order, .. } => person.heard = order.0,
            _ => {}
        }
        self.noted.push((at, event));
    }

    /// A sender that still waits for a request from before `at`, or has no answer to any later one.
    pub(crate) fn unserved_since(&self, at: Micros) -> Option<usize> {
        let unserved = |person: &ClientProcess| {
            let sends = matches!(person.job, Job::Send { .. });
            let waits = person.waiting.values().any(|wanted| *wanted <= at);
            sends && (waits || person.served <= at)
        };
        self.people.iter().position(unserved)
    }

    /// The last order number that a listener received.
    pub(crate) fn heard(&self, id: usize) -> u64 {
        self.people[id].heard
    }

    pub(crate) fn is_listener(&self, id: usize) -> bool {
        matches!(self.people[id].job, Job::Listen)
    }
}
