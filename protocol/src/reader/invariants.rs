//! What holds in a reader between two records, whatever `f` guests write.
//!
//! Only tests, the simulator and the fuzzers check this list.
//!
//! `docs/internals/protocol` has the rules that labels such as V2 name, and a glossary.

use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, Term};

use super::writer::Writer;
use super::{Reader, TermState};

impl Reader {
    /// Panics if an invariant is broken. Production code must not call this.
    pub fn check_invariants(&self) {
        for (index, writer) in self.writers.iter().enumerate() {
            check_stream(writer, self.stable().map_or(0, |stable| stable.cut[index]));
        }
        for (term, state) in &self.terms {
            self.check_term(*term, state);
        }
        self.check_one_history();
    }

    fn check_term(&self, term: Term, state: &TermState) {
        // A checkpoint settles all terms before its own, so nothing of them is kept (section 6).
        assert!(term >= self.oldest, "term {term} has survived a later checkpoint");

        if !state.is_open() {
            // A sequencer that opens its term wrongly gets nothing ordered in it (V2).
            let is_empty = state.len() == 0 && state.committed().is_none();
            assert!(state.is_dead() && is_empty, "term {term} counts without an opening");
            return;
        }

        // An opening cites f + 1 CHANGEs, so no sequencer can begin its term on its own (V2).
        assert!(term <= self.entered, "term {term} is open before f + 1 servers have left");

        // Votes commit only what the term has taken over or proposed. ECHOs alone commit nothing,
        // because the sequencer's host may yet lose the original (C1, Y5).
        let committed = state.committed().unwrap_or(state.base().batch);
        let batches = [state.base().batch, committed, state.last_original()];
        assert!(batches.is_sorted(), "term {term} commits outside its chain: {batches:?}");

        // The window bounds what a sequencer can make readers hold without a commit (V2).
        let uncommitted = state.last().0 - committed.0;
        assert!(uncommitted <= self.window, "term {term} has overrun the window");
    }

    fn check_one_history(&self) {
        let mut last_commit: Option<(Term, Batch)> = None;
        for (term, state) in self.terms.iter().filter(|(_, state)| state.is_open()) {
            // This is why all servers deliver the same order. Any f + 1 CHANGEs include one by a
            // server that has voted for a committed batch, so every later term keeps it (B1).
            if let Some((earlier, batch)) = last_commit {
                let chains = self.chain_in(earlier, batch).zip(self.chain_in(*term, batch));
                let is_kept = state.base().batch >= batch && chains.is_none_or(|(a, b)| a == b);
                assert!(is_kept, "term {term} drops batch {batch}, which term {earlier} commits");
            }
            last_commit = state.committed().map(|batch| (*term, batch)).or(last_commit);
        }

        // A batch is committed as soon as the votes of any one term commit it (C1).
        let (term, committed) = self.committed;
        let has_all = last_commit.is_none_or(|(_, batch)| batch <= committed);
        assert!(has_all, "a commit of a term was missed");

        // Only committed batches are delivered, so a delivery is never taken back.
        let (taken, chain) = self.taken;
        assert!(taken <= committed, "batch {taken} was taken before its commit");
        let is_on_chain = self.chain_in(term, taken).is_none_or(|committed| committed == chain);
        assert!(is_on_chain, "the batches that were taken are not the committed ones");

        // A vote follows the proposal that it names. So a reader has the requests of each committed
        // batch, and never has to fetch them from a guest (V0, V3).
        for batch in (taken.0 + 1..=committed.0).map(Batch) {
            let holder = self.terms.get(&self.term_holding(term, batch));
            let has_requests = holder.and_then(|state| state.get(batch)?.orders.as_ref()).is_some();
            assert!(has_requests, "the requests of committed batch {batch} are missing");
        }
    }

    /// The chain value after `batch` in the history that `term` continues, unless it is pruned.
    fn chain_in(&self, term: Term, batch: Batch) -> Option<Digest> {
        self.terms.get(&self.term_holding(term, batch))?.chain_at(batch)
    }
}

