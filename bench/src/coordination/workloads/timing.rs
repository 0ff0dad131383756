//! Repeats an operation for some time, and turns its latencies into a [`Report`].

use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::time::ClockId;
use nix::unistd::Pid;
use serde::{Serialize, Serializer};
use tokio::task::JoinSet;
use tokio::time::sleep;

// A relative path, because bench/driver includes this module at another place.
use super::super::distribution::Distribution;

/// The result of one workload. In JSON, it is one flat object.
pub(crate) struct Report {
    /// The workload's name.
    pub(crate) workload: String,
    /// The name and value of each figure.
    pub(crate) figures: Vec<(&'static str, f64)>,
}

impl Serialize for Report {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let name = ("workload", serde_json::Value::from(self.workload.as_str()));
        let figures = self.figures.iter().map(|&(key, value)| (key, value.into()));
        serializer.collect_map([name].into_iter().chain(figures))
    }
}

/// Latencies, with the time and this process's CPU time that they took together.
#[derive(Default)]
pub(crate) struct Samples {
    /// One for each operation.
    pub(crate) latencies: Vec<Duration>,
    elapsed: Duration,
    cpu: Duration,
}

impl Samples {
    /// Collects the latencies that `step` returns, at least one, until `time` has passed.
    pub(crate) async fn record(
        time: Duration,
        step: impl AsyncFnMut() -> Result<Duration>,
    ) -> Result<Samples> {
        Samples::of(until(Instant::now() + time, step)).await
    }

    async fn of(work: impl Future<Output = Result<Vec<Duration>>>) -> Result<Samples> {
        let this = [std::process::id()];
        let (start, cpu) = (Instant::now(), cpu_time(&this)?);
        let latencies = work.await?;
        Ok(Samples { latencies, elapsed: start.elapsed(), cpu: cpu_time(&this)? - cpu })
    }

    /// The figures of at least one sample.
    pub(crate) fn report(self, workload: &str) -> Report {
        let latencies = Distribution::new(self.latencies, Duration::cmp);
        let count = latencies.samples().len();
        let micros = |time: Duration| time.as_nanos() as f64 / 1e3;
        let quantile = |percent| micros(latencies.percentile(percent).expect("one sample"));
        let figures = vec![
            ("operations", count as f64),
            ("p50_us", quantile(50)),
            ("p99_us", quantile(99)),
            ("max_us", quantile(100)),
            ("per_s", count as f64 / self.elapsed.as_secs_f64()),
            ("client_cpu_us", micros(self.cpu) / count as f64),
        ];
        Report { workload: workload.to_owned(), figures }
    }
}

impl std::ops::AddAssign for Samples {
    fn add_assign(&mut self, more: Samples) {
        self.latencies.extend(more.latencies);
        self.elapsed += more.elapsed;
        self.cpu += more.cpu;
    }
}

async fn until(
    end: Instant,
    mut step: impl AsyncFnMut() -> Result<Duration>,
) -> Result<Vec<Duration>> {
    let mut latencies = vec![step().await?];
    while Instant::now() < end {
        latencies.push(step().await?);
    }
    Ok(latencies)
}

/// Keeps `lanes` operations outstanding for `time`. Each is given the number of its lane.
pub(crate) async fn repeat(
    lanes: usize,
    time: Duration,
    operation: impl AsyncFn(usize) -> Result<()> + 'static,
) -> Result<Samples> {
    let (operation, end) = (Rc::new(operation), Instant::now() + time);
    let mut tasks = JoinSet::new();
    for lane in 0..lanes {
        let operation = operation.clone();
        tasks.spawn_local(until(end, async move || {
            let sent = Instant::now();
            (*operation)(lane).await.map(|()| sent.elapsed())
        }));
    }
    Samples::of(async {
        let mut latencies = Vec::new();
        while let Some(lane) = tasks.join_next().await {
            latencies.extend(lane??);
        }
        Ok(latencies)
    })
    .await
}

/// Runs `work` for a fifth of `time`, and then measures it for `time`. If the processes of the
/// servers are known, the report has their CPU time for each operation.
pub(crate) async fn warm_up_and_report(
    workload: &str,
    servers: &[u32],
    time: Duration,
    work: impl AsyncFn(Duration) -> Result<Samples>,
) -> Result<Report> {
    work(time / 5).await?;
    let before = cpu_time(servers)?;
    let samples = work(time).await?;
    let spent = cpu_time(servers)? - before;
    let each_us = 1e6 * spent.as_secs_f64() / samples.latencies.len() as f64;
    let mut report = samples.report(workload);
    if !servers.is_empty() {
        report.figures.push(("servers_cpu_us", each_us));
    }
    Ok(report)
}

/// The CPU time that these processes have used so far.
fn cpu_time(pids: &[u32]) -> Result<Duration> {
    let used = |pid: &u32| {
        let clock = ClockId::pid_cpu_clock_id(Pid::from_raw(*pid as i32));
        let used = clock.and_then(ClockId::now).map(Duration::from);
        used.with_context(|| format!("cannot read the CPU time of process {pid}"))
    };
    pids.iter().map(used).sum()
}

/// The CPU milliseconds per second that these processes use during the next `window`.
pub(crate) async fn cpu_ms_per_s(pids: &[u32], window: Duration) -> Result<f64> {
    let (start, before) = (Instant::now(), cpu_time(pids)?);
    sleep(window).await;
    Ok(1e3 * (cpu_time(pids)? - before).div_duration_f64(start.elapsed()))
}

/// Waits, for at most 10 s, until these processes use less than a tenth of a core.
pub(crate) async fn settle(pids: &[u32]) -> Result<()> {
    for _ in 0..50 {
        if cpu_ms_per_s(pids, Duration::from_millis(200)).await? < 100.0 {
            break;
        }
    }
    Ok(())
}
