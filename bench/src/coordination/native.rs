//! The operations of the workloads, through the library `coordination-client`.

use std::path::Path;

use anyhow::{Result, ensure};
use cluster_tools::supervisor::Role;
use cluster_tools::temp_cluster::TempCluster;
use coordination::{Batch, DEFAULT_SPACE, Put, Test, key};
use coordination_client::{Coordination, Lease, Lock, Space, Watch, lock_key};

use super::workloads::{Client, LEASE, System, VALUE};

/// A client in the default space.
pub(crate) struct Native {
    space: Space,
    lease: Lease,
}

/// The folder of a cluster whose processes are unknown.
pub(crate) struct Running<'a>(pub(crate) &'a Path);

impl System for Running<'_> {
    type Client = Native;

    async fn connect(&self, number: usize) -> Result<Native> {
        let service = Coordination::connect(self.0, Some(number.try_into()?))?;
        let space = service.space_unchecked(DEFAULT_SPACE);
        Ok(Native { lease: space.lease(LEASE).await?, space })
    }

    fn pids(&self) -> Vec<u32> {
        Vec::new()
    }
}

impl System for TempCluster {
    type Client = Native;

    async fn connect(&self, number: usize) -> Result<Native> {
        Running(self.dir()).connect(number).await
    }

    fn pids(&self) -> Vec<u32> {
        [Role::HostAgent, Role::GuestReplica].map(|role| self.supervisor.pids(role)).concat()
    }
}

impl Client for Native {
    type Watch = Watch;
    type Lock = Lock;

    async fn write(&self, key: &str) -> Result<()> {
        self.space.put(key![key], VALUE).await?;
        Ok(())
    }

    async fn get(&self, key: &str) -> Result<()> {
        let entry = self.space.get(key![key]).await?;
        ensure!(entry.is_some_and(|entry| entry.value == VALUE), "{key} has lost its value");
        Ok(())
    }

    async fn transaction(&self, key: &str) -> Result<()> {
        let batch = Batch::default().when(Test::exists(key![key])).then(Put::new(key![key], VALUE));
        ensure!(self.space.batch(batch).await?.outcome.passed, "{key} is missing");
        Ok(())
    }

    async fn watch(&self, key: &str) -> Result<Watch> {
        Ok(self.space.watch(key![key]).changes_only().lease(&self.lease).await?)
    }

    async fn changed(&self, watch: &mut Watch) -> Result<()> {
        ensure!(watch.next().await?.new.is_some(), "the watch reported a deletion");
        Ok(())
    }

    async fn lock(&self, name: &str) -> Result<Lock> {
        Ok(self.space.lock(name).lease(&self.lease).await?)
    }

    async fn release(&self, lock: Lock) -> Result<()> {
        Ok(lock.release().await?)
    }

    async fn contenders(&self, name: &str) -> Result<Option<usize>> {
        ensure!(self.space.get(lock_key(name)).await?.is_some(), "{name} has no holder");
        Ok(None)
    }
}
