//! Shared set-up for the client commands: the async runtime, connections and Ctrl-C.
//!
//! A cluster's folder goes in. A [`Client`] or an [`Operator`] comes out.

use std::future::Future;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use client::admin::{Ignored, StatusError, name_liars};
use client::generation::request_keys;
use client::{Client, ClientConfig};
use cluster_folder::clients::operator_keys;
use cluster_folder::cluster_text::ClusterText;
use cluster_folder::saved_keys::USUAL_NAME;
use cluster_folder::shell::quote_path;
use coordination_client::admin::ChosenClient;
use protocol::generation::SignedPlan;
use protocol::messages::Status;
use protocol::trace::Points;
use shared_registers::cluster::{ClientKeys, Cluster, ConfigError, OperatorKeys, Paths, load_keys};
use shared_registers::ids::{ClientId, ServerId};
use tokio::runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use crate::output;

/// After Ctrl-C, how long to wait for pending output to be read.
const UNREAD: Duration = Duration::from_secs(1);

/// The single-threaded runtime of the client commands.
pub struct Runtime(Option<runtime::Runtime>);

/// Creates the runtime.
pub fn runtime() -> Result<Runtime> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build();
    Ok(Runtime(Some(runtime.context("cannot start the runtime")?)))
}

impl Runtime {
    /// Runs a future to completion.
    pub fn block_on<T>(&self, task: impl Future<Output = T>) -> T {
        self.0.as_ref().expect("it is there until it is dropped").block_on(task)
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        // Do not wait for a running name lookup.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Connects as a client of the cluster in `dir`.
///
/// # Panics
///
/// Outside of a runtime.
pub fn connect(dir: &Path, client: u32) -> Result<Client> {
    Ok(Client::connect(ClientConfig::load(dir, client)?))
}

/// The client that the user has named, or else the one that `difato get` would choose. Keep the
/// second value while the client is in use, so that other commands prefer another.
pub(crate) fn client_id(
    dir: &Path,
    named: Option<u32>,
    wants_to_send: bool,
) -> Result<(u32, Option<ChosenClient>)> {
    if let Some(id) = named {
        return Ok((id, None));
    }
    let chosen = ChosenClient::choose(dir, wants_to_send)?;
    Ok((chosen.id(), Some(chosen)))
}

/// Prints on stderr which servers sent these clients messages that a correct server never sends.
/// Client errors already include this information.
pub async fn report_liars(clients: impl IntoIterator<Item = &Client>) {
    let mut all: Vec<Ignored> = Vec::new();
    for client in clients {
        // A closed client has no counts.
        let ignored = client.ignored().await.unwrap_or_default();
        all.resize(all.len().max(ignored.len()), Ignored::default());
        all.iter_mut().zip(ignored).for_each(|(sum, more)| *sum += more);
    }
    if let Some(liars) = name_liars(&all) {
        output::eprint(&liars);
    }
}

/// Catches SIGINT (Ctrl-C) and SIGTERM. Once one is created, these signals no longer end the
/// process.
pub struct Interrupt {
    int: tokio::signal::unix::Signal,
    term: tokio::signal::unix::Signal,
}

impl Interrupt {
    /// Installs the signal handlers. Must be called within a runtime.
    pub fn new() -> Result<Interrupt> {
        let listen = |kind| signal(kind).context("cannot listen for signals");
        let (int, term) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
        Ok(Interrupt { int, term })
    }

    /// Waits for SIGINT or SIGTERM.
    pub async fn wait(&mut self) {
        tokio::select! {
            _ = self.int.recv() => {}
            _ = self.term.recv() => {}
        }
    }
}

/// Runs a command whose normal end is SIGINT or SIGTERM. The signal drops `work`.
pub(crate) fn until_interrupted(work: impl Future<Output = Result<()>>) -> Result<()> {
    runtime()?.block_on(async {
        let mut interrupt = Interrupt::new()?;
        tokio::select! {
            done = work => done,
            () = interrupt.wait() => Ok(()),
        }
    })
}

/// Runs `work`. SIGINT or SIGTERM drops it, and is an error.
pub fn unless_interrupted<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    runtime()?.block_on(async {
        // First of all, so that no child is left behind by a hasty Ctrl-C.
        let mut interrupt = Interrupt::new()?;
        tokio::select! {
            done = work => done,
            () = interrupt.wait() => bail!("interrupted; all that this command had started is stopped"),
        }
    })
}

/// Exits shortly after Ctrl-C, even if the process is blocked writing its output. The code is that
/// of [`interrupted`].
pub fn force_exit_after_interrupt(has_end: bool) {
    std::thread::spawn(move || -> Result<()> {
        runtime()?.block_on(async {
            Interrupt::new()?.wait().await;
            sleep(UNREAD).await;
            std::process::exit(i32::from(has_end))
        })
    });
}

/// The result of a command that a signal has stopped. That is the normal way to end an endless
/// command. One that `has_end` has not done its job, and a script must be able to tell.
pub fn interrupted(has_end: bool) -> Result<()> {
    ensure!(!has_end, "interrupted before the end");
    Ok(())
}

/// The configuration and keys for status queries.
pub struct Operator {
    /// The cluster's description.
    pub cluster: Cluster,
    keys: OperatorKeys,
}

impl Operator {
    /// Reads the cluster's description and the operator's keys.
    pub fn load(dir: &Path) -> Result<Operator> {
        let paths = Paths::new(dir);
        let cluster = Cluster::load(&paths)?;
        let key = paths.operator_keys();
        let keys = load_keys(&key).map_err(|error| match key.try_exists() {
            Ok(false) if paths.client_keys(ClientId(0)).exists() => ConfigError(format!(
                "{error}; get it back from the saved keys with `difato cluster restore-keys --dir \
                 {} {USUAL_NAME}`",
                quote_path(dir)
            )),
            Ok(false) => ConfigError(format!("{error}; run this on the operator's machine")),
            _ => error,
        })?;
        Ok(Operator { cluster, keys })
    }

