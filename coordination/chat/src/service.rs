//! One client's connections to the clusters of a chat, and its copy of the directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, anyhow, ensure};
use coordination_client::batch::Test;
use coordination_client::{
    Batch, Coordination, Entry, Error, Event, Put, Range, Refusal, Space, key,
};
use futures_util::future::join_all;
use shared_registers::cluster::{Cluster as ClusterFile, Paths};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::directory::{self, Directory, Topic};
use crate::limits::{HEARTBEAT, QUIET, RETRY};
use crate::{locked, text};

/// The space of the directory, in the first cluster.
pub(crate) const DIRECTORY: &str = "chat";
/// The space of the messages.
pub(crate) const LOG: &str = "chat-log";
/// The space of the copies that `move` makes. In the log they would exceed client 0's share.
pub(crate) const MOVED: &str = "chat-moved";

pub(crate) struct Service {
    pub(crate) dir: PathBuf,
    pub(crate) me: u32,
    /// The space of the directory.
    pub(crate) home: Space,
    pub(crate) directory: watch::Sender<Directory>,
    /// Whether requests wait through an outage, and the directory is watched.
    pub(crate) patient: bool,
    /// By the number of the cluster.
    pub(crate) connections: Mutex<BTreeMap<u32, Coordination>>,
    /// Each request that is late holds a clone.
    late: Arc<()>,
}

/// The id of the cluster in a folder. A restore does not change it.
pub(crate) fn cluster_id(dir: &Path) -> Result<String> {
    let cluster = ClusterFile::load(&Paths::new(dir))?;
    Ok(cluster.first_cluster_id.clone().unwrap_or_else(|| hex::encode(cluster.id().0)))
}

/// Whether a watch must be replaced by a fresh read.
pub(crate) fn is_out_of_reach(error: &anyhow::Error) -> bool {
    use Refusal::{FutureRevision, TooOld};
    let error = error.downcast_ref::<Error>();
    matches!(error, Some(Error::Refused(TooOld { .. } | FutureRevision { .. })))
}

impl Service {
    pub(crate) fn connect(dir: &Path, client: Option<u32>) -> Result<Service> {
        let first = Coordination::connect(dir, client)?;
        Ok(Service {
            dir: dir.to_owned(),
            me: first.client_id(),
            home: first.space_unchecked(DIRECTORY),
            directory: watch::Sender::new(Directory::default()),
            patient: false,
            connections: Mutex::new(BTreeMap::from([(0, first)])),
            late: Arc::new(()),
        })
    }

    pub(crate) async fn close(&self) {
        let all: Vec<Coordination> = locked(&self.connections).values().cloned().collect();
        // The leases of a silent cluster end by themselves.
        let time = if self.is_late() { RETRY } else { HEARTBEAT };
        let _ = timeout(time, join_all(all.iter().map(Coordination::close))).await;
    }

    /// Looks something up in the directory.
    pub(crate) fn look<T>(&self, read: impl FnOnce(&Directory) -> T) -> T {
        read(&self.directory.borrow())
    }

    /// Waits for a state of the directory.
    pub(crate) async fn until(&self, ready: impl FnMut(&Directory) -> bool) {
        let mut changes = self.directory.subscribe();
        let _ = changes.wait_for(ready).await;
    }

    /// Waits until the directory was read.
    pub(crate) async fn loaded(&self) {
        self.until(|all| !all.clusters.is_empty() && !all.keys.is_empty()).await;
    }

    /// Whether a request has been without an answer for more than a second.
    pub(crate) fn is_late(&self) -> bool {
        Arc::strong_count(&self.late) > 1
    }

    /// Makes a call that is safe to repeat.
    pub(crate) async fn ask<T, F>(&self, call: impl Fn() -> F) -> Result<T>
    where
        F: IntoFuture<Output = Result<T, Error>>,
    {
        let answer = async {
            loop {
                match call().await {
                    Err(error) if self.patient && error.is_transient() => {}
                    result => return result.map_err(|error| self.explain(error)),
                }
                sleep(RETRY).await;
            }
        };
        note_if_late(&self.late, sleep(QUIET), answer).await
    }

    /// Puts a refusal into the chat's terms.
    pub(crate) fn explain(&self, error: Error) -> anyhow::Error {
        match error {
            Error::Refused(Refusal::NoSpace(_)) => no_chat(),
            Error::Refused(Refusal::Denied { .. }) if self.me != 0 => self.not_invited(),
            other => other.into(),
        }
    }

    fn not_invited(&self) -> anyhow::Error {
        anyhow!(
            "client {0} is not invited to this chat, or was removed; ask the person who has \
             client 0 to run `difato chat invite NAME={0}`",
            self.me
        )
    }

    /// A space of a cluster. The first use connects.
    pub(crate) fn space(&self, cluster: u32, name: &str) -> Result<Space> {
        let mut connections = locked(&self.connections);
        if let Some(connection) = connections.get(&cluster) {
            return Ok(connection.space_unchecked(name));
        }
        let wanted = self.look(|all| all.clusters.get(&cluster).cloned()).ok_or_else(no_chat)?;
        let inside = self.dir.join("clusters").join(&wanted.name);
        let folders = [inside.clone(), self.dir.join("..").join(&wanted.name), wanted.dir.clone()];
        let found = folders.iter().find(|dir| cluster_id(dir).is_ok_and(|id| id == wanted.id));
        let dir = found.with_context(|| {
            format!(
                "the files of the cluster {} are missing; put its cluster.toml and \
                 keys/client-{}.key into {}",
                wanted.name,
                self.me,
                inside.display()
            )
        })?;
        let connection = Coordination::connect(dir, Some(self.me)).with_context(|| {
            format!("cannot use the cluster {} in {}", wanted.name, dir.display())
        })?;
        Ok(connections.entry(cluster).or_insert(connection).space_unchecked(name))
    }

