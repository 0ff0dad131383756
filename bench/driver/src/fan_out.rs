//! The workload `fan-out`: many writers, and many watchers that each get every event.
//!
//! A write counts as done when the last watcher has its event. So the rate is that of delivery, and
//! a system gains nothing by answering writes while its watches fall behind.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{WatchOptions, WatchStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::Job;
use crate::etcd::connect;
use crate::workloads::VALUE;
use crate::workloads::timing::{Report, repeat, warm_up_and_report};

pub(crate) const NAME: &str = "fan-out";
const PREFIX: &str = "/fan-out/";
const WRITERS: usize = 64;
const WATCHERS: usize = 100;

/// The last revision that each watcher has got.
type Progress = watch::Sender<[i64; WATCHERS]>;

pub(crate) async fn measure(job: &Job, time: Duration) -> Result<Report> {
    let progress = Progress::new([0; WATCHERS]);
    let mut watchers = JoinSet::new();
    for number in 0..WATCHERS {
        let mut client = connect(job, job.address).await?;
        let mut stream = client.watch(PREFIX, Some(WatchOptions::new().with_prefix())).await?;
        ensure!(stream.message().await?.is_some_and(|first| first.created()), "cannot watch");
        watchers.spawn_local(follow(stream, number, progress.clone()));
    }
    let client = connect(job, job.address).await?;
    let write = async move |lane: usize| {
        let written = client.kv_client().put(format!("{PREFIX}{lane}"), VALUE, None).await?;
        let revision = written.header().context("a put has no header")?.revision();
        progress.subscribe().wait_for(|all| all.iter().all(|last| *last >= revision)).await?;
        Ok(())
    };
    let work = async |time| repeat(WRITERS, time, write.clone()).await;
    tokio::select! {
        report = warm_up_and_report(NAME, &job.pids, time, work) => report,
        Some(end) = watchers.join_next() => end?.and(Err(anyhow::anyhow!("a watch has ended"))),
    }
}

/// Checks that no event is missing, and wakes the writers when this watcher was the slowest.
async fn follow(mut stream: WatchStream, number: usize, progress: Progress) -> Result<()> {
    let mut last = 0;
    while let Some(answer) = stream.message().await? {
        for event in answer.events() {
            let revision = event.kv().context("an event has no entry")?.mod_revision();
            ensure!(last == 0 || revision == last + 1, "revision {revision} has followed {last}");
            last = revision;
        }
        progress.send_if_modified(|all| {
            let before = std::mem::replace(&mut all[number], last);
            all.iter().all(|other| *other > before)
        });
    }
    Ok(())
}
