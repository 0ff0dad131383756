//! What must hold in every state: readers agree, answers last, and no query is stale.

use crate::Model;
use crate::state::Kind::Propose;
use crate::state::{
    Answer, Chain, Cut, State, Vote, bits, covers, extends, has, join, length, within,
};

impl Model {
    pub(crate) fn fault(
        &self,
        s: &State,
        votes: &[Vote],
        commits: &[Vote],
        answers: &[(Answer, Cut)],
    ) -> Option<&'static str> {
        let on = &self.on;
        if self.read(s, false) != votes {
            return Some("two readers of the same records disagree");
        }
        if commits.windows(2).any(|two| !extends(two[1].chain, two[0].chain)) {
            return Some("two commits conflict");
        }
        let views = if answers.is_empty() { vec![] } else { s.views(Cut::default()) };
        // Q11: the views in which a guest answers, with what it has executed.
        let vouched: Vec<(Cut, Chain)> = views
            .iter()
            .filter_map(|view| {
                let executed = self.commits(votes, *view).last().map_or(0, |it| it.chain);
                let last =
                    within(votes, *view).filter(|it| it.proposes || !on.q11_skips_echoes).last();
                (length(executed) >= last.map_or(0, |it| it.batch as u32))
                    .then_some((*view, executed))
            })
            .collect();
        for (answer, disk) in answers {
            let lacks = |chain| !extends(chain, answer.chain);
            let mut disks = s.disk;
            disks[answer.witness as usize] = *disk;
            if commits.iter().any(|it| lacks(it.chain) && !extends(answer.chain, it.chain)) {
                return Some("a commit replaces an answered batch");
            }
            for quorum in &self.quorums {
                let later = answer.term + 1..=self.shape.len() as u8;
                if later.filter_map(|term| self.cited_base(s, votes, term, *quorum)).any(lacks) {
                    return Some("a base abandons an answered batch");
                }
                let known = |i: usize| {
                    if has(s.quick, i) && !on.quick_quorum {
                        join(disks[i], s.past(i, s.sent[i]))
                    } else {
                        disks[i]
                    }
                };
                let union = bits(*quorum).map(known).fold(Cut::default(), join);
                let base = self.base(votes, 9, bits(*quorum).map(|i| (i, known(i))));
                if lacks(base) {
                    return Some("f + 1 machines return, and go on without an answered batch");
                }
                let holds = |id| {
                    within(votes, union)
                        .any(|it| it.id == id && (it.proposes || it.marked && !on.hash_only))
                };
                if !(0..length(base)).all(|k| holds((base >> (4 * k) & 15) as u8 - 1)) {
                    return Some("f + 1 machines return, and lack the requests of their base");
                }
                if vouched.iter().any(|(view, executed)| covers(*view, union) && lacks(*executed)) {
                    return Some("a vouched query (Q13) is stale");
                }
            }
            // Q3 and Y8: the other correct guests may lag, so the witness must not go back in time.
            let gates =
                |it: &&Vote| it.marked && !on.no_gate && (it.proposes || !on.gate_skips_echoes);
            let found =
                within(votes, *disk).filter(gates).copied().chain(self.commits(votes, *disk));
            let least = found.map(|it| (it.term, it.batch)).max();
            if least.is_none_or(|least| {
                commits.iter().any(|it| (it.term, it.batch) >= least && lacks(it.chain))
            }) {
                return Some("a query (Q3) after a power failure is stale");
            }
        }
        self.wrong_cut(s, votes, commits)
    }

    fn wrong_cut(&self, s: &State, votes: &[Vote], commits: &[Vote]) -> Option<&'static str> {
        // Section 6: a checkpoint may be due at any commit.
        let mut earlier = Cut::default();
        for commit in commits {
            let cut = s.proposals[commit.id as usize].seen;
            let sequencer = commit.term as usize % self.n;
            let next = s.stream(sequencer).get(cut[sequencer] as usize);
            if !next.is_some_and(|it| it.kind == Propose && it.id == commit.id) {
                return Some("no PROPOSE follows a checkpoint's cut");
            }
            if s.close(cut) != cut || !covers(cut, earlier) {
                return Some("cuts are not closed and ordered");
            }
            if within(votes, cut).any(|it| (it.term, it.batch) >= (commit.term, commit.batch)) {
                return Some("a cut hides a vote");
            }
            earlier = cut;
        }
        None
    }
}
