//! Takes snapshots at fixed numbers. One that `2f + 1` servers have signed is stable: it replaces
//! the log before it, and a server that is behind can continue from it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use shared_registers::codec::Malformed;

use super::Bft2f;
use super::messages::{Bft2fMessage, CheckpointVote, StableState};
use super::versions::Version;
use crate::crypto::{Signed, Votes};
use crate::ledger::Snapshot;
use crate::limits::LOG_INTERVALS;
use crate::message::decode;
use crate::replica::{Invalid, require};
use crate::server::{Note, Recipient};

#[derive(Default)]
pub(super) struct Checkpoints {
    pub(super) stable: Option<StableState>,
    /// By number, at most [`LOG_INTERVALS`]: the own snapshot, once it is taken, and the votes.
    open: BTreeMap<u64, (Option<Bytes>, Votes<CheckpointVote>)>,
}

impl Checkpoints {
    pub(super) fn stable_number(&self) -> u64 {
        self.stable.as_ref().map_or(0, |stable| stable.last.version.number)
    }

    /// The votes that server `id` repeats for one whose stable checkpoint is `theirs`.
    pub(super) fn votes_after(&self, theirs: u64, id: u16) -> Vec<Signed<CheckpointVote>> {
        let stable = self.stable.iter().flat_map(|stable| &stable.votes);
        let own_vote = self.open.values().filter_map(|(_, votes)| votes.of(id));
        stable.chain(own_vote).filter(|vote| vote.body.number > theirs).cloned().collect()
    }
}

impl Bft2f {
    /// The highest number that may be committed before another checkpoint is stable.
    pub(super) fn log_limit(&self) -> u64 {
        self.checkpoints.stable_number() + LOG_INTERVALS * self.replica.config.checkpoint_interval
    }

    /// Takes a snapshot if one is due after the batch that was just committed.
    pub(super) fn take_checkpoint(&mut self) {
        let number = self.committed();
        if number.is_multiple_of(self.replica.config.checkpoint_interval) {
            let snapshot = self.replica.ledger.snapshot();
            let vote = self.replica.keys.sign(CheckpointVote::new(number, &snapshot));
            self.checkpoints.open.entry(number).or_default().0 = Some(snapshot);
            self.replica.send(Recipient::Servers, Bft2fMessage::Checkpoint(vote.clone()));
            self.count_checkpoint(vote);
        }
    }

    pub(super) fn on_checkpoint(&mut self, vote: Signed<CheckpointVote>) -> Result<(), Invalid> {
        let number = vote.body.number;
        require(number.is_multiple_of(self.replica.config.checkpoint_interval))?;
        let is_open = number > self.checkpoints.stable_number() && number <= self.log_limit();
        if is_open && vote.signer != self.id() {
            require(self.replica.keys.verify(&vote))?;
            self.count_checkpoint(vote);
        }
        Ok(())
    }

    fn count_checkpoint(&mut self, vote: Signed<CheckpointVote>) {
        let (id, number) = (self.id(), vote.body.number);
        let (snapshot, votes) = self.checkpoints.open.entry(number).or_default();
        votes.add(vote);
        if let (Some(snapshot), Some(own_vote)) = (snapshot.clone(), votes.of(id))
            && let Some(votes) = votes.certificate(&own_vote.body, self.replica.config.quorum())
        {
            self.replica.note(Note::Stable(number));
            self.truncate(StableState { snapshot, last: self.log[&number].clone(), votes });
        }
    }

    /// Drops all that a stable checkpoint replaces, in memory and on the disk.
    fn truncate(&mut self, stable: StableState) {
        let first = stable.last.version.number;
        let answers = self.replica.ledger.answers.values();
        let answered: BTreeSet<u64> = answers.map(|answer| answer.number).collect();
        self.signed.retain(|number, _| *number >= first || answered.contains(number));
        self.log.retain(|number, _| *number >= first);
        self.checkpoints.open.retain(|number, _| *number > first);
        self.checkpoints.stable = Some(stable);
        self.rewrite_disk();
    }

    /// Continues from another server's stable checkpoint, which is ahead of this server.
    pub(super) fn adopt(&mut self, stable: StableState) -> Result<(), Invalid> {
        let (keys, last) = (&self.replica.keys, stable.last.version);
        let vote = CheckpointVote::new(last.number, &stable.snapshot);
        require(keys.certifies(&stable.votes, &vote) && stable.last.is_valid(keys))?;
        let snapshot: Snapshot = decode(&stable.snapshot).map_err(|_| Invalid)?;
        require((snapshot.head.number, snapshot.head.digest) == (last.number, last.digest))?;
        // Clients may still wait for this server's replies, and each reply needs a version.
        let mut needed = BTreeMap::new();
        for (client, answer) in &snapshot.answers {
            let (number, digest) = (answer.number, answer.digest);
            if number > self.committed() {
                needed.insert(number, Version { view: last.view, number, digest });
            } else {
                require(self.replica.ledger.answers.get(client) == Some(answer))?;
            }
        }
        needed.insert(last.number, last);
        require(needed.values().all(|version| self.may_sign(*version)))?;
        self.restore(&stable).map_err(|_| Invalid)?;
        for version in needed.into_values() {
            self.sign_version(version);
        }
        self.truncate(stable);
        Ok(())
    }

    pub(super) fn restore(&mut self, stable: &StableState) -> Result<(), Malformed> {
        self.replica.ledger.restore(decode(&stable.snapshot)?)?;
        self.replica.note(Note::Restored(self.replica.ledger.head));
        self.replica.review_requests();
        self.append_to_log(stable.last.clone());
        Ok(())
    }
}
