//! Follows the servers for the operator (Z11). A survey goes in each second. The series of etcd's
//! alerts about members and leaders come out, and a line when a server leaves or returns.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::MetricType::Counter;
use tokio::time::{Instant, sleep};

use super::Page;
use crate::front::Front;
use crate::locked;

const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// The surveys in a row that must agree before the log says that a server has left or returned.
const STEADY_SURVEYS: u32 = 3;

#[derive(Default)]
pub(crate) struct Servers {
    /// By id.
    all: Vec<Server>,
    /// The id of the generation that was surveyed last.
    generation: Vec<u8>,
    /// The highest in that generation. If it fell, Prometheus would count all terms as new.
    term: Option<u64>,
}

#[derive(Default)]
struct Server {
    /// The surveys in which it was absent.
    failures: u64,
    /// What the log has said last.
    has_left: bool,
    /// How many of the latest surveys in a row contradict the log.
    contradictions: u32,
}

impl Server {
    /// Returns whether the log must change its word.
    fn note(&mut self, is_absent: bool) -> bool {
        self.failures += u64::from(is_absent);
        self.contradictions = if is_absent == self.has_left { 0 } else { self.contradictions + 1 };
        let is_steady = self.contradictions == STEADY_SURVEYS;
        if is_steady {
            (self.has_left, self.contradictions) = (is_absent, 0);
        }
        is_steady
    }
}

impl Servers {
    fn note_term(&mut self, generation: &[u8], term: Option<u64>) {
        if self.generation != generation {
            (self.generation, self.term) = (generation.into(), None);
        }
        self.term = self.term.max(term);
    }

    /// Returns the lines for the log.
    fn note_absences(&mut self, absences: &[Option<&str>]) -> Vec<String> {
        self.all.resize_with(absences.len(), Server::default);
        let count = absences.len();
        let present = absences.iter().filter(|why| why.is_none()).count();
        let state = format!("{present} of {count} servers are there");
        let mut lines = Vec::new();
        for (id, (server, why)) in self.all.iter_mut().zip(absences).enumerate() {
            if server.note(why.is_some()) {
                lines.push(match why {
                    Some(why) => {
                        format!("server {id} has left: {why}; {state}; see `difato status`")
                    }
                    None => format!("server {id} has returned; {state}"),
                });
            }
        }
        lines
    }

    pub(super) fn write(&self, page: &mut Page) -> fmt::Result {
        let ids = Vec::from_iter((0..self.all.len()).map(|id| id.to_string()));
        let failures = ids.iter().zip(&self.all);
        // The mixin's rule is `A or B`, where A counts the targets that are down. A hides each B with
        // the same labels, so this needs the one further label that the rule drops afterwards.
        let labels = |id| vec![("To", id), ("endpoint", "servers")];
        page.family(
            ("etcd_network_peer_sent_failures_total", Counter),
            "Checks, one a second, that have found a server absent",
            failures.map(|(id, server)| (labels(id.as_str()), server.failures as f64)),
        )?;
        // Not counted from the start of this process. The alert takes the highest value of all
        // front ends, and would take the restart of the oldest for many changes.
        page.family(
            ("etcd_server_leader_changes_seen_total", Counter),
            "Changes of the sequencer, by the term that a quorum is in",
            self.term.map(|term| (Vec::new(), term as f64)),
        )
    }
}

/// Runs for as long as the connection to the cluster is open.
pub(crate) async fn follow(front: Arc<Front>) {
    let mut is_first = true;
    while let Some(mut survey) = front.coordination().survey().await {
        // The connections are still being opened.
        if std::mem::take(&mut is_first) {
            survey.absences.fill(None);
        }
        let lines = {
            let mut servers = locked(&front.metrics.servers);
            servers.note_term(&survey.generation.0, survey.term);
            servers.note_absences(&survey.absences)
        };
        let slow_call = front.slow_calls.on_survey(survey.delays.as_ref(), Instant::now());
        lines.iter().chain(&slow_call).for_each(|line| (front.options.warn)(line));
        sleep(SURVEY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_term_falls_only_with_a_new_generation() {
        let mut servers = Servers::default();
        let terms = [(1, None), (1, Some(7)), (1, Some(6)), (1, None), (2, None), (2, Some(0))];
        let shown = terms.map(|(generation, term)| {
            servers.note_term(&[generation], term);
            servers.term
        });
        assert_eq!(shown, [None, Some(7), Some(7), Some(7), None, Some(0)]);
    }

    #[test]
    fn a_server_that_flaps_is_counted_but_does_not_flood_the_log() {
        let mut server = Server::default();
        let surveys = "-+--+-----+-++++".chars().enumerate();
        let logged = surveys.filter(|(_, survey)| server.note(*survey == '-')).map(|(at, _)| at);
        assert_eq!(Vec::from_iter(logged), [7, 14]);
        assert_eq!(server.failures, 9);
    }
}
