//! `/metrics`. Counts and the use of the space go in, and Prometheus's text comes out.
//!
//! The names are etcd's. A metric without a meaning here is left out, and so is an unknown value.

pub(crate) mod calls;
mod process;
mod proposals;
pub(crate) mod servers;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use coordination_client::failure::Ignored;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, prometheus_text};
use prometheus_client::metrics::MetricType::{self, Gauge, Unknown};
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::registry::Registry;

use self::calls::Calls;
use self::proposals::Proposals;
use self::servers::Servers;
use crate::budget::{Budget, Share};
use crate::front::{Front, Usage};
use crate::locked;

/// The flag of each file with certificates, and their earliest end in seconds since 1970.
pub(crate) type Expiries = Vec<(&'static str, u64)>;

/// The results of one check of `/livez` or `/readyz`.
#[derive(Default)]
struct Check {
    passes: bool,
    successes: u64,
    errors: u64,
}

pub(crate) struct Metrics {
    pub(crate) calls: Calls,
    pub(crate) proposals: Proposals,
    pub(crate) ranges: Counter,
    pub(crate) puts: Counter,
    pub(crate) deletes: Counter,
    pub(crate) txns: Counter,
    pub(crate) events: Counter,
    healthy: Counter,
    unhealthy: Counter,
    /// By kind and name.
    checks: Mutex<BTreeMap<(&'static str, &'static str), Check>>,
    servers: Mutex<Servers>,
    started: SystemTime,
}

impl Metrics {
    pub(crate) fn new() -> Metrics {
        let [ranges, puts, deletes, txns, events, healthy, unhealthy] = Default::default();
        let (calls, checks, started) = (Calls::new(), Mutex::default(), SystemTime::now());
        let servers = Mutex::default();
        Metrics {
            calls,
            proposals: Proposals::default(),
            ranges,
            puts,
            deletes,
            txns,
            events,
            healthy,
            unhealthy,
            checks,
            servers,
            started,
        }
    }

    pub(crate) fn count_health(&self, passed: bool) {
        (if passed { &self.healthy } else { &self.unhealthy }).inc();
    }

    pub(crate) fn count_check(&self, kind: &'static str, name: &'static str, passes: bool) {
        let mut checks = locked(&self.checks);
        let check = checks.entry((kind, name)).or_default();
        check.passes = passes;
        check.successes += u64::from(passes);
        check.errors += u64::from(!passes);
    }
}

/// The body of `/metrics`. It waits only briefly for the cluster.
pub(crate) async fn render(front: &Arc<Front>, expiries: Expiries) -> String {
    let usage = front.recent_usage().await;
    // A connection that is closed has no counts.
    let ignored = front.coordination().ignored().await.unwrap_or_default();
    let scrape = Scrape { usage, ignored, expiries, front: front.clone() };
    let (mut registry, mut text) = (Registry::default(), String::new());
    registry.register_collector(Box::new(scrape));
    prometheus_text::encode(&mut text, &registry).expect("writing to a string cannot fail");
    text
}

struct Scrape {
    front: Arc<Front>,
    usage: Option<Usage>,
    expiries: Expiries,
    /// By server.
    ignored: Vec<Ignored>,
}

impl fmt::Debug for Scrape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Scrape")
    }
}

impl Collector for Scrape {
    fn encode(&self, encoder: DescriptorEncoder) -> fmt::Result {
        let (page, front) = (&mut Page(encoder), &*self.front);
        write_server(page, front)?;
        locked(&front.metrics.servers).write(page)?;
        write_key(page, front)?;
        write_access(page, front, &self.expiries)?;
        self.usage.iter().try_for_each(|usage| write_space(page, usage))?;
        self.usage.iter().try_for_each(|usage| write_alarm(page, front, usage))?;
        write_work(page, front)?;
        front.metrics.proposals.write(page)?;
        write_budget(page, &front.budget)?;
        write_wrong_answers(page, &self.ignored)?;
        write_health(page, &front.metrics)?;
        front.metrics.calls.write(page)?;
        process::write(page, front.metrics.started)
    }
}

type Labels<'a> = Vec<(&'static str, &'a str)>;

struct Page<'a>(DescriptorEncoder<'a>);

