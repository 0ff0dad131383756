//! Keeps asking all servers for their status, for `difato exporter` and `difato dashboard`.
//!
//! A cluster's folder goes in, and one [`Snapshot`] per round comes out. The monitor uses the
//! operator's key and orders no request, so it takes no client's id, session or connections. HTTP
//! requests are answered from the last snapshot, and cost the servers nothing.

pub mod args;
mod counters;
pub mod dashboard;
pub mod exporter;
pub(crate) mod limits;
mod metrics;
mod service;
mod view;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use client::admin::StatusError;
use cluster_folder::retired;
use guest_replica::CrashNote;
use serde_json::json;
use shared_registers::cluster::{Cluster, OperatorKeys, Paths, Wall, load_keys};
use shared_registers::ids::ServerId;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep_until, timeout_at};

use self::limits::{RELOAD_INTERVAL, ROUND_WAIT};
use crate::health::outdated::Outdated;
use crate::health::progress::Progress;
use crate::health::snapshot::Snapshot;
use crate::health::{STATUS_TIMEOUT, StatusReport, Verdicts, crashes, walls};
use crate::{health, output};

/// What the cluster's folder says.
struct Settings {
    cluster: Cluster,
    keys: OperatorKeys,
    /// By server id.
    retired: Vec<bool>,
    /// What the guards in the folder enforce, by server id.
    enforced: Vec<Option<Wall>>,
    /// What the write files in the folder say, by server id.
    crashes: Vec<Option<CrashNote>>,
}

impl Settings {
    fn load(dir: &Path) -> Result<Settings> {
        let paths = Paths::new(dir);
        let cluster = Cluster::load(&paths)?;
        let keys = load_keys(&paths.operator_keys())?;
        let is_retired = |id| retired::is_retired(&paths, &cluster, id);
        let retired = ServerId::all(cluster.n()).map(is_retired).collect();
        let enforced = walls::enforced(&paths, cluster.n());
        let crashes = crashes::noted(&paths, cluster.n());
        Ok(Settings { cluster, keys, retired, enforced, crashes })
    }
}

/// The queries to one cluster.
struct Monitor {
    dir: PathBuf,
    settings: Arc<Settings>,
    /// The next reading of the folder. It looks up host names, so no round waits for it.
    reload: JoinHandle<Option<Settings>>,
    /// By server id. A server has at most one query outstanding.
    queries: Vec<Option<JoinHandle<StatusReport>>>,
    /// The last result, by server id.
    reports: Vec<StatusReport>,
    verdicts: Verdicts,
    progress: Progress,
    was_outdated: bool,
    round_began: Instant,
}

impl Monitor {
    /// Reads the folder, and waits for a first result from every server.
    async fn start(dir: &Path) -> Result<(Monitor, Snapshot)> {
        let settings = Arc::new(Settings::load(dir)?);
        let round_began = Instant::now();
        let reports =
            client::admin::query_status(&settings.cluster, &settings.keys, STATUS_TIMEOUT).await;
        let mut monitor = Monitor {
            dir: dir.to_owned(),
            settings,
            reload: reload_later(dir.to_owned()),
            queries: reports.iter().map(|_| None).collect(),
            reports,
            verdicts: Verdicts::default(),
            progress: Progress::default(),
            was_outdated: false,
            round_began,
        };
        let first = monitor.snapshot().await;
        Ok((monitor, first))
    }

    /// Runs a round, `interval` after the last one. A slow server keeps its last result until its
    /// query ends, so it cannot hold back the others' reports.
    async fn next(&mut self, interval: Duration) -> Snapshot {
        sleep_until(self.round_began + interval).await;
        self.round_began = Instant::now();
        self.follow_folder().await;
        for (id, query) in ServerId::all(self.reports.len()).zip(&mut self.queries) {
            let with = self.settings.clone();
            let ask = async move {
                client::admin::query_server(&with.cluster, &with.keys, id, STATUS_TIMEOUT).await
            };
            query.get_or_insert_with(|| tokio::spawn(ask));
        }
        for (query, report) in self.queries.iter_mut().zip(&mut self.reports) {
            if let Some(task) = query
                && let Ok(ended) = timeout_at(self.round_began + ROUND_WAIT, task).await
            {
                *report = ended.unwrap_or(Err(StatusError::Ended));
                *query = None;
            }
        }
        self.snapshot().await
    }

    /// Learns of new keys and other servers. While the folder is unreadable, the old settings stay.
    async fn follow_folder(&mut self) {
        if !self.reload.is_finished() {
            return;
        }
        let loaded = std::mem::replace(&mut self.reload, reload_later(self.dir.clone())).await;
        if let Ok(Some(settings)) = loaded {
            let Settings { cluster, keys, .. } = &settings;
            let identity = |it: &Cluster| (it.id(), it.n());
            // No result of a query with the old files may count against the new generation.
            if self.was_outdated || identity(cluster) != identity(&self.settings.cluster) {
                self.reports = client::admin::query_status(cluster, keys, STATUS_TIMEOUT).await;
                self.progress = Progress::default();
                self.queries = self.reports.iter().map(|_| None).collect();
            }
            self.settings = Arc::new(settings);
        }
    }

    async fn snapshot(&mut self) -> Snapshot {
        let outdated = Outdated::find(&self.settings.cluster, &self.reports).await;
        self.was_outdated = outdated.is_some();
        let now = health::can_order(self.settings.cluster.f, &self.reports);
        self.progress.update(self.round_began.into_std(), &self.reports);
        let now = now.and(self.progress.can_order());
        let orders = self.verdicts.settle(self.round_began.into_std(), now);
        let Settings { retired, enforced, .. } = &*self.settings;
        Snapshot::new(self.reports.clone(), orders, retired.clone(), enforced)
            .with_progress(&self.progress)
            .with_settings(&self.settings.cluster, &self.settings.crashes)
            .unless(outdated.as_ref())
    }
}

fn reload_later(dir: PathBuf) -> JoinHandle<Option<Settings>> {
    tokio::spawn(async move {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        spawn_blocking(move || Settings::load(&dir)).await.ok()?.ok()
    })
}

/// Prints where a command serves.
pub(crate) fn announce(what: &str, url: &str, json: bool) {
    output::print_nonblocking(&if json {
        json!({"url": url}).to_string()
    } else {
        format!("serving {what} until Ctrl-C on {url}")
    });
}
