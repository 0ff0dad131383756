//! Writes the openings of a Byzantine sequencer. It opens a term as early as possible, and picks
//! the evidence from the CHANGEs in its view as its strategy says (V2, B1).

use rand::RngExt;
use shared_registers::ids::{Batch, Micros, Position, Seq, ServerId, Term};

use super::byzantine::Byzantine;
use super::strategies::{Attack, Citing};
use super::view::proposal;

/// Maximum delay of an opening that cites an unseen record.
const UNSEEN_MS: u64 = 10;

impl Byzantine {
    /// Whether this guest wrote an opening of its own for `term`, or will.
    pub(super) fn has_opened(&mut self, term: Term) -> bool {
        let cites = self.active_attack(|attack| matches!(attack, Attack::Cite(_))).is_some();
        cites && self.opened == Some(term)
    }

    /// Whether this guest delays opening `term` until others have left it, to cite their CHANGEs.
    pub(super) fn delays_opening(&mut self, term: Term) -> bool {
        term > Term(0)
            && self.segment == term
            && self.view.is_sequencer_of(term)
            && self.opened != Some(term)
            && self.view.reader.term(term).is_none()
            && self.active_attack(|attack| *attack == Attack::Cite(Citing::Jumped)).is_some()
    }

    pub(super) fn opening_schemes(&mut self) {
        let term = self.segment;
        let Some(before) = term.0.checked_sub(1).map(Term) else { return };
        if self.opened == Some(term) {
            return self.propose_past_commit(term);
        }
        if !self.view.is_sequencer_of(term) || self.view.reader.term(term).is_some() {
            return;
        }
        let Some(Attack::Cite(citing)) =
            self.active_attack(|attack| matches!(attack, Attack::Cite(_)))
        else {
            return;
        };
        if let Some(evidence) = self.evidence(citing, before) {
            self.opened = Some(term);
            let mut after = Micros(0);
            if citing == Citing::Unseen {
                // The delay lets some servers, but not all, read the cited record first.
                after = Micros(self.rng.random_range(0..UNSEEN_MS * 1000));
            }
            self.postpone(after, proposal(term, Batch(0), &evidence, &[]));
        }
    }

    /// Proposes batches past the commit point. Only then would a base below that point be noticed.
    fn propose_past_commit(&mut self, term: Term) {
        let Some(last) = self.view.open(term).map(|state| state.last()) else { return };
        let committed = self.view.reader.committed();
        if last < committed
            && let Some(order) = self.view.any_order().cloned()
            && self.attack_once(|attack| matches!(attack, Attack::Cite(_)), (term.0, 1)).is_some()
        {
            for batch in last.0 + 1..=committed.0 + 1 {
                self.propose(term, Batch(batch), &[], std::slice::from_ref(&order));
            }
            self.tampered = true;
        }
    }

    /// The evidence for opening the term after `before`, if there is any yet.
    pub(super) fn evidence(&mut self, citing: Citing, before: Term) -> Option<Vec<Position>> {
        let needed = self.view.f() + 1;
        match citing {
            Citing::CherryPicked => self.view.lowest_evidence(before, needed),
            Citing::Few => self.view.lowest_evidence(before, needed - 1),
            Citing::OneWriter => {
                let one = *self.view.lowest_evidence(before, 1)?.first()?;
                Some(vec![one; needed])
            }
            Citing::Unseen => {
                // Once f + 1 others have left the term, a server's next record is its CHANGE. Its
                // position is therefore predictable.
                let left = self.view.changes_of(before);
                if left.len() < needed {
                    return None;
                }
                let stays = |server: &ServerId| left.iter().all(|p| p.writer != *server);
                let candidates: Vec<_> = self.others().filter(stays).collect();
                let mut evidence = self.view.lowest_evidence(before, needed - 1)?;
                let unseen = candidates.get(self.rng.random_range(0..candidates.len().max(1)))?;
                evidence.push(self.view.next_of(*unseen));
                Some(evidence)
            }
            Citing::OtherTerm => {
                of_distinct_writers(self.view.changes_where(|left| left < before), needed)
            }
            Citing::Jumped => {
                of_distinct_writers(self.view.changes_where(|left| left > before), needed)
            }
            Citing::Random => {
                let n = self.n as u16;
                let rng = &mut self.rng;
                let mut any = || Position {
                    writer: ServerId(rng.random_range(0..n)),
                    seq: Seq(rng.random_range(0..40)),
                };
                Some((0..needed).map(|_| any()).collect())
            }
        }
    }
}

/// The first `needed` of these CHANGEs of distinct writers, if there are this many.
fn of_distinct_writers(changes: Vec<Position>, needed: usize) -> Option<Vec<Position>> {
    let mut evidence: Vec<Position> = Vec::new();
    for position in changes {
        if evidence.iter().all(|cited| cited.writer != position.writer) {
            evidence.push(position);
        }
    }
    evidence.truncate(needed);
    (evidence.len() == needed).then_some(evidence)
}