impl Page<'_> {
    fn family<'a>(
        &mut self,
        (name, kind): (&str, MetricType),
        help: &str,
        samples: impl IntoIterator<Item = (Labels<'a>, f64)>,
    ) -> fmt::Result {
        // The library appends `_total` to the name of a counter.
        let is_counter = matches!(kind, MetricType::Counter);
        let name = if is_counter { name.trim_end_matches("_total") } else { name };
        let mut family = self.0.encode_descriptor(name, help, None, kind)?;
        for (labels, value) in samples {
            let mut sample = family.encode_family(&labels)?;
            // Scripts expect `1`, as etcd writes it, and not `1.0`.
            match (is_counter, value.fract() == 0.0) {
                (true, true) => ConstCounter::new(value as u64).encode(sample)?,
                (true, false) => ConstCounter::new(value).encode(sample)?,
                (false, true) => sample.encode_gauge(&(value as i64))?,
                (false, false) => sample.encode_gauge(&value)?,
            }
        }
        Ok(())
    }

    fn single(&mut self, metric: (&str, MetricType), value: f64, help: &str) -> fmt::Result {
        self.family(metric, help, [(Vec::new(), value)])
    }

    fn gauge(&mut self, name: &str, value: u64, help: &str) -> fmt::Result {
        self.single((name, Gauge), value as f64, help)
    }

    fn counter(&mut self, name: &str, value: &Counter, help: &str) -> fmt::Result {
        self.single((name, MetricType::Counter), value.get() as f64, help)
    }

    fn text(&mut self, name: &str, label: (&'static str, &str), help: &str) -> fmt::Result {
        self.family((name, Gauge), help, [(vec![label], 1.0)])
    }
}

fn write_server(page: &mut Page, front: &Front) -> fmt::Result {
    let (id, cluster) = (format!("{:x}", front.member_id), front.settings.etcd_version.minor());
    let version = front.settings.etcd_version.to_string();
    page.text("etcd_server_version", ("server_version", &version), "The reported release")?;
    page.text("etcd_cluster_version", ("cluster_version", &cluster), "The reported minor release")?;
    page.text("etcd_server_id", ("server_id", &id), "The front end's member id")?;
    page.gauge("etcd_server_is_learner", 0, "A front end is never a learner")?;
    let answers = front.has_quorum().into();
    page.gauge("etcd_server_is_leader", answers, "1 if the cluster answers, as Status says")?;
    page.gauge("etcd_server_has_leader", answers, "1 if the cluster answers")
}

fn write_key(page: &mut Page, front: &Front) -> fmt::Result {
    let lacks_key = front.key_problem().is_some().into();
    let next = front.next_key().map_or(0, |id| id.counter.into());
    page.gauge("difato_etcd_lacks_key", lacks_key, "1 if the front end lacks its space key")?;
    page.gauge("difato_etcd_next_key", next, "The counter of the prepared space key, or 0")
}

fn write_access(page: &mut Page, front: &Front, expiries: &Expiries) -> fmt::Result {
    page.family(
        ("difato_etcd_certificate_expiry_timestamp_seconds", Gauge),
        "The earliest end of the certificates in use from this file",
        expiries.iter().map(|(file, end)| (vec![("file", *file)], *end as f64)),
    )?;
    page.family(
        ("difato_etcd_access_events_total", MetricType::Counter),
        "Logins, denials and changes of users",
        front.access_log.totals().map(|(kind, it)| (vec![("kind", kind)], it.all as f64)),
    )?;
    page.family(
        ("difato_etcd_access_events_unlogged_total", MetricType::Counter),
        "Access events that the log has left out",
        front.access_log.totals().map(|(kind, it)| (vec![("kind", kind)], it.left_out as f64)),
    )
}

fn write_space(page: &mut Page, usage: &Usage) -> fmt::Result {
    let (info, size) = (&usage.info, usage.db_size());
    page.gauge("etcd_server_quota_backend_bytes", usage.quota(), "The most that entries may take")?;
    page.gauge("etcd_mvcc_db_total_size_in_bytes", info.used_bytes, "Entries without history")?;
    page.gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        info.used_bytes,
        "Entries without history",
    )?;
    page.gauge("difato_etcd_db_size_bytes", size, "The entries with their history, as in Status")?;
    page.gauge("etcd_debugging_mvcc_keys_total", info.entries, "The entries of the space")?;
    page.gauge("etcd_debugging_mvcc_current_revision", info.revision, "The space's revision")?;
    // They are gauges in etcd too, and show the index that `Status` reports.
    for name in ["etcd_server_proposals_committed_total", "etcd_server_proposals_applied_total"] {
        page.gauge(name, info.revision, "The space's revision")?;
    }
    page.gauge("etcd_debugging_mvcc_compact_revision", info.oldest, "The oldest kept revision")
}

