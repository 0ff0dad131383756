//! Takes the frames that a Byzantine guest's cores want to write, and alters, delays or
//! suppresses them according to the active strategies.

use rand::RngExt;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, ClientId, Micros, OrderId, Position, Term};
use shared_registers::record::{Accept, Body, Change, Vote};

use super::byzantine::Byzantine;
use super::script::Announced;
use super::strategies::{Attack, Forgery};
use super::view::{Item, OwnedProof, View, proposal};

/// The longest time from an announcement to its PROPOSE.
const ANNOUNCED_MS: u64 = 8;

impl Byzantine {
    /// Applies the strategies to a core's frame and queues the result.
    pub(super) fn rewrite(&mut self, bytes: &[u8]) {
        let (body, paths) = Body::decode_front(bytes, self.n).expect("a replica encoded it");
        match &body {
            Body::Propose(propose) => {
                let items = View::items_of(propose, paths);
                self.rewrite_propose(propose.term, propose.batch, &propose.evidence, items);
            }
            Body::Accept(accept) => self.rewrite_accept(accept),
            Body::Change(change) => {
                let never = self.active_attack(|attack| *attack == Attack::ChangeNever).is_some();
                // A guest that retracts its vote chooses its own time to leave.
                let stays = self.waits_to_defect(change.term) || self.delays_opening(change.term);
                if never || stays {
                    self.suppress_frame();
                } else {
                    self.queue_body(&Body::Change(*change));
                }
            }
        }
    }

    /// Queues a PROPOSE, possibly with a delay.
    pub(super) fn propose(
        &mut self,
        term: Term,
        batch: Batch,
        evidence: &[Position],
        items: &[Item],
    ) {
        if evidence.is_empty() {
            self.write_decoys(term, batch, items);
        }
        let frame = proposal(term, batch, evidence, items);
        match self.active_attack(|attack| matches!(attack, Attack::Delay(_))) {
            Some(Attack::Delay(delay)) => self.postpone(delay, frame),
            _ => self.outbox.push(frame),
        }
    }

    /// Queues a vote.
    pub(super) fn vote(&mut self, term: Term, upto: Batch, chain: Digest) {
        let vote = Some(Vote { upto, chain });
        self.queue_body(&Body::Accept(Accept { term, vote, checkpoint: None }));
    }

    fn rewrite_propose(
        &mut self,
        term: Term,
        batch: Batch,
        evidence: &[Position],
        mut items: Vec<Item>,
    ) {
        if !evidence.is_empty() && (self.has_opened(term) || self.delays_opening(term)) {
            return self.suppress_frame();
        }
        let before = items.clone();
        self.corrupt_requests(&mut items);
        let skip = batch != Batch(0) && self.active_attack(|d| *d == Attack::SkipBatch).is_some();
        let number = if skip { batch.next() } else { batch };
        self.tampered |= before != items || skip;
        if items.is_empty() && batch != Batch(0) {
            return self.suppress_frame();
        }
        if evidence.is_empty()
            && self.active_attack(|attack| *attack == Attack::Announce).is_some()
            && let Some(chain) = self.view.chain_after(term, &items)
        {
            self.script.announce(Announced { term, batch, chain });
            let after = Micros(self.rng.random_range(0..=ANNOUNCED_MS * 1000));
            return self.postpone(after, proposal(term, number, &[], &items));
        }
        self.propose(term, number, evidence, &items);
    }

    fn corrupt_requests(&mut self, items: &mut Vec<Item>) {
        if self.active_attack(|attack| *attack == Attack::Reorder).is_some() {
            items.reverse();
        }
        if let Some(first) = items.first().cloned()
            && self.active_attack(|attack| *attack == Attack::Repeat).is_some()
        {
            items.push(first);
        }
        if self.active_attack(|attack| *attack == Attack::Replay).is_some() {
            let at = self.rng.random_range(0..=items.len());
            if let Some(old) = self.view.delivered().filter(|_| !items.is_empty()) {
                items.insert(at, old.clone());
            }
        }
        if let Some(Attack::Forge(forgery)) =
            self.active_attack(|attack| matches!(attack, Attack::Forge(_)))
            && let Some(forged) = self.forge(items.first(), forgery)
        {
            items.push(forged);
        }
        if let Some(Attack::Starve(client)) =
            self.active_attack(|attack| matches!(attack, Attack::Starve(_)))
        {
            items.retain(|item| item.id.client != client);
        }
    }

    fn forge(&mut self, like: Option<&Item>, forgery: Forgery) -> Option<Item> {
        let mut forged = like?.clone();
        match forgery {
            Forgery::WrongMac => {
                forged.id.count += 1;
                if forged.id.count % 2 == 0 {
                    forged.payload.clear(); // Like a tick (L3).
                }
                forged.proof = OwnedProof::Mac(self.rng.random());
                forged.path.clear();
                self.view.set_digest(&mut forged);
            }
            Forgery::OtherClient => {
                let other = if forged.id.client.0 == 0 { 1 } else { 0 };
                forged.id.client = ClientId(other);
                self.view.set_digest(&mut forged);
            }
            // Keep the digest for which the MAC is valid.
            Forgery::Altered => forged.payload.push(b'!'),
            Forgery::Signature => {
                forged.payload.push(b'!');
                self.view.set_digest(&mut forged);
                // A shared signature stays, because the host may just have verified it.
                if forged.path.is_empty() {
                    forged.proof = OwnedProof::Signature(Box::new(self.rng.random()));
                }
            }
            Forgery::Misnamed => forged.digest = Digest(self.rng.random()),
            Forgery::Accomplice => {
                let (client, keys) = self.lying.first()?;
                let (session, count) = (self.rng.random_range(1..8), self.rng.random_range(1..8));
                forged.id = OrderId { client: *client, session, count };
                self.view.sign(keys, &mut forged);
            }
        }
        Some(forged)
    }

    fn rewrite_accept(&mut self, accept: &Accept) {
        let term = accept.term;
        if let Some(vote) = accept.vote
            && self.active_attack(|attack| *attack == Attack::VoteWrongChain).is_some()
        {
            let wrong = Digest(self.rng.random());
            self.vote(term, vote.upto, wrong);
            return self.suppress_frame();
        }
        // After a blind vote, do not vote again when the batch arrives.
        if let (Some(vote), Some(announced)) = (accept.vote, self.script.announced(term))
            && announced.batch >= vote.upto
            && self.active_attack(|attack| *attack == Attack::VoteUnseen).is_some()
        {
            return self.suppress_frame();
        }
        let mut said = accept.clone();
        if let Some(claim) = &mut said.checkpoint {
            self.corrupt_claim(claim);
        }
        self.queue_body(&Body::Accept(said));
        // A turncoat retracts its vote at the end of the term, when that does most harm.
        let turns = self.active_attack(|attack| *attack == Attack::Turncoat).is_some();
        if !turns && self.active_attack(|attack| *attack == Attack::VoteFalling).is_some() {
            self.retract_vote(term);
        }
    }

    /// Queues a vote for only the term's base.
    pub(super) fn retract_vote(&mut self, term: Term) {
        if let Some(base) = self.view.open(term).map(|state| state.base()) {
            self.vote(term, base.batch, base.chain);
        }
    }

    /// Queues a CHANGE.
    pub(super) fn leave(&mut self, term: Term) {
        let reason = shared_registers::record::Reason::Batch;
        self.queue_body(&Body::Change(Change { term, reason }));
    }
}
