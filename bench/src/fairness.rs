//! `bench fairness`: measures how much a flooding client delays a quiet one. Takes a duration,
//! prints a table with verdicts, and returns the rows.
//!
//! The quiet client sends one request at a time, with pauses. Its latency is measured in
//! alternating slices: alone, beside each kind of [flooder](FLOODS), and beside well-behaved
//! clients that send at the rate the flooder achieved. Everything runs once with MACs and once with
//! signatures.

use std::path::Path;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use client::Client;
use cluster_tools::load::payload::Shape;
use cluster_tools::load::rows::{Latencies, Row, render};
use cluster_tools::load::tally::Tally;
use cluster_tools::temp_cluster::{Spec, TempCluster};
use cluster_tools::{output, session};
use shared_registers::cluster::ClientAuth;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::hostile::{Hostile, Misbehavior};

/// The client ids of the flooder, the quiet client and the well-behaved clients.
const FLOODER: u32 = 0;
const QUIET: u32 = 1;
const OTHERS: std::ops::Range<u32> = 2..16;
/// The longest slice, and the pause before a slice in which the previous load drains.
const SLICE: Duration = Duration::from_secs(2);
const BETWEEN: Duration = Duration::from_millis(500);
/// The quiet client's pause.
const PAUSE: Duration = Duration::from_millis(2);
/// The goal for p99 beside a flooder, divided by p99 beside well-behaved clients.
const GOAL: f64 = 3.0;
/// Two rates are comparable if they differ by at most this factor, after adding [`FEW`] to each.
const ALIKE: f64 = 1.5;
const FEW: u64 = 100;

/// What a flooder does, and what it is called.
const FLOODS: [(Misbehavior, &str); 2] =
    [(Misbehavior::Flood, "repeats"), (Misbehavior::Greedy, "a flood")];
/// The kinds of client authentication and their names.
const PROOFS: [(ClientAuth, &str); 2] =
    [(ClientAuth::Mac, "MACs"), (ClientAuth::Signature, "signatures")];

/// What goes on beside the quiet client, by kind of flood.
#[derive(Clone, Copy)]
enum Beside {
    Nothing,
    Flood(usize),
    /// Well-behaved clients at the same rate.
    Others(usize),
}

const SCENARIOS: [Beside; 5] =
    [Beside::Nothing, Beside::Flood(0), Beside::Others(0), Beside::Flood(1), Beside::Others(1)];

/// Measures for about this many seconds, prints a table and a verdict, and returns the rows.
pub(crate) async fn measure(seconds: u64) -> Result<Vec<Row>> {
    let slices = (PROOFS.len() * SCENARIOS.len()) as u64;
    let rounds = (seconds / (slices * SLICE.as_secs())).max(1);
    let slice = SLICE.min(Duration::from_secs(seconds) / (slices * rounds) as u32);
    let (mut rows, mut verdicts) = (Vec::new(), Vec::new());
    for (proof, proofs) in PROOFS {
        let (measured, rates) =
            measure_scenarios(Spec { client_auth: proof, ..spec() }, rounds, slice).await?;
        let name = |beside: Beside| match beside {
            Beside::Nothing => format!("{proofs}, alone"),
            Beside::Flood(kind) => format!("{proofs}, beside {}", FLOODS[kind].1),
            Beside::Others(kind) => format!("{proofs}, others instead of {}", FLOODS[kind].1),
        };
        let of_proof =
            measured.iter().zip(SCENARIOS).map(|(tally, beside)| tally.row(&name(beside)));
        let of_proof: Vec<Row> = of_proof.collect();
        for (pair, rates) in of_proof[1..].chunks(2).zip(rates) {
            verdicts.push(verdict(pair, rates));
        }
        rows.extend(of_proof);
    }
    output::print(&format!(
        "Latency of a quiet client; `others` are {} well-behaved clients that send at the rate \
         that the flooding client achieved:\n{}\n{}",
        OTHERS.len(),
        render(&rows),
        verdicts.join("\n")
    ))?;
    Ok(rows)
}

fn spec() -> Spec {
    Spec::new(1, OTHERS.end)
}

/// Compares p99 beside a flood with p99 beside well-behaved clients, given both request rates.
fn verdict(pair: &[Row], (flood, others): (u64, u64)) -> String {
    let times = pair[0].p99_us / pair[1].p99_us.max(0.1);
    let verdict = match (flood.max(others) + FEW) as f64 <= ALIKE * (flood.min(others) + FEW) as f64
    {
        false => "no comparison, since the loads differ",
        true if times <= GOAL => "reached",
        true => "NOT REACHED",
    };
    format!(
        "{} ({flood} requests/s): p99 is {times:.2} times that beside others ({others}); at most \
         {GOAL}: {verdict}",
        pair[0].scenario
    )
}

