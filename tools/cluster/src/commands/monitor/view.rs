//! What the page shows. Snapshots go in, and the JSON of `/state.json` comes out.
//!
//! Only numbers and the checked names of spaces come from guests. Every text is made in this crate.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime};

use humantime::format_rfc3339_seconds;
use protocol::counters::Declaration;
use protocol::messages::Status;
use serde::Serialize;
use shared_registers::cluster::Cluster;
use shared_registers::ids::ServerId;

use super::counters;
use super::limits::{CHART_POINTS, EVENTS, RATE_POINTS};
use crate::health::attention::Item;
use crate::health::counters::{Counters, by_name};
use crate::health::finding::{self, Finding};
use crate::health::level::Level;
use crate::health::liars::{self, Lie};
use crate::health::reaches;
use crate::health::slow_hosts::is_host_stalled;
use crate::health::snapshot::Snapshot;
use crate::health::walls::{Resource, ServerWall};

/// The present state and the recent past.
#[derive(Clone, Default, Serialize)]
pub(super) struct View {
    demo: bool,
    /// Whether `/api/service` is served.
    has_client: bool,
    ready: bool,
    /// The cluster runs with newer files than the folder has, so its health is unknown.
    outdated: bool,
    /// Why the cluster is not ready.
    trouble: Option<String>,
    needed: usize,
    healthy: usize,
    delivered: Option<u64>,
    term: Option<u64>,
    sequencer: Option<u16>,
    servers: Vec<Server>,
    /// What needs attention, besides the servers' problems.
    warnings: Vec<String>,
    /// By server id: on the payload network and on the trusted network.
    addresses: Vec<(String, String)>,
    /// Oldest first, at most [`CHART_POINTS`].
    points: VecDeque<Point>,
    /// The sequencer of the last round, with the number of its timed requests and their time.
    #[serde(skip)]
    timed: Option<(ServerId, u64, u64)>,
    /// Newest first, at most [`EVENTS`].
    events: VecDeque<Event>,
    /// How many servers are healthy, and how many more may fail.
    margin: String,
    /// The use of the capacity, if there is one.
    capacity: Option<String>,
    attention: Vec<Item>,
    lies: Vec<String>,
}

#[derive(Clone, Serialize)]
struct Server {
    answers: bool,
    problem: Option<String>,
    state: &'static str,
    wall: ServerWall,
    /// How long ago the guest was started or replaced.
    guest_age: Option<String>,
    /// Why, as a phrase.
    replaced_for: Option<String>,
    overdue: bool,
    behind: Option<u64>,
    /// The last report, which is kept while the guest does not answer.
    report: Option<Report>,
}

#[derive(Clone, Serialize)]
struct Report {
    host: &'static str,
    catching_up: bool,
    delivered: u64,
    chain: String,
    links: Vec<u16>,
    /// The PROPOSEs, votes and CHANGEs in the server's stream. A vote is an ACCEPT, or an ECHO that
    /// takes its place.
    records: [u64; 3],
    stream_bytes: u64,
    /// The use of its memory and of its disk, in percent of their limits.
    percent_used: [Option<u64>; 2],
    refusals: Vec<Refusal>,
    /// Refusals that are no sign of an attack.
    drops: Vec<Refusal>,
}

#[derive(Clone, Serialize)]
struct Refusal {
    by: &'static str,
    counter: &'static str,
    why: &'static str,
    count: u64,
}

#[derive(Clone, Serialize)]
struct Point {
    /// Since the dashboard started.
    seconds: f64,
    #[serde(skip)]
    delivered: Option<u64>,
    /// Unknown while the files are outdated.
    rate: Option<f64>,
    latency_ms: Option<f64>,
}

#[derive(Clone, Serialize)]
struct Event {
    at: String,
    text: String,
}

impl Report {
    fn new(id: ServerId, n: usize, status: &Status) -> Report {
        let host = match (status.host_up, is_host_stalled(status), status.host_recovers()) {
            (false, ..) => "stopped",
            (_, true, _) => "stalled",
            (_, _, true) => "recovering",
            _ => "running",
        };
        let records = [
            status.host_records_propose(),
            status.host_records_accept(),
            status.host_records_change(),
        ];
        let counted = |declared: Vec<&Declaration>| {
            let all = declared.into_iter().map(|counter| Refusal {
                by: counters::split(counter.name).0,
                counter: counter.name,
                why: counter.meaning,
                count: by_name(status, counter.name).unwrap_or(0),
            });
            all.filter(|refusal| refusal.count > 0).collect()
        };
        let links = ServerId::all(n).filter(|peer| *peer != id && reaches(status, *peer));
        Report {
            host,
            catching_up: status.catching_up.is_some(),
            delivered: status.delivered.0,
            chain: status.chain.to_string(),
            links: links.map(|peer| peer.0).collect(),
            records: records.map(|count| count.unwrap_or(0)),
            stream_bytes: status.host_admitted_bytes().unwrap_or(0),
            percent_used: Resource::reported_by(status).map(Resource::percent),
            refusals: counted(counters::refusals()),
            drops: counted(counters::drops()),
        }
    }
}

impl View {
    pub(super) fn new(demo: bool, has_client: bool) -> View {
        View { demo, has_client, ..View::default() }
    }

    pub(super) fn set_findings(&mut self, attention: Vec<Item>, lies: &[Lie]) {
        self.attention = attention;
        self.lies = liars::describe(lies);
    }

    pub(super) fn set_addresses(&mut self, cluster: &Cluster) {
        let trusted = cluster.servers.iter().map(|server| server.trusted.to_string());
        self.addresses = cluster.payload_addresses().into_iter().zip(trusted).collect();
    }

