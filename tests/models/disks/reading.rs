//! What readers conclude from the streams, and which answers guests may have given (Y4 to Y7).

use crate::Model;
use crate::state::Kind::{Accept, Change, Echo, Propose};
use crate::state::{
    Answer, Chain, Cut, LONGEST, Record, SERVERS, State, TERMS, Vote, bits, covers, has, join,
    length, within,
};

impl Model {
    /// B1 and Y6. `changes` has each cited writer with the `seen` of its CHANGE.
    pub(crate) fn base(
        &self,
        votes: &[Vote],
        term: u8,
        changes: impl Iterator<Item = (usize, Cut)>,
    ) -> Chain {
        let on = &self.on;
        let counts = |vote: &Vote, writer| {
            let skipped = on.base_skips_echoes && !vote.proposes;
            vote.term < term && (vote.by == writer || vote.marked && !on.old_base && !skipped)
        };
        let highest =
            changes.filter_map(|(i, seen)| within(votes, seen).filter(|it| counts(it, i)).max());
        highest.max().map_or(0, |vote| vote.chain)
    }

    pub(crate) fn cited_base(
        &self,
        s: &State,
        votes: &[Vote],
        term: u8,
        cited: u8,
    ) -> Option<Chain> {
        bits(cited).all(|i| s.change(i, term - 1).is_some()).then(|| {
            self.base(votes, term, bits(cited).map(|i| (i, s.change(i, term - 1).unwrap())))
        })
    }

    /// V0 to V3 and Y4. Like the real reader, it judges each record once, and keeps one chain for
    /// each term. It reads ECHOs as early or as late as it can.
    pub(crate) fn read(&self, s: &State, echoes_first: bool) -> Vec<Vote> {
        let on = &self.on;
        let mut votes: Vec<Vote> = Vec::with_capacity(16);
        let mut read = Cut::default();
        let mut segment = [0; SERVERS];
        let mut tip: [Option<Chain>; TERMS] = [Some(0), None, None, None];
        let mut dead = [false; TERMS];
        // By term and position: the live proposal, and its chain.
        let mut live = [[None::<(u8, Chain)>; LONGEST + 2]; TERMS];
        loop {
            let next = (0..self.n).filter_map(|i| Some((i, *s.stream(i).get(read[i] as usize)?)));
            let ready = next.filter(|(_, it)| covers(read, it.seen));
            let rank = |(i, _): &(usize, Record)| {
                (
                    s.stream(*i)[read[*i] as usize..]
                        .iter()
                        .position(|it| it.kind == Echo)
                        .unwrap_or(99),
                    *i,
                )
            };
            let chosen = if echoes_first { ready.min_by_key(rank) } else { ready.max_by_key(rank) };
            let Some((by, record)) = chosen else { break };
            read[by] += 1;
            let Record { kind, term, id, seen } = record;
            if kind == Change {
                segment[by] = term + 1;
                continue;
            }
            if segment[by] != term && !(kind == Echo && on.echo_after_change) {
                continue;
            }
            let t = term as usize;
            let proposal = s.proposals[id as usize];
            let position = proposal.seen[t % self.n] + 1;
            let slot = &mut live[t][position as usize];
            if kind != Accept && slot.is_none() && !dead[t] {
                let opens = tip[t].is_none() && proposal.cited != 0;
                let before =
                    if opens { self.cited_base(s, &votes, term, proposal.cited) } else { tip[t] };
                let chain = before.and_then(|chain| match proposal.batch as u32 {
                    0 => opens.then_some(chain),
                    batch => (batch == length(chain) + 1)
                        .then(|| chain | (id as u64 + 1) << (4 * length(chain))),
                });
                *slot = chain.map(|chain| (id, chain));
                tip[t] = chain.or(tip[t]);
                dead[t] = chain.is_none() && kind == Propose;
            }
            let Some((held, chain)) = *slot else { continue };
            let saw = match on.by_position {
                false => within(&votes, seen).any(|it| it.proposes && it.id == id),
                true => seen[t % self.n] >= position && held == id,
            };
            let batch = length(chain) as u8;
            let falls = votes.iter().any(|it| it.by == by && it.term == term && it.batch > batch);
            if falls || kind == Accept && !saw {
                continue;
            }
            let marked = kind != Accept && proposal.marked;
            votes.push(Vote {
                term,
                batch,
                chain,
                id: held,
                by,
                at: read[by],
                marked,
                proposes: kind == Propose,
            });
        }
        votes.sort();
        votes
    }

    /// C1 and Y5: one vote for each batch or base that is committed within a view, lowest first.
    pub(crate) fn commits(&self, votes: &[Vote], view: Cut) -> Vec<Vote> {
        let is_committed = |vote: &&Vote| {
            let sequencer = vote.term as usize % self.n;
            let behind =
                within(votes, view).filter(|it| it.term == vote.term && it.batch >= vote.batch);
            let voters =
                behind.fold((self.on.ahead_is_vote as u8) << sequencer, |set, it| set | 1 << it.by);
            voters.count_ones() as usize > self.f
                && (has(voters, sequencer) || self.on.echoes_commit)
        };
        let mut all: Vec<Vote> = within(votes, view).filter(is_committed).copied().collect();
        all.dedup_by_key(|it| it.id);
        all
    }

    /// R9 and Y7: each answer that may have been given, with each least disk of its witness.
    pub(crate) fn answers(
        &self,
        s: &State,
        votes: &[Vote],
        commits: &[Vote],
    ) -> Vec<(Answer, Cut)> {
        let on = &self.on;
        if let Some(answer) = s.believed {
            return vec![(answer, s.disk[answer.witness as usize])];
        }
        let mut all = vec![];
        for commit in commits.iter().filter(|it| it.chain != 0) {
            let behind = |it: &&Vote| it.term == commit.term && it.batch >= commit.batch;
            let suffices = |it: &&Vote| {
                (it.marked || on.unmarked_answer)
                    && (behind(it) || on.any_term && it.batch >= commit.batch)
            };
            let mut needs: Vec<Cut> =
                votes.iter().filter(suffices).map(|it| s.past(it.by, it.at)).collect();
            let first =
                |i| votes.iter().filter(behind).find(|it| it.by == i).map(|it| s.past(i, it.at));
            let whole = |quorum: &u8| {
                bits(*quorum).try_fold(Cut::default(), |cut, i| Some(join(cut, first(i)?)))
            };
            needs.extend(self.quorums.iter().filter_map(whole));
            if on.no_disk {
                needs.push(Cut::default())
            }
            for witness in 0..self.n {
                let answer =
                    Answer { witness: witness as u8, term: commit.term, chain: commit.chain };
                let disks = needs.iter().map(|need| join(*need, s.disk[witness]));
                for disk in disks.clone() {
                    let is_least = !disks.clone().any(|other| other != disk && covers(disk, other));
                    if is_least && !all.contains(&(answer, disk)) {
                        all.push((answer, disk))
                    }
                }
            }
        }
        all
    }
}
