//! What a client does with the service. Its turns and the session's outputs go in, and
//! [`Command`]s come out.
//!
//! Clients contend for two locks, add and take the tuples of one queue, raise a counter by
//! compare-and-swap, overwrite a password, read and watch. Every waiting batch writes its ticket
//! into an entry, so the changes of the space tell the checkers who was served when.

use std::collections::{BTreeMap, VecDeque};

use coordination::session::{Handle, Input, Output, Stop};
use coordination::{
    Answer, Batch, Compare, Content, DEFAULT_SPACE, Delete, Entry, Get, Key, LeaseId, Outcome,
    Position, Put, Range, Reply, Revision, Subject, Test, Ticket, key, pattern,
};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::Micros;

use super::Observation;

/// Waits, held locks and watches of one program.
const MAX_JOBS: usize = 5;
/// After its last lock, a program listens for this long, so that missing news shows.
const LINGER: Micros = Micros::from_ms(1_000);
/// After the faults, a program that has waited this long for a lock looks who holds it.
const LOCK_PATIENCE: Micros = Micros::from_ms(5_000);
/// It then looks this often, because a lying client may wait for the lock many times over.
const INSPECT_EVERY: Micros = Micros::from_ms(500);

pub(crate) fn locks() -> Range {
    pattern!["lock", any]
}

pub(crate) fn tuples() -> Range {
    pattern!["queue", any]
}

/// The entry that names the last wait that took a tuple.
pub(crate) fn taker() -> Key {
    key!["taker"]
}

pub(crate) fn counter() -> Key {
    key!["counter"]
}

/// The entry that clients write as a secret at times, and at times forget to.
pub(crate) fn password() -> Key {
    key!["password"]
}

/// The value of the counter.
pub(crate) fn count_in(entry: &Entry) -> Option<u64> {
    str::from_utf8(&entry.value).ok()?.parse().ok()
}

/// The wait that wrote this entry, if a wait did.
pub(crate) fn ticket_in(entry: &Entry) -> Option<Ticket> {
    let (run, number) = str::from_utf8(&entry.value).ok()?.split_once('/')?;
    Some(Ticket { run: run.parse().ok()?, number: number.parse().ok()? })
}

/// What the workload asks its program to do.
pub(super) enum Command {
    Session(Input),
    Run(Batch),
    Note(Observation),
}

#[derive(Debug)]
enum Job {
    Lock(Key),
    Hold(Key, Revision),
    Take,
    Watch(Range, Option<Position>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Working,
    /// The faults are over. The program must get a lock once more.
    Probing,
    /// It ends its lease at this time, once it has had all locks that it waits for.
    Leaving(Micros),
}

/// The random behaviour of one client process.
pub(crate) struct Workload {
    run: u64,
    rng: ChaCha8Rng,
    /// The shortest lease during the faults, and the lease after them.
    ttls: (Micros, Micros),
    phase: Phase,
    last_handle: u64,
    /// The current lease, with its number once it is valid.
    lease: Option<(Handle, Option<LeaseId>)>,
    /// A lease that is lost and not yet ended.
    lost: Option<Handle>,
    /// All belong to the current lease.
    jobs: BTreeMap<Handle, Job>,
    /// Where a watch stood when its lease ended. The next watch resumes there.
    resume: Option<(Range, Option<Position>)>,
    /// The lying clients, whose locks the program breaks after the faults.
    liars: Vec<u32>,
    /// When the program next looks who holds the locks. `None` while it waits for none.
    inspect_at: Option<Micros>,
    pub(super) commands: VecDeque<Command>,
}

impl Workload {
    pub(super) fn new(
        run: u64,
        ttls: (Micros, Micros),
        liars: Vec<u32>,
        rng: ChaCha8Rng,
    ) -> Workload {
        Workload {
            run,
            rng,
            ttls,
            phase: Phase::Working,
            last_handle: 0,
            lease: None,
            lost: None,
            jobs: BTreeMap::new(),
            resume: None,
            liars,
            inspect_at: None,
            commands: VecDeque::new(),
        }
    }

    /// Stops the random work. The program takes one more lock, and then ends its lease.
    pub(crate) fn finish(&mut self) {
        self.phase = Phase::Probing;
    }

    pub(super) fn pending_work(&self) -> Option<String> {
        let Workload { phase, lease, lost, jobs, .. } = self;
        let done = matches!(phase, Phase::Leaving(_)) && lease.is_none() && lost.is_none();
        (!done).then(|| format!("is in phase {phase:?} with lease {lease:?} and jobs {jobs:?}"))
    }