fn write_alarm(page: &mut Page, front: &Front, usage: &Usage) -> fmt::Result {
    let id = format!("{:x}", front.member_id);
    let labels = vec![("alarm_type", "NOSPACE"), ("server_id", id.as_str())];
    let is_on = u8::from(front.alarms.no_space(&usage.info, usage.level));
    let name = "etcd_debugging_server_alarms";
    page.family((name, Gauge), "1 while the alarm is on", [(labels, is_on.into())])
}

fn write_work(page: &mut Page, front: &Front) -> fmt::Result {
    let (counts, watches) = (&front.metrics, front.hub.counts());
    page.counter("etcd_mvcc_range_total", &counts.ranges, "Ranges, also in transactions")?;
    page.counter("etcd_mvcc_put_total", &counts.puts, "Puts, also in transactions")?;
    page.counter("etcd_mvcc_delete_total", &counts.deletes, "Deletes, also in transactions")?;
    page.counter("etcd_mvcc_txn_total", &counts.txns, "Transactions")?;
    page.counter("etcd_debugging_mvcc_events_total", &counts.events, "Events given to watches")?;
    page.gauge("etcd_debugging_mvcc_watch_stream_total", watches.streams, "Streams of watches")?;
    page.gauge("etcd_debugging_mvcc_watcher_total", watches.all, "Watches")?;
    page.gauge("etcd_debugging_mvcc_slow_watcher_total", watches.behind, "Watches that catch up")?;
    let (name, help) = ("etcd_debugging_mvcc_pending_events_total", "Events that wait to be sent");
    page.gauge(name, front.hub.pending_events(), help)?;
    page.counter(
        "difato_etcd_history_reads_total",
        &front.hub.history_reads,
        "Pages of history read for watches",
    )?;
    page.counter("difato_etcd_password_hashes_total", front.auth.hashes(), "Runs of bcrypt")?;
    let refusals = front.refusals.totals().into_iter();
    page.family(
        ("difato_etcd_refusals_total", MetricType::Counter),
        "Requests that a limit has refused",
        refusals.map(|(limit, count)| (vec![("limit", limit)], count as f64)),
    )
}

fn write_budget(page: &mut Page, budget: &Budget) -> fmt::Result {
    let Budget { requests, writes, streams, answers, pages, bulk, .. } = budget;
    let all = [
        ("requests", requests),
        ("writes", writes),
        ("streams", streams),
        ("answers", answers),
        ("pages", pages),
        ("bulk", bulk),
    ];
    let samples = |bytes: fn(&Share) -> usize| {
        all.map(|(name, share)| (vec![("share", name)], bytes(share) as f64))
    };
    page.gauge("difato_etcd_memory_budget_bytes", budget.bytes, "The memory that calls may take")?;
    page.family(
        ("difato_etcd_budget_bytes", Gauge),
        "The size of a share of the memory budget",
        samples(Share::limit),
    )?;
    page.family(
        ("difato_etcd_budget_used_bytes", Gauge),
        "The used part of a share of the memory budget",
        samples(Share::used),
    )
}

/// U20. A server without a wrong answer has a series too, so that its first one is an increase.
fn write_wrong_answers(page: &mut Page, ignored: &[Ignored]) -> fmt::Result {
    let ids = Vec::from_iter((0..ignored.len()).map(|id| id.to_string()));
    page.family(
        ("difato_etcd_wrong_answers_total", MetricType::Counter),
        "False replies and results of reads that a server has sent",
        ids.iter().zip(ignored).map(|(id, of)| (vec![("server", id.as_str())], of.wrong as f64)),
    )
}

fn write_health(page: &mut Page, metrics: &Metrics) -> fmt::Result {
    // They are counters, but their names do not end in `_total`.
    let [healthy, unhealthy] = [&metrics.healthy, &metrics.unhealthy].map(|it| it.get() as f64);
    page.single(("etcd_server_health_success", Unknown), healthy, "Good answers of /health")?;
    page.single(("etcd_server_health_failures", Unknown), unhealthy, "Bad answers of /health")?;
    let (mut last, mut all) = (Vec::new(), Vec::new());
    for (&(kind, name), check) in locked(&metrics.checks).iter() {
        last.push((vec![("name", name), ("type", kind)], f64::from(u8::from(check.passes))));
        for (status, count) in [("success", check.successes), ("error", check.errors)] {
            all.push((vec![("name", name), ("status", status), ("type", kind)], count as f64));
        }
    }
    page.family(("etcd_server_healthcheck", Gauge), "1 if the check passed last time", last)?;
    page.family(("etcd_server_healthchecks_total", MetricType::Counter), "Results of checks", all)
}
