//! The requests within a space. Each method checks its arguments and returns a [`Call`].

use coordination_client::admin::{RightChange, SpaceChange, Who};
use coordination_client::calls::Value;
use coordination_client::{self as service, Batch};
use pyo3::prelude::*;

use crate::call::{Call, Source};
use crate::error::Result;
use crate::holding::Holding;
use crate::queue;
use crate::reply::{Entry, Event, LeaseInfo, Outcome, SpaceInfo, convert_all};
use crate::request::{self, Condition, Range, Step, duration};
use crate::runtime::Owned;

/// The attributes of a `difato.Put` that need no conversion.
#[derive(FromPyObject)]
struct PutOptions {
    keep_lease: bool,
    readers: Option<Vec<u32>>,
    secret: bool,
    numbered: bool,
}

/// The arguments of `difato.Space.change`. `None` keeps an option.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
struct NamedOptions {
    read: Option<Clients>,
    add: Option<Clients>,
    take: Option<Clients>,
    administer: Option<Clients>,
    owner_only: Option<bool>,
    max_bytes: Option<u64>,
    /// A tuple with one item: the share, or `None` for the default.
    per_client: Option<(Option<u64>,)>,
    drop_oldest: Option<bool>,
}

/// A tuple with one item: the client ids, or `None` for all clients.
type Clients = (Option<Vec<u32>>,);

impl From<NamedOptions> for SpaceChange {
    fn from(named: NamedOptions) -> SpaceChange {
        let right = |clients: Option<Clients>| match clients {
            None => RightChange::Keep,
            Some((ids,)) => RightChange::Set(ids.map_or(Who::All, Who::only)),
        };
        let mut change = SpaceChange::default();
        change.read = right(named.read);
        change.add = right(named.add);
        change.take = right(named.take);
        change.administer = right(named.administer);
        change.owner_only = named.owner_only;
        change.bytes = named.max_bytes;
        change.per_client = named.per_client.map(|(share,)| share);
        change.drop_oldest = named.drop_oldest;
        change
    }
}

#[pyclass(frozen, module = "difato._native")]
pub(crate) struct Space(pub(crate) Owned<service::Space>);

impl Space {
    fn call<T, F>(&self, work: impl FnOnce(service::Space) -> F) -> Result<Call>
    where
        T: for<'py> IntoPyObject<'py> + 'static,
        F: Future<Output = service::Result<T>> + Send + 'static,
    {
        let future = work(self.0.get()?);
        Ok(Call::new(async move { Ok(future.await?) }))
    }
}

/// Applies a builder's method if there is a value for it.
fn set<B, T>(builder: B, value: Option<T>, method: impl FnOnce(B, T) -> B) -> B {
    match value {
        Some(value) => method(builder, value),
        None => builder,
    }
}

#[pymethods]
impl Space {
    fn info(&self) -> Result<Call> {
        self.call(|space| async move { space.info().await.map(SpaceInfo::from) })
    }

    fn change(&self, named: NamedOptions) -> Result<Call> {
        self.call(|space| async move { space.change(named.into()).await.map(drop) })
    }

    fn forget(&self, revision: u64) -> Result<Call> {
        self.call(|space| async move { space.forget(revision).await })
    }

    fn read(
        &self,
        keys: &Range,
        limit: Option<u64>,
        revision: Option<u64>,
        reverse: bool,
    ) -> Result<Call> {
        self.call(|space| {
            let list = set(space.list(keys.0.clone()), limit, service::calls::ListBuilder::limit);
            let list = set(list, revision, service::calls::ListBuilder::at);
            let list = if reverse { list.backwards() } else { list };
            async move { Ok(convert_all::<_, Entry>(list.await?.entries)) }
        })
    }

    fn count(&self, keys: &Range) -> Result<Call> {
        self.call(|space| space.list(keys.0.clone()).count())
    }

    fn decrypt(&self, key: String, stored: Vec<u8>, owner: u32, secret: bool) -> Result<Vec<u8>> {
        let entry = service::Entry {
            key: request::key(&key)?,
            value: stored.into(),
            owner,
            secret,
            // A secret is not bound to the rest.
            created: 0,
            changed: 0,
            version: 0,
            readers: None,
            lease: None,
        };
        Ok(self.0.get()?.open(&entry)?.expose().to_vec())
    }

