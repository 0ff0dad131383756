//! A client of either protocol. Payloads and replies go in; requests and accepted results come out.
//!
//! It has one request under way, sends it to all servers, and repeats it until enough replies
//! agree: one for Streamlet with crash faults, `f + 1` with Byzantine faults, and `2f + 1` for
//! BFT2F. One of `2f + 1` servers is correct even if `2f` are faulty.

use std::collections::BTreeMap;

use bytes::Bytes;
use shared_registers::ids::Micros;

use crate::bft2f::versions::{Version, VersionVector};
use crate::canary::{RivalCanary, broken};
use crate::config::Protocol;
use crate::crypto::{Keys, Signed};
use crate::limits::MAX_PAYLOAD_BYTES;
use crate::message::{Reply, Request};

/// A request is repeated after this many epochs. Streamlet needs up to three without faults.
const RESEND_EPOCHS: u64 = 5;

/// Why a request was not taken.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    /// The last request has no result yet.
    #[error("the client has a request under way; wait for its result")]
    Busy,
    /// The payload exceeds the limit.
    #[error("the payload is too large; send at most {MAX_PAYLOAD_BYTES} bytes")]
    TooLarge,
}

struct Pending {
    request: Signed<Request>,
    send_at: Micros,
    /// The latest reply of each server.
    replies: BTreeMap<u16, Reply>,
}

/// The state of one client.
pub struct RivalClient {
    keys: Keys,
    count: u64,
    accepted: Option<Version>,
    pending: Option<Pending>,
    versions: VersionVector,
}

impl RivalClient {
    /// A client that has sent nothing yet.
    pub fn new(keys: Keys) -> RivalClient {
        let versions = VersionVector::default();
        RivalClient { keys, count: 0, accepted: None, pending: None, versions }
    }

    /// Starts a request and returns its count. [`Self::poll`] sends it.
    pub fn submit(&mut self, payload: Bytes) -> Result<u64, SubmitError> {
        if self.pending.is_some() {
            return Err(SubmitError::Busy);
        }
        if payload.len() > MAX_PAYLOAD_BYTES {
            return Err(SubmitError::TooLarge);
        }
        self.count += 1;
        let request =
            self.keys.sign(Request { count: self.count, payload, accepted: self.accepted });
        self.pending = Some(Pending { request, send_at: Micros(0), replies: BTreeMap::new() });
        Ok(self.count)
    }

    /// When [`Self::poll`] is due; none without a request under way.
    pub fn deadline(&self) -> Option<Micros> {
        self.pending.as_ref().map(|pending| pending.send_at)
    }

    /// The request to send to all servers now, if any.
    pub fn poll(&mut self, now: Micros) -> Option<Signed<Request>> {
        let pending = self.pending.as_mut().filter(|pending| pending.send_at <= now)?;
        pending.send_at = now.plus(self.keys.config().epochs(RESEND_EPOCHS));
        Some(pending.request.clone())
    }

    /// Takes a reply. Returns it if the client now accepts its result.
    pub fn receive(&mut self, signed: Signed<Reply>) -> Option<Reply> {
        let needed = self.replies_needed();
        let (pending, reply) = (self.pending.as_mut()?, &signed.body);
        let is_awaited = (reply.client, reply.count) == (self.keys.id(), self.count);
        if !is_awaited || reply.result.len() > MAX_PAYLOAD_BYTES || !self.keys.verify(&signed) {
            return None;
        }
        let has_versions = self.keys.config().protocol == Protocol::Bft2f;
        if has_versions {
            let version =
                reply.version.as_ref().filter(|version| version.signer == signed.signer)?;
            self.versions.add(version, &self.keys).then_some(())?;
        }
        pending.replies.insert(signed.signer, reply.clone());
        let agreeing = pending.replies.values().filter(|other| agree(reply, other));
        if agreeing.clone().count() < needed {
            return None;
        }
        if has_versions {
            let versions = agreeing.filter_map(|other| other.version.as_ref());
            versions.for_each(|version| self.versions.add_agreed(version));
        }
        self.accepted = reply.version.as_ref().map(|version| version.body);
        self.pending = None;
        Some(signed.body)
    }

    /// BFT2F: the versions that this client has seen, and the proofs among them.
    pub fn versions(&self) -> &VersionVector {
        &self.versions
    }

    /// BFT2F: compares this client's versions with those of another.
    pub fn compare(&mut self, other: &VersionVector) {
        for version in other.kept() {
            self.versions.add(version, &self.keys);
        }
    }

    fn replies_needed(&self) -> usize {
        let config = self.keys.config();
        match config.protocol {
            Protocol::StreamletCrash => 1,
            Protocol::Bft2f if !broken(RivalCanary::FewReplies) => config.quorum(),
            _ => usize::from(config.f) + 1,
        }
    }
}

/// Views may differ: servers can commit one batch in different views.
fn agree(a: &Reply, b: &Reply) -> bool {
    let history = |reply: &Reply| reply.version.as_ref().map(|v| (v.body.number, v.body.digest));
    (a.order, &a.result, history(a)) == (b.order, &b.result, history(b))
}
