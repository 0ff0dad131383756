//! Measures one rival with real processes. A [`Method`] goes in, and a [`Measurement`] comes out.
//!
//! Streamlet's delay depends on Δ. Each load is therefore run with a growing Δ, and the first run
//! that loses no epoch counts. An epoch is lost if it adds no block to the longest notarized chain.

use std::iter::successors;
use std::time::{Duration, Instant};

use bytes::Bytes;
use protocol::application::EchoSized;
use protocol::percentile::percentile;
use serde::Serialize;
use shared_registers::ids::Micros;

use crate::config::{Protocol, RivalConfig};
use crate::processes::cluster::{Cluster, Figures, Settings};
use crate::processes::{Launcher, RunError, now};

/// The clients of the load that measures the rate. Each has one request under way.
pub const MANY_CLIENTS: u16 = 64;
/// The values of Δ that are tried are these, times a power of ten, in microseconds.
const DELTA_STEPS: [u64; 6] = [100, 150, 200, 300, 500, 700];
const MAX_DELTA: Micros = Micros::from_ms(2000);
/// Makes BFT2F's view timeout 600 ms, which is DifATo's default `change_ms`.
const BFT2F_DELTA: Micros = Micros::from_ms(50);
/// Streamlet answers a client every second epoch, so a run lasts a multiple of two.
const CYCLE_EPOCHS: u64 = 2;

/// How every protocol is measured.
#[derive(Clone, Copy, Debug)]
pub struct Method {
    /// The least time for which each load is measured.
    pub time: Duration,
    /// Whether servers sync their disks before they answer.
    pub sync: bool,
}

impl Method {
    /// The time for which a load runs before it is measured.
    pub fn warm_up(&self) -> Duration {
        self.time / 20
    }

    /// How often the leader is killed.
    pub fn kills(&self) -> u32 {
        (self.time.as_millis() / 400).clamp(1, 20) as u32
    }
}

/// The result of one load.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct LoadResult {
    /// Requests that were answered.
    pub requests: u64,
    /// Their median latency.
    pub p50_us: f64,
    /// Their rate.
    pub requests_per_s: f64,
    /// Messages that clients and servers sent meanwhile, divided by the requests.
    pub messages_per_request: f64,
    /// Streamlet: the smallest Δ that lost no epoch.
    pub delta_us: Option<u64>,
}

/// The results for one protocol and one `f`.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Measurement {
    /// The number of servers.
    pub servers: u16,
    /// With one client.
    pub one_client: LoadResult,
    /// With [`MANY_CLIENTS`].
    pub many_clients: LoadResult,
    /// The mean time from killing the leader to the result of a request that is sent right then.
    pub pause_ms: f64,
}

/// Measures a protocol on temporary clusters.
pub fn measure(
    launcher: &Launcher,
    protocol: Protocol,
    f: u16,
    method: Method,
) -> Result<Measurement, RunError> {
    let least = if protocol == Protocol::Bft2f { BFT2F_DELTA } else { Micros(DELTA_STEPS[0]) };
    let (cluster, one_client) = search(launcher, RivalConfig::new(protocol, f, 1, least), method)?;
    let config = RivalConfig { clients: MANY_CLIENTS, ..cluster.config() };
    // Streamlet's pause depends on the leaders that follow, so it needs more samples.
    let kills = method.kills() * if protocol == Protocol::Bft2f { 1 } else { 3 };
    let pause_ms = mean_pause(cluster, kills)?.as_secs_f64() * 1e3;
    let (_, many_clients) = search(launcher, config, method)?;
    Ok(Measurement { servers: config.n(), one_client, many_clients, pause_ms })
}

fn payload() -> Bytes {
    EchoSized::request(0, 0).into()
}

/// Tries each Δ from that of `least` on. Returns the first good run and its cluster.
fn search(
    launcher: &Launcher,
    least: RivalConfig,
    method: Method,
) -> Result<(Cluster, LoadResult), RunError> {
    let powers = successors(Some(1u64), |power| Some(power * 10));
    let deltas = powers.flat_map(|power| DELTA_STEPS.map(|step| Micros(step * power)));
    for delta in deltas.skip_while(|d| *d < least.delta).take_while(|d| *d <= MAX_DELTA) {
        let settings = Settings::new(RivalConfig { delta, ..least });
        let settings = Settings { sync: method.sync, watched: false, ..settings };
        let mut cluster = Cluster::start(launcher, settings)?;
        if let Some(result) = run_load(&mut cluster, method)? {
            return Ok((cluster, result));
        }
    }
    let name = least.protocol.name();
    Err(RunError::Failed(format!("{name} loses epochs at every Δ; measure on a quieter machine")))
}

/// Runs the load. Gives up as soon as Streamlet has lost an epoch.
fn run_load(cluster: &mut Cluster, method: Method) -> Result<Option<LoadResult>, RunError> {
    let config = cluster.config();
    let has_epochs = config.protocol != Protocol::Bft2f;
    let cycle = config.epochs(CYCLE_EPOCHS).0;
    let slice = Micros((method.warm_up().as_micros() as u64).max(1).next_multiple_of(cycle));
    cluster.load = Some(payload());
    cluster.run_until(now().max(config.genesis).plus(slice))?;
    let before = cluster.query()?;
    let messages = |cluster: &Cluster, all: &[Figures]| {
        cluster.sent + all.iter().map(|figures| figures.sent).sum::<u64>()
    };
    let (start, sent_before, mut end) = (Instant::now(), messages(cluster, &before), now());
    cluster.answers.clear();
    if !has_epochs {
        cluster.wait_for("a result", |cluster| !cluster.answers.is_empty())?;
    }
    let sent = loop {
        end = end.plus(slice);
        cluster.run_until(end)?;
        let after = cluster.query()?;
        if has_epochs && lost_an_epoch(&before[0], &after[0]) {
            return Ok(None);
        }
        if start.elapsed() >= method.time && !cluster.answers.is_empty() {
            break messages(cluster, &after) - sent_before;
        }
    };
    let (seconds, requests) = (start.elapsed().as_secs_f64(), cluster.answers.len());
    cluster.answers.sort_by_key(|(_, latency)| *latency);
    Ok(Some(LoadResult {
        requests: requests as u64,
        p50_us: percentile(&cluster.answers, 50).map_or(0, |(_, time)| time.as_micros()) as f64,
        requests_per_s: requests as f64 / seconds,
        messages_per_request: sent as f64 / requests as f64,
        delta_us: has_epochs.then_some(config.delta.0),
    }))
}

fn lost_an_epoch(before: &Figures, after: &Figures) -> bool {
    let (first, last) = (before.progress.tip, after.progress.tip);
    // The block of the current epoch may still be under way.
    let due = last.epoch.max(after.progress.round.saturating_sub(1));
    due.saturating_sub(first.epoch) > last.height - first.height
}

fn mean_pause(mut cluster: Cluster, kills: u32) -> Result<Duration, RunError> {
    let mut total = Duration::ZERO;
    for _ in 0..kills {
        cluster.settle()?;
        cluster.call(0, payload())?;
        let leader = cluster.leader()?.expect("all servers run");
        let killed = Instant::now();
        cluster.kill(leader);
        cluster.call(0, payload())?;
        total += killed.elapsed();
        cluster.restart(leader)?;
    }
    Ok(total / kills)
}
