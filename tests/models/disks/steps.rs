//! The steps of the search: a guest writes a record, or machines fail and recover (Y1 to Y3, R6).

use crate::state::Kind::{Accept, Change, Echo, Propose};
use crate::state::{Cut, LONGEST, Proposal, Record, State, Vote, bits, covers, has, join, length};
use crate::{Label, Model};

impl Model {
    /// The `seen` stamps that a host may give to a record that needs these records.
    pub(crate) fn stamps(&self, s: &State, votes: &[Vote], i: usize, need: Cut) -> Vec<Cut> {
        if !covers(s.sent, need) || s.sent[i] as usize == LONGEST {
            return vec![];
        }
        self.choices(s, votes, s.close(join(join(s.disk[i], s.past(i, s.sent[i])), need)))
    }

    pub(crate) fn choices(&self, s: &State, votes: &[Vote], least: Cut) -> Vec<Cut> {
        if !self.on.lean {
            return s.views(least);
        }
        let more = votes.iter().filter(|it| it.marked && it.at > least[it.by]);
        more.map(|it| join(least, s.past(it.by, it.at))).chain([least]).collect()
    }

    /// R10: an own record is synced, with all that it has seen, before anybody learns of it.
    pub(crate) fn append(&self, s: &State, i: usize, record: Record) -> State {
        let mut t = s.clone();
        t.streams[i][s.sent[i] as usize] = record;
        t.sent[i] += 1;
        let skips_sync = has(s.quick, i) || (record.kind == Echo && self.on.unsynced_echo);
        if !skips_sync {
            t.disk[i] = t.past(i, t.sent[i])
        }
        if record.kind == Change {
            t.fenced &= !(1 << i)
        }
        t
    }

    /// Each set of f + 1 CHANGEs that lets a term begin, with their past.
    pub(crate) fn evidence(&self, s: &State, term: u8) -> Vec<(u8, Cut)> {
        if term == 0 {
            return vec![(0, Cut::default())];
        }
        let past = |quorum| {
            bits(quorum).try_fold(Cut::default(), |cut, i| Some(join(cut, s.change(i, term - 1)?)))
        };
        self.quorums.iter().filter_map(|quorum| Some((*quorum, past(*quorum)?))).collect()
    }

    pub(crate) fn propose(
        &self,
        s: &State,
        votes: &[Vote],
        i: usize,
        go: &mut impl FnMut(Label, State),
    ) {
        let on = &self.on;
        let term = s.segment(i);
        let t = term as usize;
        if t >= self.shape.len()
            || t % self.n != i
            || s.admitted[t] == self.shape[t]
            || has(s.fenced, i)
        {
            return;
        }
        let id = 3 * term + s.admitted[t];
        let opens = term > 0 && !s.stream(i).iter().any(|it| it.kind == Propose && it.term == term);
        let last = votes.iter().rfind(|it| it.term == term && it.proposes).map_or(0, |it| it.batch);
        for (cited, need) in self.evidence(s, if opens { term } else { 0 }) {
            let next = 1 + if opens {
                length(self.cited_base(s, votes, term, cited).unwrap()) as u8
            } else {
                last
            };
            let batches = [Some(next), opens.then_some(0), on.junk.then_some(next + 1)];
            let may_mark = !opens && !on.plain && !has(s.quick, i);
            let marks = [may_mark.then_some(true), (!may_mark || on.mixed).then_some(false)];
            for seen in self.stamps(s, votes, i, need) {
                for (batch, marked) in
                    batches.iter().flatten().flat_map(|b| marks.iter().flatten().map(|m| (*b, *m)))
                {
                    let mut u = s.clone();
                    let proposal =
                        Proposal { term, batch, cited, marked, ahead: marked && !on.no_echo, seen };
                    u.proposals[id as usize] = proposal;
                    u.admitted[t] += 1;
                    go(
                        ("proposes", 1 << i, id),
                        self.append(&u, i, Record { kind: Propose, term, id, seen }),
                    );
                    if !proposal.ahead {
                        continue;
                    }
                    if !on.no_fence {
                        u.fenced |= 1 << i
                    }
                    go(("sends ahead, and loses in a power failure", 1 << i, id), u.clone());
                    if on.behind_unsynced && u.admitted[t] < self.shape[t] {
                        u.proposals[id as usize + 1] = Proposal { batch: batch + 1, ..proposal };
                        u.proposals[id as usize + 1].seen[i] += 1;
                        u.admitted[t] += 1;
                        go(("sends two ahead, and loses both, from", 1 << i, id), u);
                    }
                }
            }
        }
    }

