//! The workloads with locks: the time of a hand-over, and the cost of idle waiters.

use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::timing::{Report, Samples, cpu_ms_per_s, settle};
use super::{Client, LEASE, PAUSE, Plan};

/// The clients that compete for one lock.
pub(super) const CONTENDERS: usize = 4;
/// The most locks that an idle client waits for.
pub(super) const WAITS_PER_CLIENT: usize = 64;

/// A client that has got a lock.
struct Holder<C: Client> {
    client: Rc<C>,
    lock: C::Lock,
    since: Instant,
}

async fn acquire<C: Client>(client: Rc<C>, name: String) -> Result<Holder<C>> {
    let lock = client.lock(&name).await?;
    Ok(Holder { client, lock, since: Instant::now() })
}

/// A name that no earlier run has left locked.
fn lock_name(number: usize) -> String {
    format!("/lock-{}-{number}", std::process::id())
}

/// Measures from the start of a release until the next holder knows that it has the lock.
pub(super) async fn hand_over<C: Client>(clients: &[Rc<C>], time: Duration) -> Result<Samples> {
    let name = lock_name(0);
    let mut holder = Some(acquire(clients[0].clone(), name.clone()).await?);
    let mut queue = JoinSet::new();
    for client in &clients[1..CONTENDERS] {
        queue.spawn_local(acquire(client.clone(), name.clone()));
    }
    until_queued(&clients[1..CONTENDERS], &name, &mut queue).await?;
    let samples = Samples::record(time, async || {
        sleep(PAUSE).await;
        let Holder { client, lock, .. } = holder.take().context("the lock has no holder")?;
        let start = Instant::now();
        client.release(lock).await?;
        let next = holder.insert(queue.join_next().await.context("nobody waits")???);
        ensure!(next.since >= start, "two clients held the lock at once");
        queue.spawn_local(acquire(client, name.clone()));
        Ok(next.since - start)
    })
    .await?;
    while let Some(Holder { client, lock, .. }) = holder {
        client.release(lock).await?;
        holder = queue.join_next().await.transpose()?.transpose()?;
    }
    Ok(samples)
}

/// Measures the servers' CPU time with one waiter for each client, and then with all waiters. The
/// first client holds all locks throughout.
pub(super) async fn idle<C: Client>(
    clients: &[Rc<C>],
    pids: &[u32],
    plan: &Plan,
) -> Result<Report> {
    let count = plan.waiters.div_ceil(WAITS_PER_CLIENT);
    let names: Vec<String> = (0..plan.waiters.div_ceil(count)).map(lock_name).collect();
    let mut held = Vec::new();
    for name in &names {
        held.push(clients[0].lock(name).await?);
    }
    // Whole periods of renewals, so that both windows hold equally many.
    let window = (LEASE / 3).mul_f64(plan.time.as_secs_f64().ceil());
    let mut figures = vec![("clients", count as f64), ("waiters", plan.waiters as f64)];
    let mut queue = JoinSet::new();
    let (first, others) = names.split_at(1);
    for (figure, names) in [("one_each_cpu_ms_per_s", first), ("all_cpu_ms_per_s", others)] {
        for name in names {
            let waiting = &clients[1..=count.min(plan.waiters - queue.len())];
            for client in waiting {
                queue.spawn_local(acquire(client.clone(), name.clone()));
            }
            until_queued(waiting, name, &mut queue).await?;
        }
        settle(pids).await?;
        figures.push((figure, cpu_ms_per_s(pids, window).await?));
        all_still_wait(&mut queue)?;
    }
    queue.shutdown().await;
    Ok(Report { workload: "idle".to_owned(), figures })
}

/// Waits until the servers have queued these clients behind the lock's holder.
async fn until_queued<C: Client>(
    waiting: &[Rc<C>],
    name: &str,
    queue: &mut JoinSet<Result<Holder<C>>>,
) -> Result<()> {
    // If the system shows no count, this client's request at least follows the last wait.
    let last = waiting.last().context("nobody waits")?;
    loop {
        sleep(PAUSE).await;
        all_still_wait(queue)?;
        if last.contenders(name).await?.is_none_or(|count| count > waiting.len()) {
            return Ok(());
        }
    }
}

fn all_still_wait<C: Client>(queue: &mut JoinSet<Result<Holder<C>>>) -> Result<()> {
    let Some(ended) = queue.try_join_next() else { return Ok(()) };
    ended?.context("a waiter gave up")?;
    bail!("a waiter got a lock that was not released")
}
