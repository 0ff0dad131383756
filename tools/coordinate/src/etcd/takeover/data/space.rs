//! Closes, empties and sizes the space, and keeps its leases while their holders cannot.

use std::time::Duration;

use anyhow::Result;
use cluster_tools::capacity;
use coordination_client::limits::{
    ETCD_SPACE_BYTES, LARGE_ENTRY_BYTES, LEASES_PER_BUNDLE, MAX_SPACE_BYTES,
};
use coordination_client::{Error, Refusal, Space, SpaceInfo, SpaceOptions, Who};
use coordination_etcd::moving::leases_of;
use futures_util::future::join_all;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::Rehearsal;
use crate::etcd::limits::KEPT_LEASE_TIME;
use crate::etcd::takeover::operator::Destination;

/// The options of a space of this size that only the operator's client can read, and nobody write.
pub(super) fn closed(space: &Space, bytes: u64) -> SpaceOptions {
    let read = Who::only([space.coordination().client_id()]);
    SpaceOptions { read, bytes, per_client: Some(bytes), ..SpaceOptions::open_to(Who::NOBODY) }
}

/// Creates the space if it is missing, as it is after a run that ended while emptying it.
async fn info_or_new(space: &Space) -> Result<SpaceInfo> {
    match space.info().await {
        Err(Error::Refused(Refusal::NoSpace(_))) => {
            space
                .coordination()
                .create_space(space.name(), closed(space, ETCD_SPACE_BYTES))
                .await?;
            Ok(space.info().await?)
        }
        info => Ok(info?),
    }
}

/// Takes all rights away, except the operator's to read and to administer. Servers check rights
/// when they execute a request, so this also refuses the writes that are under way.
pub(crate) fn end_writes(to: &Destination) -> Result<()> {
    to.runtime.block_on(async {
        let bytes = info_or_new(&to.space).await?.options.bytes;
        to.space.set_options(closed(&to.space, bytes)).await?;
        Ok(())
    })
}

/// Drops keys, leases, users and an unfinished import. Only a new space takes etcd's revisions as
/// they are, so a used one is created again, with its key and its settings.
pub(crate) fn empty_space(to: &Destination) -> Result<()> {
    let space = &to.space;
    to.runtime.block_on(async {
        let info = info_or_new(space).await?;
        let has_users = space.policy().await?.is_some_and(|(policy, _)| !policy.is_empty());
        if info.revision > 1 || has_users || !space.leases().await?.is_empty() {
            let limits = space.limits().await?;
            discard(space).await?;
            space.coordination().create_space(space.name(), info.options).await?;
            space.set_limits(limits.map(|it| it.limits).unwrap_or_default()).await?;
        }
        end_import(space).await;
        await_freeing(space).await
    })
}

/// Deletes a space, if it exists, and waits until its room is free.
pub(super) async fn discard(space: &Space) -> Result<()> {
    end_import(space).await;
    match space.coordination().delete_space(space.name()).await {
        Ok(()) | Err(Error::Refused(Refusal::NoSpace(_))) => await_freeing(space).await,
        Err(error) => Err(error.into()),
    }
}

/// A new import ends any other. Otherwise the service does so after a minute.
async fn end_import(space: &Space) {
    if let Ok(import) = space.import(0).await {
        import.abort().await;
    }
}

/// The service frees a part of a deleted space with each request.
async fn await_freeing(space: &Space) -> Result<()> {
    let mut before = u64::MAX;
    while let Some(now) = space.coordination().level().await?
        && now.footprint < before
    {
        before = now.footprint;
    }
    Ok(())
}

/// Lets the space hold all that etcd's settings allow, and compact as they say.
pub(crate) fn fit_space(rehearsal: &Rehearsal, to: &Destination) -> Result<()> {
    let space = &to.space;
    to.runtime.block_on(async {
        let old = space.info().await?.options;
        let quota = rehearsal.wanted.bytes.unwrap_or(ETCD_SPACE_BYTES);
        // A short entry costs more here than in etcd's file, but less than twice as much.
        let bytes = old.bytes.max(quota).max(2 * rehearsal.bytes).min(MAX_SPACE_BYTES);
        space.set_options(SpaceOptions { bytes, per_client: Some(bytes), ..old.clone() }).await?;
        let mut limits = space.limits().await?.map(|it| it.limits).unwrap_or_default();
        limits.max_entry_bytes = Some(LARGE_ENTRY_BYTES);
        if let Some((compaction, _)) = rehearsal.wanted.compaction {
            limits.compaction = compaction;
        }
        space.set_limits(limits).await?;
        if bytes > old.bytes
            && let Some(level) = space.coordination().level().await?
        {
            capacity::make_room(space.coordination(), &to.dir, level, (bytes, None)).await;
        }
        Ok(())
    })
}

/// Renews the leases of a space until it is dropped. The operator's client may renew those that it
/// has imported, and the others while it has the right `add`.
pub(crate) struct LeaseKeeper(JoinHandle<()>);

pub(crate) fn keep_leases(to: &Destination) -> LeaseKeeper {
    LeaseKeeper::start(to, to.space.clone())
}

impl LeaseKeeper {
    pub(super) fn start(to: &Destination, space: Space) -> LeaseKeeper {
        LeaseKeeper(to.runtime.spawn(async move {
            loop {
                // The next round makes up for a failed one.
                let _ = renew(&space).await;
                sleep(space.coordination().shortest_lease() / 4).await;
            }
        }))
    }
}

impl Drop for LeaseKeeper {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn renew(space: &Space) -> Result<(), Error> {
    let mut leases = leases_of(space).await?;
    leases.retain(|lease| Duration::from_millis(lease.left_ms) < KEPT_LEASE_TIME);
    leases.sort_by_key(|lease| lease.left_ms);
    for some in leases.chunks(LEASES_PER_BUNDLE) {
        let numbers = Vec::from_iter(some.iter().map(|lease| lease.number));
        if space.renew_together(&numbers).await?.is_none() {
            join_all(numbers.into_iter().map(|number| space.keep_lease(number))).await;
        }
    }
    Ok(())
}
