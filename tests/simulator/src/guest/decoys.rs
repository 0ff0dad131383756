//! Writes *decoys*: records that hosts admit and readers ignore. A slow sequencer writes them when
//! its proposal is due, in the hope that a backup's timers take one for that proposal.
//!
//! That can happen wherever a number is cut to fit a word, or overflows. So the numbers of a decoy
//! differ from the true ones only above a likely width, or lie at the ends of their range.

use protocol::beat::Beat;
use protocol::bodies::encode_echo;
use rand::RngExt;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, ServerId, Term};
use shared_registers::record::{Accept, Body, Checkpoint, Vote};
use testing::bodies::encoded;

use super::byzantine::Byzantine;
use super::strategies::{Attack, Decoy};
use super::view::{Item, proposal};

/// The widths to which a number might be cut: those of integer types, and of packed fields.
const WIDTHS: [u32; 9] = [8, 15, 16, 24, 31, 32, 48, 49, 63];
/// The bits that an offer keeps of a term, and of a batch number.
const OFFER_WIDTHS: (u32, u32) = (15, 24);

impl Byzantine {
    /// Writes the decoys for this proposal, if the guest has that strategy.
    pub(super) fn write_decoys(&mut self, term: Term, batch: Batch, items: &[Item]) {
        let attack = self.active_attack(|attack| matches!(attack, Attack::Decoy(_)));
        let frames = match attack {
            Some(Attack::Decoy(Decoy::SameOffer)) => vec![self.same_offer(term, batch, items)],
            Some(Attack::Decoy(Decoy::Edges)) => self.at_edges(term, batch, items),
            _ => return,
        };
        self.tampered = true;
        frames.iter().for_each(|frame| self.write(frame));
    }

    fn same_offer(&mut self, term: Term, batch: Batch, items: &[Item]) -> Vec<u8> {
        let (term_width, batch_width) = OFFER_WIDTHS;
        let term = Term(term.0 ^ 1 << self.rng.random_range(term_width..u64::BITS));
        let high_bit = self.rng.random_range(0..2) << self.rng.random_range(batch_width..u64::BITS);
        proposal(term, Batch(batch.0 ^ high_bit), &[], items)
    }

    /// One record of each kind but CHANGE, which hosts drop or readers count. The PROPOSE is first,
    /// because a host sends no later record ahead (Y1).
    fn at_edges(&mut self, term: Term, batch: Batch, items: &[Item]) -> Vec<Vec<u8>> {
        // In the true term, a wrong batch number would kill the term. Hosts drop batch 0.
        let false_term = Term(self.edge_of(term.0));
        let propose = proposal(false_term, Batch(self.true_or_edge(batch.0).max(1)), &[], items);

        let (term, upto) = (Term(self.true_or_edge(term.0)), Batch(self.true_or_edge(batch.0)));
        let vote = Some(Vote { upto, chain: Digest(self.rng.random()) });
        let beat = Beat(Some((upto, self.rng.random()))).to_body(term);
        let read: Vec<_> = ServerId::all(self.n).map(|id| self.view.read_count(id).0).collect();
        let cut = read.into_iter().map(|count| self.true_or_edge(count)).collect();
        let claim = Checkpoint { term, batch: upto, digest: Digest(self.rng.random()), cut };
        let accept = Body::Accept(Accept { term, vote, checkpoint: Some(claim) });

        let peer = ServerId(self.true_or_edge(self.me.0.into()) as u16);
        let echo = encode_echo(peer, self.edge_of(1));
        vec![propose, encoded(&accept), encoded(&beat), echo]
    }

    fn true_or_edge(&mut self, truth: u64) -> u64 {
        if self.rng.random_bool(0.5) { truth } else { self.edge_of(truth) }
    }

    /// A number other than `truth`.
    fn edge_of(&mut self, truth: u64) -> u64 {
        let bit = 1 << WIDTHS[self.rng.random_range(0..WIDTHS.len())];
        let edges = [truth ^ bit, bit - 1, bit, 0, truth.wrapping_sub(1), u64::MAX - 1, u64::MAX];
        let edge = edges[self.rng.random_range(0..edges.len())];
        if edge == truth { truth ^ bit } else { edge }
    }
}
