//! `difato chat`. The crate `chat` does the work; this module adds exit codes and a cluster for the
//! benchmark.

use std::future::poll_fn;
use std::io;
use std::pin::pin;

use anyhow::Result;
use cluster_tools::error::{OutputClosed, bad_input};
use cluster_tools::session;
use cluster_tools::temp_cluster::{Spec, TempCluster};
use shared_registers::cluster::Durability;
use tokio::runtime::Builder;

/// Connections, key file, outbox and timer of one person in the benchmark, with some to spare.
const FILES_PER_PERSON: u64 = 12;
/// Threads of the benchmark. With one, each person would wait for the disk writes of all others.
const THREADS: usize = 8;

pub(crate) fn run(args: &chat::Arguments) -> Result<()> {
    let Some(plan) = args.bench() else { return chat::run(args).map_err(classify) };
    let (application, durability) = (coordination::NAME, Durability::Disk);
    let spec = Spec { application, durability, ..Spec::new(1, plan.clients()) };
    guest_replica::raise_open_files(FILES_PER_PERSON * u64::from(plan.clients()));
    let workers = Builder::new_multi_thread().worker_threads(THREADS).enable_all().build()?;
    session::unless_interrupted(async {
        let cluster = TempCluster::start(&spec).await?;
        let dir = cluster.dir().to_owned();
        let mut measuring = pin!(plan.run(&dir, args.json));
        let on_workers = poll_fn(|context| {
            let _spawns_there = workers.enter();
            measuring.as_mut().poll(context)
        });
        on_workers.await?;
        cluster.close()
    })
}

fn classify(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref::<io::Error>().map(io::Error::kind) {
        Some(io::ErrorKind::BrokenPipe) => OutputClosed.into(),
        None if !error.is::<coordination_client::Error>() => bad_input(format!("{error:#}")),
        _ => error,
    }
}
