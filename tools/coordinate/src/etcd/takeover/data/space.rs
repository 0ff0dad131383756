//! Sizes the space, and keeps its leases while their holders cannot.

use std::time::Duration;

use anyhow::Result;
use cluster_tools::capacity;
use coordination_client::admin::SpaceChange;
use coordination_client::limits::{
    ETCD_SPACE_BYTES, LARGE_ENTRY_BYTES, LEASES_PER_BUNDLE, MAX_SPACE_BYTES,
};
use coordination_client::{Error, Space};
use coordination_etcd::moving::leases_of;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::Rehearsal;
use crate::etcd::limits::KEPT_LEASE_TIME;
use crate::etcd::takeover::space::Destination;

/// Lets the space hold all that etcd's settings allow, and compact as they say.
pub(crate) fn fit_space(rehearsal: &Rehearsal, to: &Destination) -> Result<()> {
    let space = &to.space;
    to.runtime.block_on(async {
        let old = space.info().await?.options;
        let quota = rehearsal.wanted.bytes.unwrap_or(ETCD_SPACE_BYTES);
        // A short entry costs more here than in etcd's file, but less than twice as much.
        let bytes = old.bytes.max(quota).max(2 * rehearsal.bytes).min(MAX_SPACE_BYTES);
        let mut change = SpaceChange::default();
        (change.bytes, change.per_client) = (Some(bytes), Some(Some(bytes)));
        change.max_entry_bytes = Some(Some(LARGE_ENTRY_BYTES));
        change.compaction = rehearsal.wanted.compaction.as_ref().map(|(compaction, _)| *compaction);
        to.change(change).await?;
        if bytes > old.bytes {
            let level = space.coordination().capacity().await?;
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
        space.renew_together(&numbers).await?;
    }
    Ok(())
}
