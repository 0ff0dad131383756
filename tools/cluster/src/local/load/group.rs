//! Runs one [`Load`] of one payload shape from a [`Group`] of clients, and adds the results to a
//! [`Tally`].
//!
//! All clients run on one thread of this process. Their CPU time is measured too (see
//! [`cpu`](super::cpu)), because they compete with the cluster on a machine with few cores.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use client::{Client, ClientConfig, Fallback};
use indicatif::{ProgressBar, ProgressStyle};
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::OrderNumber;
use tokio::task::JoinSet;

use super::cpu::Meter;
use super::payload::{Exchange, Shape};
use super::rows::Latencies;
use super::tally::Tally;
use crate::error::bad_input;
use crate::session;

/// The size of a load.
#[derive(Clone, Copy)]
pub struct Load {
    /// Requests that are measured, of all clients together.
    pub requests: u64,
    /// Unmeasured requests that are sent first.
    pub warmup: u64,
    /// Requests of each client that are outstanding at a time.
    pub outstanding: usize,
}

/// Files that are open beside the connections of one group of clients: other groups' and the
/// processes' logs.
const OTHER_FILES: u64 = 256;
/// What [`Load::long_enough`] adds is no more than this many bytes of payload.
const ADDED_BYTES: u64 = 64 << 20;

impl Load {
    /// Extends the load so that all clients have connected and sent before the clock starts, and
    /// ramp-up and ramp-down are a small part of the measurement.
    pub fn long_enough(self, clients: usize, shape: Shape) -> Load {
        let under_way = (clients * self.outstanding) as u64;
        let bytes = u64::from(shape.request) + u64::from(shape.reply);
        let at_least = |times: u64| (times * under_way).min(ADDED_BYTES / bytes.max(1));
        let (requests, warmup) = (self.requests.max(at_least(20)), self.warmup.max(at_least(4)));
        Load { requests, warmup, outstanding: self.outstanding }
    }
}

/// The order numbers that a load was given, its warm-up included.
#[derive(Clone, Copy)]
pub struct Span {
    /// The lowest.
    pub first: OrderNumber,
    /// The highest.
    pub last: OrderNumber,
}

/// Concurrent clients of one cluster, and the meter for CPU time.
pub struct Group {
    clients: Vec<Arc<Client>>,
    meter: Meter,
}

impl Group {
    /// Connects as `count` clients from `first` on. Must be called within a runtime.
    pub fn connect(
        dir: &Path,
        cluster: &Cluster,
        (first, count): (u32, u32),
        meter: Meter,
    ) -> Result<Group> {
        raise_open_files(cluster, count)?;
        let end = u64::from(first) + u64::from(count);
        let known = client::directory::load(&Paths::new(dir))?.clients.max(cluster.clients);
        // A single unknown client gets the same error as in every other command.
        if count > 1 && end > u64::from(known) {
            return Err(bad_input(format!(
                "--clients {count} needs clients {first} to {}, but the cluster has keys for \
                 clients 0 to {}; use fewer, or add some with `difato client add`",
                end - 1,
                known - 1
            )));
        }
        let clients = (first..).take(count as usize);
        let clients = clients.map(|id| {
            let mut config = ClientConfig::load(dir, id)?;
            // Other programs may hold locks with the same key.
            if cluster.application.eq_ignore_ascii_case(coordination::NAME) {
                config = config.in_lane(Fallback::Refuse);
            }
            Ok(Arc::new(Client::connect(config)))
        });
        Ok(Group { clients: clients.collect::<Result<_>>()?, meter })
    }

    /// The number of clients.
    #[expect(clippy::len_without_is_empty, reason = "a group has at least one client")]
    pub fn len(&self) -> usize {
        self.clients.len()
    }

    /// The first client.
    pub fn first(&self) -> &Client {
        &self.clients[0]
    }

    /// Reports on stderr any server that lied to the clients.
    pub async fn report_liars(&self) {
        session::report_liars(self.clients.iter().map(Arc::as_ref)).await;
    }

    /// Puts a load on the cluster, shows its progress on stderr if that is a terminal, and adds
    /// what was measured to `tally`.
    pub async fn measure(&self, shape: Shape, load: Load, tally: &mut Tally) -> Result<Span> {
        self.measure_exchange(&Exchange::echo(shape), load, tally).await
    }

    /// As [`Group::measure`], for any application.
    pub async fn measure_exchange(
        &self,
        exchange: &Exchange,
        load: Load,
        tally: &mut Tally,
    ) -> Result<Span> {
        let Load { requests, warmup, outstanding } = load;
        let bar = progress_bar(exchange.shape, warmup + requests);
        // Made before the clock starts: a histogram is half a megabyte.
        let [warming, measuring] = [warmup, requests].map(|n| Arc::new(Work::new(n, bar.clone())));
        let before = self.send(exchange, outstanding, &warming).await?;
        let (cpu, start) = (self.meter.read()?, Instant::now());
        let span = self.send(exchange, outstanding, &measuring).await?;
        let elapsed = start.elapsed();
        tally.add(&measuring.latencies(), elapsed, Some(self.meter.read()? - cpu));
        bar.finish_and_clear();
        join(before, span).ok_or_else(|| bad_input("no requests: there is nothing to measure"))
    }