    /// Like [`Operator::load`]. Without the operator's key, client 0's key serves too.
    pub(crate) fn load_or_derive(dir: &Path) -> Result<Operator> {
        Operator::load(dir).or_else(|_| {
            let paths = Paths::new(dir);
            let cluster = Cluster::load(&paths)?;
            Operator::of_client_0(&cluster, &load_keys(&paths.client_keys(ClientId(0)))?)
        })
    }

    /// Derives the operator's keys from those of client 0 (E1).
    pub(crate) fn of_client_0(cluster: &Cluster, keys: &ClientKeys) -> Result<Operator> {
        let keys = operator_keys(&request_keys(cluster, ClientId(0), keys)?);
        Ok(Operator { cluster: cluster.clone(), keys })
    }

    /// For a newer generation than that of the folder, which must have client 0's key.
    pub(crate) fn of_plan(dir: &Path, signed: &SignedPlan) -> Result<Operator> {
        let paths = Paths::new(dir);
        let cluster = ClusterText::load(&paths)?.advanced(signed)?.cluster()?;
        Operator::of_client_0(&cluster, &load_keys(&paths.client_keys(ClientId(0)))?)
    }

    pub(crate) fn keys(&self) -> &OperatorKeys {
        &self.keys
    }

    /// Queries all servers in parallel, for at most `time_limit`. Returns the results by server id.
    pub async fn query_status(&self, time_limit: Duration) -> Vec<Result<Status, StatusError>> {
        client::admin::query_status(&self.cluster, &self.keys, time_limit).await
    }

    /// Fetches one server's trace points, starting at number `from`.
    pub async fn query_trace(
        &self,
        server: ServerId,
        from: u64,
        time_limit: Duration,
    ) -> Result<Points, StatusError> {
        client::admin::query_trace(&self.cluster, &self.keys, server, from, time_limit).await
    }
}
