//! The steps of the search: the records that a guest may append next. No guest follows section 5.
//! Each leaves terms, votes and cites as it likes, and the hosts keep R1 to R4.
//!
//! A record has seen only what it needs. A valid PROPOSE may also have seen everything, because its
//! `seen` decides the window (V2) and the cut (section 6). With marks, so may a CHANGE (Y6). No
//! record has two flaws.

use protocol::reader::Reader;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, ServerId, Term};

use crate::streams::{
    Cut, Entry, Fate, Flaw, Kind, LAST_BATCH, N, Streams, TERMS, WINDOW, covers, join,
};

/// All records that may follow. `reader` has read the streams, and supplies bases, chains and cuts.
pub(crate) fn next_records(streams: &Streams, reader: &Reader, marks: bool) -> Vec<Entry> {
    let mut records = Vec::new();
    for me in ServerId::all(N) {
        let mut guest = Guest { me, streams, reader, marks, records: &mut records };
        guest.echo();
        for term in TERMS {
            guest.change(term);
            guest.open(term);
            guest.propose(term);
            guest.vote(term);
            guest.claim(term);
        }
    }
    records
}

struct Guest<'a> {
    me: ServerId,
    streams: &'a Streams,
    reader: &'a Reader,
    /// Whether the hosts mark proposals, and send them ahead.
    marks: bool,
    records: &'a mut Vec<Entry>,
}

impl<'a> Guest<'a> {
    /// R1, step 4: terms rise, and `f + 1` writers have left the term before.
    fn change(&mut self, term: Term) {
        if term < self.streams.segment(self.me) || !TERMS.contains(&term.next()) {
            return;
        }
        if self.marks && self.reader.entered() >= term {
            self.offer(Kind::Change(term), self.streams.ends(), None);
        }
        if term == Term(0) {
            return self.offer(Kind::Change(term), self.seen(&[]), None);
        }
        for cited in self.citations().iter().filter(|cited| is_evidence(cited, term)) {
            self.offer(Kind::Change(term), self.seen(cited), None);
        }
    }

    /// V2, steps 2 to 4.
    fn open(&mut self, term: Term) {
        if term == Term(0) || term.sequencer(N) != self.me {
            return;
        }
        let is_open = self.streams.first_vote(self.me, term, Batch(0)).is_some();
        for cited in self.citations() {
            let positions = Vec::from_iter(cited.iter().map(|change| change.position()));
            let evidence = [0, 1].map(|i| positions.get(i).copied());
            let base = self.reader.base_of(term, &positions).map_or(Batch(0), |base| base.batch);
            let opening = |batch| Kind::Propose { term, batch, is_empty: batch == base, evidence };
            let seen = self.seen(&cited);
            match (is_evidence(&cited, term), is_open) {
                (true, false) => {
                    for seen in [seen, self.streams.ends()] {
                        self.offer(opening(base), seen, None);
                        self.offer(opening(base.next()), seen, None);
                    }
                    self.offer(opening(base.next().next()), seen, Some(Flaw::Number));
                    self.offer_unseen(opening(base), seen);
                }
                (true, true) => self.offer(opening(base), seen, Some(Flaw::Number)),
                (false, false) => self.offer(opening(base), seen, Some(Flaw::Evidence)),
                (false, true) => {}
            }
        }
    }

    /// V2, steps 1, 5 and 6.
    fn propose(&mut self, term: Term) {
        let proposal = |batch| Kind::Propose { term, batch, is_empty: false, evidence: [None; 2] };
        if self.marks && self.reader.term(term).is_none() && term.sequencer(N) == self.me {
            // An ECHO may bring this one back after the term has opened.
            let flaw = (self.streams.segment(self.me) == term).then_some(Flaw::Evidence);
            self.offer(proposal(Batch(1)), self.seen(&[]), flaw);
        }
        let Some(state) = self.reader.term(term).filter(|state| state.is_open()) else { return };
        let next = state.last().next();
        let least = self.seen(&[]);
        if term.sequencer(N) != self.me {
            return self.offer(proposal(next), least, Some(Flaw::Writer));
        }
        for seen in [least, self.streams.ends()] {
            let committed = self.streams.committed(term, seen).unwrap_or(state.base().batch);
            let is_ahead = next.0 > committed.0 + WINDOW;
            self.offer(proposal(next), seen, is_ahead.then_some(Flaw::Window));
        }
        self.offer(proposal(next.next()), least, Some(Flaw::Number));
        if state.last() > Batch(0) {
            self.offer(proposal(state.last()), least, Some(Flaw::Number));
        }
    }

    /// V3. No guest repeats its last vote, or votes for batch 0 in term 0.
    fn vote(&mut self, term: Term) {
        let Some(state) = self.reader.term(term) else { return };
        let last = self.streams.of(self.me).iter().filter_map(|entry| entry.vote_in(term)).max();
        if state.last() > state.last_original() && Some(state.last()) > last {
            let for_lost = Kind::Vote { term, upto: state.last(), chain: state.chain() };
            self.offer(for_lost, self.streams.ends(), Some(Flaw::Unseen));
        }
        for upto in (u64::from(term == Term(0))..=LAST_BATCH.0).map(Batch) {
            let proposal = self.streams.first_vote(term.sequencer(N), term, upto);
            let Some((proposal, chain)) = proposal.zip(state.chain_at(upto)) else { continue };
            let vote = |chain| Kind::Vote { term, upto, chain };
            let seen = self.seen(&[proposal]);
            if Some(upto) > last {
                self.offer(vote(chain), seen, None);
                self.offer(vote(Digest::default()), seen, Some(Flaw::Chain));
                self.offer_unseen(vote(chain), seen);
            } else if Some(upto) < last {
                self.offer(vote(chain), seen, Some(Flaw::Falling));
            }
        }
    }

