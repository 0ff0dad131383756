//! The handle of a space: its options, batches and history. Other modules add further methods.

use std::sync::Arc;

use crate::driver::Driver;
use crate::transport::{Payload, Replied};
use crate::{
    Answer, Batch, Changes, Coordination, Executed, Operation, Outcome, Position, Range, Request,
    Result, Revision, SpaceIdentity, SpaceInfo, SpaceOptions, SpaceRequest,
};

/// One ordered map from keys to values. A clone is cheap.
#[derive(Clone)]
pub struct Space {
    pub(crate) coordination: Coordination,
    pub(crate) name: Arc<str>,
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

    /// Replaces its options.
    pub async fn set_options(&self, options: SpaceOptions) -> Result<SpaceInfo> {
        expect!(self.ask(SpaceRequest::Change(options)).await?, (_, Answer::Space(info)) => info)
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

    /// Drops the history before this revision.
    pub async fn forget(&self, revision: Revision) -> Result<()> {
        self.ask(SpaceRequest::Forget(revision)).await.map(drop)
    }

    pub(crate) async fn ask(&self, request: SpaceRequest) -> Result<(Revision, Answer)> {
        let reply = self.coordination.send(self.encode(request)?).await?;
        Ok((reply.revision, reply.answer?))
    }

    fn encode(&self, request: SpaceRequest) -> Result<Payload> {
        self.coordination.encode(Request::Space(self.name().into(), request))
    }

    /// Runs a batch ahead of the program's requests. Returns whether its tests passed.
    pub(crate) async fn urgent(&self, batch: Batch) -> Result<bool> {
        let request = Request::Space(self.name().into(), SpaceRequest::Batch(batch));
        let result = self.driver().transport.urgent(request).await;
        let (_, reply) = result.inspect_err(|error| self.driver().note_failure(error))?;
        expect!(reply.answer?, Answer::Batch(outcome) => outcome.passed)
    }

    /// Runs one operation. It is encoded at once, which keeps the future small.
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
        let payload = self.encode(SpaceRequest::Batch(batch));
        async move {
            let Replied { reply, space, .. } = self.coordination.exchange(payload?).await?;
            let mut done = expect!(reply.answer?, Answer::Batch(outcome) => outcome)?;
            expect!(done.outcomes.pop(), Some(outcome) => (reply.revision, outcome, space))
        }
    }

    pub(crate) fn driver(&self) -> &Arc<Driver> {
        &self.coordination.0.driver
    }
}
