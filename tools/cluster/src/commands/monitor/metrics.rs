//! Turns a [`Snapshot`] into Prometheus's text format. No name comes from a guest. The only label
//! that does is the name of a space, which `f + 1` guests must report.

use std::collections::BTreeMap;
use std::fmt;
use std::time::SystemTime;

use coordination::usage::Usage;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;
use protocol::counters::{DECLARED, Kind};
use protocol::messages::{Held, Status};
use shared_registers::ids::ServerId;

use super::counters;
use crate::health::counters::{Counters, by_name};
use crate::health::fit;
use crate::health::level::Level;
use crate::health::snapshot::Snapshot;
use crate::health::walls::ServerWall;
use crate::health::{Cause, backups, differing, is_verified, moves, retention, usage};

type Labels = Vec<(&'static str, String)>;

#[derive(Debug)]
struct Family {
    help: &'static str,
    samples: Vec<(Labels, f64)>,
}

/// The families by name. A name that ends in `_total` is a counter, and any other is a gauge.
#[derive(Debug, Default)]
struct Metrics(BTreeMap<String, Family>);

/// Adds samples that share their labels.
struct Scope<'a> {
    metrics: &'a mut Metrics,
    labels: Labels,
}

impl Scope<'_> {
    fn with(&mut self, label: &'static str, value: impl ToString) -> Scope<'_> {
        let mut labels = self.labels.clone();
        labels.push((label, value.to_string()));
        Scope { metrics: self.metrics, labels }
    }

    fn float(&mut self, name: &str, value: f64, help: &'static str) {
        let family = self.metrics.0.entry(name.to_owned());
        let family = family.or_insert(Family { help, samples: Vec::new() });
        family.samples.push((self.labels.clone(), value));
    }

    /// An unknown value gives no sample.
    fn number(&mut self, name: &str, value: impl Into<Option<u64>>, help: &'static str) {
        if let Some(value) = value.into() {
            self.float(name, value as f64, help);
        }
    }

    fn flag(&mut self, name: &str, value: bool, help: &'static str) {
        self.number(name, u64::from(value), help);
    }
}

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for (name, Family { help, samples }) in &self.0 {
            let (name, kind) = match name.strip_suffix("_total") {
                Some(name) => (name, MetricType::Counter),
                None => (name.as_str(), MetricType::Gauge),
            };
            let mut family = encoder.encode_descriptor(name, help, None, kind)?;
            for (labels, value) in samples {
                let mut sample = family.encode_family(labels)?;
                match kind {
                    MetricType::Counter => ConstCounter::new(*value).encode(sample)?,
                    _ => sample.encode_gauge(value)?,
                }
            }
        }
        Ok(())
    }
}

/// The body of `/metrics`.
pub(super) fn render(snapshot: &Snapshot) -> String {
    let mut metrics = Metrics::default();
    let mut all = Scope { metrics: &mut metrics, labels: Vec::new() };
    let version = guest_replica::release::VERSION;
    all.with("version", version).flag("exporter_build_info", true, "The exporter's version");
    let is_outdated = snapshot.outdated.is_some();
    all.flag("exporter_outdated", is_outdated, "1 if the exporter needs the cluster's newer files");
    if !is_outdated {
        add_all(&mut all, snapshot);
    }
    let mut registry = Registry::with_prefix("difato");
    registry.register_collector(Box::new(metrics));
    let mut text = String::new();
    prometheus_text::encode(&mut text, &registry).expect("writing to a string cannot fail");
    text
}

fn add_all(all: &mut Scope, snapshot: &Snapshot) {
    add_cluster(all, snapshot);
    add_spaces(all, snapshot);
    for (id, status) in snapshot.servers() {
        let mut server = all.with("server", id);
        add_server(&mut server, snapshot, id);
        add_repairs(&mut server, snapshot, id);
        if let Some(status) = status {
            add_status(&mut server, snapshot, id, status);
            add_counters(&mut server, status);
        }
    }
}

