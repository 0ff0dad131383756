//! Takes a [`Spec`] and starts a temporary cluster of real processes, for the demo or a
//! benchmark.
//!
//! On success, failure or Ctrl-C, the processes are killed first and the folder is then removed.
//! [`TempCluster`] does both when dropped, and
//! [`unless_interrupted`](crate::session::unless_interrupted) drops it on a signal.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use client::admin::StatusError;
use protocol::messages::Status;
use shared_registers::cluster::{ClientAuth, Durability, Wall};
use shared_registers::ids::{ServerId, Term};
use tempfile::TempDir;
use tokio::time::sleep;

use crate::local::new_cluster::ClusterSettings;
use crate::local::supervisor::{Programs, Supervisor};
use crate::local::{new_cluster, serving};
use crate::session::Operator;

/// The timeout of one status query.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for getting the status of all servers.
const ALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before the servers are asked again.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The settings of a temporary cluster.
pub struct Spec {
    /// The application's name in `cluster.toml`.
    pub application: &'static str,
    /// How many faulty servers it tolerates.
    pub f: usize,
    /// How many clients get keys.
    pub clients: u32,
    /// Which failures an answered request survives.
    pub durability: Durability,
    /// How clients authenticate their requests.
    pub client_auth: ClientAuth,
    /// For how many microseconds processes look for work before they sleep.
    pub spin_us: u64,
    /// Guests that run another program than this one.
    pub programs: Programs,
    /// The wall around the guests.
    pub wall: Wall,
}

impl Spec {
    /// An `echo-sized` cluster of 2`f`+1 servers with keys for `clients`. The figures of the
    /// broadcast are without a disk, so it has durability `process`.
    pub fn new(f: usize, clients: u32) -> Spec {
        let (durability, client_auth) = (Durability::Process, ClientAuth::Mac);
        let (application, programs) = ("echo-sized", Programs::new());
        let wall = Wall::Sandbox;
        Spec { application, f, clients, durability, client_auth, spin_us: 0, programs, wall }
    }
}

/// A running temporary cluster. Dropping it kills its processes and removes its folder.
pub struct TempCluster {
    /// The processes. This field is first, so that they are killed before the folder is removed.
    pub supervisor: Supervisor,
    /// Queries the servers' status, and holds the cluster's configuration.
    pub operator: Operator,
    dir: PathBuf,
    folder: TempDir,
}

impl TempCluster {
    /// Makes a cluster, starts it, and waits until all its servers serve. To be called on the main
    /// thread (see [`Supervisor::start`]).
    pub async fn start(spec: &Spec) -> Result<TempCluster> {
        TempCluster::start_with(new_cluster::Capacity::Automatic, spec).await
    }

    pub(crate) async fn start_with(
        capacity: new_cluster::Capacity,
        spec: &Spec,
    ) -> Result<TempCluster> {
        let folder = tempfile::Builder::new()
            .prefix("difato-")
            .tempdir()
            .context("cannot make a temporary folder in TMPDIR, by default /tmp")?;
        let dir = folder.path().join("cluster");
        let wanted = ClusterSettings {
            f: spec.f,
            clients: spec.clients,
            application: spec.application.to_owned(),
            trusted: None,
            payload: None,
            durability: spec.durability,
            client_auth: spec.client_auth,
            spin_us: spec.spin_us,
            wall: spec.wall,
            capacity,
            retain_messages: None,
            retain_bytes: None,
            // A benchmark that measures encryption creates its own space.
            encrypted: false,
        };
        let cluster = new_cluster::create(&dir, &wanted)?;
        let operator = Operator::load(&dir)?;
        let supervisor = Supervisor::start(&dir, &cluster, &spec.programs, None)?;
        let mut this = TempCluster { supervisor, operator, dir, folder };
        serving::until_serving(&mut this.supervisor, &this.operator).await?;
        Ok(this)
    }

    /// The name of a measurement here. No emulator's figure may pass for one of KVM.
    pub fn label(&self, scenario: &str) -> String {
        match self.supervisor.wall() {
            Wall::Vm => format!("{scenario}, under KVM"),
            Wall::Emulator => format!("{scenario}, emulated"),
            _ => scenario.to_owned(),
        }
    }

    /// The cluster's folder.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Queries the status of all servers once.
    pub async fn query_status(&self) -> Statuses {
        Statuses(self.operator.query_status(TIMEOUT).await)
    }

    /// Queries until all servers answer. A query can fail while many clients connect, because a
    /// guest keeps only a few unauthenticated connections.
    pub async fn ask_all(&self) -> Result<Statuses> {
        let start = Instant::now();
        loop {
            let said = self.query_status().await;
            let all = said.all_answered();
            if all.is_ok() || start.elapsed() > ALL_TIMEOUT {
                return all.map(|()| said);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The newest term that any server is in.
    pub async fn newest_term(&self) -> Result<Term> {
        self.query_status().await.newest_term()
    }

    /// Stops the cluster. Fails if a process died unexpectedly, or if the folder cannot be removed.
    pub fn close(mut self) -> Result<()> {
        let deaths: Vec<String> = self.supervisor.deaths().iter().map(|d| d.to_string()).collect();
        ensure!(deaths.is_empty(), "{}", deaths.join("; "));
        // Kill the processes. A clean stop would sync files that are about to be removed.
        drop(self.supervisor);
        self.folder.close().context("cannot remove the temporary folder")
    }
}

/// Each server's status or error.
#[derive(Debug, Default)]
pub struct Statuses(Vec<Result<Status, StatusError>>);

impl Statuses {
    /// The status of each server that answered.
    pub fn servers(&self) -> impl Iterator<Item = &Status> + Clone {
        self.0.iter().flatten()
    }

    /// Fails if a server did not answer.
    fn all_answered(&self) -> Result<()> {
        let silent = ServerId::all(self.0.len()).zip(&self.0);
        let silent =
            silent.filter_map(|(id, said)| Some(format!("{id} ({})", said.as_ref().err()?)));
        let silent: Vec<String> = silent.collect();
        ensure!(
            silent.is_empty(),
            "these servers did not report their status: {}",
            silent.join(", ")
        );
        Ok(())
    }

    /// The newest term that any server is in.
    pub fn newest_term(&self) -> Result<Term> {
        self.servers().map(|status| status.term).max().context("no server answers")
    }

    /// The sum of this counter over all servers.
    pub fn sum(&self, name: &str) -> u64 {
        let counters = self.servers().flat_map(|status| &status.counters);
        counters.filter(|(found, _)| found == name).map(|(_, count)| count).sum()
    }
}
