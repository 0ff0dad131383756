//! A BFT2F server (Li and Mazières, 2007): PBFT with a digest that is chained over the history.
//!
//! With up to `f` faulty servers there is one order, and progress. With up to `2f`, every quorum
//! still has a correct server, so no request is invented. Histories can then fork. A request names
//! the digest that its client accepted last, so at most one of each client enters both histories.
//!
//! | module | purpose |
//! |---|---|
//! | `ordering` | PRE-PREPARE, PREPARE, COMMIT |
//! | `view_change` | replacing the primary |
//! | `checkpoints` | snapshots, which bound the log |
//! | `catch_up` | repairing losses, and comparing versions |
//! | `disk` | restarts |
//!
//! # Differences from the paper
//!
//! * A number stands for a batch, as in DifATo, so that rates can be compared.
//! * A request's digest is compared when it arrives and when it is executed, but not at PREPARE.
//!   The batch before it may still be open then. All servers of one history skip the same requests.
//! * COMMIT for `n` waits until `n - 1` is committed. A VIEW-CHANGE therefore needs only one
//!   prepared batch, and a new view has no gaps to fill.
//! * The network loses messages, so servers send heartbeats and repeat what others lack.
//! * A server writes to its disk before it signs, so that a restart does not count as a fault.
//! * A server that is behind a stable checkpoint takes the snapshot without the chain of digests
//!   that leads to it, because that chain has no bound. It refuses a snapshot that contradicts its
//!   own last answers. After a fork it may still change sides; a client cannot.
//! * There are no MACs, read-only requests or early replies.

mod catch_up;
mod checkpoints;
mod disk;
pub mod messages;
mod ordering;
pub mod versions;
mod view_change;

use std::collections::BTreeMap;
use std::mem::take;

use shared_registers::ids::Micros;

use self::checkpoints::Checkpoints;
use self::disk::Record;
use self::messages::{Bft2fMessage, Decision, Prepared};
use self::ordering::Slot;
use self::versions::{Version, VersionVector};
use self::view_change::View;
use crate::crypto::Signed;
use crate::ledger::Standing;
use crate::message::Message;
use crate::replica::{Invalid, Replica};
use crate::server::{Effects, Note, Progress, RivalServer};

pub(crate) struct Bft2f {
    replica: Replica,
    view: View,
    /// By number: the messages of this view for batches that are not committed yet.
    slots: BTreeMap<u64, Slot>,
    /// The batch after the last committed one, if this server has sent COMMIT for it in any view.
    prepared: Option<Prepared>,
    /// By number: the committed batches, from the stable checkpoint's on.
    log: BTreeMap<u64, Decision>,
    /// By number: the own version with the highest view, for the log and for the last answers.
    signed: BTreeMap<u64, Signed<Version>>,
    checkpoints: Checkpoints,
    versions: VersionVector,
    next_heartbeat: Micros,
    /// Whether a batch was committed since the last heartbeat.
    advanced: bool,
}

impl RivalServer for Bft2f {
    fn step(&mut self, now: Micros, inbox: Vec<Message>) -> Effects {
        self.replica.now = now;
        let known_proofs = self.versions.proofs().len();
        for message in inbox {
            self.replica.invalid += u64::from(self.receive(message).is_err());
            self.commit();
        }
        self.watch_view();
        self.propose();
        self.send_heartbeat();
        for proof in &self.versions.proofs()[known_proofs..] {
            self.replica.note(Note::Convicted(proof.clone()));
        }
        take(&mut self.replica.effects)
    }

    fn deadline(&self) -> Micros {
        self.view_deadline().map_or(self.next_heartbeat, |at| at.min(self.next_heartbeat))
    }

    fn progress(&self) -> Progress {
        let versions = self.versions.newest();
        Progress { versions, ..self.replica.progress(self.view.number, self.primary()) }
    }
}

impl Bft2f {
    fn receive(&mut self, message: Message) -> Result<(), Invalid> {
        match message {
            Message::Request(request) => {
                if self.replica.admit(&request)? == Some(Standing::Answered) {
                    self.reply(request.signer);
                }
                Ok(())
            }
            Message::Bft2f(message) => match message {
                Bft2fMessage::PrePrepare(proposal) => self.on_pre_prepare(proposal),
                Bft2fMessage::Prepare(prepare) => self.on_prepare(prepare),
                Bft2fMessage::Commit(version) => self.on_commit(version),
                Bft2fMessage::Checkpoint(vote) => self.on_checkpoint(vote),
                Bft2fMessage::ViewChange(change) => self.on_view_change(*change),
                Bft2fMessage::NewView(opening) => self.on_new_view(opening),
                Bft2fMessage::Heartbeat(heartbeat) => self.on_heartbeat(&heartbeat),
                Bft2fMessage::CatchUp(history) => self.on_catch_up(*history),
            },
            Message::Reply(_) | Message::Streamlet(_) => Err(Invalid),
        }
    }

    fn id(&self) -> u16 {
        self.replica.keys.id()
    }

    fn primary(&self) -> u16 {
        self.replica.config.primary(self.view.number)
    }

    /// The number of the last committed batch.
    fn committed(&self) -> u64 {
        self.replica.ledger.head.number
    }

    fn reply(&mut self, client: u16) {
        if let Some(answer) = self.replica.ledger.answers.get(&client) {
            let version = self.signed.get(&answer.number).cloned();
            self.replica.reply(client, version);
        }
    }

    /// Whether signing this could not become a proof against this server. It takes more than `f`
    /// faulty servers to commit a version that fails this.
    fn may_sign(&self, version: Version) -> bool {
        let own_version = self.signed.get(&version.number);
        own_version.is_none_or(|own_version| {
            own_version.body.digest == version.digest || own_version.body.view < version.view
        })
    }

    /// Signs a version, unless this server has signed its digest in that view or a later one.
    fn sign_version(&mut self, version: Version) -> Signed<Version> {
        assert!(self.may_sign(version), "a correct server does not contradict itself");
        if let Some(own_version) = self.signed.get(&version.number)
            && own_version.body.view >= version.view
        {
            return own_version.clone();
        }
        let own_version = self.replica.keys.sign(version);
        self.replica.store(&Record::Signed(own_version.clone()));
        self.versions.add_checked(&own_version);
        self.signed.insert(version.number, own_version.clone());
        own_version
    }
}