fn add_cluster(to: &mut Scope, of: &Snapshot) {
    to.flag("cluster_ready", of.orders.is_ok(), "1 if the cluster can order requests");
    to.number("cluster_servers", of.reports.len() as u64, "All servers: 2f+1");
    to.number("cluster_needed_servers", of.f() as u64 + 1, "Servers needed to order: f+1");
    to.number("cluster_healthy_servers", of.healthy() as u64, "Servers that are healthy");
    to.number("cluster_term", of.term(), "The term that f+1 servers have reached");
    to.number("cluster_order_number", of.delivered(), "Requests that f+1 servers have delivered");
    let help = "1 if f+1 guests say that their snapshots differ, so that the cluster will stop";
    to.flag("cluster_snapshots_differ", differing::snapshots_differ(&of.reports), help);
    if let Some(age) = retention::oldest_age(&of.reports, SystemTime::now()) {
        let help = "The age of the oldest message that f+1 servers keep for listeners, or 0";
        to.float("cluster_oldest_message_age_seconds", age.as_secs_f64(), help);
    }
    if let Some(age) = backups::age_seconds(&of.reports) {
        to.float("cluster_backup_age_seconds", age, "f+1 servers have a backup at most this old");
        let help = "The age from which a backup is late, by the period of the backups";
        to.number(
            "cluster_backup_age_limit_seconds",
            backups::age_limit_seconds(&of.reports),
            help,
        );
    }
    if let Some(age) = backups::shipped_age_seconds(&of.reports) {
        let help = "f+1 servers have shipped a backup at most this old";
        to.float("cluster_shipped_backup_age_seconds", age, help);
    }
}

fn add_spaces(to: &mut Scope, of: &Snapshot) {
    if let Some(fill) = usage::service(&of.reports) {
        to.number("service_used_bytes", fill.used, "All that the coordination service stores");
        to.number("service_limit_bytes", fill.limit, "The most that the service can store");
    }
    if let Some(level) = Level::of(&of.reports) {
        to.number("service_level", level.level, "The level of the coordination service");
        let split = moves::split_spaces(&of.reports) as u64;
        to.number("service_split_spaces", split, "Spaces whose etcd and front ends both serve");
        to.number("service_footprint_bytes", level.footprint_bytes, "Stored bytes with history");
        if let Some(capacity) = level.capacity() {
            let small = fit::too_small(&of.reports, capacity).len() as u64;
            to.number("service_capacity_bytes", capacity, "The limit of data and history together");
            to.number("cluster_small_servers", small, "Servers that cannot hold the capacity");
        }
    }
    for (name, Usage { space, share, drops_oldest }) in usage::spaces(&of.reports) {
        let mut to = to.with("space", name);
        to.number("space_used_bytes", space.used, "What the entries of a space take");
        to.number("space_limit_bytes", space.limit, "The most that a space's entries may take");
        to.number("space_share_used_bytes", share.used, "The most that one client's entries take");
        to.number("space_share_limit_bytes", share.limit, "The most that one client may store");
        to.flag("space_drops_oldest", drops_oldest, "1 if the space makes room by itself");
    }
}

fn add_server(to: &mut Scope, of: &Snapshot, id: ServerId) {
    to.flag("guest_up", of.reports[id.index()].is_ok(), "1 if the guest answers");
    to.flag("server_healthy", of.problem(id).is_none(), "1 if the server takes part in ordering");
    let differs = of.problem(id).is_some_and(|problem| problem.cause == Cause::OtherHistory);
    to.flag("server_history_differs", differs, "1 if the server has another history than the rest");
    to.flag("server_retired", of.retired[id.index()], "1 if the server was retired");
    to.flag("server_is_sequencer", of.sequencer() == Some(id), "1 if the server is the sequencer");
    let ServerWall { kind, source } = of.walls[id.index()];
    let help = "The server's wall. With the source guest, it is only a claim";
    let (kind, source): (&str, &str) = (kind.into(), source.into());
    to.with("kind", kind).with("source", source).flag("server_wall", true, help);
}

fn add_repairs(to: &mut Scope, of: &Snapshot, id: ServerId) {
    let order = of.crashes[id.index()].map_or(0, |crash| crash.order.0);
    let help = "The request in or before which its guests keep ending, or 0";
    to.number("guest_crashing_request", order, help);
    let Some(guest) = of.replacement(id) else { return };
    to.flag("guest_replacement_overdue", guest.overdue, "1 if the guest has outlived its turn");
    for peer in ServerId::all(of.reports.len()).filter(|peer| *peer != id) {
        let blocks = guest.blocked_by.contains(&peer.0);
        let help = "1 if the guest's replacement waits for this peer";
        to.with("peer", peer).flag("guest_replacement_blocked", blocks, help);
    }
    if let Some(cause) = guest.replaced_for {
        to.with("cause", cause.name).flag("guest_replaced", true, "Why the guest was replaced");
    }
}

