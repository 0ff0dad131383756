//! A queue of jobs for any number of workers.
//!
//!     cargo run --example worker_queue -- DIR add JOB...
//!     cargo run --example worker_queue -- DIR work SECONDS_PER_JOB
//!
//! A job stays in the queue until it is done, and its worker holds a lock on it. If the worker
//! dies, the lock's lease runs out, and another worker does the job.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use coordination_client::{Batch, Coordination, Delete, Error, Key, Range, Space, key, pattern};

const USAGE: &str = "usage: worker_queue DIR add JOB... | worker_queue DIR work SECONDS_PER_JOB";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [dir, verb, rest @ ..] = &args[..] else { bail!(USAGE) };
    let space = Coordination::connect(dir, None)?.space("default").await?;
    match (verb.as_str(), rest) {
        ("add", jobs) => {
            for job in jobs {
                println!("added {}", space.put(key!["job"], job).numbered().await?.key);
            }
            Ok(())
        }
        ("work", [time]) => loop {
            match work(&space, Duration::from_secs(time.parse().context(USAGE)?)).await {
                Err(error) if error.is_transient() => eprintln!("trying again: {error}"),
                result => return Ok(result?),
            }
        },
        _ => bail!(USAGE),
    }
}

async fn work(space: &Space, effort: Duration) -> Result<(), Error> {
    loop {
        let jobs = space.list(pattern!["job", any]).keys_only().limit(100).await?;
        let mut worked = false;
        for job in jobs.entries {
            worked |= try_job(space, job.key, effort).await?;
        }
        if !worked {
            // Sleep until a job is added, or until another worker's lock goes away.
            let mut added = space.watch(pattern!["job", any]).after(jobs.revision).await?;
            let locks = Range::Prefix(coordination_client::lock_key("job "));
            let mut released = space.watch(locks).after(jobs.revision).await?;
            tokio::select! {
                change = added.next() => change?,
                change = released.next() => change?,
            };
        }
    }
}

/// Does the job unless another worker has it.
async fn try_job(space: &Space, key: Key, effort: Duration) -> Result<bool, Error> {
    let lock = space.lock(&format!("job {key}")).ttl(Duration::from_secs(5));
    let Some(lock) = lock.try_now().await? else { return Ok(false) };
    let Some(job) = space.get(key).await? else { return Ok(false) };
    let name = String::from_utf8_lossy(&job.value);
    println!("started {name:?}");
    let finish = Batch::default().when(lock.test()).then(Delete::new(job.key));
    let done = tokio::select! {
        () = tokio::time::sleep(effort) => space.batch(finish).await?.outcome.passed,
        _ = lock.lost() => false,
    };
    println!("{} {name:?}", if done { "finished" } else { "lost" });
    Ok(true)
}