    /// Y3, Y4: a guest may echo any proposal that another host has sent ahead, at any later time.
    fn echo(&mut self) {
        let (me, streams) = (self.me, self.streams);
        let all = streams.entries().chain(&streams.lost);
        for ahead in all.filter(|it| it.fate != Fate::Unmarked && it.writer != me) {
            let Kind::Propose { term, batch, .. } = ahead.kind else { continue };
            let kind = Kind::Echo { term, batch, proposer: ahead.writer, past: ahead.seen };
            let last = streams.of(me).iter().filter_map(|entry| entry.vote_in(term)).max();
            let falls = (Some(batch) < last).then_some(Flaw::Falling);
            if streams.of(me).iter().all(|entry| entry.kind != kind) {
                let flaw = ahead.flaw.map(|_| Flaw::Carried).or(falls);
                self.offer(kind, join(self.seen(&[]), ahead.seen), flaw);
            }
        }
    }

    /// Section 6: a writer's claims rise, and a valid one has seen the votes that commit its batch.
    fn claim(&mut self, term: Term) {
        let streams = self.streams;
        let claimed = |entry: &Entry| match entry.kind {
            Kind::Claim { cut, .. } => Some(cut),
            _ => None,
        };
        let last = streams.of(self.me).iter().rev().find_map(claimed).unwrap_or_default();
        for batch in (0..=LAST_BATCH.0).map(Batch) {
            let Some(cut) = self.reader.cut_of(term, batch) else { continue };
            let cut = Cut::try_from(cut).expect("a cut has one count for each stream");
            if covers(last, cut) {
                continue;
            }
            let votes = ServerId::all(N).filter_map(|voter| streams.first_vote(voter, term, batch));
            let proposal = streams.first_vote(term.sequencer(N), term, batch);
            let seen = self.seen(&Vec::from_iter(votes.take(N / 2 + 1).chain(proposal)));
            let claim = Kind::Claim { term, batch, cut };
            self.offer(claim, seen, None);
            self.offer(claim, seen, Some(Flaw::Snapshot));
            self.offer_unseen(claim, cut);
        }
    }

    /// Each CHANGE alone, twice, and with each other one.
    fn citations(&self) -> Vec<Vec<&'a Entry>> {
        let is_change = |entry: &&Entry| matches!(entry.kind, Kind::Change(_));
        let changes = Vec::from_iter(self.streams.entries().filter(is_change));
        let mut citations = Vec::new();
        for (i, first) in changes.iter().enumerate() {
            citations.push(vec![*first]);
            citations.extend(changes[i..].iter().map(|second| vec![*first, *second]));
        }
        citations
    }

    fn seen(&self, causes: &[&Entry]) -> Cut {
        self.streams.least_seen(self.me, causes)
    }

    /// Offers a record that has not seen `needed`, unless this guest has seen that already.
    fn offer_unseen(&mut self, kind: Kind, needed: Cut) {
        let seen = self.seen(&[]);
        if !covers(seen, needed) {
            self.offer(kind, seen, Some(Flaw::Unseen));
        }
    }

    /// Offers a record, and adds the flaw that its place in the stream gives it.
    fn offer(&mut self, kind: Kind, seen: Cut, flaw: Option<Flaw>) {
        let segment = self.streams.segment(self.me);
        let misplaced = match kind {
            Kind::Propose { batch, .. } if batch > LAST_BATCH => return,
            Kind::Propose { .. } if self.streams.is_fenced(self.me) => return,
            Kind::Propose { term, .. } | Kind::Vote { term, .. } | Kind::Echo { term, .. }
                if term != segment =>
            {
                Some(Flaw::Segment)
            }
            Kind::Propose { term, .. } if self.has_killed(term) => Some(Flaw::DeadTerm),
            _ => None,
        };
        if flaw.is_some() && misplaced.is_some() {
            return;
        }
        let goes_ahead = self.marks && matches!(kind, Kind::Propose { evidence: [None, None], .. });
        let is_marked = goes_ahead || matches!(kind, Kind::Echo { .. });
        let fate = if is_marked { Fate::Marked } else { Fate::Unmarked };
        let entry = Entry { writer: self.me, seen, kind, flaw: flaw.or(misplaced), fate };
        self.records.push(entry);
        if goes_ahead && self.streams.lost.is_none() {
            self.records.push(Entry { fate: Fate::Lost, ..entry });
        }
    }

    /// V2, step 7.
    fn has_killed(&self, own: Term) -> bool {
        self.streams.of(self.me).iter().any(|entry| {
            let is_invalid = !matches!(entry.flaw, None | Some(Flaw::Segment | Flaw::Writer));
            is_invalid && matches!(entry.kind, Kind::Propose { term, .. } if term == own)
        })
    }
}

/// V2, step 2: `f + 1` CHANGEs of exactly the term before, from distinct writers.
fn is_evidence(cited: &[&Entry], term: Term) -> bool {
    let [first, second] = cited else { return false };
    let change = Kind::Change(Term(term.0 - 1));
    first.writer != second.writer && first.kind == change && second.kind == change
}