    /// Sends each request from whichever client has room, and waits for all answers.
    async fn send(
        &self,
        exchange: &Exchange,
        outstanding: usize,
        work: &Arc<Work>,
    ) -> Result<Option<Span>> {
        let mut flights = JoinSet::new();
        for client in &self.clients {
            let flight =
                ClientLoad::new(client.clone(), exchange.clone(), outstanding, work.clone());
            flights.spawn(flight.send());
        }
        let mut span = None;
        while let Some(done) = flights.join_next().await {
            span = join(span, done.context("a benchmark client failed")??);
        }
        Ok(span)
    }
}

/// Lets this process hold a connection of each client to each server.
fn raise_open_files(cluster: &Cluster, clients: u32) -> Result<()> {
    let wanted = u64::from(clients) * cluster.n() as u64 + OTHER_FILES;
    let allowed = guest_replica::raise_open_files(wanted);
    if allowed < wanted {
        return Err(bad_input(format!(
            "--clients {clients} with {} servers needs {wanted} open files, but at most {allowed} \
             are allowed; use fewer clients, or raise the hard limit (`ulimit -Hn`)",
            cluster.n()
        )));
    }
    Ok(())
}

/// What all clients work on.
struct Work {
    unsent: AtomicU64,
    latencies: Mutex<Latencies>,
    bar: ProgressBar,
}

impl Work {
    fn new(requests: u64, bar: ProgressBar) -> Work {
        let latencies = Mutex::new(Latencies::new());
        Work { unsent: AtomicU64::new(requests), latencies, bar }
    }

    /// Claims one unsent request, if any is left.
    fn take(&self) -> bool {
        let less = |unsent: u64| unsent.checked_sub(1);
        self.unsent.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok()
    }

    /// The lock is uncontended, because there is one thread.
    fn latencies(&self) -> MutexGuard<'_, Latencies> {
        self.latencies.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn join(a: Option<Span>, b: Option<Span>) -> Option<Span> {
    match (a, b) {
        (Some(a), Some(b)) => Some(Span { first: a.first.min(b.first), last: a.last.max(b.last) }),
        (a, b) => a.or(b),
    }
}

fn progress_bar(shape: Shape, requests: u64) -> ProgressBar {
    // Hidden by itself where stderr is no terminal.
    let bar = ProgressBar::new(requests).with_prefix(shape.to_string());
    let style = ProgressStyle::with_template("{prefix:>10} [{bar:40}] {pos}/{len} {eta}");
    match style {
        Ok(style) => bar.with_style(style.progress_chars("##-")),
        Err(_) => bar,
    }
}

/// One client's part.
struct ClientLoad {
    client: Arc<Client>,
    exchange: Exchange,
    outstanding: usize,
    work: Arc<Work>,
    span: Option<Span>,
}

impl ClientLoad {
    fn new(
        client: Arc<Client>,
        exchange: Exchange,
        outstanding: usize,
        work: Arc<Work>,
    ) -> ClientLoad {
        ClientLoad { client, exchange, outstanding, work, span: None }
    }

    /// Sends until no requests are left, and waits for this client's answers.
    async fn send(mut self) -> Result<Option<Span>> {
        let mut under_way = VecDeque::with_capacity(self.outstanding);
        loop {
            while under_way.len() < self.outstanding && self.work.take() {
                let start = Instant::now();
                let pending = self.client.submit(self.exchange.request.clone()).await?;
                under_way.push_back((start, pending));
            }
            // One client's requests are delivered in the order sent, so the first is done first.
            let Some((start, pending)) = under_way.pop_front() else { return Ok(self.span) };
            let answer = pending.await?;
            self.work.latencies().add(start.elapsed());
            self.check(answer.order, (self.exchange.reply_bytes)(&answer.bytes)?)?;
            self.work.bar.inc(1);
        }
    }

    fn check(&mut self, order: OrderNumber, reply: usize) -> Result<()> {
        let wanted = self.exchange.shape.reply as usize;
        if reply != wanted {
            return Err(bad_input(format!(
                "a reply has {reply} bytes instead of {wanted}: the cluster must run the \
                 application echo-sized (see cluster.toml)"
            )));
        }
        let first = match self.span {
            Some(Span { first, last }) => {
                ensure!(
                    order > last,
                    "order number {order} was answered after order number {last}"
                );
                first
            }
            None => order,
        };
        self.span = Some(Span { first, last: order });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_is_long_enough_for_what_is_under_way() {
        let of = |load: Load| (load.requests, load.warmup, load.outstanding);
        let few = Load { requests: 10_000, warmup: 500, outstanding: 16 };
        assert_eq!(of(few.long_enough(256, Shape::EMPTY)), (81_920, 16_384, 16));
        assert_eq!(of(few.long_enough(1, Shape::EMPTY)), (10_000, 500, 16));
        // 64 MiB of payload are added at most, and nothing is taken away.
        let large = Shape { request: 1 << 20, reply: 0 };
        let load = Load { requests: 100, warmup: 1, outstanding: 16 };
        assert_eq!(of(load.long_enough(1, large)), (100, 64, 16));
    }
}
