//! Heartbeats. A server tells the others what it has. They compare its versions with their own,
//! and send what it lacks if it is stalled.

use std::mem::take;

use shared_registers::ids::Micros;

use super::Bft2f;
use super::messages::{Bft2fMessage, CatchUp, Heartbeat};
use crate::crypto::Signed;
use crate::limits::PAGE;
use crate::message::Message;
use crate::replica::{Invalid, require};
use crate::server::Recipient;

impl Bft2f {
    pub(super) fn send_heartbeat(&mut self) {
        let (config, now) = (self.replica.config, self.replica.now);
        if now < self.next_heartbeat {
            return;
        }
        self.next_heartbeat = now.plus(config.epochs(1));
        let stalled = !take(&mut self.advanced) || !self.view.is_active();
        self.report(Recipient::Servers, stalled);
        // A client that leaves out the primary must not cause a view change.
        let (primary, patience) = (self.primary(), Micros(config.view_timeout.0 / 2));
        if primary != self.id() && self.view.is_active() {
            let old = self.replica.waiting().filter(|(since, _)| now.since(*since) >= patience);
            for (_, request) in old.cloned().collect::<Vec<_>>() {
                self.replica.send(Recipient::Server(primary), Message::Request(request));
            }
        }
    }

    /// Sends a heartbeat now.
    pub(super) fn report(&mut self, to: Recipient, stalled: bool) {
        let mut versions = self.versions.newest();
        // After a fork, newer versions from the other side would hide those of this side.
        for commit in self.log.get(&self.committed()).into_iter().flat_map(|last| &last.commits) {
            if !versions.contains(commit) {
                versions.push(commit.clone());
            }
        }
        let heartbeat = self.replica.keys.sign(Heartbeat {
            view: self.view.number,
            active: self.view.is_active(),
            committed: self.committed(),
            stable: self.checkpoints.stable_number(),
            stalled,
            versions,
            proofs: self.versions.proofs().to_vec(),
        });
        self.replica.send(to, Bft2fMessage::Heartbeat(heartbeat));
    }

    pub(super) fn on_heartbeat(&mut self, signed: &Signed<Heartbeat>) -> Result<(), Invalid> {
        let (theirs, keys) = (&signed.body, &self.replica.keys);
        let n = usize::from(self.replica.config.n());
        require(theirs.versions.len() <= 2 * n && theirs.proofs.len() <= n && keys.verify(signed))?;
        for version in &theirs.versions {
            require(self.versions.add(version, keys))?;
        }
        for proof in &theirs.proofs {
            if !self.versions.has_convicted(proof.liar()) {
                require(proof.is_valid(keys))?;
                self.versions.convict(proof.clone());
            }
        }
        if theirs.stalled {
            for message in self.missed_by(theirs) {
                self.replica.send(Recipient::Server(signed.signer), message);
            }
        }
        Ok(())
    }

    fn missed_by(&self, theirs: &Heartbeat) -> Vec<Bft2fMessage> {
        let votes = self.checkpoints.votes_after(theirs.stable, self.id());
        let mut missed: Vec<_> = votes.into_iter().map(Bft2fMessage::Checkpoint).collect();
        if theirs.committed < self.committed() {
            let is_far_behind = theirs.committed < self.checkpoints.stable_number();
            let state = self.checkpoints.stable.as_ref().filter(|_| is_far_behind).cloned();
            let next = self.log.range(theirs.committed + 1..).take(PAGE);
            let decisions = next.map(|(_, decision)| decision.clone()).collect();
            let history = self.replica.keys.sign(CatchUp { state, decisions });
            missed.push(Bft2fMessage::CatchUp(Box::new(history)));
        }
        if (theirs.view, theirs.active) < (self.view.number, true) {
            let own_view_change = || self.view.changes.get(&self.id()).cloned().map(Box::new);
            let opening = self.view.opening.clone().map(Bft2fMessage::NewView);
            missed.extend(opening.or_else(|| own_view_change().map(Bft2fMessage::ViewChange)));
        }
        if theirs.view <= self.view.number {
            let open = self.slots.iter().filter(|(number, _)| **number > theirs.committed);
            missed.extend(open.flat_map(|(_, slot)| slot.sent_by(self.id())));
        }
        missed
    }

    pub(super) fn on_catch_up(&mut self, signed: Signed<CatchUp>) -> Result<(), Invalid> {
        let before = self.committed();
        if signed.body.decisions.last().is_none_or(|last| last.version.number <= before) {
            return Ok(());
        }
        require(signed.body.decisions.len() <= PAGE && self.replica.keys.verify(&signed))?;
        if let Some(state) = signed.body.state.filter(|state| state.last.version.number > before) {
            self.adopt(state)?;
        }
        for decision in signed.body.decisions {
            if decision.version.number == self.committed() + 1 {
                require(decision.is_valid(&self.replica.keys))?;
                self.apply(decision);
            }
        }
        if self.committed() > before {
            self.report(Recipient::Server(signed.signer), true);
        }
        Ok(())
    }
}
