//! The state of the search: the streams, and how much of them each disk has.

use self::Kind::{Accept, Change, Echo, Propose};

pub(crate) const SERVERS: usize = 5;
pub(crate) const TERMS: usize = 4;
pub(crate) const LONGEST: usize = 14;
/// A number of records for each stream.
pub(crate) type Cut = [u8; SERVERS];
/// A history: four bits for each batch's content, the first batch lowest.
pub(crate) type Chain = u64;

#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(crate) enum Kind {
    #[default]
    Propose,
    Accept,
    Change,
    Echo,
}

#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Record {
    pub(crate) kind: Kind,
    pub(crate) term: u8,
    /// The proposal that this record is, carries or votes for.
    pub(crate) id: u8,
    pub(crate) seen: Cut,
}

/// A PROPOSE as its host has stamped it. Its index stands for its requests and its time stamps.
#[derive(Clone, Copy, Default)]
pub(crate) struct Proposal {
    pub(crate) term: u8,
    pub(crate) batch: u8,
    pub(crate) cited: u8,
    pub(crate) marked: bool,
    pub(crate) ahead: bool,
    pub(crate) seen: Cut,
}

#[derive(Clone, Default)]
pub(crate) struct State {
    pub(crate) streams: [[Record; LONGEST]; SERVERS],
    pub(crate) sent: Cut,
    pub(crate) disk: [Cut; SERVERS],
    pub(crate) proposals: [Proposal; 12],
    pub(crate) admitted: [u8; TERMS],
    pub(crate) fenced: u8,
    pub(crate) quick: u8,
    pub(crate) recovered: bool,
    /// One answer from before a recovery. Later answers follow from the records.
    pub(crate) believed: Option<Answer>,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Answer {
    pub(crate) witness: u8,
    pub(crate) term: u8,
    pub(crate) chain: Chain,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Vote {
    pub(crate) term: u8,
    pub(crate) batch: u8,
    pub(crate) chain: Chain,
    pub(crate) id: u8,
    pub(crate) by: usize,
    pub(crate) at: u8,
    pub(crate) marked: bool,
    pub(crate) proposes: bool,
}

pub(crate) fn bits(set: u8) -> impl Iterator<Item = usize> + Clone {
    (0..SERVERS).filter(move |i| has(set, *i))
}
pub(crate) fn has(set: u8, i: usize) -> bool {
    set >> i & 1 == 1
}
pub(crate) fn join(a: Cut, b: Cut) -> Cut {
    std::array::from_fn(|i| a[i].max(b[i]))
}
pub(crate) fn covers(a: Cut, b: Cut) -> bool {
    join(a, b) == a
}
pub(crate) fn length(chain: Chain) -> u32 {
    (67 - chain.leading_zeros()) / 4
}
pub(crate) fn extends(long: Chain, short: Chain) -> bool {
    long & ((1 << (4 * length(short))) - 1) == short
}
pub(crate) fn within(votes: &[Vote], view: Cut) -> impl Iterator<Item = &Vote> {
    votes.iter().filter(move |vote| vote.at <= view[vote.by])
}

impl State {
    pub(crate) fn stream(&self, i: usize) -> &[Record] {
        &self.streams[i][..self.sent[i] as usize]
    }

    /// A record and its `seen`.
    pub(crate) fn past(&self, i: usize, at: u8) -> Cut {
        if at == 0 {
            return Cut::default();
        }
        let mut cut = self.streams[i][at as usize - 1].seen;
        cut[i] = at;
        cut
    }

    pub(crate) fn close(&self, cut: Cut) -> Cut {
        (0..SERVERS).fold(cut, |all, i| join(all, self.past(i, cut[i])))
    }
    pub(crate) fn disks(&self, hosts: u8) -> Cut {
        bits(hosts).map(|i| self.disk[i]).fold(Cut::default(), join)
    }

    pub(crate) fn segment(&self, i: usize) -> u8 {
        self.stream(i).iter().rfind(|it| it.kind == Change).map_or(0, |it| it.term + 1)
    }

    pub(crate) fn change(&self, i: usize, term: u8) -> Option<Cut> {
        let at = self.stream(i).iter().position(|it| it.kind == Change && it.term == term)?;
        Some(self.past(i, at as u8 + 1))
    }

    /// All causally closed sets of sent records that include `least`.
    pub(crate) fn views(&self, least: Cut) -> Vec<Cut> {
        let mut all = vec![least];
        for i in 0..SERVERS {
            for known in 0..all.len() {
                for at in all[known][i] + 1..=self.sent[i] {
                    let view = join(all[known], self.past(i, at));
                    if view[..i] == all[known][..i] {
                        all.push(view)
                    }
                }
            }
        }
        all
    }

    pub(crate) fn pack(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(200);
        out.extend(self.sent.iter().chain(&self.admitted).chain(self.disk.as_flattened()));
        out.extend([self.fenced, self.quick, self.recovered as u8]);
        for it in (0..SERVERS).flat_map(|i| self.stream(i)) {
            out.push((it.kind as u8) << 6 | it.term << 4 | it.id);
            out.extend(it.seen);
        }
        for id in self.ids() {
            let it = &self.proposals[id];
            out.extend([it.batch, it.cited | (it.marked as u8) << 6 | (it.ahead as u8) << 7]);
            out.extend(it.seen);
        }
        if let Some(it) = self.believed {
            out.extend([it.witness, it.term].into_iter().chain(it.chain.to_le_bytes()));
        }
        out
    }

    pub(crate) fn unpack(bytes: &[u8]) -> State {
        fn take<const N: usize>(from: &mut &[u8]) -> [u8; N] {
            let (first, rest) = from.split_first_chunk().unwrap();
            *from = rest;
            *first
        }
        let from = &mut &bytes[..];
        let mut s = State { sent: take(from), admitted: take(from), ..State::default() };
        s.disk = std::array::from_fn(|_| take(from));
        let [fenced, quick, recovered] = take(from);
        s = State { fenced, quick, recovered: recovered == 1, ..s };
        for i in 0..SERVERS {
            for at in 0..s.sent[i] as usize {
                let [head] = take(from);
                let kind = [Propose, Accept, Change, Echo][head as usize >> 6];
                s.streams[i][at] =
                    Record { kind, term: head >> 4 & 3, id: head & 15, seen: take(from) };
            }
        }
        for id in s.ids() {
            let [batch, flags] = take(from);
            s.proposals[id] = Proposal {
                term: id as u8 / 3,
                batch,
                cited: flags & 63,
                marked: has(flags, 6),
                ahead: has(flags, 7),
                seen: take(from),
            };
        }
        if !from.is_empty() {
            let [witness, term] = take(from);
            s.believed = Some(Answer { witness, term, chain: u64::from_le_bytes(take(from)) });
        }
        s
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = usize> + use<> {
        let admitted = self.admitted;
        (0..12).filter(move |id| id % 3 < admitted[id / 3] as usize)
    }
}
