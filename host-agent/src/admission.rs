//! The trusted host's check of what its guest, which may be compromised, appends to its *stream*,
//! the log that all servers read (R1). Without it, a guest could forge a client's request or leave
//! a term that has not begun. Nothing else in this crate creates records, and the host alone sets
//! their stamp: the writer, the position, and what the guest had seen.
//!
//! A record is one of the paper's three: a PROPOSE of a batch, an ACCEPT that votes for one, or a
//! CHANGE that leaves a term (the time under one sequencer). A fourth kind, the ECHO, is a vote
//! like ACCEPT that also holds the proposal, which the host has filled in (Y3).
//!
//! A frame is untrusted. The host checks only what safety depends on: the frame's number (R3), its
//! format, each request's MAC or signature, and the rule on CHANGE. The readers of a record decide
//! whether it is valid in the protocol.
//!
//! `docs/internals/protocol` has the rules that labels such as R1 name, and a glossary.

use std::collections::BTreeMap;

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use shared_registers::canary::{Canary, broken};
use shared_registers::crypto::{ClusterId, DIGEST_BYTES, Digest, MacKey};
use shared_registers::host_side::{Counter, Frame};
use shared_registers::ids::{Micros, Seq, ServerId, Term};
use shared_registers::layout::{DropReason, Geometry};
use shared_registers::limits::MAX_PATH;
use shared_registers::order::{self, OrderKey, OrderView, Proof, TICK};
use shared_registers::record::{Body, Record, Stamp};

/// The host's state when it checks a frame.
pub(crate) struct Moment {
    /// The number of drops reported to the guest.
    pub(crate) drops: u64,
    /// Per stream, how many records are exposed (R4). All own records are.
    pub(crate) seen: Box<[u64]>,
    /// The host's clock.
    pub(crate) time: Micros,
    /// What the record adds to the lease clock (L1).
    pub(crate) elapsed: u32,
    /// The host's incarnation (R6).
    pub(crate) incarnation: u32,
    /// No PROPOSE may enter until a CHANGE has, because a restart may have lost a proposal (Y2).
    pub(crate) is_fenced: bool,
    /// The frame is an ECHO, and the host has supplied its contents (Y3).
    pub(crate) is_echo: bool,
}

/// Whether `writer` may write `CHANGE(term)` (R1). Its terms must rise, and `term` must have begun:
/// a majority must have left the term before it, or a later one. `exposed` holds, per server, the
/// term of the last CHANGE that is or was visible to the guest.
fn may_change(exposed: &[Option<Term>], writer: ServerId, term: Term) -> bool {
    if exposed[writer.index()].is_some_and(|last| term <= last) {
        return false;
    }
    // Term 0 begins without any CHANGE.
    let Some(before) = term.0.checked_sub(1) else { return true };
    if broken(Canary::R1Change) {
        return true;
    }
    let quorum = exposed.len() / 2 + 1;
    let have_left = exposed.iter().filter(|last| last.is_some_and(|last| last.0 >= before));
    have_left.count() >= quorum
}

/// The digest that each request's MAC or signature must cover. Requests may share one signature,
/// over the root of a Merkle tree (section 7). `paths` has, for each step from a signed request up
/// to its root, the request's index and the sibling. Returns `None` if `paths` is malformed.
fn roots(orders: &[OrderView<'_>], paths: &[u8]) -> Option<Vec<Digest>> {
    let mut roots: Vec<Digest> = orders.iter().map(|order| order.digest).collect();
    let (steps, rest) = paths.as_chunks::<{ 2 + DIGEST_BYTES }>();
    if !rest.is_empty() || steps.len() > MAX_PATH * orders.len() {
        return None;
    }
    for [low, high, sibling @ ..] in steps {
        let i = usize::from(u16::from_le_bytes([*low, *high]));
        let Proof::Signature(_) = orders.get(i)?.proof else { return None };
        roots[i] = order::parent(&roots[i], &Digest(*sibling));
    }
    Some(roots)
}

type Checked = Result<(), DropReason>;

/// Why a frame enters no stream.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The frame was admitted before. A host that crashed before consuming it reads it again (R3).
    Stale,
    /// The frame follows a dropped one, and was written before the guest knew of that drop.
    Unacknowledged,
    /// The frame is a PROPOSE, and the guest must first leave its term with a CHANGE (Y2).
    Fenced,
    /// The frame is dropped, and the guest must be notified.
    Drop {
        /// The reason. If several requests failed, this is the reason of the first.
        reason: DropReason,
        /// Indices of all requests that failed.
        orders: Vec<usize>,
        /// How many of them failed by their MAC.
        bad_macs: u64,
    },
}

impl From<DropReason> for Refusal {
    fn from(reason: DropReason) -> Refusal {
        Refusal::Drop { reason, orders: Vec::new(), bad_macs: 0 }
    }
}

/// The keys and settings with which a host checks its guest's frames.
pub(crate) struct Admission {
    me: ServerId,
    n: usize,
    cluster: ClusterId,
    max_payload_bytes: usize,
    /// By client; `None` if it is revoked, or may only listen.
    pub(crate) keys: Vec<Option<OrderKey>>,
    /// The keys of the clients that may only listen. They give tickets, and admit nothing (K6).
    pub(crate) listeners: BTreeMap<usize, MacKey>,
}

impl Admission {
    pub(crate) fn new(geometry: &Geometry, keys: Vec<OrderKey>) -> Admission {
        Admission {
            me: geometry.server,
            n: geometry.n,
            cluster: geometry.cluster,
            max_payload_bytes: geometry.limits.max_payload_bytes,
            keys: keys.into_iter().map(Some).collect(),
            listeners: BTreeMap::new(),
        }
    }