    pub(super) fn act(&mut self, now: Micros) {
        if let Some(lost) = self.lost.take_if(|_| self.rng.random_bool(0.3)) {
            self.tell(Input::End(lost));
        }
        let lease = match (self.lease, self.phase) {
            (Some((handle, Some(number))), _) => (handle, number),
            (Some(_), _) | (None, Phase::Leaving(_)) => return,
            (None, _) => return self.create_lease(),
        };
        if self.phase != Phase::Working || self.rng.random_bool(0.3) {
            self.unlock();
        }
        if self.phase != Phase::Working && !self.liars.is_empty() {
            self.inspect_locks_if_stuck(now);
        }
        let locking = self.jobs.values().any(|job| matches!(job, Job::Lock(_) | Job::Hold(..)));
        match self.phase {
            Phase::Working => self.work(lease),
            Phase::Probing if !locking => self.lock(lease, 0),
            Phase::Leaving(at) if !locking && at <= now => self.end_lease(),
            _ => {}
        }
    }

    fn work(&mut self, lease: (Handle, LeaseId)) {
        let room = self.jobs.len() < MAX_JOBS;
        let watches = self.jobs.values().filter(|job| matches!(job, Job::Watch(..))).count();
        match self.rng.random_range(0..32) {
            0..6 if room => self.lock(lease, 0),
            6..8 if room => self.lock(lease, 1),
            8..14 if room => self.take(lease.0),
            14..18 if room && watches < 2 => self.watch(lease.0),
            18..22 => {
                let name = format!("{} {}", self.next_handle().0, self.run);
                let value = name + &".".repeat(self.rng.random_range(0..120));
                let put = Put { numbered: true, ..Put::new(key!["queue"], value) };
                self.run(Batch::default().then(put));
            }
            22..25 => self.run(Batch::default().then(Get::new(counter()))),
            25 => self.run(Batch::default().then(Get::new(Range::ALL))),
            26 => self.change_password(),
            27..31 => {
                let chosen = self.jobs.keys().nth(self.rng.random_range(0..MAX_JOBS));
                if let Some(&id) = chosen {
                    let give_back = self.rng.random_bool(0.5);
                    self.tell(Input::Cancel { id, give_back });
                }
            }
            31 => self.end_lease(),
            _ => {}
        }
    }

    fn change_password(&mut self) {
        if self.rng.random_ratio(1, 5) {
            return self.run(Batch::default().then(Delete::new(password())));
        }
        let content = Content { value: "word".into(), readers: None, secret: self.rng.random() };
        self.run(Batch::default().then(Put { content: Some(content), ..Put::new(password(), "") }));
    }

    fn create_lease(&mut self) {
        let short = Micros(self.ttls.0.0 * self.rng.random_range(1..=2));
        let ttl = if self.phase == Phase::Working { short } else { self.ttls.1 };
        let lease = self.next_handle();
        self.lease = Some((lease, None));
        self.tell(Input::Lease { lease, space: DEFAULT_SPACE.to_owned(), ttl });
    }

    /// Stops relying on the current lease and on all that belongs to it.
    fn drop_lease(&mut self) -> Option<Handle> {
        for job in std::mem::take(&mut self.jobs).into_values() {
            if let Job::Watch(range, next) = job {
                self.resume = Some((range, next));
            }
        }
        let (lease, _) = self.lease.take()?;
        self.note(Observation::Released(lease));
        Some(lease)
    }

    fn end_lease(&mut self) {
        if let Some(lease) = self.drop_lease() {
            self.tell(Input::End(lease));
        }
    }

    fn lock(&mut self, (lease, number): (Handle, LeaseId), which: i64) {
        let key = key!["lock", which];
        let (id, name) = self.add_wait(lease, Job::Lock(key.clone()));
        let tests = vec![Test::absent(&key)];
        let then = vec![Put::new(key, name).leased(number).into()];
        self.tell(Input::Wait { id, lease, tests, then });
    }

    fn unlock(&mut self) {
        let held = self.jobs.iter().find(|(_, job)| matches!(job, Job::Hold(..)));
        let Some((&id, Job::Hold(key, token))) = held else { return };
        let (key, token) = (key.clone(), *token);
        self.jobs.remove(&id);
        self.note(Observation::Released(id));
        self.delete_lock(&key, token);
    }

    /// Reads the locks if the program has waited long for one. The reply goes to
    /// [`Self::break_locks_of_liars`].
    fn inspect_locks_if_stuck(&mut self, now: Micros) {
        if !self.jobs.values().any(|job| matches!(job, Job::Lock(_))) {
            self.inspect_at = None;
        } else if now >= *self.inspect_at.get_or_insert(now.plus(LOCK_PATIENCE)) {
            self.inspect_at = Some(now.plus(INSPECT_EVERY));
            self.run(Batch::default().then(Get::new(locks())));
        }
    }

