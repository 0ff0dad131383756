//! `difato demo`: shows a break-in, the speed and a crash on one machine, without any set-up.
//!
//! The demo starts two temporary clusters of real processes, one after the other. The first has the
//! [`break_in`]. The second is measured, and its sequencer's guest is killed while a client keeps
//! sending. The order numbers must continue without a gap, and two listeners must receive the same
//! messages. A failed check gives a non-zero exit code. The demo always stops the processes and
//! removes the folders. With `--web`, a visitor causes the faults instead: see [`web`].

pub mod args;
mod break_in;
mod faults;
pub mod liar;
mod passwords;
mod search;
mod traffic;
mod web;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use client::{Client, Message};
use protocol::messages::Status;
use serde_json::{Value, json};
use shared_registers::cluster::{Cluster, Wall};
use shared_registers::crypto::ClusterId;
use shared_registers::ids::{OrderNumber, ServerId, Term};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use crate::commands::demo::args::DemoArgs;
use crate::local::load::cpu::Meter;
use crate::local::load::group::{Group, Load};
use crate::local::load::payload::Shape;
use crate::local::load::rows::{Row, render};
use crate::local::load::tally::{CLUSTER, Tally};
use crate::local::supervisor::Role;
use crate::local::temp_cluster::{Spec, TempCluster};
use crate::session::{Operator, until_interrupted};
use crate::{output, session};

/// The clients: one sends, two listen.
const SENDER: u32 = 0;
const LISTENERS: [u32; 2] = [1, 2];
/// The maximum number of unmeasured warm-up requests for each payload size.
const WARMUP: u64 = 500;
/// The pause between requests of the light load that runs while the sequencer is killed.
const LIGHT_GAP: Duration = Duration::from_millis(2);
/// How long the light load runs before the kill.
const LIGHT_BEFORE: Duration = Duration::from_millis(300);
/// The number of requests that the light load completes after the kill.
const LIGHT_AFTER: u64 = 100;
/// The time limit for a status query.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// The demo fails if a step takes longer than this.
const DEADLINE: Duration = Duration::from_secs(30);
/// How many of the last messages the listeners compare.
const COMPARED: u64 = 100;

/// Prints a step of the demo, or nothing with `--json`.
type Print = fn(&str) -> Result<()>;

/// Runs `difato demo`.
pub fn run(args: DemoArgs) -> Result<()> {
    let print: Print = if args.output.json { |_| Ok(()) } else { output::print };
    if args.output.web {
        until_interrupted(async {
            // A closed terminal must not leave the cluster's files behind.
            let mut hangup = signal(SignalKind::hangup())?;
            tokio::select! {
                done = web::serve(&args) => done,
                _ = hangup.recv() => Ok(()),
            }
        })?;
    } else {
        let results = session::unless_interrupted(demo(&args, print))?;
        if args.output.json {
            output::print(&format!("{results:#}"))?;
        }
    }
    print(
        "\nDone: everything is stopped and removed. To create your own cluster with locks and \
         encrypted\nvalues, run `difato cluster init DIR`.",
    )
}

/// Returns what `--json` prints.
async fn demo(args: &DemoArgs, print: Print) -> Result<Value> {
    let spec = Spec::new(usize::from(args.f), 1 + LISTENERS.len() as u32);
    // Refuse a size before anything starts. A new cluster has the default limits.
    let defaults = Cluster::new(ClusterId([0; 32]), spec.f, 1, spec.application, Vec::new());
    args.measure.payloads.iter().try_for_each(|shape| shape.check(&defaults))?;

    let break_in = break_in::show(spec.f, args.wall(), print).await?;

    let mut cluster = TempCluster::start(&Spec { wall: args.wall(), ..spec }).await?;
    let config = &cluster.operator.cluster;
    let group = Group::connect(cluster.dir(), config, (SENDER, 1), Meter::of_load())?;

    print(&format!(
        "\nHow fast is it? {} requests of each size (bytes of request/reply), one at a time,\n\
         answered from memory as with `--durability process`:",
        args.measure.requests
    ))?;
    let mut last = OrderNumber(0);
    let mut rows = Vec::new();
    for shape in &args.measure.payloads {
        rows.push(measure_load(&group, *shape, args.measure.requests, &mut last).await?);
    }
    print(&render(&rows))?;
    if cluster.supervisor.wall() == Wall::Emulator {
        print("These are the times of an emulator. They say nothing about KVM.")?;
    }

    let failover = kill_the_sequencer(&mut cluster, group.first(), &mut last, print).await?;

    let again = (args.measure.requests / 10).max(100);
    let after = [measure_load(&group, Shape::EMPTY, again, &mut last).await?];

    compare_listeners(cluster.dir(), last, print).await?;
    cluster.close()?;
    Ok(json!({
        "break_in": break_in, "before": rows, "failover": failover, "after": after,
        "delivered": last.0,
    }))
}

/// Measures a load, and checks that its order numbers follow `last`.
async fn measure_load(
    group: &Group,
    shape: Shape,
    requests: u64,
    last: &mut OrderNumber,
) -> Result<Row> {
    let warmup = WARMUP.min(requests / 10);
    let mut tally = Tally::new(shape, group.len(), 1);
    let span = group.measure(shape, Load { requests, warmup, outstanding: 1 }, &mut tally).await?;
    let sent = warmup + requests;
    let (first, new_last) = (span.first, span.last);
    ensure!(
        first == last.next() && new_last.0 - last.0 == sent,
        "{sent} requests after order number {last} got order numbers {first} to {new_last}"
    );
    *last = new_last;
    Ok(tally.row(CLUSTER))
}

