//! The workloads for a coordination service. A [`System`] and a [`Plan`] go in, and rows come out.
//!
//! `bench/driver` compiles this folder too, so that the same code measures etcd and ZooKeeper. It
//! must therefore use nothing else of this repository but `distribution`. Everything runs in a
//! tokio `LocalSet`.

mod locks;
pub(crate) mod timing;

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::timing::{Report, Samples, repeat, warm_up_and_report};

/// The workloads. A name that ends in `-64` has [`OUTSTANDING`] requests outstanding.
pub(crate) const NAMES: [&str; 13] = [
    "write",
    "write-64",
    "get",
    "get-64",
    "mixed",
    "mixed-64",
    "transaction",
    "transaction-64",
    "watch",
    "watch-64",
    "lock",
    "lock-64",
    "idle",
];
/// Outstanding requests of the workloads that measure a rate.
pub(crate) const OUTSTANDING: usize = 64;
/// In the mixed workloads, one of this many operations is a write. The others are reads.
const WRITE_EVERY: u64 = 10;
/// What every write stores.
pub(crate) const VALUE: &[u8] = &[b'v'; 100];
/// The time of a client's lease or session.
pub(crate) const LEASE: Duration = Duration::from_secs(10);
/// The pause before each change and each release, in which the previous one's work ends.
const PAUSE: Duration = Duration::from_millis(5);
/// How long a workload may take besides its measurement.
pub(crate) const PATIENCE: Duration = Duration::from_secs(180);

/// A running cluster.
pub(crate) trait System {
    /// Its kind of client.
    type Client: Client;

    /// Connects a client with connections and a self-renewing lease of its own. `number` is below
    /// [`Plan::clients`], and is used once.
    async fn connect(&self, number: usize) -> Result<Self::Client>;

    /// The ids of all server processes.
    fn pids(&self) -> Vec<u32>;
}

/// One client. Each call returns when the system has answered, and fails on a wrong answer.
pub(crate) trait Client: 'static {
    /// A watch of one key.
    type Watch;
    /// A held lock.
    type Lock;

    /// Makes sure that the key exists, with [`VALUE`].
    async fn create(&self, key: &str) -> Result<()> {
        self.write(key).await
    }
    /// Writes [`VALUE`] to a key that exists.
    async fn write(&self, key: &str) -> Result<()>;
    /// Reads the key with the system's strongest consistency.
    async fn get(&self, key: &str) -> Result<()>;
    /// Tests that the key exists and writes it, in one transaction.
    async fn transaction(&self, key: &str) -> Result<()>;
    /// Watches the key's changes from now on.
    async fn watch(&self, key: &str) -> Result<Self::Watch>;
    /// Waits for the next change.
    async fn changed(&self, watch: &mut Self::Watch) -> Result<()>;
    /// Waits for a lock, under the client's lease.
    async fn lock(&self, name: &str) -> Result<Self::Lock>;
    /// Releases a lock.
    async fn release(&self, lock: Self::Lock) -> Result<()>;
    /// How many clients hold or await the lock, if the system shows that.
    async fn contenders(&self, name: &str) -> Result<Option<usize>>;
}

/// What to measure.
pub(crate) struct Plan {
    /// Some of [`NAMES`]. They run in the order of that list.
    pub(crate) workloads: Vec<String>,
    /// How long each is measured.
    pub(crate) time: Duration,
    /// The number of idle waiters.
    pub(crate) waiters: usize,
}

impl Plan {
    /// How many clients it connects at most.
    pub(crate) fn clients(&self) -> usize {
        let waiters = if self.has("idle") { self.waiters } else { 0 };
        locks::CONTENDERS.max(1 + waiters.div_ceil(locks::WAITS_PER_CLIENT))
    }

    fn has(&self, name: &str) -> bool {
        self.workloads.iter().any(|workload| workload == name)
    }
}

