//! `bench failover` measures how long service pauses when the sequencer's guest or host is killed
//! under load, and where that time goes. `bench steady` checks that the sequencer does not change
//! without a failure. They take a kill count or a duration, print a report, and return rows.
//!
//! One client keeps [`OUTSTANDING`] requests outstanding. After each SIGKILL the benchmark only
//! waits, so that the cores are free for the failover. It then restarts the process, and waits for
//! all servers before the next kill. A surviving host's stamps show when each server left the term
//! and when the next term opened. The *gap* is the time between the last answer before that opening
//! and the first after it.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::fs::File;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use client::Client;
use cluster_folder::registers;
use cluster_tools::load::cpu::Meter;
use cluster_tools::load::payload::Shape;
use cluster_tools::load::rows::{Latencies, Row};
use cluster_tools::load::tally::Tally;
use cluster_tools::supervisor::Role;
use cluster_tools::table::columns;
use cluster_tools::temp_cluster::{Spec, Statuses, TempCluster};
use cluster_tools::{output, session};
use nix::sys::signal::Signal;
use protocol::guest::registers::Next;
use shared_registers::cluster::Paths;
use shared_registers::ids::{ServerId, Term};
use shared_registers::record::Body;
use shared_registers::words::MappedReadOnly;
use tokio::time::sleep;

use crate::distribution::Distribution;

/// Requests that the client has outstanding.
const OUTSTANDING: usize = 16;
/// The number of clients in the load without kills.
const STEADY_CLIENTS: u32 = 4;
/// The scenario name of that load.
const STEADY: &str = "steady";
/// Outstanding requests per client in that load.
const STEADY_OUTSTANDING: usize = 64;
/// How long the load runs before each kill. This halves the timeout that the last change doubled
/// (P4).
const BEFORE: Duration = Duration::from_millis(500);
/// Service is back when this many requests were answered after the kill: far more than were
/// outstanding.
const ANSWERS: usize = 1000;
/// The timeout for service to resume, and for a restarted process to rejoin.
const DEADLINE: Duration = Duration::from_secs(60);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The goals for the gap: its median, and the worst.
const GOAL_P50: Duration = Duration::from_millis(100);
/// See [`GOAL_P50`].
const GOAL_WORST: Duration = Duration::from_millis(500);

/// The arrival times and latencies of answers since the last reset.
pub(super) struct AnswerTimes {
    last: Cell<Instant>,
    /// The longest time between two answers.
    longest: Cell<Duration>,
    /// How long each request took.
    pub(super) latencies: RefCell<Latencies>,
    /// While recording: the time of each answer, starting with the last one before the recording.
    beats: RefCell<Option<Vec<Instant>>>,
}

impl AnswerTimes {
    pub(super) fn new() -> AnswerTimes {
        AnswerTimes {
            last: Cell::new(Instant::now()),
            longest: Cell::new(Duration::ZERO),
            latencies: RefCell::new(Latencies::new()),
            beats: RefCell::new(None),
        }
    }

    /// Records the answer to a request sent at `sent`.
    fn record_answer(&self, sent: Instant) {
        let now = Instant::now();
        self.longest.set(self.longest.get().max(now - self.last.replace(now)));
        self.latencies.borrow_mut().add(now - sent);
        if let Some(beats) = self.beats.borrow_mut().as_mut() {
            beats.push(now);
        }
    }

    /// Clears the latencies and the longest gap.
    fn reset(&self) {
        self.longest.set(Duration::ZERO);
        self.latencies.replace(Latencies::new());
    }

    /// Starts recording the times of answers.
    fn start_recording(&self) {
        self.beats.replace(Some(vec![self.last.get()]));
    }

    /// The number of answers since the recording started.
    fn recorded(&self) -> usize {
        self.beats.borrow().as_ref().map_or(0, |beats| beats.len() - 1)
    }

    /// Stops recording. Returns the last answer up to `at` and the first after it.
    fn around(&self, at: Instant) -> Option<(Instant, Instant)> {
        let beats = self.beats.take()?;
        let after = beats.partition_point(|beat| *beat <= at);
        Some((*beats.get(after.checked_sub(1)?)?, *beats.get(after)?))
    }
}

/// Keeps requests outstanding; ends only by an error.
async fn load(client: &Client, outstanding: usize, pulse: &AnswerTimes) -> Result<()> {
    let payload = Shape::EMPTY.payload();
    let mut under_way = VecDeque::with_capacity(outstanding);
    loop {
        while under_way.len() < outstanding {
            let sent = Instant::now();
            under_way.push_back((sent, client.submit(payload.clone()).await?));
        }
        if let Some((sent, pending)) = under_way.pop_front() {
            pending.await?;
            pulse.record_answer(sent);
        }
    }
}

