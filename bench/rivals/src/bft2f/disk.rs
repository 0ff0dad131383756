//! What a server keeps across a restart. Its state becomes records, and records become its state.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shared_registers::codec::Malformed;

use super::Bft2f;
use super::messages::{Decision, NewView, PrePrepare, Prepared, StableState};
use super::versions::Version;
use crate::crypto::Signed;
use crate::message::{decode, encode};
use crate::replica::Replica;

#[derive(Serialize, Deserialize)]
pub(super) enum Record {
    Stable(StableState),
    Signed(Signed<Version>),
    Accepted(PrePrepare),
    Prepared(Prepared),
    Committed(Decision),
    LeftFor(u64),
    Entered(Signed<NewView>),
}

impl Bft2f {
    pub(crate) fn recover(replica: Replica, disk: &[Bytes]) -> Result<Bft2f, Malformed> {
        let (view, slots, log, signed, checkpoints, versions, next_heartbeat) = Default::default();
        let mut this = Bft2f {
            replica,
            view,
            slots,
            prepared: None,
            log,
            signed,
            checkpoints,
            versions,
            next_heartbeat,
            advanced: false,
        };
        for record in disk {
            match decode(record)? {
                Record::Stable(stable) => {
                    this.restore(&stable)?;
                    this.checkpoints.stable = Some(stable);
                }
                Record::Signed(own_version) => {
                    this.versions.add_checked(&own_version);
                    this.signed.insert(own_version.body.number, own_version);
                }
                Record::Accepted(proposal) => this.accept(proposal),
                Record::Prepared(prepared) => this.prepared = Some(prepared),
                Record::Committed(decision) => {
                    this.apply(decision).then_some(()).ok_or(Malformed)?
                }
                Record::LeftFor(view) => this.leave_for(view),
                Record::Entered(opening) => this.enter(opening),
            }
        }
        this.advanced = false;
        this.replica.end_replay();
        Ok(this)
    }

    /// Replaces the disk by the stable checkpoint and what came after it.
    pub(super) fn rewrite_disk(&mut self) {
        let mut records = Vec::from_iter(self.checkpoints.stable.clone().map(Record::Stable));
        records.extend(self.signed.values().cloned().map(Record::Signed));
        let later = self.log.range(self.checkpoints.stable_number() + 1..);
        records.extend(later.map(|(_, decision)| Record::Committed(decision.clone())));
        records.extend(self.prepared.clone().map(Record::Prepared));
        records.extend(self.view.opening.clone().map(Record::Entered));
        records.extend((!self.view.is_active()).then_some(Record::LeftFor(self.view.number)));
        let proposals = self.slots.values().filter_map(|slot| slot.proposal.clone());
        records.extend(proposals.map(Record::Accepted));
        self.replica.effects.records = records.iter().map(encode).collect();
        self.replica.effects.replaces_disk = true;
    }
}
