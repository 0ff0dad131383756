//! The entries of one database. A [`Change`] becomes a batch, and its outcome becomes a [`View`].
//!
//! | key below `database/NAME` | value | lease |
//! |---|---|---|
//! | `replica/ID` | `stopped`, `copier` or `writer` | its coordinator's |
//! | `current` | the replicas that have every acknowledged write | none |
//! | `last-writer` | the last replica that may have been told `MAKEWRITER` | none |

use coordination::Compare::{Equal, Less, NotEqual};
use coordination::{
    Batch, BatchOutcome, Entry, Field, Get, Key, LeaseId, Outcome, Put, Range, Revision, Subject,
    Test, key,
};

use crate::ReplicaId;
use crate::canary::{Canary, broken};
use crate::limits::MAX_REPLICAS;

/// What a replica may do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Role {
    /// It waits to be admitted.
    #[default]
    Stopped,
    /// It gets every write before the write is acknowledged.
    Copier,
    /// It accepts writes.
    Writer,
}

impl Role {
    fn as_str(self) -> &'static str {
        match self {
            Role::Stopped => "stopped",
            Role::Copier => "copier",
            Role::Writer => "writer",
        }
    }
}

/// A replica from one start to the next failure.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Run {
    pub(crate) id: ReplicaId,
    pub(crate) created: Revision,
    pub(crate) lease: LeaseId,
}

/// The entry of a running replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Member {
    pub(crate) run: Run,
    pub(crate) role: Role,
}

/// All entries of a database at one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct View {
    /// Sorted by id.
    pub(crate) members: Vec<Member>,
    /// Ids between white space, exactly as stored. `None` before the first writer.
    ///
    /// A replica leaves this list before a writer is allowed to go on without it.
    pub(crate) current: Option<String>,
    pub(crate) last_writer: Option<ReplicaId>,
}

impl View {
    pub(crate) fn in_role(&self, role: Role) -> impl Iterator<Item = &Run> {
        self.members.iter().filter(move |member| member.role == role).map(|member| &member.run)
    }

    pub(crate) fn is_current(&self, id: &ReplicaId) -> bool {
        let lists = |ids: &String| ids.split_whitespace().any(|word| word == id.as_str());
        self.current.as_ref().is_none_or(lists)
    }
}

/// What a coordinator asks of the service. Each may safely run twice, or late.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Change {
    /// Only reads.
    Read,
    /// Adds a stopped replica, unless an entry of an earlier run is left.
    Join(ReplicaId, LeaseId),
    /// Makes this replica a copier, if there is no writer and `current` still has this value.
    AdmitSelf(Run, Option<String>),
    /// Makes this copier the writer, if there is none.
    Elect(Run),
    /// Records the writer's decisions, if its entry is still there.
    Record {
        /// The writer.
        writer: Run,
        /// The stopped replicas that become copiers.
        admitted: Vec<Run>,
        /// The new value of `current`.
        current: String,
    },
}

/// An entry that no coordinator has written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the entry {0} is not a coordinator's; delete it, or choose another database name")]
pub struct ForeignEntry(Key);

/// The keys of one database.
pub struct Database {
    root: Key,
    replicas: Key,
    pub(crate) current: Key,
    pub(crate) last_writer: Key,
}

impl Database {
    /// The database with this name.
    pub fn new(name: &str) -> Database {
        let root = key!["database", name];
        let [replicas, current, last_writer] =
            ["replica", "current", "last-writer"].map(|field| root.with(field));
        Database { root, replicas, current, last_writer }
    }

    /// All its entries.
    pub fn range(&self) -> Range {
        Range::Under(self.root.clone())
    }

    /// The batch that tries the change. It then reads all entries, whether or not it succeeded.
    pub fn batch(&self, change: &Change) -> Batch {
        let replicas = || Range::Under(self.replicas.clone());
        let no_writer =
            Test::new(replicas(), NotEqual, Subject::Value(Role::Writer.as_str().into()));
        let batch = Batch::default();
        let batch = match change {
            Change::Read => batch,
            Change::Join(id, lease) => batch
                .when(Test::absent(self.key(id)))
                .when(Test::new(replicas(), Less, Subject::Count(MAX_REPLICAS as u64)))
                .then(Put::new(self.key(id), Role::Stopped.as_str()).leased(*lease)),
            Change::AdmitSelf(me, _)
                if broken(Canary::CheckThenAct) || broken(Canary::AdmitItself) =>
            {
                self.promote(batch, me, Role::Copier)
            }
            Change::AdmitSelf(me, current) => {
                let same =
                    current.clone().map_or(Subject::Count(0), |ids| Subject::Value(ids.into()));
                let batch = batch.when(no_writer).when(Test::new(&self.current, Equal, same));
                self.promote(batch, me, Role::Copier)
            }
            Change::Elect(me) if broken(Canary::ElectWithoutEntry) => {
                batch.when(no_writer).then(self.put(me, Role::Writer))
            }
            Change::Elect(me) => self.promote(batch.when(no_writer), me, Role::Writer),
            Change::Record { writer, admitted, current } => admitted
                .iter()
                .fold(batch, |batch, run| self.promote(batch, run, Role::Copier))
                .when(self.still_there(writer))
                .then(Put::new(self.current.clone(), current.clone()))
                .then(Put::new(self.last_writer.clone(), writer.id.to_string())),
        };
        batch.then(Get::new(self.range())).otherwise(Get::new(self.range()))
    }

    /// What a batch of [`Self::batch`] has read.
    pub fn view(&self, outcome: &BatchOutcome) -> Result<View, ForeignEntry> {
        let incomplete = || ForeignEntry(self.root.clone());
        let Some(Outcome::Get(found)) = outcome.outcomes.last() else { return Err(incomplete()) };
        let mut view = View::default();
        for entry in &found.entries {
            self.add(entry, &mut view).ok_or_else(|| ForeignEntry(entry.key.clone()))?;
        }
        // An entry that this client may not read must not pass for a missing one.
        if found.count == found.entries.len() as u64 { Ok(view) } else { Err(incomplete()) }
    }

    /// Returns `None` if the entry is malformed. Keys without a meaning are passed over.
    fn add(&self, entry: &Entry, view: &mut View) -> Option<()> {
        let value = str::from_utf8(&entry.value).ok();
        if entry.key == self.current {
            view.current = Some(value?.into());
        } else if entry.key == self.last_writer {
            view.last_writer = Some(value?.trim().parse().ok()?);
        } else if Range::Under(self.replicas.clone()).contains(&entry.key) {
            let Field::Text(id) = entry.key.fields().last()? else { return None };
            let id = id.parse().ok().filter(|id| self.key(id) == entry.key)?;
            let roles = [Role::Stopped, Role::Copier, Role::Writer];
            let role = roles.into_iter().find(|role| value == Some(role.as_str()))?;
            let run = Run { id, created: entry.created, lease: entry.lease? };
            view.members.push(Member { run, role });
        }
        Some(())
    }

    pub(crate) fn key(&self, id: &ReplicaId) -> Key {
        self.replicas.with(id.as_str())
    }

    pub(crate) fn put(&self, run: &Run, role: Role) -> Put {
        Put::new(self.key(&run.id), role.as_str()).leased(run.lease)
    }

    fn still_there(&self, run: &Run) -> Test {
        Test::new(self.key(&run.id), Equal, Subject::Created(run.created))
    }

    fn promote(&self, batch: Batch, run: &Run, role: Role) -> Batch {
        batch.when(self.still_there(run)).then(self.put(run, role))
    }
}
