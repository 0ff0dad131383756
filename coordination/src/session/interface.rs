//! What goes into a [`Session`](super::Session), and what comes out.

use protocol::application::{Micros, OrderNumber};
use protocol::news::News;

use crate::{
    BatchOutcome, Error, Event, LeaseId, Operation, Position, Range, Reply, Request, Revision, Test,
};

/// The program's name for a lease, a wait or a watch. The program uses each number once. For a
/// wait or watch, it is also the [number of the ticket](crate::Ticket::number).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Handle(pub u64);

/// The session's name for one of its requests. Later requests have higher numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Call(pub u64);

/// What the program wants, or what has happened.
#[derive(Clone, Debug)]
pub enum Input {
    /// Creates a lease and keeps renewing it. [`Output::Valid`] or [`Output::Lost`] follows.
    Lease {
        /// Its name.
        lease: Handle,
        /// Its space.
        space: String,
        /// Its time. It is raised to the shortest lease.
        ttl: Micros,
    },
    /// Ends a lease. A lost lease needs this too, once the program has stopped relying on it.
    End(Handle),
    /// Stops renewing a lease, and reports it as lost.
    GiveUp(Handle),
    /// Starts a waiting batch. It ends with one [`Output::Granted`] or [`Output::Stopped`].
    Wait {
        /// Its name.
        id: Handle,
        /// A lease that was reported valid.
        lease: Handle,
        /// The conditions.
        tests: Vec<Test>,
        /// What happens when they hold.
        then: Vec<Operation>,
    },
    /// Starts a watch. It ends with one [`Output::Stopped`].
    Watch {
        /// Its name.
        id: Handle,
        /// A lease that was reported valid.
        lease: Handle,
        /// The entries.
        range: Range,
        /// The first change to report. `None` starts now.
        from: Option<Position>,
        /// Includes the previous entry in each change.
        old: bool,
    },
    /// Ends a wait or a watch. A wait may still end with [`Output::Granted`].
    Cancel {
        /// The wait or watch.
        id: Handle,
        /// Puts back what its grant has deleted, unless that is final already.
        give_back: bool,
    },
    /// A request was answered. Replies may arrive in any order.
    Replied {
        /// The request.
        call: Call,
        /// Its order number.
        order: OrderNumber,
        /// Its reply.
        reply: Reply,
    },
    /// A request will get no reply.
    Failed {
        /// The request.
        call: Call,
        /// Whether it may have been ordered, or be ordered later.
        maybe_ordered: bool,
    },
    /// The servers have lost requests of this client that they had answered. All leases are lost.
    RequestsLost,
    /// The believed news has changed.
    News(News),
    /// The [deadline](super::Session::next_deadline) has come.
    Timer,
}

/// What the session asks for, or tells the program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Submit this request after all earlier ones. Report [`Input::Replied`] or [`Input::Failed`].
    Send {
        /// Its name.
        call: Call,
        /// The request.
        request: Request,
    },
    /// A lease was created or renewed.
    Valid {
        /// The lease.
        lease: Handle,
        /// Its number in the space.
        number: LeaseId,
        /// The program may rely on it before this time.
        until: Micros,
    },
    /// A lease is lost for good, was ended, or could not be created.
    Lost {
        /// The lease.
        lease: Handle,
        /// The cause.
        why: Loss,
    },
    /// [`Input::End`] is done, and the session has forgotten the lease.
    Ended {
        /// The lease.
        lease: Handle,
        /// Unset if the service was not reached. The lease then runs out by itself.
        confirmed: bool,
    },
    /// The service has stored a wait or a watch. A watch's first changes may come before this.
    Started {
        /// The wait or watch.
        id: Handle,
        /// The space's revision at that moment.
        revision: Revision,
    },
    /// A waiting batch has run, its lease is valid, and what it deleted does not return.
    Granted {
        /// The wait.
        id: Handle,
        /// What it did.
        done: Executed,
    },
    /// The next changes of a watch, without gap or repetition.
    Changes {
        /// The watch.
        id: Handle,
        /// The changes. Empty if only `next` has moved.
        events: Vec<Event>,
        /// No change before this place is missing.
        next: Position,
    },
    /// A wait has ended without a usable grant, or a watch has ended.
    Stopped {
        /// The wait or watch.
        id: Handle,
        /// The cause.
        why: Stop,
    },
}

/// A batch that has run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Executed {
    /// The space's revision after it.
    pub revision: Revision,
    /// What it did.
    pub outcome: BatchOutcome,
}

impl Executed {
    /// Whether the batch has deleted entries.
    pub fn has_deleted(&self) -> bool {
        super::tickets::deletes(&self.outcome)
    }
}

/// Why a lease is lost.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Loss {
    /// No renewal was answered in time.
    #[error("the cluster did not renew it in time")]
    NotRenewed,
    /// The service no longer has it.
    #[error("it ran out, or another client ended it")]
    Gone,
    /// The program has ended it.
    #[error("this program ended it")]
    Ended,
    /// The request to create it failed.
    #[error("the request to create it got no answer")]
    Unanswered,
    /// The service refused to create or renew it.
    #[error(transparent)]
    Refused(Error),
}

/// Why a wait or a watch has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The program cancelled it. The batch has not run, unless its lease ended meanwhile.
    Cancelled,
    /// The program cancelled it after the batch had run. What it deleted is back.
    GivenBack(Executed),
    /// The service refused it. The batch has not run.
    Refused(Error),
    /// Its request was not ordered, and will not be.
    NotOrdered,
    /// Its lease is lost. The batch may have run, but then what it deleted returns.
    LeaseLost,
    /// The batch has run for good, but its lease was lost before the reply came.
    Late(Executed),
    /// A request failed, and the batch may have run for good.
    Unknown,
}
