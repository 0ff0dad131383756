//! The handle of a space: its options, batches and history. Other modules add further methods.

use std::sync::Arc;
use std::time::Instant;

use coordination::Guard;

use crate::driver::Driver;
use crate::limits::COMPACTION_DELAY;
use crate::space_keys::Pin;
use crate::transport::{Place, Replied};
use crate::{
    Answer, Batch, Changes, Coordination, Executed, Operation, Outcome, Position, Range, Result,
    Revision, SpaceIdentity, SpaceInfo, SpaceRequest,
};

/// One ordered map from keys to values. A clone is cheap.
#[derive(Clone)]
pub struct Space {
    pub(crate) coordination: Coordination,
    pub(crate) name: Arc<str>,
    /// Its key, unless each request takes that from the connection.
    pub(crate) given: Option<Pin>,
    pub(crate) guard: Option<Arc<Guard>>,
    /// See [`Self::comparing_until`].
    pub(crate) compares_until: Option<Instant>,
}

impl Space {
    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its connection.
    pub fn coordination(&self) -> &Coordination {
        &self.coordination
    }

    /// Its options, revision and size.
    pub async fn info(&self) -> Result<SpaceInfo> {
        expect!(self.ask(SpaceRequest::Show).await?, (_, Answer::Space(info)) => info)
    }

    /// Runs a batch now. A test that fails is no error: see `outcome.passed`.
    pub async fn batch(&self, batch: Batch) -> Result<Executed> {
        let answer = self.ask(SpaceRequest::Batch(batch)).await?;
        expect!(answer, (revision, Answer::Batch(outcome)) => Executed { revision, outcome })
    }

    /// Reads one page of the history, from [`Position::after`] a revision or from the previous
    /// page's `next`. With `old`, each change includes the previous entry.
    pub async fn changes(
        &self,
        range: impl Into<Range>,
        from: Position,
        old: bool,
    ) -> Result<Changes> {
        let request = SpaceRequest::Changes { range: range.into(), from, old };
        expect!(self.ask(request).await?, (_, Answer::Changes(changes)) => changes)
    }

    /// Drops the history before this revision. It first waits for half a second, so that the
    /// watches of etcd front ends have passed that revision.
    pub async fn forget(&self, revision: Revision) -> Result<()> {
        tokio::time::sleep(COMPACTION_DELAY).await;
        self.ask(SpaceRequest::Forget(revision)).await.map(drop)
    }

    pub(crate) async fn ask(&self, request: SpaceRequest) -> Result<(Revision, Answer)> {
        let reply = self.exchange(self.prepare(request, Place::InTurn)?).await?.reply;
        Ok((reply.revision, reply.answer?))
    }

    /// Runs a batch ahead of the program's requests. Returns whether its tests passed.
    pub(crate) async fn urgent(&self, batch: Batch) -> Result<bool> {
        let replied =
            self.exchange(self.prepare(SpaceRequest::Batch(batch), Place::Ahead)?).await?;
        expect!(replied.reply.answer?, Answer::Batch(outcome) => outcome.passed)
    }

    /// Runs one operation. It is boxed at once, which keeps the future small.
    pub(crate) fn run(
        &self,
        operation: Operation,
    ) -> impl Future<Output = Result<(Revision, Outcome)>> {
        let done = self.run_identified(operation);
        async { done.await.map(|(revision, outcome, _)| (revision, outcome)) }
    }

    /// Like [`Self::run`]. A read that was not ordered also names its space.
    pub(crate) fn run_identified(
        &self,
        operation: Operation,
    ) -> impl Future<Output = Result<(Revision, Outcome, Option<SpaceIdentity>)>> {
        let batch = Batch { then: vec![operation], ..Batch::default() };
        let prepared = self.prepare(SpaceRequest::Batch(batch), Place::InTurn);
        async move {
            let Replied { reply, space, .. } = self.exchange(prepared?).await?;
            let mut done = expect!(reply.answer?, Answer::Batch(outcome) => outcome)?;
            expect!(done.outcomes.pop(), Some(outcome) => (reply.revision, outcome, space))
        }
    }

    pub(crate) fn driver(&self) -> &Arc<Driver> {
        &self.coordination.0.driver
    }
}