    /// Reads a part of the directory now.
    pub(crate) async fn refresh(&self, range: Range) -> Result<()> {
        let mut listing = self.ask(|| self.home.list(range.clone())).await?;
        // The watch may have reported the end of a presence already.
        listing.entries.retain(|entry| !self.patient || entry.lease.is_none());
        let apply = |all: &mut Directory| {
            listing.entries.iter().try_for_each(|entry: &Entry| all.apply(&self.home, entry))
        };
        let mut result = Ok(());
        self.directory.send_modify(|all| result = apply(all));
        result
    }

    /// Reads the whole directory of a chat that is set up.
    pub(crate) async fn load(&self) -> Result<()> {
        self.refresh(Range::ALL).await?;
        if self.look(|all| all.clusters.is_empty()) { Err(no_chat()) } else { Ok(()) }
    }

    /// Keeps the directory current. Returns why this client cannot take part.
    pub(crate) async fn follow_directory(&self) -> anyhow::Error {
        loop {
            if let Err(error) = self.watch_directory().await
                && !is_out_of_reach(&error)
            {
                return error;
            }
        }
    }

    async fn watch_directory(&self) -> Result<()> {
        let mut watch = self.ask(|| self.home.watch(Range::ALL)).await?;
        loop {
            let news = watch.next_revisions().await.map_err(|error| self.explain(error))?;
            let mut result = Ok(());
            self.directory.send_modify(|all| {
                if news.initial {
                    all.present.clear();
                }
                result = self.apply(all, &news.events);
                if result.is_err() {
                    // Nothing may be sent under an outdated key.
                    all.keys.clear();
                }
            });
            result?;
        }
    }

    fn apply(&self, all: &mut Directory, events: &[Event]) -> Result<()> {
        for event in events {
            all.present.remove(&event.key);
            if let Some(entry) = &event.new {
                all.apply(&self.home, entry)?;
            }
        }
        ensure!(!all.clusters.is_empty(), no_chat());
        ensure!(all.name(self.me).is_some() && !all.keys.is_empty(), self.not_invited());
        Ok(())
    }

    /// Where an existing topic is.
    pub(crate) fn topic(&self, name: &str) -> Result<Topic> {
        let unknown = || format!("there is no topic {name}; `difato chat topics` lists them");
        self.look(|all| all.topics.get(name).copied()).with_context(unknown)
    }

    /// Where a topic is. The first use creates it.
    pub(crate) async fn open_topic(&self, name: &str) -> Result<Topic> {
        self.loaded().await;
        for numbered in [false, true] {
            if self.topic(name).is_ok() {
                break;
            }
            let topic = Topic { cluster: self.emptiest_cluster().await, part: 0, closed: false };
            let put = Put { numbered, ..directory::put(key!["topic", name], &topic)? };
            let mut batch = Batch::default().then(put);
            batch.tests.extend((!numbered).then(|| Test::absent(key!["topic", name])));
            self.ask(|| self.home.batch(batch.clone())).await?;
            self.load().await?;
        }
        self.topic(name)
    }

    /// Of the clusters that answer, the one with the fewest people online.
    async fn emptiest_cluster(&self) -> u32 {
        let mut clusters: Vec<(usize, u32)> =
            self.look(|all| all.clusters.keys().map(|&it| (all.load(it), it)).collect());
        clusters.sort_unstable();
        for (_, cluster) in clusters {
            let Ok(log) = self.space(cluster, LOG) else { continue };
            if cluster == 0 || matches!(timeout(HEARTBEAT, log.info()).await, Ok(Ok(_))) {
                return cluster;
            }
        }
        0
    }

    /// Whether a text names this client's person.
    pub(crate) fn is_mentioned(&self, sender: u32, said: &str) -> bool {
        let name = self.look(|all| all.name(self.me));
        sender != self.me && name.is_some_and(|name| text::mentions(said, &name))
    }
}

/// Holds a clone of `late` from the end of `quiet` until the answer comes.
async fn note_if_late<T>(late: &Arc<()>, quiet: impl Future, answer: impl Future<Output = T>) -> T {
    let mut answer = pin!(answer);
    tokio::select! {
        biased;
        result = &mut answer => return result,
        _ = quiet => {}
    }
    let _late = late.clone();
    answer.await
}

fn no_chat() -> anyhow::Error {
    anyhow!(
        "this cluster has no chat; give the folder of the chat's first cluster, or ask the person \
         who has client 0 to run `difato chat init NAME=CLIENT ...`"
    )
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::sync::Notify;

    use super::*;

    #[test]
    fn a_request_is_late_only_between_the_quiet_time_and_its_answer() {
        let (late, quiet, answer) = (Arc::new(()), Notify::new(), Notify::new());
        let mut request = pin!(note_if_late(&late, quiet.notified(), answer.notified()));
        let mut done_and_late =
            || (request.as_mut().now_or_never().is_some(), Arc::strong_count(&late) > 1);
        assert_eq!(done_and_late(), (false, false));
        quiet.notify_one();
        assert_eq!(done_and_late(), (false, true));
        answer.notify_one();
        assert_eq!(done_and_late(), (true, false));
    }
}
