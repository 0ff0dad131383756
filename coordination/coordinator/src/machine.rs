//! The step function. The time and an [`Input`] go in, and [`Output`]s come out.
//!
//! Every batch returns all entries. The coordinator compares them with what it has told its
//! replica, so it does not depend on seeing each change, or on whether its batch succeeded.

use std::time::Duration;

use coordination::LeaseId;

use crate::canary::{Canary, broken};
use crate::limits::{MAX_REPLICAS, MAX_UNANSWERED};
use crate::{Change, FromReplica, Member, ReplicaId, Role, Run, ToReplica, View};

/// The settings of one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Options {
    /// The coordinator's lease. It is new in each run.
    pub lease: LeaseId,
    /// The time of that lease.
    pub ttl: Duration,
    /// A new writer must fence the previous one first.
    pub fence: bool,
    /// All replicas use the same storage, so none of them can have missed a write.
    pub shared_storage: bool,
}

/// What happens to a coordinator.
#[derive(Clone, Debug)]
pub enum Input {
    /// The replica has sent a message.
    Message(FromReplica),
    /// The renewal that was sent at this time has succeeded.
    Renewed(Duration),
    /// An entry may have changed. Hold this back while an [`Output::Ask`] has no answer.
    Changed,
    /// The answer to [`Output::Ask`].
    Answer(View),
    /// [`Output::Fence`] has succeeded.
    Fenced,
    /// [`Coordinator::close_at`] may have come.
    Timer,
}

/// What the driver must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send this line to the replica.
    Tell(ToReplica),
    /// Send this to the service, again and again until it answers. One is open at a time.
    Ask(Change),
    /// Fence this replica, again and again until that succeeds.
    Fence(ReplicaId),
    /// Move the watchdog's deadline to this time.
    KillAt(Duration),
    /// Tell the operator why the replica has no role. It may be repeated.
    Waiting(Obstacle),
    /// Close the connection. End the lease only once the replica has stopped. Nothing follows.
    Close(Reason),
}

/// What a replica without a role waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Another run has an entry under its id.
    EarlierRun(ReplicaId),
    /// This writer has not admitted it yet.
    Writer(ReplicaId),
    /// There is no writer, and only these replicas have every acknowledged write.
    Stale(String),
}

/// Why a replica must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    /// 0.6 of the lease time has passed.
    #[error("the lease was not renewed in time; see `difato status`, or raise --ttl")]
    NotRenewed,
    /// Others may already go on without the replica.
    #[error("its entry was deleted or changed, or its lease was ended; start it again")]
    Removed,
    /// There is no room for its entry.
    #[error("the database already has {MAX_REPLICAS} replicas; stop one of them")]
    Full,
    /// It has broken the protocol.
    #[error("it sent BOOTED twice; send it once, and use one coordinator for each start")]
    SecondBooted,
    /// It has broken the protocol.
    #[error("it sent an ACK that answers no BOOTED; answer each BOOTED once, and nothing else")]
    StrayAck,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Fencing {
    Due,
    Running,
    Done,
}

/// The coordinator of one run of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Coordinator {
    options: Options,
    /// When the last successful renewal was sent.
    renewed: Duration,
    id: Option<ReplicaId>,
    /// Whether this run has seen its entry. It never adds a second one.
    joined: bool,
    /// What the replica has been told.
    role: Role,
    asking: bool,
    closed: bool,
    fencing: Fencing,
    /// The runs that `MAKEWRITER` or `BOOTED` has named, and `FAILED` has not. Sorted.
    named: Vec<Run>,
    /// The open `BOOTED` lines, oldest first. A failed run stays until its `ACK` comes: that `ACK`
    /// may be on its way, and must not admit another run.
    unanswered: Vec<Run>,
}

impl Coordinator {
    /// `renewed` is when the last successful request for the lease was sent.
    pub fn new(options: Options, renewed: Duration) -> Coordinator {
        Coordinator {
            options,
            renewed,
            id: None,
            joined: false,
            role: Role::Stopped,
            asking: false,
            closed: false,
            fencing: if options.fence { Fencing::Due } else { Fencing::Done },
            named: Vec::new(),
            unanswered: Vec::new(),
        }
    }

    /// When the connection is closed, unless the lease is renewed.
    pub fn close_at(&self) -> Duration {
        self.after_tenths(6)
    }

    /// When the watchdog must have killed the replica, unless the lease is renewed.
    pub fn kill_at(&self) -> Duration {
        self.after_tenths(9)
    }

    fn after_tenths(&self, tenths: u32) -> Duration {
        if broken(Canary::IgnoreFailedRenewal) {
            return Duration::MAX;
        }
        self.renewed + self.options.ttl / 10 * tenths
    }

    /// Handles one input.
    pub fn step(&mut self, now: Duration, input: Input) -> Vec<Output> {
        let mut out = Vec::new();
        if self.closed {
            return out;
        }
        match self.handle(now, input, &mut out) {
            Ok(Some(change)) if !self.asking => {
                self.asking = true;
                out.push(Output::Ask(change));
            }
            // If a request is open, its answer leads to the next decision.
            Ok(_) => {}
            Err(reason) => {
                self.closed = true;
                out.push(Output::Close(reason));
            }
        }
        out
    }