/// Does `work` under load.
pub(super) async fn under_load<T>(
    clients: &[Client],
    outstanding: usize,
    pulse: &AnswerTimes,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let mut loads: Vec<_> =
        clients.iter().map(|client| Box::pin(load(client, outstanding, pulse))).collect();
    let lost = std::future::poll_fn(|cx| {
        let mut ended = loads.iter_mut().map(|load| load.as_mut().poll(cx));
        ended.find(|poll| poll.is_ready()).unwrap_or(std::task::Poll::Pending)
    });
    tokio::select! {
        done = work => done,
        lost = lost => {
            lost.context("a request was not answered")?;
            bail!("the load stopped before the measurement was complete")
        }
    }
}

/// The result of one kill: the gap and the duration of each phase.
struct Kill {
    gap: Duration,
    /// How many terms were left.
    terms: u64,
    phases: [Duration; PHASES.len()],
}

/// The events that end each phase of a failover.
const PHASES: [&str; 4] = ["first CHANGE", "f+1 CHANGEs", "opening", "first answer"];

/// The timestamps in the records of one sequencer change, in microseconds since 1970.
struct Change {
    /// When each server left the term, the earliest first.
    left: Vec<u64>,
    opened: u64,
}

/// Kills the sequencer's guest and the sequencer's host `kills` times each, and prints a table.
/// Returns a row of each: the gaps.
pub(crate) async fn measure(kills: u16) -> Result<Vec<Row>> {
    let mut cluster = TempCluster::start(&Spec::new(1, 1)).await?;
    let client = [session::connect(cluster.dir(), 0)?];
    let pulse = AnswerTimes::new();
    let mut lines = vec![head()];
    let (mut verdicts, mut rows) = (Vec::new(), Vec::new());
    for role in [Role::GuestReplica, Role::HostAgent] {
        let done = under_load(
            &client,
            OUTSTANDING,
            &pulse,
            kill_repeatedly(&mut cluster, role, kills, &pulse),
        );
        let done = done.await?;
        lines.push(line(role, &done));
        verdicts.push(verdict(role, &done));
        rows.push(row(role, &done));
    }
    let timing = cluster.operator.cluster.timing;
    output::print(&format!(
        "Killed under load ({OUTSTANDING} outstanding requests; change_ms {}, host_down_ms {}, \
         resend_ms {}), in milliseconds:\n{}\n{}",
        timing.change_ms,
        timing.host_down_ms,
        timing.resend_ms,
        columns(&lines),
        verdicts.join("\n")
    ))?;
    cluster.close()?;
    Ok(rows)
}

fn row(role: Role, kills: &[Kill]) -> Row {
    let mut gaps = Latencies::new();
    kills.iter().for_each(|kill| gaps.add(kill.gap));
    let mut tally = Tally::new(Shape::EMPTY, 1, OUTSTANDING);
    tally.add(&gaps, kills.iter().map(|kill| kill.gap).sum(), None);
    tally.row(&format!("gap after the death of the sequencer's {role}"))
}

fn head() -> Vec<String> {
    let head = ["killed", "times", "gap p50", "gap worst", "terms left"];
    let phases = PHASES.map(|phase| format!("to {phase}"));
    head.map(str::to_owned).into_iter().chain(phases).collect()
}

fn line(role: Role, kills: &[Kill]) -> Vec<String> {
    let (p50, worst) = median_and_worst(kills);
    let terms: u64 = kills.iter().map(|kill| kill.terms).sum();
    let mut line = vec![format!("sequencer's {role}"), kills.len().to_string()];
    line.extend([ms(p50), ms(worst), terms.to_string()]);
    let count = kills.len().max(1) as u32;
    line.extend((0..PHASES.len()).map(|phase| {
        let sum: Duration = kills.iter().map(|kill| kill.phases[phase]).sum();
        ms(sum / count)
    }));
    line
}

fn verdict(role: Role, kills: &[Kill]) -> String {
    let (p50, worst) = median_and_worst(kills);
    let reached = |reached| if reached { "reached" } else { "NOT REACHED" };
    format!(
        "{role}: goal p50 {} ms {}; goal worst {} ms {}",
        GOAL_P50.as_millis(),
        reached(p50 <= GOAL_P50),
        GOAL_WORST.as_millis(),
        reached(worst <= GOAL_WORST)
    )
}

/// The median gap and the worst.
fn median_and_worst(kills: &[Kill]) -> (Duration, Duration) {
    let gaps = Distribution::new(kills.iter().map(|kill| kill.gap), Duration::cmp);
    [50, 100].map(|percent| gaps.percentile(percent).unwrap_or_default()).into()
}

