//! The operations of the workloads, through ZooKeeper's protocol. Locks follow its standard recipe:
//! each contender creates an ephemeral sequential node, and watches only its predecessor.

use anyhow::{Context, Result, ensure};
use rustix::process::{PidfdFlags, PidfdGetfdFlags, getpid, pidfd_getfd, pidfd_open};
use zookeeper_client::{
    Acls, AddWatchMode, CreateMode, Error, EventType, LockOptions, LockPrefix, PersistentWatcher,
};

use crate::Job;
use crate::workloads::{Client, LEASE, System, VALUE};

/// A ZooKeeper ensemble.
pub(crate) struct ZooKeeper<'a>(pub(crate) &'a Job);

/// One session, and the value that it writes.
pub(crate) struct Session(zookeeper_client::Client, Vec<u8>);

impl System for ZooKeeper<'_> {
    type Client = Session;

    async fn connect(&self, _number: usize) -> Result<Session> {
        let connector = zookeeper_client::Client::connector().with_session_timeout(LEASE);
        let client = connector.connect(&self.0.address.to_string()).await?;
        send_without_delay().context("cannot set TCP_NODELAY")?;
        Ok(Session(client, self.0.value()))
    }

    fn pids(&self) -> Vec<u32> {
        self.0.pids.clone()
    }
}

/// Sets `TCP_NODELAY` on this process's sockets, as the other systems' clients do. The crate
/// neither sets it nor exposes its socket.
fn send_without_delay() -> Result<()> {
    let this = pidfd_open(getpid(), PidfdFlags::empty())?;
    let mut sockets = 0;
    for entry in std::fs::read_dir("/proc/self/fd")? {
        let number = entry?.file_name().to_string_lossy().parse()?;
        let file = pidfd_getfd(&this, number, PidfdGetfdFlags::empty())?;
        sockets += usize::from(rustix::net::sockopt::set_tcp_nodelay(file, true).is_ok());
    }
    ensure!(sockets > 0, "this process has no TCP socket");
    Ok(())
}

impl Client for Session {
    type Watch = PersistentWatcher;
    type Lock = String;

    async fn create(&self, key: &str) -> Result<()> {
        let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
        match self.0.create(key, VALUE, &options).await {
            Ok(_) | Err(Error::NodeExists) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    async fn write(&self, key: &str) -> Result<()> {
        self.0.set_data(key, &self.1, None).await?;
        Ok(())
    }

    async fn get(&self, key: &str) -> Result<()> {
        let ((), (value, _)) = tokio::try_join!(self.0.sync(key), self.0.get_data(key))?;
        ensure!(value == VALUE, "{key} has lost its value");
        Ok(())
    }

    async fn transaction(&self, key: &str) -> Result<()> {
        let mut multi = self.0.new_check_writer(key, None)?;
        multi.add_set_data(key, VALUE, None)?;
        multi.commit().await?;
        Ok(())
    }

    async fn watch(&self, key: &str) -> Result<PersistentWatcher> {
        Ok(self.0.watch(key, AddWatchMode::Persistent).await?)
    }

    async fn changed(&self, watch: &mut PersistentWatcher) -> Result<()> {
        let event = watch.changed().await;
        ensure!(event.event_type == EventType::NodeDataChanged, "the watch reported {event:?}");
        Ok(())
    }

    async fn lock(&self, name: &str) -> Result<String> {
        let parent = CreateMode::Persistent.with_acls(Acls::anyone_all());
        let options = LockOptions::new(Acls::anyone_all()).with_ancestor_options(parent)?;
        let lock = self.0.lock(LockPrefix::new_curator(name, "lock-")?, b"", options).await?;
        // Dropping the guard would send a second delete after that of `release`.
        Ok(std::mem::ManuallyDrop::new(lock).lock_path().to_owned())
    }

    async fn release(&self, lock: String) -> Result<()> {
        Ok(self.0.delete(&lock, None).await?)
    }

    async fn contenders(&self, name: &str) -> Result<Option<usize>> {
        let stat = self.0.check_stat(name).await?.context("the lock's node is missing")?;
        Ok(Some(stat.num_children.try_into()?))
    }
}