    /// Checks a frame and turns it into a record (R1). The stamp holds the writer (R2), the
    /// sequence number and what the guest could have seen (R4). Also returns the counter to
    /// increment. `changes` gives, per writer, the term of the last CHANGE visible to the guest.
    pub(crate) fn admit<'a>(
        &self,
        frame: &Frame<'a>,
        moment: Moment,
        changes: impl FnOnce() -> Vec<Option<Term>>,
    ) -> Result<(Record<'a>, Counter), Refusal> {
        // A PROPOSE that was pipelined behind a dropped one would leave a gap in the batch numbers,
        // and cost a correct sequencer its term.
        if frame.drops < moment.drops && !broken(Canary::R1Unacknowledged) {
            return Err(Refusal::Unacknowledged);
        }
        // The stream's length is the only counter, so each frame is admitted at most once, even
        // across restarts of host and guest (R3).
        let seq = Seq(moment.seen[self.me.index()]).next();
        if frame.seq < seq && !broken(Canary::R3Number) {
            return Err(Refusal::Stale);
        }
        if frame.seq > seq && !broken(Canary::R1Unacknowledged) {
            return Err(DropReason::Number.into());
        }
        let Moment { seen, time, elapsed, incarnation, .. } = moment;
        let stamp = Stamp { writer: self.me, seq, time, elapsed, incarnation, seen };
        // The proposal in an ECHO comes from the proposer's host, which has checked it already.
        if moment.is_echo {
            return Ok((Record { stamp, body: frame.body }, Counter::Accepts));
        }
        let (body, paths) =
            Body::decode_front(frame.body, self.n).or(Err(DropReason::Malformed))?;
        let counter = match body {
            Body::Propose(propose) => {
                self.check_orders(&propose.orders, paths)?;
                if moment.is_fenced {
                    return Err(Refusal::Fenced);
                }
                Counter::Proposes
            }
            _ if !paths.is_empty() => return Err(DropReason::Malformed.into()),
            Body::Accept(_) => Counter::Accepts,
            Body::Change(change) => {
                if !may_change(&changes(), self.me, change.term) {
                    return Err(DropReason::Change.into());
                }
                Counter::Changes
            }
        };
        // The Merkle paths served only this check, and stay out of the record.
        Ok((Record { stamp, body: &frame.body[..frame.body.len() - paths.len()] }, counter))
    }

    /// Checks every request, so that the guest learns of all failures at once.
    fn check_orders(&self, orders: &[OrderView<'_>], paths: &[u8]) -> Result<(), Refusal> {
        let roots = roots(orders, paths).ok_or(DropReason::Malformed)?;
        let mut proven = None;
        let mut failed = Vec::new();
        let mut first = None;
        let mut bad_macs = 0;
        for (i, order) in orders.iter().enumerate() {
            // Neighbours often share a signature, and it is verified once.
            let claim = Some((order.id.client, roots[i], order.proof));
            if let Err(reason) = self.check_order(order, &roots[i], claim == proven) {
                failed.push(i);
                first = first.or(Some(reason));
                bad_macs += u64::from(reason == DropReason::OrderMac);
            } else {
                proven = claim;
            }
        }
        match first {
            None => Ok(()),
            Some(reason) => Err(Refusal::Drop { reason, orders: failed, bad_macs }),
        }
    }

    /// Checks one request. `known` says that its proof has just been verified for the same root.
    fn check_order(&self, order: &OrderView<'_>, root: &Digest, known: bool) -> Checked {
        // A tick is the dummy request with which an idle cluster advances its clock. It says
        // nothing in any client's name, so it needs no MAC (L3).
        if order.payload.is_empty() && (order.id == TICK || broken(Canary::L3AnyEmpty)) {
            let named = order.digest == order::digest(&self.cluster, order.id, &[]);
            return if named { Ok(()) } else { Err(DropReason::OrderMac) };
        }
        if broken(Canary::K6AdmitsListener) && self.listeners.contains_key(&order.id.client.index())
        {
            return Ok(());
        }
        let key = self.keys.get(order.id.client.index()).and_then(Option::as_ref);
        let key = key.ok_or(DropReason::UnknownClient)?;
        if order.payload.len() > self.max_payload_bytes {
            return Err(DropReason::TooLarge);
        }
        // Readers trust the digest that the guest wrote, so check it together with the MAC.
        let digest = order::digest(&self.cluster, order.id, order.payload);
        let named = order.digest == digest || broken(Canary::R1OrderDigest);
        let root = if broken(Canary::R1OrderDigest) { &digest } else { root };
        let unchecked = match order.proof {
            Proof::Mac(_) => Canary::R1OrderMac,
            Proof::Signature(_) => Canary::R1OrderSignature,
        };
        // Signatures are verified in the event loop. More threads would enlarge the trusted code.
        let proven = known || key.verify(root, order.proof) || broken(unchecked);
        if named && proven { Ok(()) } else { Err(DropReason::OrderMac) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_of_distinct_writers_allow_a_change() {
        let me = ServerId(0);
        let allowed = |exposed: [Option<u64>; 3], term| {
            may_change(&exposed.map(|term| term.map(Term)), me, Term(term))
        };
        assert!(allowed([None; 3], 0) && !allowed([None; 3], 1));
        assert!(!allowed([None, Some(1), None], 1), "one writer");
        let two = [None, Some(1), Some(0)];
        assert!(allowed(two, 1) && !allowed(two, 2) && !allowed(two, u64::MAX));
        // A CHANGE of a later term speaks for the earlier ones; an own one closes all below it.
        let own = [Some(1), Some(1), Some(0)];
        assert!(!allowed(own, 0) && !allowed(own, 1) && allowed(own, 2));
    }
}