    /// Takes in the round that began `at` after the start. Only the demo has a `latency`.
    pub(super) fn update(&mut self, now: &Snapshot, at: Duration, latency: Option<Duration>) {
        for text in self.changes(now) {
            let at = format_rfc3339_seconds(SystemTime::now()).to_string();
            self.events.push_front(Event { at, text });
        }
        self.events.truncate(EVENTS);
        let latency = if self.demo { latency } else { self.timed_since_last_round(now) };
        self.outdated = now.outdated.is_some();
        self.add_point(at.as_secs_f64(), now.delivered(), latency);
        self.ready = now.orders.is_ok();
        self.capacity = Level::of(&now.reports).and_then(Level::describe);
        self.margin = now.margin();
        self.trouble = now.orders.as_ref().err().map(ToString::to_string);
        self.warnings = now.warnings.iter().map(ToString::to_string).collect();
        (self.needed, self.healthy) = (now.f() + 1, now.healthy());
        self.delivered = now.delivered().or(self.delivered);
        (self.term, self.sequencer) = (now.term(), now.sequencer().map(|id| id.0));
        let servers = now.servers().map(|(id, status)| Server {
            answers: status.is_some(),
            problem: now.problem(id).map(|problem| problem.why.to_string()),
            state: now.state(id),
            guest_age: now.replacement(id).map(|it| it.age()),
            replaced_for: now
                .replacement(id)
                .and_then(|it| Some(it.replaced_for?.description.to_owned())),
            overdue: now.replacement(id).is_some_and(|it| it.overdue),
            behind: now.behind(id),
            wall: now.walls[id.index()],
            report: status
                .map(|status| Report::new(id, now.reports.len(), status))
                .or_else(|| self.servers.get(id.index())?.report.clone()),
        });
        self.servers = servers.collect();
    }

    /// The mean time of the requests that the sequencer has timed since the last round.
    fn timed_since_last_round(&mut self, now: &Snapshot) -> Option<Duration> {
        let timed = now.sequencer().and_then(|id| {
            let status = now.reports[id.index()].as_ref().ok()?;
            Some((id, status.requests_timed()?, status.requests_timed_us()?))
        });
        let (before, (id, count, us)) = (std::mem::replace(&mut self.timed, timed)?, timed?);
        let mean = us.checked_sub(before.2)?.checked_div(count.checked_sub(before.1)?)?;
        (id == before.0).then_some(Duration::from_micros(mean))
    }

    fn add_point(&mut self, seconds: f64, delivered: Option<u64>, latency: Option<Duration>) {
        let since = |then: &Point| {
            Some(delivered?.saturating_sub(then.delivered?) as f64 / (seconds - then.seconds))
        };
        let rate = self.points.iter().rev().take(RATE_POINTS).rev().find_map(since).unwrap_or(0.0);
        let rate = (!self.outdated).then_some(rate);
        let latency_ms = latency.map(|time| time.as_secs_f64() * 1e3);
        if self.points.len() == CHART_POINTS {
            self.points.pop_front();
        }
        self.points.push_back(Point { seconds, delivered, rate, latency_ms });
    }

    /// What differs from the last round, as lines for the log.
    fn changes(&self, now: &Snapshot) -> Vec<String> {
        if let Some(outdated) = &now.outdated {
            return Vec::from_iter((!self.outdated).then(|| outdated.what.clone()));
        }
        let mut found = Vec::new();
        for (id, _) in now.servers() {
            let was_well = self.servers.get(id.index()).is_none_or(|was| was.problem.is_none());
            match now.problem(id) {
                Some(problem) if was_well => found.push(problem.why.clone()),
                None if !was_well => {
                    found.push(Finding::new(id, "<servers> <is|are> healthy again"))
                }
                _ => {}
            }
        }
        let mut lines = finding::clauses(&found);
        if let Some((term, id)) = now.term().zip(now.sequencer())
            && self.term != Some(term)
        {
            lines.push(format!("server {id} is the sequencer (term {term})"));
        }
        match (self.ready && !self.outdated, now.orders.is_ok()) {
            (false, true) => lines.push("the cluster orders requests".to_owned()),
            (true, false) => lines.push("the cluster cannot order requests".to_owned()),
            _ => {}
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use client::admin::StatusError;

    use super::*;
    use crate::health::snapshot::tests::{beside, lie, of};

    #[test]
    fn the_latency_is_that_of_the_requests_since_the_last_round() {
        let mut view = View::new(false, false);
        let sums = [(5, 9_000), (7, 13_000), (7, 13_000), (1, 500), (2, 1_500)];
        for (round, (count, us)) in (0..).zip(sums) {
            let timed = [("requests_timed", count), ("requests_timed_us", us)];
            view.update(&of([&timed, &[], &[]]), Duration::from_secs(round), None);
        }
        let shown: Vec<_> = view.points.iter().map(|point| point.latency_ms).collect();
        assert_eq!(shown, [None, Some(2.0), None, None, Some(1.0)]);
    }

    #[test]
    fn a_flapping_liar_moves_no_headline_and_fills_no_memory() {
        let mut view = View::new(false, false);
        for round in 0..2 * CHART_POINTS as u64 {
            let third = if round % 2 == 0 { Ok(lie(u64::MAX)) } else { Err(StatusError::Ended) };
            view.update(&beside(third, 10 * round), Duration::from_secs(round), None);
            let headline = (view.ready, view.sequencer, view.delivered);
            assert_eq!(headline, (true, Some(1), Some(10 * round)));
        }
        assert_eq!((view.points.len(), view.events.len()), (CHART_POINTS, EVENTS));
        assert!(view.points.iter().all(|point| point.rate == Some(10.0)));
        let json = serde_json::to_string(&view).unwrap();
        assert!(
            json.contains("bad_frames") && !json.contains("lie_1") && !json.contains(">lie"),
            "{json}"
        );
    }
}
