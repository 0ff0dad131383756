//! The operations of the workloads, through the etcd v3 API. Locks use its lock service.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use etcd_client::{
    Compare, CompareOp, ConnectOptions, GetOptions, LeaseClient, LockOptions, Txn, TxnOp,
    WatchStream,
};
use tokio::task::spawn_local;
use tokio::time::interval;

use crate::Job;
use crate::workloads::{Client, LEASE, System, VALUE};

/// A server of the etcd API.
pub(crate) struct Etcd<'a>(pub(crate) &'a Job);

/// One gRPC connection with a lease.
pub(crate) struct Connection {
    client: etcd_client::Client,
    lease: i64,
    value: Vec<u8>,
}

impl System for Etcd<'_> {
    type Client = Connection;

    async fn connect(&self, _number: usize) -> Result<Connection> {
        let mut client = connect(self.0, self.0.address).await?;
        let lease = client.lease_grant(LEASE.as_secs() as i64, None).await?.id();
        let renewals = renew(client.lease_client(), lease);
        spawn_local(async move {
            if let Err(error) = renewals.await {
                // The measurement would go on with fewer waiters than it reports.
                eprintln!("cannot renew lease {lease}: {error:#}");
                std::process::exit(1);
            }
        });
        Ok(Connection { client, lease, value: self.0.value() })
    }

    fn pids(&self) -> Vec<u32> {
        self.0.pids.clone()
    }
}

/// Opens a connection without a lease.
pub(crate) async fn connect(job: &Job, address: SocketAddr) -> Result<etcd_client::Client> {
    let mut options = job.authority.as_deref().map(with_tls).transpose()?;
    if let Some((name, password)) = &job.user {
        options = Some(options.unwrap_or_default().with_user(name, password));
    }
    Ok(etcd_client::Client::connect([address.to_string()], options).await?)
}

/// Returns when the server has confirmed the watch.
pub(crate) async fn open_watch(client: &etcd_client::Client, key: &str) -> Result<WatchStream> {
    let mut watch = client.watch_client().watch(key, None).await?;
    ensure!(watch.message().await?.is_some_and(|first| first.created()), "cannot watch {key}");
    Ok(watch)
}

/// Waits for exactly one change.
pub(crate) async fn await_change(watch: &mut WatchStream) -> Result<()> {
    let count = watch.message().await?.context("the watch has ended")?.events().len();
    ensure!(count == 1, "the watch reported {count} changes instead of one");
    Ok(())
}

#[cfg(feature = "tls")]
fn with_tls(authority: &str) -> Result<ConnectOptions> {
    let authority = etcd_client::Certificate::from_pem(authority);
    Ok(ConnectOptions::new().with_tls(etcd_client::TlsOptions::new().ca_certificate(authority)))
}

#[cfg(not(feature = "tls"))]
fn with_tls(_authority: &str) -> Result<ConnectOptions> {
    anyhow::bail!("this build has no TLS; build it with the feature `tls`")
}

async fn renew(mut client: LeaseClient, lease: i64) -> Result<()> {
    let (mut keeper, mut answers) = client.keep_alive(lease).await?;
    let mut period = interval(LEASE / 3);
    loop {
        period.tick().await;
        keeper.keep_alive().await?;
        ensure!(answers.message().await?.is_some_and(|answer| answer.ttl() > 0), "it has ended");
    }
}

impl Client for Connection {
    type Watch = WatchStream;
    type Lock = Vec<u8>;

    async fn write(&self, key: &str) -> Result<()> {
        self.client.kv_client().put(key, self.value.as_slice(), None).await?;
        Ok(())
    }

    async fn get(&self, key: &str) -> Result<()> {
        let found = self.client.kv_client().get(key, None).await?;
        ensure!(matches!(found.kvs(), [one] if one.value() == VALUE), "{key} has lost its value");
        Ok(())
    }

    async fn transaction(&self, key: &str) -> Result<()> {
        let exists = Compare::version(key, CompareOp::Greater, 0);
        let txn = Txn::new().when([exists]).and_then([TxnOp::put(key, VALUE, None)]);
        ensure!(self.client.kv_client().txn(txn).await?.succeeded(), "{key} is missing");
        Ok(())
    }

    async fn watch(&self, key: &str) -> Result<WatchStream> {
        open_watch(&self.client, key).await
    }

    async fn changed(&self, watch: &mut WatchStream) -> Result<()> {
        await_change(watch).await
    }

    async fn lock(&self, name: &str) -> Result<Vec<u8>> {
        let options = LockOptions::new().with_lease(self.lease);
        Ok(self.client.lock_client().lock(name, Some(options)).await?.key().to_vec())
    }

    async fn release(&self, lock: Vec<u8>) -> Result<()> {
        self.client.lock_client().unlock(lock).await?;
        Ok(())
    }

    async fn contenders(&self, name: &str) -> Result<Option<usize>> {
        let options = GetOptions::new().with_prefix().with_count_only();
        let found = self.client.kv_client().get(format!("{name}/"), Some(options)).await?;
        Ok(Some(found.count().try_into()?))
    }
}