    fn put_step(
        &self,
        key: String,
        value: &[u8],
        lease: Option<i64>,
        options: PutOptions,
    ) -> Result<Step> {
        let value: Value =
            if options.secret { service::secret(value).into() } else { value.into() };
        let put = self.0.get()?.put(request::key(&key)?, value);
        let put = set(put, lease, service::calls::PutBuilder::lease);
        let put = set(put, options.readers.as_deref(), service::calls::PutBuilder::readers);
        let put = if options.keep_lease { put.keep_lease() } else { put };
        let put = if options.numbered { put.numbered() } else { put };
        Ok(Step(put.operation()?.into()))
    }

    fn batch(&self, when: Vec<Condition>, then: Vec<Step>, otherwise: Vec<Step>) -> Result<Call> {
        let steps = |all: Vec<Step>| all.into_iter().map(|step| step.0).collect();
        let tests = when.into_iter().map(|condition| condition.0).collect();
        let batch = Batch { tests, then: steps(then), otherwise: steps(otherwise) };
        self.call(|space| async move {
            let service::batch::Executed { revision, outcome } = space.batch(batch).await?;
            Ok((outcome.passed, revision, convert_all::<_, Outcome>(outcome.outcomes)))
        })
    }

    fn wait(&self, when: Vec<Condition>, timeout: Option<f64>) -> Result<Call> {
        let batch = when.into_iter().map(|one| one.0).fold(Batch::default(), Batch::when);
        self.call(|space| {
            let wait =
                set(space.wait(batch), timeout.map(duration), service::calls::WaitBuilder::timeout);
            async move { Ok(wait.await?.revision) }
        })
    }

    fn watch(&self, keys: &Range, initial: bool, after: Option<u64>, old: bool) -> Result<Call> {
        self.call(|space| {
            let watch = space.watch(keys.0.clone());
            let watch = if initial { watch } else { watch.changes_only() };
            let watch = set(watch, after, service::calls::WatchBuilder::after);
            let watch = if old { watch.old() } else { watch };
            async move {
                Ok(Source::new(watch.await?, |watch| {
                    Call::new(async move { Ok(Event::from(watch.lock().await.next().await?)) })
                }))
            }
        })
    }

    fn lock(
        &self,
        name: String,
        value: &[u8],
        ttl: Option<f64>,
        shared: Option<u64>,
        timeout: Option<f64>,
    ) -> Result<Call> {
        self.call(|space| {
            let lock =
                set(space.lock(&name).value(value), shared, service::calls::LockBuilder::shared);
            let lock = set(lock, ttl.map(duration), service::calls::LockBuilder::ttl);
            let lock = set(lock, timeout.map(duration), service::calls::LockBuilder::timeout);
            async move { lock.await.map(Holding::from) }
        })
    }

    fn lease(&self, ttl: Option<f64>) -> Result<Call> {
        self.call(|space| async move { space.lease(ttl.map(duration)).await.map(Holding::from) })
    }

    fn grant_lease(&self, ttl: f64) -> Result<Call> {
        self.call(|space| async move { Ok(space.grant_lease(None, duration(ttl)).await?.number) })
    }

    fn keep_lease(&self, lease: i64) -> Result<Call> {
        self.call(|space| async move { space.keep_lease(lease).await.map(drop) })
    }

    fn end_lease(&self, lease: i64) -> Result<Call> {
        self.call(|space| async move { space.end_lease(lease).await })
    }

    fn lease_info(&self, lease: i64) -> Result<Call> {
        self.call(|space| async move { space.lease_info(lease, true).await.map(LeaseInfo::from) })
    }

    fn take(&self, keys: &Range, timeout: Option<f64>) -> Result<Call> {
        self.call(|space| queue::take(space, keys.0.clone(), timeout.map(duration)))
    }

    fn claim(&self, keys: &Range, ttl: Option<f64>, timeout: Option<f64>) -> Result<Call> {
        let (ttl, timeout) = (ttl.map(duration), timeout.map(duration));
        self.call(|space| queue::claim(space, keys.0.clone(), ttl, timeout))
    }
}