fn ms(duration: Duration) -> String {
    format!("{:.1}", duration.as_secs_f64() * 1000.0)
}

async fn kill_repeatedly(
    cluster: &mut TempCluster,
    role: Role,
    kills: u16,
    pulse: &AnswerTimes,
) -> Result<Vec<Kill>> {
    let mut done = Vec::new();
    for _ in 0..kills {
        wait_until_all_serve(cluster).await?;
        sleep(BEFORE).await;
        done.push(kill_once(cluster, role, pulse).await?);
    }
    wait_until_all_serve(cluster).await?;
    Ok(done)
}

async fn kill_once(cluster: &mut TempCluster, role: Role, pulse: &AnswerTimes) -> Result<Kill> {
    let n = cluster.operator.cluster.n();
    let term = cluster.newest_term().await?;
    let (sequencer, witness) = (term.sequencer(n), term.next().sequencer(n));
    pulse.start_recording();
    let killed = SystemTime::now().duration_since(UNIX_EPOCH)?.as_micros() as u64;
    let killed_at = Instant::now();
    cluster.supervisor.signal(role, sequencer, Signal::SIGKILL)?;
    let served = poll_until(|| async { (pulse.recorded() > ANSWERS).then_some(()) }).await;
    served.with_context(|| format!("no service after {role} {sequencer} was killed"))?;
    cluster.supervisor.kill(role, sequencer)?;
    let next =
        poll_until(|| async { cluster.newest_term().await.ok().filter(|now| *now > term) }).await;
    let next = next.with_context(|| format!("no next term although {role} {sequencer} is dead"))?;
    let change = read_change(cluster, witness, term, next)?;
    let since = |at: u64| Duration::from_micros(at.saturating_sub(killed));
    let opened = since(change.opened);
    let gap = pulse.around(killed_at + opened);
    let (from, answered) = gap.context("no answer after the next term was opened")?;
    let left = |count: usize| change.left.get(count).map_or(Duration::ZERO, |at| since(*at));
    let ends = [left(0), left(cluster.operator.cluster.f), opened, answered - killed_at];
    let mut before = Duration::ZERO;
    let phases = ends.map(|end| end.saturating_sub(std::mem::replace(&mut before, end)));
    cluster.supervisor.start_again(role, sequencer)?;
    Ok(Kill { gap: answered - from, terms: next.0 - term.0, phases })
}

/// Polls until there is a result or [`DEADLINE`] has passed.
async fn poll_until<T, F: Future<Output = Option<T>>>(mut look: impl FnMut() -> F) -> Option<T> {
    let start = Instant::now();
    while start.elapsed() < DEADLINE {
        if let Some(found) = look().await {
            return Some(found);
        }
        sleep(POLL_INTERVAL).await;
    }
    None
}

/// Waits until all servers serve in the same term, and returns that term.
async fn wait_until_all_serve(cluster: &TempCluster) -> Result<Term> {
    let n = cluster.operator.cluster.n();
    let last = RefCell::new(Statuses::default());
    let looked = poll_until(|| async {
        *last.borrow_mut() = cluster.query_status().await;
        let said = last.borrow();
        let mut work = said.servers().filter(|s| s.host_up && s.catching_up.is_none());
        let term = said.newest_term().ok()?;
        let all = work.clone().count() == n && work.all(|status| status.term == term);
        all.then_some(term)
    });
    let all = looked.await;
    all.with_context(|| format!("timed out waiting for all servers to serve: {:?}", last.borrow()))
}

/// Reads from a host's file when each server left `term`, and when `next` was opened.
fn read_change(cluster: &TempCluster, host: ServerId, term: Term, next: Term) -> Result<Change> {
    let config = &cluster.operator.cluster;
    let path = Paths::new(cluster.dir()).read_file(host);
    let cannot_read = || format!("cannot read {}", path.display());
    let file = File::open(&path).with_context(cannot_read)?;
    let read = Arc::new(MappedReadOnly::map(&file).with_context(cannot_read)?);
    let mut streams = registers::attach(config.geometry(host), read).with_context(cannot_read)?;
    let mut change = Change { left: Vec::new(), opened: u64::MAX };
    for writer in ServerId::all(config.n()) {
        loop {
            match streams.next(writer) {
                Next::Nothing => break,
                Next::Reclaimed => streams.rewind(writer),
                Next::Damaged => bail!("{} contains a damaged record", path.display()),
                Next::Record(record) => {
                    let time = record.stamp.time.0;
                    match Body::decode(record.body, config.n()) {
                        Ok(Body::Change(left)) if left.term == term => change.left.push(time),
                        Ok(Body::Propose(propose)) if propose.term == next => {
                            change.opened = change.opened.min(time);
                        }
                        _ => {}
                    }
                    streams.advance(writer);
                }
            }
        }
    }
    ensure!(change.opened < u64::MAX, "host {host} has no record that opens term {next}");
    change.left.sort_unstable();
    Ok(change)
}