    pub(crate) fn vote(
        &self,
        s: &State,
        votes: &[Vote],
        i: usize,
        go: &mut impl FnMut(Label, State),
    ) {
        let on = &self.on;
        for id in s.ids().map(|id| id as u8) {
            let Proposal { term, ahead, seen: past, .. } = s.proposals[id as usize];
            let is_sequencer = term as usize % self.n == i;
            let repeats = |it: &Record| {
                matches!(it.kind, Accept | Echo) && (it.id == id || it.id > id && !on.junk)
            };
            if s.stream(i).iter().any(repeats) || !on.junk && (is_sequencer || s.segment(i) != term)
            {
                continue;
            }
            let real =
                votes.iter().find(|it| it.id == id && it.proposes).map(|it| s.past(it.by, it.at));
            let accept = if on.junk { Some(Cut::default()) } else { real };
            let echo = (ahead && !is_sequencer).then_some(if on.unseen_past {
                Cut::default()
            } else {
                past
            });
            for (kind, name, need) in [(Accept, "accepts", accept), (Echo, "echoes", echo)] {
                for seen in need.map_or(vec![], |need| self.stamps(s, votes, i, need)) {
                    go((name, 1 << i, id), self.append(s, i, Record { kind, term, id, seen }));
                }
            }
        }
    }

    pub(crate) fn leave(
        &self,
        s: &State,
        votes: &[Vote],
        i: usize,
        go: &mut impl FnMut(Label, State),
    ) {
        for term in s.segment(i)..self.shape.len() as u8 - self.on.short as u8 {
            for (_, need) in self.evidence(s, term) {
                for seen in self.stamps(s, votes, i, need) {
                    go(
                        ("leaves term", 1 << i, term),
                        self.append(s, i, Record { kind: Change, term, id: 0, seen }),
                    );
                }
            }
        }
    }

    /// R6: some hosts lose their disks, and quick ones their memory. They fetch all that is left.
    pub(crate) fn recover(&self, s: &State, votes: &[Vote], go: &mut impl FnMut(Label, State)) {
        let on = &self.on;
        let all = (1u8 << self.n) - 1;
        let spared = s.believed.filter(|_| !on.witness_disk).map_or(0, |it| 1 << it.witness);
        let most = if on.keep { 0 } else { self.f + on.witness_disk as usize };
        for lost in (0..=all).filter(|set| set & spared == 0 && set.count_ones() as usize <= most) {
            for hosts in (1..=all).filter(|set| set & lost == lost && set & !lost & !s.quick == 0) {
                let least = bits(all & !hosts)
                    .map(|i| s.past(i, s.sent[i]))
                    .fold(s.disks(all & !lost), join);
                for found in self.choices(s, votes, least) {
                    let mut t = State { sent: found, recovered: on.once, ..s.clone() };
                    for i in bits(hosts) {
                        t.disk[i] = if on.own_stream_only { s.past(i, found[i]) } else { found };
                        if !on.no_fence_after_recovery && !on.plain && i < self.shape.len() {
                            t.fenced |= 1 << i
                        }
                    }
                    for it in &mut t.proposals {
                        it.ahead &= on.old_incarnation || !has(hosts, it.term as usize % self.n)
                    }
                    for id in t.ids() {
                        let is_named = (0..self.n)
                            .flat_map(|i| t.stream(i))
                            .any(|it| it.kind != Change && it.id as usize == id);
                        // Nothing is left of it, so states that differ only here are the same.
                        if !is_named && !t.proposals[id].ahead {
                            t.proposals[id] = Proposal { term: id as u8 / 3, ..Proposal::default() }
                        }
                    }
                    let name = if s.believed.is_some() {
                        "recovers after an answer; lost disks:"
                    } else {
                        "recovers; lost disks:"
                    };
                    go((name, hosts, lost.count_ones() as u8), t);
                }
            }
        }
    }
}
