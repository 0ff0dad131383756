//! Finds the end of a host's own stream (its append-only log, which the other hosts copy) when its
//! file can no longer be trusted (R6). As with fencing tokens, the host takes a higher number, its
//! *incarnation*, and the others promise to ignore the earlier ones.
//!
//! A host that may have lost records must not write different ones under the same numbers. So it
//! asks **all** other hosts, and admits nothing from its guest until it has as many records as the
//! longest answer reports.
//!
//! There are no separate question and answer frames. Hosts exchange LENGTHS anyway, with their
//! record counts, and these carry the sender's **floors**: the lowest incarnation that it accepts
//! from each host. Floors never fall, and every host adopts the highest it sees. LENGTHS whose
//! floors are at least the asker's count as an answer. They report the length of the asker's
//! stream. They also promise that no more records will be accepted from the three sources that may
//! have more:
//!
//! * The asker's earlier incarnation (a hung process, or bytes in transit). The asker raises its
//!   own floor and becomes that incarnation.
//! * A third host's earlier incarnation, which held more of the stream than that host has
//!   recovered. That host has raised its floor too, and an answer without the new floor does not
//!   count. Neither does an answer from a host that has not chosen its new floor yet.
//! * A retired host, which is not asked. Its floor is one above its last incarnation.
//!
//! Recovery has two passes. In the first, the asker learns its earlier incarnations from all other
//! hosts. In the second, it asks as the next incarnation.
//!
//! A host that lost its file has also lost the floors that it promised to keep. It accepts no
//! records until it has learned them again from `f` hosts that are past their first pass. At least
//! one of those still has the floors. No floor was raised in the meantime without this host,
//! because a host that raises one waits for this host's second-pass answer. Nobody waits for a
//! retired host, so it counts only hosts that know of its return. The host also applies an
//! operator's retirement only after it has heard from `f` others, because the retired server may
//! have come back since.
//!
//! **After a power failure of all hosts**, each lacks different records. At startup, each discards
//! every record that depends on a missing one, and all records after it. Answers count only exposed
//! records, so each answer is causally complete, and so is their union. The cluster continues with
//! that union. A host is done when it has every record that the answers count. When a floor rises,
//! hosts discard their unexposed records, whose dependencies may no longer exist anywhere.
//!
//! Records from third hosts are accepted throughout, because the sender's answer counts them or
//! will. Incarnations are even. An odd floor means that the host is retired and need not be waited
//! for. It comes back as the next higher incarnation, like any recovering host.
//!
//! `docs/internals/protocol` has the rules that labels such as R6 name, and a glossary.

use std::collections::BTreeMap;

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use shared_registers::canary::{Canary, broken};
use shared_registers::ids::{Micros, Seq, ServerId};
use shared_registers::layout::is_retired;

use crate::peers::Lengths;

/// A peer's latest LENGTHS.
struct Answer {
    /// The peer is in the first pass of a recovery of its own, and has no incarnation yet.
    unnamed: bool,
    floors: Box<[u32]>,
    /// How many records of each stream the peer has exposed (shown to its guest).
    counts: Box<[u64]>,
}

/// The state of a recovering host.
pub(crate) struct Recovery {
    me: ServerId,
    /// The host may have kept records from before this recovery, so its file is not a new one.
    pub(crate) keeps: bool,
    /// The new incarnation, once all earlier ones are known.
    incarnation: Option<u32>,
    answers: Vec<Option<Answer>>,
    /// A bit mask of the other hosts that are or were recovering.
    recovering_peers: u64,
    /// When the last answer came, as time since 1970.
    last_answer_at: Micros,
    /// The floors of retired servers, held back until it is known whether they have come back.
    retired: BTreeMap<ServerId, u32>,
}

/// What a recovering host does next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Wait for answers or records from the hosts in this bit mask. If it is 0, wait for records of
    /// other streams that this host's last record depends on.
    Wait(u64),
    /// Ask everyone (again), as this incarnation.
    Ask(u32),
    /// Resume service as this incarnation.
    Done(u32),
}

impl Recovery {
    pub(crate) fn new(me: ServerId, n: usize, keeps: bool) -> Recovery {
        let answers = (0..n).map(|_| None).collect();
        Recovery {
            me,
            keeps,
            incarnation: None,
            answers,
            recovering_peers: 0,
            last_answer_at: Micros(0),
            retired: BTreeMap::new(),
        }
    }