/// Measures all scenarios on a temporary cluster. Also returns, per kind of flood, the last request
/// rates of the flooder and of the well-behaved clients.
async fn measure_scenarios(
    spec: Spec,
    rounds: u64,
    slice: Duration,
) -> Result<([Tally; 5], [(u64, u64); 2])> {
    let cluster = TempCluster::start(&spec).await?;
    let quiet = session::connect(cluster.dir(), QUIET)?;
    let others = Others::start(cluster.dir());
    let mut tallies = SCENARIOS.map(|_| Tally::new(Shape::EMPTY, 1, 1));
    let mut rates = [(0, 0); 2];
    for _ in 0..rounds {
        // Each flood runs first, because it sets the rate for the well-behaved clients.
        for turn in 0..SCENARIOS.len() {
            sleep(BETWEEN).await;
            let latencies = match SCENARIOS[turn] {
                Beside::Nothing => measure_quiet(&cluster, &quiet, slice).await?.0,
                Beside::Flood(kind) => {
                    let (latencies, rate) =
                        measure_with_flood(&cluster, FLOODS[kind].0, (&quiet, slice)).await?;
                    rates[kind].0 = rate;
                    latencies
                }
                Beside::Others(kind) => {
                    let (latencies, rate) =
                        others.beside(rates[kind].0, &cluster, (&quiet, slice)).await?;
                    rates[kind].1 = rate;
                    latencies
                }
            };
            tallies[turn].add(&latencies, slice, None);
        }
    }
    others.end()?;
    cluster.close()?;
    Ok((tallies, rates))
}

/// Returns the quiet client's latencies for one slice, and the rate of all other ordered requests.
async fn measure_quiet(
    cluster: &TempCluster,
    quiet: &Client,
    slice: Duration,
) -> Result<(Latencies, u64)> {
    let before = delivered(cluster).await?;
    let (mut latencies, start) = (Latencies::new(), Instant::now());
    while start.elapsed() < slice {
        let sent = Instant::now();
        quiet.invoke(Shape::EMPTY.payload()).await.context("the quiet client failed")?;
        latencies.add(sent.elapsed());
        sleep(PAUSE).await;
    }
    let others = (delivered(cluster).await? - before).saturating_sub(latencies.count());
    Ok((latencies, (others as f64 / start.elapsed().as_secs_f64()) as u64))
}

/// How many requests were delivered so far.
async fn delivered(cluster: &TempCluster) -> Result<u64> {
    let said = cluster.ask_all().await?;
    Ok(said.servers().map(|status| status.delivered.0).max().unwrap_or(0))
}

/// The quiet client's requests beside a flooder.
async fn measure_with_flood(
    cluster: &TempCluster,
    misbehavior: Misbehavior,
    (quiet, slice): (&Client, Duration),
) -> Result<(Latencies, u64)> {
    let flooder = Hostile::start(cluster.dir(), &cluster.operator.cluster, FLOODER, misbehavior)?;
    flooder.set_active(true);
    // It has to connect first.
    sleep(BETWEEN).await;
    let measured = measure_quiet(cluster, quiet, slice).await?;
    drop(flooder);
    // The flooder's backlog has drained once another request is answered.
    let _ = timeout(SLICE, quiet.invoke(Shape::EMPTY.payload())).await;
    Ok(measured)
}

/// Well-behaved clients. Like a flooding client, they run on their own thread.
struct Others {
    /// How many requests a second they send, all together.
    rate: watch::Sender<u64>,
    thread: JoinHandle<Result<()>>,
}

impl Others {
    fn start(dir: &Path) -> Others {
        let ((rate, wanted), dir) = (watch::channel(0), dir.to_owned());
        let thread = thread::spawn(move || session::runtime()?.block_on(send(&dir, wanted)));
        Others { rate, thread }
    }

    /// Measures the quiet client while these clients send at `rate`.
    async fn beside(
        &self,
        rate: u64,
        cluster: &TempCluster,
        (quiet, slice): (&Client, Duration),
    ) -> Result<(Latencies, u64)> {
        self.rate.send(rate).context("the well-behaved clients have stopped")?;
        let measured = measure_quiet(cluster, quiet, slice).await;
        // What they have sent is answered soon.
        let _ = self.rate.send(0);
        measured
    }

    fn end(self) -> Result<()> {
        drop(self.rate);
        self.thread.join().map_err(|_| anyhow!("a well-behaved client panicked"))?
    }
}

/// Sends `rate` requests per second, evenly and round-robin, until the channel closes.
async fn send(dir: &Path, rate: watch::Receiver<u64>) -> Result<()> {
    let clients = OTHERS.map(|id| session::connect(dir, id)).collect::<Result<Vec<_>>>()?;
    let (mut turns, mut owed, mut last) = (clients.iter().cycle(), 0.0, Instant::now());
    let mut tick = interval(Duration::from_millis(1));
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while rate.has_changed().is_ok() {
        tick.tick().await;
        let per_s = *rate.borrow() as f64;
        // Limit the burst after a stall.
        owed = (owed + last.elapsed().as_secs_f64() * per_s).min(per_s / 10.0);
        last = Instant::now();
        for client in turns.by_ref().take(owed as usize) {
            owed -= 1.0;
            // `submit` waits while too many requests are outstanding. A dropped `pending` is not
            // sent.
            let pending = client.submit(Shape::EMPTY.payload()).await?;
            tokio::spawn(async move { pending.await.is_ok() });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_loads_are_compared() {
        let row = |p99_us| {
            let tally = Tally::new(Shape::EMPTY, 1, 1);
            Row { p99_us, ..tally.row("MACs, beside a flood") }
        };
        let says = |p99, rates| verdict(&[row(p99), row(100.0)], rates);
        assert!(
            says(299.0, (5_000, 4_000))
                .ends_with("2.99 times that beside others (4000); at most 3: reached")
        );
        assert!(says(310.0, (5_000, 4_000)).ends_with("at most 3: NOT REACHED"));
        for rates in [(5_000, 3_000), (3_000, 5_000), (0, 60), (60, 0)] {
            assert!(says(100.0, rates).ends_with("no comparison, since the loads differ"));
        }
    }
}