/// Runs a cluster at full load and returns the row. Fails if the sequencer changes.
pub(crate) async fn steady(seconds: u64) -> Result<Row> {
    let cluster = TempCluster::start(&Spec::new(1, STEADY_CLIENTS)).await?;
    let clients = (0..STEADY_CLIENTS).map(|client| session::connect(cluster.dir(), client));
    let clients = clients.collect::<Result<Vec<_>>>()?;
    let (pulse, meter) = (AnswerTimes::new(), Meter::of(&cluster));
    let work = async {
        let before = wait_until_all_serve(&cluster).await?;
        let (cpu, start) = (meter.read()?, Instant::now());
        pulse.reset();
        sleep(Duration::from_secs(seconds)).await;
        let (elapsed, longest) = (start.elapsed(), pulse.longest.get());
        let mut tally = Tally::new(Shape::EMPTY, clients.len(), STEADY_OUTSTANDING);
        tally.add(&pulse.latencies.borrow(), elapsed, Some(meter.read()? - cpu));
        let after = wait_until_all_serve(&cluster).await?;
        let slow = cluster.ask_all().await?.sum("changes_as_slow");
        Ok(((after.0 - before.0, slow), tally.row(STEADY), longest))
    };
    let ((changes, slow), row, longest) =
        under_load(&clients, STEADY_OUTSTANDING, &pulse, work).await?;
    output::print(&format!(
        "Full load for {seconds} s ({STEADY_CLIENTS} clients with {STEADY_OUTSTANDING} outstanding \
         requests each): {:.0} requests/s, longest time between two answers {} ms, sequencer \
         changes {changes}, CHANGEs because it looked slow {slow}",
        row.requests_per_s,
        ms(longest)
    ))?;
    ensure!(changes == 0, "the sequencer changed {changes} times although nothing had failed");
    cluster.close()?;
    Ok(row)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kill(gap_ms: u64) -> Kill {
        let gap = Duration::from_millis(gap_ms);
        Kill { gap, terms: 1, phases: [gap / 4; PHASES.len()] }
    }

    #[test]
    fn gaps_are_summed_up_and_judged() {
        let kills = [320, 88, 80, 112].map(kill);
        assert_eq!(
            median_and_worst(&kills),
            (Duration::from_millis(88), Duration::from_millis(320))
        );
        let said = verdict(Role::HostAgent, &kills);
        assert_eq!(said, "host agent: goal p50 100 ms reached; goal worst 500 ms reached");
        let said = verdict(Role::HostAgent, &[501].map(kill));
        assert_eq!(said, "host agent: goal p50 100 ms NOT REACHED; goal worst 500 ms NOT REACHED");
        let row = row(Role::HostAgent, &kills);
        assert_eq!(row.requests, 4);
        assert!((row.max_us - 320_000.0).abs() < 1000.0, "{row:?}");
        let line = line(Role::HostAgent, &kills);
        assert_eq!(line.len(), head().len());
        assert_eq!(line[1..6], ["4", "88.0", "320.0", "4", "37.5"]);
    }

    #[test]
    fn the_longest_time_between_two_answers_is_kept() {
        let pulse = AnswerTimes::new();
        let earlier = Instant::now() - Duration::from_secs(5);
        pulse.last.set(earlier);
        pulse.record_answer(earlier);
        pulse.record_answer(Instant::now());
        assert!(pulse.longest.get() >= Duration::from_secs(5));
        assert_eq!(pulse.latencies.borrow().count(), 2);
        pulse.reset();
        assert_eq!(pulse.longest.get(), Duration::ZERO);
        assert_eq!(pulse.latencies.borrow().count(), 0);
    }

    #[test]
    fn the_gap_is_the_one_in_which_the_next_term_was_opened() {
        let pulse = AnswerTimes::new();
        let start = pulse.last.get();
        let at = |ms| start + Duration::from_millis(ms);
        assert_eq!((pulse.recorded(), pulse.around(start)), (0, None));
        // A longer one comes later.
        pulse.beats.replace(Some([0, 10, 110, 120, 720].map(at).into()));
        assert_eq!(pulse.recorded(), 4);
        assert_eq!(pulse.around(at(60)), Some((at(10), at(110))));
        pulse.start_recording();
        pulse.record_answer(start);
        assert_eq!(pulse.recorded(), 1);
        assert_eq!(pulse.around(Instant::now()), None, "nothing was answered since");
    }
}
