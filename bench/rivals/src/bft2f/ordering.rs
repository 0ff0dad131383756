//! The three phases within a view. Waiting requests go in, and committed batches come out.

use super::Bft2f;
use super::disk::Record;
use super::messages::{Bft2fMessage, Decision, PrePrepare, Prepare, Prepared, chain};
use super::versions::Version;
use crate::crypto::{Signed, Votes};
use crate::limits::{NUMBER_WINDOW, PIPELINE};
use crate::replica::{Invalid, require};
use crate::server::Recipient;

/// What has arrived for one number in the current view.
#[derive(Default)]
pub(super) struct Slot {
    pub(super) proposal: Option<PrePrepare>,
    prepares: Votes<Prepare>,
    commits: Votes<Version>,
}

impl Slot {
    /// What server `id` has sent for this number.
    pub(super) fn sent_by(&self, id: u16) -> impl Iterator<Item = Bft2fMessage> {
        let first = match &self.proposal {
            Some(proposal) if proposal.prepare.signer == id => {
                Some(Bft2fMessage::PrePrepare(proposal.clone()))
            }
            _ => self.prepares.of(id).cloned().map(Bft2fMessage::Prepare),
        };
        first.into_iter().chain(self.commits.of(id).cloned().map(Bft2fMessage::Commit))
    }
}

impl Bft2f {
    fn slot(&mut self, view: u64, number: u64) -> Option<&mut Slot> {
        let open = self.committed() + 1..=self.committed() + NUMBER_WINDOW;
        (view == self.view.number && open.contains(&number))
            .then(|| self.slots.entry(number).or_default())
    }

    pub(super) fn propose(&mut self) {
        if !self.view.is_active() || self.primary() != self.id() {
            return;
        }
        for number in self.committed() + 1..=self.committed() + PIPELINE {
            if self.slots.get(&number).is_some_and(|slot| slot.proposal.is_some()) {
                continue;
            }
            let inherited = self.view.opening.as_ref().and_then(|new| new.body.inherited(number));
            let under_way = self.slots.values().filter_map(|s| Some(&s.proposal.as_ref()?.batch));
            let batch = inherited.cloned().unwrap_or_else(|| self.replica.next_batch(under_way));
            if inherited.is_none() && batch.requests.is_empty() {
                return;
            }
            let prepare = Prepare { view: self.view.number, number, batch: batch.hash() };
            self.accept(PrePrepare { prepare: self.replica.keys.sign(prepare), batch });
        }
    }

    pub(super) fn on_pre_prepare(&mut self, proposal: PrePrepare) -> Result<(), Invalid> {
        let Prepare { view, number, batch } = proposal.prepare.body;
        if !self.view.is_active() || self.slot(view, number).is_none_or(|s| s.proposal.is_some()) {
            return Ok(());
        }
        let keys = &self.replica.keys;
        require(proposal.prepare.signer == self.primary() && keys.verify(&proposal.prepare))?;
        require(proposal.batch.hash() == batch && proposal.batch.is_valid(keys))?;
        if let Some(Signed { body: opening, .. }) = &self.view.opening {
            require(number > opening.committed())?;
            require(opening.inherited(number).is_none_or(|batch| *batch == proposal.batch))?;
        }
        self.accept(proposal);
        Ok(())
    }

    /// Binds a number to a batch for this view, and tells the others.
    pub(super) fn accept(&mut self, proposal: PrePrepare) {
        self.replica.store(&Record::Accepted(proposal.clone()));
        let (id, prepare) = (self.id(), proposal.prepare.clone());
        let slot = self.slots.entry(prepare.body.number).or_default();
        if prepare.signer != id {
            slot.prepares.add(self.replica.keys.sign(prepare.body));
        }
        slot.prepares.add(prepare);
        slot.proposal = Some(proposal);
        slot.sent_by(id).for_each(|message| self.replica.send(Recipient::Servers, message));
    }

    pub(super) fn on_prepare(&mut self, prepare: Signed<Prepare>) -> Result<(), Invalid> {
        let (id, Prepare { view, number, .. }) = (self.id(), prepare.body);
        if self.slot(view, number).is_some_and(|slot| slot.commits.of(id).is_none()) {
            require(self.replica.keys.verify(&prepare))?;
            self.slots.entry(number).or_default().prepares.add(prepare);
        }
        Ok(())
    }

    pub(super) fn on_commit(&mut self, version: Signed<Version>) -> Result<(), Invalid> {
        require(self.versions.add(&version, &self.replica.keys))?;
        if let Some(slot) = self.slot(version.body.view, version.body.number) {
            slot.commits.add(version);
        }
        Ok(())
    }

    /// Takes one number after the other as far as its messages allow.
    pub(super) fn commit(&mut self) {
        while self.decide_next().is_some_and(|decision| self.apply(decision)) {}
    }

    /// Sends COMMIT for the next number once it is prepared. Returns it once it is committed.
    fn decide_next(&mut self) -> Option<Decision> {
        let (previous, quorum) = (self.replica.ledger.head.digest, self.replica.config.quorum());
        let (view, number) = (self.view.number, self.committed() + 1);
        let slot = self.slots.get(&number)?;
        let PrePrepare { prepare, batch } = slot.proposal.as_ref()?;
        let version = Version { view, number, digest: chain(previous, prepare.body.batch) };
        if slot.commits.of(self.id()).is_none()
            && self.may_sign(version)
            && let Some(prepares) = slot.prepares.certificate(&prepare.body, quorum)
        {
            let prepared = Prepared { view, batch: batch.clone(), prepares };
            self.replica.store(&Record::Prepared(prepared.clone()));
            self.prepared = Some(prepared);
            let own_version = self.sign_version(version);
            self.replica.send(Recipient::Servers, Bft2fMessage::Commit(own_version.clone()));
            self.slots.get_mut(&number)?.commits.add(own_version);
        }
        let slot = self.slots.get(&number)?;
        let commits = slot.commits.certificate(&version, quorum)?;
        Some(Decision { previous, batch: slot.proposal.as_ref()?.batch.clone(), version, commits })
    }

    /// Executes a valid decision if it continues this server's history. Returns whether it did.
    pub(super) fn apply(&mut self, decision: Decision) -> bool {
        let (head, version) = (self.replica.ledger.head, decision.version);
        if (version.number, decision.previous) != (head.number + 1, head.digest)
            || version.number > self.log_limit()
            || !self.may_sign(version)
        {
            return false;
        }
        self.sign_version(version);
        self.replica.store(&Record::Committed(decision.clone()));
        for client in self.replica.execute(&decision.batch, version.digest) {
            self.view.failures = 0;
            self.reply(client);
        }
        self.append_to_log(decision);
        self.take_checkpoint();
        true
    }

    /// Records the batch with which the ledger now ends, and drops what was open up to it.
    pub(super) fn append_to_log(&mut self, decision: Decision) {
        let last = decision.version.number;
        decision.commits.iter().for_each(|version| self.versions.add_agreed(version));
        self.log.insert(last, decision);
        self.slots.retain(|number, _| *number > last);
        self.prepared = None;
        self.advanced = true;
    }
}