/// The result of the light load.
struct LightLoad {
    first: OrderNumber,
    last: OrderNumber,
    /// The longest time without an answer.
    gap: Duration,
}

async fn kill_the_sequencer(
    cluster: &mut TempCluster,
    client: &Client,
    last: &mut OrderNumber,
    print: Print,
) -> Result<Value> {
    let TempCluster { supervisor, operator, .. } = cluster;
    let n = operator.cluster.n();
    let before =
        most_advanced(&operator.query_status(STATUS_TIMEOUT).await).context("no server answers")?;
    let sequencer = before.term.sequencer(n);
    let light = run_light_load(client, || {
        supervisor.kill(Role::GuestReplica, sequencer)?;
        print(&format!(
            "\nAnd a crash? Guest {sequencer} leads. It is killed while a client sends."
        ))
    });
    let light = timeout(DEADLINE, light).await.with_context(|| {
        format!("no service {} s after the sequencer's guest was killed", DEADLINE.as_secs())
    })??;
    ensure!(
        light.first == last.next(),
        "gap in the order numbers: {} came after {last}",
        light.first
    );
    let after = wait_for_new_term(operator, sequencer, before.term, light.last).await?;
    print(&format!(
        "Guest {} leads after a pause of {} ms. No request is lost.",
        after.term.sequencer(n),
        light.gap.as_millis()
    ))?;
    *last = light.last;
    Ok(json!({
        "killed": sequencer.0,
        "sequencer": after.term.sequencer(n).0,
        "term": after.term.0,
        "pause_ms": light.gap.as_millis() as u64,
    }))
}

/// Sends one request at a time, and calls `kill` midway. The order numbers must be consecutive.
async fn run_light_load(client: &Client, kill: impl FnOnce() -> Result<()>) -> Result<LightLoad> {
    let payload = Shape { request: 0, reply: 0 }.payload();
    let start = Instant::now();
    let mut kill = Some(kill);
    let mut span: Option<(OrderNumber, OrderNumber)> = None;
    let (mut gap, mut answered_at) = (Duration::ZERO, start);
    let mut after = 0;
    while after < LIGHT_AFTER {
        let pending = client.submit(payload.clone()).await?;
        if start.elapsed() >= LIGHT_BEFORE
            && let Some(kill) = kill.take()
        {
            kill()?;
        }
        let order = pending.await?.order;
        if let Some((_, last)) = span {
            ensure!(order == last.next(), "order number {order} came after {last}");
        }
        span = Some((span.map_or(order, |(first, _)| first), order));
        gap = gap.max(answered_at.elapsed());
        answered_at = Instant::now();
        after += u64::from(kill.is_none());
        sleep(LIGHT_GAP).await;
    }
    let (first, last) = span.context("no request was sent during the failover")?;
    Ok(LightLoad { first, last, gap })
}

/// Waits until all the other servers are in a later term and have delivered up to `last`.
async fn wait_for_new_term(
    operator: &Operator,
    killed: ServerId,
    term: Term,
    last: OrderNumber,
) -> Result<Status> {
    let n = operator.cluster.n();
    let start = Instant::now();
    while start.elapsed() < DEADLINE {
        let reports = operator.query_status(STATUS_TIMEOUT).await;
        let there = reports.iter().flatten().filter(|s| s.term > term && s.delivered >= last);
        let is_killed = |status: &Status| status.id == killed;
        if there.filter(|status| !is_killed(status)).count() == n - 1
            && let Some(status) = most_advanced(&reports)
        {
            ensure!(!is_killed(&status), "server {killed} answers although its guest was killed");
            return Ok(status);
        }
        sleep(LIGHT_GAP).await;
    }
    bail!("not all servers left term {term} and caught up within {} s", DEADLINE.as_secs())
}

/// The status of the server that is furthest ahead.
fn most_advanced<E>(reports: &[Result<Status, E>]) -> Option<Status> {
    reports.iter().flatten().max_by_key(|status| (status.term, status.delivered)).cloned()
}

/// Two clients listen to the last messages: they must see the same, without gaps.
async fn compare_listeners(dir: &Path, last: OrderNumber, print: Print) -> Result<()> {
    let from = OrderNumber(last.0.saturating_sub(COMPARED - 1).max(1));
    let mut received = Vec::new();
    for client in LISTENERS {
        let client = session::connect(dir, client)?;
        let listening = receive_range(&client, from, last);
        received.push(timeout(DEADLINE, listening).await.context("a listener timed out")??);
    }
    let wanted = (from.0..=last.0).map(OrderNumber);
    ensure!(
        received[0].iter().map(|m| m.order).eq(wanted),
        "a listener received order numbers with gaps"
    );
    ensure!(received[0] == received[1], "two listeners received different messages");
    print("Two clients read the last requests back: the same order, and no gap.")
}

async fn receive_range(
    client: &Client,
    from: OrderNumber,
    last: OrderNumber,
) -> Result<Vec<Message>> {
    let mut messages = client.subscribe(from);
    let mut received = Vec::new();
    for _ in from.0..=last.0 {
        received.push(messages.next().await?);
    }
    Ok(received)
}
