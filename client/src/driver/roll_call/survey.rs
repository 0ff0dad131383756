//! Finds the absent servers and the present term, for an operator's metrics and log (Z11).
//!
//! The evidence is the statuses that the roll call collects. A status comes from a server's
//! untrusted guest process, and says which other hosts (the trusted machines) its own host reaches.
//! Up to `f` guests may lie. They must not be able to accuse a correct server, hide that their own
//! host is gone, or invent a change of the sequencer.
//!
//! So what a server says about itself counts only against it. All else needs `f + 1` servers, which
//! include a correct one.
//!
//! `docs/internals/protocol` has the rules that labels such as Z11 name, and a glossary.

use std::time::Duration;

use shared_registers::crypto::ClusterId;
use tokio::time::Instant;

use super::{Canary, Driver, Presence, confirmed, is_broken};
use crate::Client;

/// How long a server that was asked may send no byte. Its answer can be behind long messages.
const MAX_SILENCE: Duration = Duration::from_secs(5);

/// The state of the servers, as one client sees it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Survey {
    /// The id of the servers' generation. Each generation counts its terms from 0.
    pub generation: ClusterId,
    /// By server: why it is absent, if it is.
    pub absences: Vec<Option<&'static str>>,
    /// The term that `f + 1` servers are in, if there is one.
    pub term: Option<u64>,
    /// What may delay a request. `None` unless `f + 1` servers answer.
    pub delays: Option<Delays>,
}

/// Measures that may explain a slow request.
#[derive(Clone, Debug, Default)]
pub struct Delays {
    /// The time in which `f + 1` servers can answer a question that needs no disk and no ordering.
    /// Each counts with its quickest recent answer, so that a busy moment does not pass for a slow
    /// network.
    pub round_trip: Duration,
    /// For how long fewer than `f + 1` servers have responded just now, with their hosts.
    pub pause: Duration,
    /// The longest sync that `f + 1` servers wait for, on their own disks or in their quorum.
    pub confirmed_sync: Duration,
    /// By server: the longest recent sync that it reports of its own disk.
    pub own_syncs: Vec<Duration>,
}

/// What is known of each server, by id. `None` for a server that is not connected.
type Servers<'a> = [Option<&'a Presence>];

impl Presence {
    /// Whether the server owes an answer, and has sent no byte for [`MAX_SILENCE`] since it was
    /// asked.
    fn is_silent(&self, now: Instant) -> bool {
        let since = self.silent_since.map(|asked| asked.max(self.last_bytes.unwrap_or(asked)));
        since.is_some_and(|since| now >= since + MAX_SILENCE)
    }

    /// Whether this server reports that its host is not connected to the host of `other`.
    fn misses(&self, other: usize) -> bool {
        self.reached_hosts.is_some_and(|mask| mask.unbounded_shr(other as u32) & 1 == 0)
    }
}

/// The servers whose last status still counts, with their ids.
fn witnesses<'a>(servers: &Servers<'a>, now: Instant) -> Vec<(usize, &'a Presence)> {
    let connected = servers.iter().enumerate().filter_map(|(id, server)| Some((id, (*server)?)));
    connected.filter(|(_, server)| !server.is_cut_off && !server.is_silent(now)).collect()
}

/// Why server `id` is absent, or `None` if it is not.
fn absence(servers: &Servers, id: usize, f: usize, now: Instant) -> Option<&'static str> {
    let Some(server) = servers[id] else { return Some("there is no connection to it") };
    let others = witnesses(servers, now).into_iter().filter(|(other, _)| *other != id);
    let missed_by = others.filter(|(_, other)| other.misses(id)).count();
    // The server's guest may claim that all is well. `f + 1` others overrule it.
    let is_unreached = missed_by > f;
    if server.is_silent(now) {
        Some("it does not answer")
    } else if server.is_cut_off {
        Some("its host is down, stands still, or reaches too few others")
    } else if (is_unreached && !is_broken(Canary::BelievesItsOwnWord))
        || (missed_by > 0 && is_broken(Canary::OneMayAccuse))
    {
        Some("the other servers do not reach its host")
    } else {
        None
    }
}

/// The term that `f + 1` witnesses report, if there is one.
fn term(servers: &Servers, f: usize, now: Instant) -> Option<u64> {
    let terms: Vec<_> =
        witnesses(servers, now).iter().filter_map(|(_, server)| server.term).collect();
    let needed = if is_broken(Canary::OneNamesTheTerm) { 1 } else { f + 1 };
    let is_agreed = |term: &u64| terms.iter().filter(|other| *other == term).count() >= needed;
    terms.iter().copied().filter(is_agreed).max()
}