    fn handle(
        &mut self,
        now: Duration,
        input: Input,
        out: &mut Vec<Output>,
    ) -> Result<Option<Change>, Reason> {
        if now >= self.close_at() {
            return Err(Reason::NotRenewed);
        }
        match input {
            Input::Message(FromReplica::Booted(id)) => match self.id.replace(id.clone()) {
                Some(_) => Err(Reason::SecondBooted),
                None => Ok(Some(Change::Join(id, self.options.lease))),
            },
            Input::Message(FromReplica::Ack(id)) => {
                let answers = |run: &Run| id.as_ref().is_none_or(|id| *id == run.id);
                let index = self.unanswered.iter().position(answers).ok_or(Reason::StrayAck)?;
                self.unanswered.remove(index);
                Ok(Some(Change::Read))
            }
            Input::Renewed(sent) => {
                self.renewed = self.renewed.max(sent);
                out.push(Output::KillAt(self.kill_at()));
                Ok(None)
            }
            Input::Changed => {
                assert!(!self.asking, "the open request may have been answered before the change");
                Ok(Some(Change::Read))
            }
            Input::Answer(view) => {
                self.asking = false;
                self.decide(&view, out)
            }
            Input::Fenced => {
                self.fencing = Fencing::Done;
                Ok(Some(Change::Read))
            }
            Input::Timer => Ok(None),
        }
    }

    fn decide(&mut self, view: &View, out: &mut Vec<Output>) -> Result<Option<Change>, Reason> {
        let Some(id) = self.id.clone() else { return Ok(None) };
        let lease = self.options.lease;
        let Member { run: me, role } = match view.members.iter().find(|one| one.run.id == id) {
            Some(member) if member.run.lease == lease || broken(Canary::AdoptEarlierRun) => member,
            _ if self.joined => return Err(Reason::Removed),
            Some(_) => {
                out.push(Output::Waiting(Obstacle::EarlierRun(id)));
                return Ok(None);
            }
            None if view.members.len() >= MAX_REPLICAS => return Err(Reason::Full),
            None => return Ok(Some(Change::Join(id, lease))),
        };
        self.joined = true;
        if (self.role, *role) == (Role::Stopped, Role::Copier) {
            self.role = Role::Copier;
            out.push(Output::Tell(ToReplica::MakeCopier));
        }
        let writers = view.in_role(Role::Writer).count();
        match (self.role, role) {
            (Role::Stopped, Role::Stopped) => Ok(self.seek_admission(me, view, out)),
            (Role::Copier, Role::Copier) => Ok((writers == 0).then(|| Change::Elect(me.clone()))),
            (Role::Copier, Role::Writer) if writers == 1 => Ok(self.lead(me, view, out)),
            (Role::Writer, Role::Writer) => Ok(self.lead(me, view, out)),
            _ => Err(Reason::Removed),
        }
    }

    fn seek_admission(&self, me: &Run, view: &View, out: &mut Vec<Output>) -> Option<Change> {
        let complete = self.options.shared_storage
            || view.is_current(&me.id)
            || broken(Canary::ForgetFailures);
        let obstacle = match view.in_role(Role::Writer).next() {
            _ if broken(Canary::AdmitItself) => None,
            Some(writer) => Some(Obstacle::Writer(writer.id.clone())),
            None => view.current.clone().filter(|_| !complete).map(Obstacle::Stale),
        };
        let change =
            obstacle.is_none().then(|| Change::AdmitSelf(me.clone(), view.current.clone()));
        out.extend(obstacle.map(Output::Waiting));
        change
    }

    /// Fences first, then records, and only then tells the replica.
    fn lead(&mut self, me: &Run, view: &View, out: &mut Vec<Output>) -> Option<Change> {
        if broken(Canary::BlockOnAck) && !self.unanswered.is_empty() {
            return None;
        }
        if self.fencing == Fencing::Due {
            let old = view.last_writer.clone().filter(|old| *old != me.id);
            self.fencing = if old.is_some() { Fencing::Running } else { Fencing::Done };
            out.extend(old.map(Output::Fence));
        }
        if self.fencing == Fencing::Running {
            return None;
        }
        let record = self.unrecorded(me, view);
        if record.is_none() {
            self.inform_writer(view, out);
        }
        record
    }

    /// The change that makes the entries agree with whom the writer is to wait for.
    fn unrecorded(&self, me: &Run, view: &View) -> Option<Change> {
        let all = broken(Canary::FailureAdmitsAll) && self.named.iter().any(|run| gone(run, view));
        let allowed =
            |run: &&Run| all || self.named.contains(run) && !self.unanswered.contains(run);
        let admitted = Vec::from_iter(view.in_role(Role::Stopped).filter(allowed).cloned());
        let copies = |one: &&Member| one.role != Role::Stopped || admitted.contains(&one.run);
        let current = view.members.iter().filter(copies).map(|one| one.run.id.as_str());
        let current = Vec::from_iter(current).join(" ");
        let recorded = admitted.is_empty()
            && view.current.as_ref() == Some(&current)
            && view.last_writer.as_ref() == Some(&me.id);
        (!recorded).then(|| Change::Record { writer: me.clone(), admitted, current })
    }

    fn inform_writer(&mut self, view: &View, out: &mut Vec<Output>) {
        let mut tell = |message| out.push(Output::Tell(message));
        if self.role != Role::Writer {
            self.role = Role::Writer;
            self.named = view.in_role(Role::Copier).cloned().collect();
            tell(ToReplica::MakeWriter(self.named.iter().map(|run| run.id.clone()).collect()));
        }
        let overlooked = broken(Canary::CompareSizes) && view.members.len() > self.named.len();
        for run in self.named.extract_if(.., |run| gone(run, view)).filter(|_| !overlooked) {
            tell(ToReplica::Failed(run.id));
        }
        for run in view.in_role(Role::Stopped) {
            if let Err(index) = self.named.binary_search(run)
                && self.unanswered.len() < MAX_UNANSWERED
            {
                self.named.insert(index, run.clone());
                self.unanswered.push(run.clone());
                tell(ToReplica::Booted(run.id.clone()));
            }
        }
    }
}

fn gone(run: &Run, view: &View) -> bool {
    view.members.iter().all(|member| member.run != *run)
}