    /// Deletes the locks that lying clients hold, as an operator would.
    ///
    /// The service lets a holder keep its lock for as long as the lease lasts. A liar that copies a
    /// wait gets the lock under the lease of the original, whose owner keeps renewing it. The locks
    /// of correct clients are left alone, so one that is never released still fails the run.
    fn break_locks_of_liars(&mut self, held: &[Entry]) {
        for lock in held {
            if self.liars.contains(&lock.owner) {
                self.delete_lock(&lock.key, lock.created);
            }
        }
    }

    /// Deletes a lock's entry, unless the lock has had another holder since the one with `token`.
    fn delete_lock(&mut self, key: &Key, token: Revision) {
        let is_unchanged = Test::new(key, Compare::Equal, Subject::Created(token));
        self.run(Batch::default().when(is_unchanged).then(Delete::new(key)));
    }

    fn take(&mut self, lease: Handle) {
        let (id, name) = self.add_wait(lease, Job::Take);
        let tests = vec![Test::new(tuples(), Compare::Greater, Subject::Takeable(0))];
        let first = Delete { range: tuples(), limit: Some(1), old: true };
        let then = vec![first.into(), Put::new(taker(), name).into()];
        self.tell(Input::Wait { id, lease, tests, then });
    }

    /// Returns the wait's handle, and the value that [`ticket_in`] reads.
    fn add_wait(&mut self, lease: Handle, job: Job) -> (Handle, String) {
        let id = self.next_handle();
        self.jobs.insert(id, job);
        self.note(Observation::Waits { id, lease });
        (id, format!("{}/{}", self.run, id.0))
    }

    fn watch(&mut self, lease: Handle) {
        let ranges = [Range::ALL, locks(), tuples(), counter().into()];
        let fresh = (ranges[self.rng.random_range(0..ranges.len())].clone(), None);
        let ((range, from), id) = (self.resume.take().unwrap_or(fresh), self.next_handle());
        self.jobs.insert(id, Job::Watch(range.clone(), from));
        self.note(Observation::Watches { id, range: range.clone(), from });
        self.tell(Input::Watch { id, lease, range, from, old: true });
    }

    pub(super) fn on_output(&mut self, now: Micros, output: &Output) {
        let current = self.lease.map(|(handle, _)| handle);
        match output {
            Output::Valid { lease, number, .. } if current == Some(*lease) => {
                self.lease = Some((*lease, Some(*number)));
            }
            Output::Lost { lease, .. } if current == Some(*lease) => {
                self.drop_lease();
                if let Some(earlier) = self.lost.replace(*lease) {
                    self.tell(Input::End(earlier));
                }
            }
            Output::Granted { id, done } => {
                let Some(Job::Lock(key)) = self.jobs.remove(id) else { return };
                self.jobs.insert(*id, Job::Hold(key, done.revision));
                if self.phase == Phase::Probing {
                    self.phase = Phase::Leaving(now.plus(LINGER));
                }
            }
            Output::Changes { id, next, .. } => {
                if let Some(Job::Watch(_, from)) = self.jobs.get_mut(id) {
                    *from = Some(*next);
                }
            }
            Output::Stopped { id, why } => {
                // The program may have the lock without knowing its token.
                if let (Some(Job::Lock(_)), Stop::Unknown) = (self.jobs.remove(id), why) {
                    self.end_lease();
                }
            }
            _ => {}
        }
    }

    /// Takes the reply to a batch. `None` says that its outcome is unknown.
    pub(super) fn on_reply(&mut self, batch: Batch, reply: Option<Reply>) {
        // A second run of an unlock or a swap fails its test, and a second tuple has its own key.
        let Some(reply) = reply else { return self.run(batch) };
        let Ok(Answer::Batch(done)) = reply.answer else { return };
        let [Outcome::Get(found)] = &done.outcomes[..] else { return };
        if batch.then == [Get::new(locks()).into()] {
            self.break_locks_of_liars(&found.entries);
        } else if batch.then == [Get::new(counter()).into()] {
            let entry = found.entries.first();
            let unchanged = Subject::Changed(entry.map_or(0, |entry| entry.changed));
            let next = entry.and_then(count_in).unwrap_or(0) + 1;
            let swap = Batch::default().when(Test::new(counter(), Compare::Equal, unchanged));
            self.run(swap.then(Put::new(counter(), next.to_string())));
        }
    }

    fn next_handle(&mut self) -> Handle {
        self.last_handle += 1;
        Handle(self.last_handle)
    }

    fn tell(&mut self, input: Input) {
        self.commands.push_back(Command::Session(input));
    }

    fn run(&mut self, batch: Batch) {
        self.commands.push_back(Command::Run(batch));
    }

    fn note(&mut self, observation: Observation) {
        self.commands.push_back(Command::Note(observation));
    }
}