fn delays(servers: &Servers, f: usize, now: Instant) -> Option<Delays> {
    let present = || servers.iter().flatten().copied().filter(|server| !server.is_silent(now));
    let quickest = |server: &Presence| server.round_trips.into_iter().flatten().min();
    let mut round_trips: Vec<_> = present().filter_map(quickest).collect();
    round_trips.sort_unstable();
    let pause = |server: &Presence| {
        let silence = server.silent_since.map(|since| now - since);
        server.round_trips[0].max(silence).unwrap_or_default().max(server.host_still)
    };
    let mut pauses: Vec<_> = present().map(pause).collect();
    pauses.sort_unstable();
    let own_sync = |server: &Option<&Presence>| server.map(|server| server.own_sync_time);
    Some(Delays {
        round_trip: *round_trips.get(f)?,
        pause: *pauses.get(f)?,
        confirmed_sync: confirmed(present(), f, now)?,
        own_syncs: servers.iter().map(|server| own_sync(server).unwrap_or_default()).collect(),
    })
}

impl Driver {
    fn survey(&mut self, now: Instant) -> Survey {
        self.ask_for_statuses(now);
        let all = self.connections.iter().zip(&self.presences);
        let servers: Vec<_> = all.map(|(link, server)| link.is_open().then_some(server)).collect();
        let f = self.config.f;
        Survey {
            generation: self.config.cluster,
            absences: (0..servers.len()).map(|id| absence(&servers, id, f, now)).collect(),
            term: term(&servers, f, now),
            delays: delays(&servers, f, now),
        }
    }
}

impl Client {
    /// Asks the servers for their status, without waiting: the result rests on the answers to
    /// earlier calls. `None` once the client is closed.
    pub async fn survey(&self) -> Option<Survey> {
        self.run_in_driver(Driver::survey).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use protocol::messages::Status;
    use shared_registers::ids::Term;

    use super::super::tests::catches;
    use super::*;

    fn saying(reached_hosts: u64, term: u64) -> Presence {
        let counters = vec![("host_connected_to".into(), reached_hosts)];
        let mut server = Presence { unanswered: 1, ..Presence::default() };
        server.hear(
            &Status { host_up: true, term: Term(term), counters, ..Status::default() },
            1,
            Instant::now(),
        );
        server
    }

    fn absent(servers: &Servers, now: Instant) -> Vec<usize> {
        (0..servers.len()).filter(|id| absence(servers, *id, 1, now).is_some()).collect()
    }

    fn absent_by_masks(masks: [u64; 3]) -> Vec<usize> {
        absent(&masks.map(|mask| saying(mask, 0)).each_ref().map(Some), Instant::now())
    }

    #[test]
    fn z11_a_liar_accuses_only_itself() {
        catches(Canary::OneMayAccuse, || {
            assert_eq!(absent_by_masks([0b110, 0b101, 0b010]), [0; 0]);
            assert_eq!(absent_by_masks([0b110, 0b101, 0]), [2]);
        });
    }

    #[test]
    fn z11_a_liar_cannot_hide_that_its_host_is_gone() {
        catches(Canary::BelievesItsOwnWord, || {
            assert_eq!(absent_by_masks([0b010, 0b001, u64::MAX]), [2]);
        });
    }

    #[test]
    fn z11_a_liar_neither_raises_nor_lowers_the_term() {
        catches(Canary::OneNamesTheTerm, || {
            let agreed = |terms: &[u64]| {
                let servers = Vec::from_iter(terms.iter().map(|term| saying(0b111, *term)));
                term(&Vec::from_iter(servers.iter().map(Some)), 1, Instant::now())
            };
            assert_eq!(agreed(&[7, u64::MAX, 7]), Some(7));
            assert_eq!(agreed(&[7, 0, 7]), Some(7));
            assert_eq!(agreed(&[7, 0]), None);
        });
    }

    #[test]
    fn neither_one_slow_server_nor_one_slow_answer_passes_for_a_slow_network() {
        let round_trip_ms = |servers: [[u64; 3]; 3]| {
            let servers = servers.map(|times| Presence {
                round_trips: times.map(|ms| Some(Duration::from_millis(ms))),
                ..saying(0b111, 0)
            });
            let delays = delays(&servers.each_ref().map(Some), 1, Instant::now());
            delays.unwrap().round_trip.as_millis()
        };
        assert_eq!(round_trip_ms([[900; 3], [800, 2, 700], [1; 3]]), 2);
        assert_eq!(round_trip_ms([[400; 3], [0; 3], [500; 3]]), 400);
    }

    #[test]
    fn z11_a_server_is_silent_only_if_no_byte_comes() {
        let (asked, there) = (Instant::now(), saying(0b111, 0));
        let later = asked + MAX_SILENCE;
        let waited_for = |last_bytes| Presence {
            silent_since: Some(asked),
            last_bytes: Some(last_bytes),
            ..saying(0b111, 0)
        };
        assert_eq!(absent(&[Some(&there), Some(&waited_for(asked)), None], later), [1, 2]);
        assert_eq!(absent(&[Some(&there), Some(&waited_for(later)), None], later), [2]);
    }
}
