//! Finds the servers whose guests have lied. Status reports and a client's counts go in, and what
//! each guest did comes out. A faulty guest can hide what its own host has refused, but it cannot
//! accuse another.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use client::admin::Ignored;
use guest_replica::INVALID_PROPOSAL;
use shared_registers::ids::ServerId;

use crate::health::finding::{self, Finding};
use crate::health::snapshot::Snapshot;
use crate::health::usage::reached;
use crate::units::roughly;

/// What a host refuses, and no correct guest writes. `alerts.yml` has the same.
const NOISE: [&str; 3] = ["host_dropped_framing", "host_bad_heads", "host_dropped_malformed"];
/// How long a lie needs attention.
const RECENT: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    InvalidProposal,
    FalseAnswer,
    Noise,
}

/// Something that no correct guest does.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lie {
    pub(crate) server: ServerId,
    kind: Kind,
    count: u64,
    /// When it last happened, if that is known.
    ago: Option<Duration>,
}

impl Lie {
    pub(crate) fn is_recent(&self) -> bool {
        self.ago.is_some_and(|ago| ago < RECENT)
    }

    /// Whether it rests on the word of the other guests. Only noise is seen by a host.
    pub(crate) fn is_by_majority(&self) -> bool {
        self.kind != Kind::Noise
    }

    pub(crate) fn finding(&self) -> Finding {
        let what = match self.kind {
            Kind::InvalidProposal => "made an invalid proposal",
            Kind::FalseAnswer => "gave this page's client a false answer",
            Kind::Noise => "handed <its host|their hosts> noise",
        };
        let when =
            self.ago.map_or("at some time".to_owned(), |ago| format!("{} ago", roughly(ago)));
        let what = format!("the <guest|guests> of <servers> {what} <figure>");
        Finding::new(self.server, what).figure(when)
    }
}

/// One clause for each kind of lie.
pub(crate) fn describe<'a>(lies: impl IntoIterator<Item = &'a Lie>) -> Vec<String> {
    finding::clauses(&Vec::from_iter(lies.into_iter().map(Lie::finding)))
}

/// All lies that the reports show. A witness forgets an invalid proposal when it is replaced. A
/// host counts noise for as long as it has its register files.
pub(crate) fn find(now: &Snapshot) -> Vec<Lie> {
    let of = |(server, _)| {
        let name = format!("{INVALID_PROPOSAL}{server}");
        let said = now.servers().filter_map(|(id, _)| now.counter(id, &name));
        let ago = reached(now.f(), said).map(Duration::from_millis);
        let noise = NOISE.iter().filter_map(|name| now.counter(server, name));
        [
            Lie { server, kind: Kind::InvalidProposal, count: ago.is_some().into(), ago },
            Lie { server, kind: Kind::Noise, count: noise.fold(0, u64::saturating_add), ago: None },
        ]
    };
    now.servers().flat_map(of).filter(|lie| lie.count > 0).collect()
}

/// The lies among what a client has ignored, which is listed by server. The network, a restart or a
/// second process with the same key can cause the other counts.
pub(crate) fn told_to_client(ignored: &[Ignored]) -> impl Iterator<Item = Lie> {
    let lie = |(server, it): (_, &Ignored)| Lie {
        server,
        kind: Kind::FalseAnswer,
        count: it.wrong + it.garbage,
        ago: None,
    };
    ServerId::all(ignored.len()).zip(ignored).map(lie).filter(|lie| lie.count > 0)
}

/// Remembers lies over the rounds, and dates those that are only counted.
#[derive(Default)]
pub(crate) struct Memory {
    /// Each lie, and the round from which its `ago` counts.
    lies: BTreeMap<(ServerId, Kind), (Lie, Instant)>,
    /// The servers that have answered before. Their new counts are from the present.
    heard: Vec<ServerId>,
}

impl Memory {
    /// Takes in one round's lies, and returns all so far.
    pub(crate) fn update(&mut self, now: &Snapshot, found: Vec<Lie>, at: Instant) -> Vec<Lie> {
        for mut lie in found {
            let known = self.lies.get(&(lie.server, lie.kind));
            if lie.ago.is_none() && known.is_some_and(|(known, _)| known.count == lie.count) {
                continue;
            }
            let is_new = lie.kind == Kind::FalseAnswer || self.heard.contains(&lie.server);
            lie.ago = lie.ago.or(is_new.then_some(Duration::ZERO));
            self.lies.insert((lie.server, lie.kind), (lie, at));
        }
        let counts =
            |id: &ServerId| self.heard.contains(id) || now.counter(*id, NOISE[0]).is_some();
        self.heard = ServerId::all(now.reports.len()).filter(counts).collect();
        let aged = |(lie, since): &(Lie, Instant)| Lie {
            ago: lie.ago.map(|ago| ago.saturating_add(at - *since)),
            ..*lie
        };
        // The folder may now hold a smaller cluster.
        self.lies.values().map(aged).filter(|lie| lie.server.index() < now.reports.len()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::snapshot::tests::of;

    #[test]
    fn it_takes_f_plus_1_servers_to_accuse_one() {
        let accuses = |ms| [("invalid_proposal_ms:1", ms)];
        assert!(find(&of([&accuses(0), &[], &[]])).is_empty());
        let lies = find(&of([&accuses(u64::MAX), &[], &accuses(120_000)]));
        assert_eq!(describe(&lies), ["the guest of server 1 made an invalid proposal 2 min ago"]);
    }

    #[test]
    fn what_a_correct_server_can_cause_is_no_lie() {
        let harmless = Ignored { unconfirmed: 1, bad_macs: 1, unknown: 1, ..Ignored::default() };
        let ignored = [harmless, Ignored { wrong: 1, ..harmless }];
        assert_eq!(Vec::from_iter(told_to_client(&ignored).map(|lie| lie.server.0)), [1]);
    }

    #[test]
    fn noise_is_recent_for_a_day_after_its_count_has_changed() {
        let (mut memory, start) = (Memory::default(), Instant::now());
        let mut recent = |hours: u32, counters: &[(&str, u64)]| {
            let now = of([&[("host_dropped_stale", 1)], &[], counters]);
            let at = start + Duration::from_secs(3600) * hours;
            Vec::from_iter(memory.update(&now, find(&now), at).iter().map(Lie::is_recent))
        };
        assert_eq!(recent(0, &[]), [false; 0]);
        assert_eq!(recent(1, &[(NOISE[0], 1)]), [false]);
        assert_eq!(recent(2, &[(NOISE[0], 1), (NOISE[1], u64::MAX)]), [true]);
        assert_eq!([recent(25, &[]), recent(26, &[])], [[true], [false]]);
    }
}