/// Runs the plan's workloads, one after another.
pub(crate) async fn measure<S: System>(system: &S, plan: &Plan) -> Result<Vec<Report>> {
    let (mut clients, mut reports) = (Vec::new(), Vec::new());
    for name in NAMES.into_iter().filter(|name| plan.has(name)) {
        let run = async {
            let needed = if name == "idle" { plan.clients() } else { locks::CONTENDERS };
            while clients.len() < needed {
                clients.push(Rc::new(system.connect(clients.len()).await?));
            }
            if name == "idle" {
                return locks::idle(&clients, &system.pids(), plan).await;
            }
            let keys = create_keys(name, &clients[0]).await?;
            let work = async |time| timed(name, &clients, keys.clone(), time).await;
            warm_up_and_report(name, &system.pids(), plan.time, work).await
        };
        let report = timeout(PATIENCE + 7 * plan.time, run).await;
        let report = report.with_context(|| format!("the workload {name} did not finish"))?;
        reports.push(report.with_context(|| format!("the workload {name} failed"))?);
    }
    Ok(reports)
}

/// Creates a key for each operation that the workload keeps outstanding.
async fn create_keys<C: Client>(name: &str, client: &Rc<C>) -> Result<Vec<String>> {
    let lanes = if name.ends_with("-64") { OUTSTANDING } else { 1 };
    let keys: Vec<String> = (0..lanes).map(|lane| format!("/key-{lane}")).collect();
    let mut creations = JoinSet::new();
    for key in keys.clone() {
        let client = client.clone();
        creations.spawn_local(async move { client.create(&key).await });
    }
    creations.join_all().await.into_iter().collect::<Result<()>>()?;
    Ok(keys)
}

async fn timed<C: Client>(
    name: &str,
    clients: &[Rc<C>],
    keys: Vec<String>,
    time: Duration,
) -> Result<Samples> {
    let client = clients[0].clone();
    let lanes = keys.len();
    match name.trim_end_matches("-64") {
        "write" => repeat(lanes, time, async move |lane| client.write(&keys[lane]).await).await,
        "get" => repeat(lanes, time, async move |lane| client.get(&keys[lane]).await).await,
        "mixed" => {
            let started = Cell::new(0);
            let either = async move |lane: usize| {
                started.set((started.get() + 1) % WRITE_EVERY);
                match started.get() {
                    0 => client.write(&keys[lane]).await,
                    _ => client.get(&keys[lane]).await,
                }
            };
            repeat(lanes, time, either).await
        }
        "transaction" => {
            repeat(lanes, time, async move |lane| client.transaction(&keys[lane]).await).await
        }
        "watch" if lanes > 1 => notify_all(client, clients[1].clone(), keys, time).await,
        "lock" if lanes > 1 => {
            let names: Vec<String> = (0..lanes).map(|lane| format!("/lock-{lane}")).collect();
            let cycle =
                async move |lane: usize| client.release(client.lock(&names[lane]).await?).await;
            repeat(lanes, time, cycle).await
        }
        "watch" => notify(&*client, &*clients[1], &keys[0], time).await,
        "lock" => locks::hand_over(clients, time).await,
        _ => bail!("there is no workload {name}"),
    }
}

/// Measures from sending a write until another client knows of it.
async fn notify<C: Client>(writer: &C, watcher: &C, key: &str, time: Duration) -> Result<Samples> {
    let mut watch = watcher.watch(key).await?;
    Samples::record(time, async || {
        sleep(PAUSE).await;
        let sent = Instant::now();
        let seen = async { watcher.changed(&mut watch).await.map(|()| sent.elapsed()) };
        Ok(tokio::try_join!(writer.write(key), seen)?.1)
    })
    .await
}

/// Writes each key again as soon as another client knows of its last change.
async fn notify_all<C: Client>(
    writer: Rc<C>,
    watcher: Rc<C>,
    keys: Vec<String>,
    time: Duration,
) -> Result<Samples> {
    let mut watches = Vec::new();
    for key in &keys {
        watches.push(Mutex::new(watcher.watch(key).await?));
    }
    repeat(keys.len(), time, async move |lane| {
        let mut watch = watches[lane].lock().await;
        tokio::try_join!(writer.write(&keys[lane]), watcher.changed(&mut watch)).map(drop)
    })
    .await
}
