//! A client's request, called `Order` in identifiers, and the proof that its client sent it. A
//! server's *guest* orders requests but may be compromised, so its trusted *host* checks that proof
//! before a request enters the log (section 3).
//!
//! The digest covers the whole request and the cluster id. The MAC for server `i` covers the digest
//! and uses the request key that the client shares with *host* `i`. So a client hashes its payload
//! once for all `n` MACs, and no guest holds a key that could forge a request. Instead of MACs, a
//! request may carry one signature, which all hosts admit (section 7).
//!
//! The digest travels with the request. It is untrusted until the proposer's host has recomputed it
//! (R1). A digest in a stream is correct, so readers do not hash again.
//!
//! `docs/internals/protocol` has the rules that labels such as R1 name, and a glossary.

use crate::codec::{Malformed, Reader};
use crate::crypto::{
    ClusterId, DIGEST_BYTES, Digest, MAC_BYTES, Mac, MacKey, PublicKey, SIGNATURE_BYTES,
};
use crate::ids::{ClientId, OrderId};

/// Bytes of a request in a PROPOSE besides its payload, at most.
pub const ORDER_HEADER_BYTES: usize = 24 + DIGEST_BYTES + SIGNATURE_BYTES;
/// Set in the payload length if the request is signed. No payload is long enough to use this bit.
pub const SIGNED: u32 = 1 << 31;

/// An upper bound on the ring bytes that a request needs besides its payload. It includes the
/// PROPOSE and ACCEPT records of a batch that holds only this request.
pub(crate) const ORDER_WEIGHT: u64 = 512;

/// A request's weight towards the next checkpoint: at least the bytes it takes in any ring.
pub fn weight(payload_bytes: usize) -> u64 {
    ORDER_WEIGHT + payload_bytes as u64
}

/// The id of the dummy request in a *tick*, the batch that an idle sequencer proposes (L3). No
/// client has this id, so the request needs no proof, and is never delivered (C2).
pub const TICK: OrderId = OrderId { client: ClientId(u32::MAX), session: 0, count: 0 };

/// Begins the payload with which client 0 has the servers erase old data from their files (S16).
/// An order number follows, which only guests read.
pub const ERASE: &[u8] = b"difato erase old data\0";

/// The order number in a request to erase old data, if this is one.
pub fn erases_through(client: ClientId, payload: &[u8]) -> Option<u64> {
    let number = payload.strip_prefix(ERASE).filter(|_| client == ClientId(0))?;
    Some(u64::from_le_bytes(number.try_into().ok()?))
}

/// The domain separator of request MACs.
const ORDER_MAC: &[u8] = b"difato order mac\0";

/// The request digest, over the payload, the cluster id and the request id. The payload comes
/// first, because BLAKE3 hashes chunks in parallel only if they are aligned with the start. The
/// rest has a fixed length, so the encoding is unambiguous.
pub fn digest(cluster: &ClusterId, id: OrderId, payload: &[u8]) -> Digest {
    Digest::of(&[
        payload,
        b"difato order\0",
        &cluster.0,
        &id.client.0.to_le_bytes(),
        &id.session.to_le_bytes(),
        &id.count.to_le_bytes(),
    ])
}

/// The MAC that a client puts on a request for one host.
pub fn mac(key: &MacKey, digest: &Digest) -> Mac {
    key.mac(&[ORDER_MAC, &digest.0])
}

/// The parent of two nodes in the hash tree whose root a client signs, so that many requests share
/// one signature (section 7). The nodes are sorted, so a path need not say left or right. The input
/// is shorter than that of any request [`digest`], so neither can pass for the other.
pub fn parent(a: &Digest, b: &Digest) -> Digest {
    Digest::of(&[&a.min(b).0, &a.max(b).0])
}

/// What a client signs, in place of all MACs: a request's digest, or the root of a tree of them.
pub fn to_sign(digest: &Digest) -> Vec<u8> {
    [&b"difato order signature\0"[..], &digest.0].concat()
}

/// The proof that a request comes from its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof<'a> {
    /// The client's MAC for the host of the proposer.
    Mac(&'a [u8; MAC_BYTES]),
    /// The client's signature.
    Signature(&'a [u8; SIGNATURE_BYTES]),
}

/// The keys with which a host authenticates one client's requests.
#[derive(Clone)]
pub struct OrderKey {
    /// The request key that the client and the host share.
    pub shared: MacKey,
    /// The client's public key.
    pub public: PublicKey,
}

impl OrderKey {
    /// Whether `proof` is the client's MAC for this host, or the client's signature (R1).
    pub fn verify(&self, digest: &Digest, proof: Proof<'_>) -> bool {
        match proof {
            Proof::Mac(mac) => self.shared.verify(&[ORDER_MAC, &digest.0], mac),
            // `ring` cannot verify signatures in batches. That would need another trusted library.
            Proof::Signature(signature) => self.public.verify(&to_sign(digest), signature),
        }
    }
}

/// A request as it is stored in a PROPOSE.
#[derive(Clone, Copy)]
pub struct OrderView<'a> {
    /// The client, session and count.
    pub id: OrderId,
    /// The request's [`digest`].
    pub digest: Digest,
    /// The client's MAC or signature.
    pub proof: Proof<'a>,
    /// The message.
    pub payload: &'a [u8],
}

impl<'a> OrderView<'a> {
    /// Takes a request off the front of `from`:
    /// `client u32, payload length u32, session u64, count u64, digest, MAC or signature, payload`.
    pub fn decode(from: &mut Reader<'a>) -> Result<OrderView<'a>, Malformed> {
        let client = ClientId(from.u32()?);
        let len = from.u32()?;
        let id = OrderId { client, session: from.u64()?, count: from.u64()? };
        let digest = Digest(*from.array()?);
        let proof = match len & SIGNED {
            0 => Proof::Mac(from.array()?),
            _ => Proof::Signature(from.array()?),
        };
        Ok(OrderView { id, digest, proof, payload: from.bytes((len & !SIGNED) as usize)? })
    }
}