    /// Notes a peer's LENGTHS, which came at the time `at` since 1970.
    pub(crate) fn answer(&mut self, peer: ServerId, said: &Lengths, at: Micros) {
        self.recovering_peers |= u64::from(said.recovering) << peer.index();
        self.last_answer_at = at;
        let floors = said.floors.clone();
        let counts = said.counts.clone();
        let answer = Answer { unnamed: said.unnamed, floors, counts };
        self.answers[peer.index()] = Some(answer);
    }

    /// Whether this host has not chosen its new incarnation yet.
    pub(crate) fn unnamed(&self) -> bool {
        self.incarnation.is_none()
    }

    /// Whether this host knows the current floors, so that it may accept records. While a peer
    /// takes it for retired, floors can rise without its answer. Then only peers that know of its
    /// return count.
    pub(crate) fn knows_floors(&self) -> bool {
        let me = self.me.index();
        let answers = self.answers.iter().flatten();
        let is_returning = answers.clone().any(|answer| is_retired(answer.floors[me]));
        let aware =
            answers.filter(|answer| !is_returning || Some(answer.floors[me]) == self.incarnation);
        // A peer in its first pass may have lost its floors too. That no longer matters once this
        // host has finished its own first pass, in which it heard from everyone.
        let reliable = aware.filter(|answer| !(answer.unnamed && self.unnamed()));
        let f = self.answers.len() / 2;
        reliable.count() >= f
    }

    /// Records that the operator has retired a server.
    pub(crate) fn retire(&mut self, server: ServerId, floor: u32) {
        self.retired.insert(server, floor);
    }

    /// Takes the pending retirements, once enough hosts have answered that one of them knows all
    /// floors.
    pub(crate) fn take_retired(&mut self) -> BTreeMap<ServerId, u32> {
        let informed = self.answers.iter().flatten().count() >= self.answers.len() / 2;
        if informed { std::mem::take(&mut self.retired) } else { BTreeMap::new() }
    }

    /// The time of the last answer, if more than `f` hosts lost their unsynced records. In that
    /// case, answered requests may be lost.
    pub(crate) fn lost_at(&self, floors: &[u32]) -> Option<Micros> {
        let lost = |k: &usize| (self.recovering_peers >> k) & 1 == 1 || is_retired(floors[*k]);
        let others = (0..floors.len()).filter(lost).count();
        // With this host, `f` others make more than `f`.
        (others >= floors.len() / 2).then_some(self.last_answer_at)
    }

    /// The next step, given the floors, this host's own record count, and each stream's exposed
    /// count. The peers in the bit mask `differing` have another history, and are left out (R12).
    pub(crate) fn step(
        &mut self,
        floors: &[u32],
        differing: u32,
        copied: Seq,
        exposed: &[u64],
    ) -> Step {
        let own = self.me.index();
        // Bit masks of the peers without a valid answer, and of those that hold more records.
        let mut silent = 0_u64;
        let mut longer = 0;
        for (k, answer) in self.answers.iter().enumerate() {
            if k == self.me.index() || is_retired(floors[k]) || differing >> k & 1 == 1 {
                continue;
            }
            // The first pass takes any LENGTHS. The second needs the promise to keep all floors.
            let knows = |answer: &&Answer| {
                let floors = answer.floors.iter().zip(floors).all(|(theirs, own)| theirs >= own);
                self.unnamed() || (floors && !answer.unnamed)
            };
            match answer.as_ref().filter(knows) {
                None => silent |= 1 << k,
                Some(answer) if broken(Canary::R6Past) && answer.counts[own] <= copied.0 => {}
                Some(answer) if answer.counts.iter().zip(exposed).any(|(has, own)| has > own) => {
                    longer |= 1 << k;
                }
                Some(_) => {}
            }
        }
        let heard = self.answers.len() - 1 - silent.count_ones() as usize;
        // A quorum is not enough, because a single peer may hold the last record. Only the canary,
        // a deliberate bug for the simulator, settles for one.
        let enough = broken(Canary::R6Answers) && heard >= self.answers.len() / 2;
        if silent != 0 && !enough {
            return Step::Wait(silent);
        }
        let floor = floors[self.me.index()];
        match self.incarnation {
            Some(incarnation) if incarnation == floor => {
                let whole = copied.0 == exposed[own] || broken(Canary::R6Past);
                let complete = longer == 0 && whole;
                if complete { Step::Done(incarnation) } else { Step::Wait(longer) }
            }
            _ => {
                // The first pass is over, or a peer knows of a still higher floor. The new
                // incarnation is the next even number above all that anybody knows of.
                let incarnation = (floor | 1) + 1;
                self.incarnation = Some(incarnation);
                Step::Ask(incarnation)
            }
        }
    }
}