fn add_status(to: &mut Scope, of: &Snapshot, id: ServerId, status: &Status) {
    to.flag("host_up", status.host_up, "1 if the host agent is running");
    if !is_verified(status) {
        return;
    }
    to.flag("guest_catching_up", status.catching_up.is_some(), "1 while the guest catches up");
    to.number("guest_term", status.term.0, "The guest's term");
    to.number("guest_committed_batch", status.committed, "The last committed batch");
    to.number("guest_order_number", status.delivered.0, "The last delivered order number");
    let behind = of.delivered().map(|cluster| cluster.saturating_sub(status.delivered.0));
    to.number("guest_behind_requests", behind, "How far the guest is behind f+1 servers");
    let (used, limit) = status.window;
    to.number("guest_window_used_bytes", used, "Weight proposed since the stable checkpoint");
    to.number("guest_window_limit_bytes", limit, "The weight at which the sequencer must wait");
    let Held { history, snapshot, orders } = status.held;
    for (kind, bytes) in [("history", history), ("snapshot", snapshot), ("requests", orders)] {
        to.with("kind", kind).number("guest_held_bytes", bytes, "Bytes held in memory");
    }
    let ids = || ServerId::all(of.reports.len());
    for (stream, (used, size)) in ids().zip(&status.rings) {
        let mut to = to.with("stream", stream);
        to.number("host_ring_used_bytes", *used, "Used bytes of a stream's ring");
        to.number("host_ring_size_bytes", *size, "The size of a stream's ring");
    }
    let links = status.host_connected_to();
    for peer in ids().filter(|peer| *peer != id) {
        let up = links.map(|hosts| hosts >> peer.0 & 1);
        to.with("peer", peer).number("host_link_up", up, "1 if the peer's host and guest are up");
    }
}

fn add_counters(to: &mut Scope, status: &Status) {
    for counter in counters::refusals().into_iter().chain(counters::drops()) {
        let (by, reason) = counters::split(counter.name);
        let metric = format!("{by}_refusals_total");
        let count = by_name(status, counter.name);
        to.with("reason", reason).number(&metric, count, "Input that was refused");
    }
    for counter in DECLARED {
        let Some(value) = by_name(status, counter.name) else { continue };
        let (metric, per_unit) = conventional(counter.name);
        let value = value as f64 / per_unit;
        match counter.kind {
            Kind::Event => to.float(&(metric + "_total"), value, counter.meaning),
            Kind::Gauge | Kind::Flag => to.float(&metric, value, counter.meaning),
            Kind::Record(kind) => {
                let help = "Records added to the server's stream";
                to.with("kind", kind).float("host_records_total", value, help);
            }
            Kind::Refusal(_) | Kind::Drop(_) | Kind::StatusGauge | Kind::StatusFlag => {}
        }
    }
}

/// A counter's name with a base unit at the end, and the divisor that converts to that unit.
fn conventional(counter: &str) -> (String, f64) {
    let (by, rest) = counters::split(counter);
    let name = format!("{by}_{rest}").replace("_order_", "_request_");
    let name = name.replace("_orders_", "_requests_");
    let units =
        [("_at_ms", "_timestamp_seconds", 1e3), ("_ms", "_seconds", 1e3), ("_us", "_seconds", 1e6)];
    for (old, new, per_unit) in units {
        if let Some(stem) = name.strip_suffix(old) {
            return (format!("{stem}{new}"), per_unit);
        }
    }
    match name.split_once("_bytes_") {
        Some((what, verb)) => (format!("{what}_{verb}_bytes"), 1.0),
        None => (name, 1.0),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::health::snapshot::tests::{beside, lie};

    #[test]
    fn a_liar_adds_no_series_and_repeats_none() {
        let text = render(&beside(Ok(lie(u64::MAX)), 70));
        assert!(!text.contains("lie"), "{text}");
        assert_eq!(text.matches("difato_host_ring_used_bytes{server=\"2\"").count(), 3);
        assert!(text.contains("\ndifato_guest_behind_requests{server=\"0\"} 0"), "{text}");
        let mut seen = BTreeSet::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            assert!(seen.insert(line.split(' ').next()), "{line}");
        }
    }

    #[test]
    fn names_end_in_base_units() {
        for (counter, name, per_unit) in [
            ("order_wait_us", "guest_request_wait_seconds", 1e6),
            ("host_lost_at_ms", "host_lost_timestamp_seconds", 1e3),
            ("host_link_bytes_sent", "host_link_sent_bytes", 1.0),
            ("host_records_out_of_order", "host_records_out_of_order", 1.0),
        ] {
            assert_eq!(conventional(counter), (name.to_owned(), per_unit));
        }
    }
}