/// Checks one stream, of which the stable checkpoint covers `cut` records.
fn check_stream(writer: &Writer, cut: u64) {
    // A claim counts only if its record has seen the whole cut. So a stable checkpoint never lets a
    // reader skip records (section 6).
    assert!(cut <= writer.read.0, "the stable checkpoint covers unread records");

    // CHANGEs divide a stream into segments, one for each term. Nothing else moves a writer (V1).
    let segment = writer.changes.last_key_value().map_or(Term(0), |(left, _)| left.next());
    assert_eq!(writer.segment, segment, "the segment does not follow the last CHANGE");

    // A writer cannot take a vote back. So its last vote is its highest, and a binary search finds
    // its vote within any prefix of the stream (V3).
    let rises = writer.votes.is_sorted_by(|earlier, later| {
        earlier.seq < later.seq && (earlier.term, earlier.upto) <= (later.term, later.upto)
    });
    assert!(rises, "a writer's votes fall");

    // A vote counts only in the segment of its term. So a CHANGE brings all of its writer's votes
    // into the next base (V1, B1). A checkpoint does not keep the positions of votes in its cut.
    for vote in writer.votes.iter().filter(|vote| vote.seq.0 > cut) {
        let segment = writer.change_within(vote.seq.0).map_or(Term(0), |(left, _)| left.next());
        assert_eq!(vote.term, segment, "a vote counts outside its term's segment");
    }

    // A marked record lets servers answer after one sync, but only if it counts as a vote (Y7).
    for marked in &writer.marked {
        let is_vote = writer.votes.binary_search_by_key(&marked.seq, |vote| vote.seq).is_ok();
        assert!(is_vote, "a marked record is no vote");
    }
}

#[cfg(test)]
mod tests {
    use shared_registers::crypto::ClusterId;
    use shared_registers::ids::{Micros, OrderId, Seq, ServerId};
    use shared_registers::order::{OrderView, Proof};
    use shared_registers::record::{Accept, Body, Propose, Record, Stamp, Vote};

    use super::*;
    use crate::bodies::EncodeBody;
    use crate::corruption::assert_caught;
    use crate::reader::Base;
    use crate::reader::writer::VoteAt;

    /// Has read two proposals of server 0, and the vote of server 1 that commits the first.
    fn reader() -> Reader {
        let mut reader = Reader::new(ClusterId([9; 32]), 3, 4, u64::MAX);
        for batch in [Batch(1), Batch(2)] {
            let (id, digest, proof) = (OrderId::default(), Digest::default(), Proof::Mac(&[0; 32]));
            let orders = vec![OrderView { id, digest, proof, payload: b"m" }];
            let propose = Propose { term: Term(0), batch, evidence: Vec::new(), orders };
            append(&mut reader, ServerId(0), &Body::Propose(propose));
        }
        let chain = reader.chain_in(Term(0), Batch(1)).unwrap();
        let vote = Some(Vote { upto: Batch(1), chain });
        let accept = Accept { term: Term(0), vote, checkpoint: None };
        append(&mut reader, ServerId(1), &Body::Accept(accept));
        assert_eq!(reader.committed(), Batch(1));
        reader
    }

    fn append(reader: &mut Reader, writer: ServerId, body: &Body<'_>) {
        let seen = reader.writers.iter().map(|writer| writer.read.0).collect();
        let seq = reader.read_count(writer).next();
        let stamp = Stamp { writer, seq, time: Micros(0), elapsed: 0, incarnation: 0, seen };
        let mut bytes = Vec::new();
        body.encode(&mut bytes);
        reader.read(&Record { stamp, body: &bytes });
    }

    fn first_term(reader: &mut Reader) -> &mut TermState {
        reader.terms.get_mut(&Term(0)).unwrap()
    }

    fn open_next_term_without_batches(reader: &mut Reader) {
        let base = Base { batch: Batch(0), parent: None, chain: reader.taken.1 };
        reader.terms.insert(Term(1), TermState::open(Seq(2), Box::default(), base, 0));
    }

    #[test]
    fn a_corrupt_field_is_caught() {
        let caught = |message, corrupt: fn(&mut Reader)| {
            assert_caught(reader(), Reader::check_invariants, corrupt, message);
        };
        caught("does not follow the last CHANGE", |reader| reader.writers[2].segment = Term(1));
        caught("votes fall", |reader| reader.writers[0].votes[1].upto = Batch(0));
        caught("outside its term's segment", |reader| reader.writers[1].votes[0].term = Term(1));
        caught("is no vote", |reader| {
            reader.writers[2].marked.push(VoteAt { seq: Seq(1), term: Term(0), upto: Batch(1) });
        });
        caught("survived a later checkpoint", |reader| reader.oldest = Term(1));
        caught("before f + 1 servers have left", open_next_term_without_batches);
        caught("outside its chain", |reader| first_term(reader).commit(Batch(3)));
        caught("overrun the window", |reader| reader.window = 0);
        caught("drops batch 1", |reader| {
            open_next_term_without_batches(reader);
            reader.entered = Term(1);
        });
        caught("was missed", |reader| reader.committed.1 = Batch(0));
        caught("before its commit", |reader| reader.taken.0 = Batch(2));
        caught("not the committed ones", |reader| reader.taken.1 = Digest::default());
        caught("are missing", |reader| _ = first_term(reader).forget_orders_upto(Batch(1)));
    }
}
