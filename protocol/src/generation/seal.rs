//! The request that ends a generation (G3). Two cluster ids and the admin key go in, and a payload
//! comes out.
//!
//! ```text
//! "difato seal\0" | the next id | signature over that tag, the present id and the next id
//! ```

use shared_registers::crypto::{ClusterId, PublicKey, SIGNATURE_BYTES};
use shared_registers::ids::ClientId;

use crate::canary::{Canary, broken};
use crate::signing::SigningKey;

const TAG: &[u8] = b"difato seal\0";
/// The size of a seal.
pub const BYTES: usize = TAG.len() + size_of::<ClusterId>() + SIGNATURE_BYTES;

/// The payload with which client 0 ends the generation `present`.
pub fn payload(admin: &SigningKey, present: &ClusterId, next: &ClusterId) -> Vec<u8> {
    [TAG, &next.0, &admin.sign(&to_sign(present, next))].concat()
}

/// A payload of client 0 that only makes a checkpoint due (U19). It has the form of a seal, and a
/// signature that is valid for no key. The application executes it as an ordinary request.
pub fn checkpoint_payload() -> Vec<u8> {
    unsigned(&[0xff; size_of::<ClusterId>()])
}

/// A payload in the form of a seal, with these bytes for the next id, and no valid signature.
pub(crate) fn unsigned(next: &[u8]) -> Vec<u8> {
    [TAG, next, &[0xff; SIGNATURE_BYTES]].concat()
}

fn to_sign(present: &ClusterId, next: &ClusterId) -> Vec<u8> {
    let present = if broken(Canary::G3OtherCluster) { &[0; 32] } else { &present.0 };
    [TAG, present, &next.0].concat()
}

/// The parts of a request that has the form of a seal.
pub(crate) fn split(
    client: ClientId,
    payload: &[u8],
) -> Option<(ClusterId, &[u8; SIGNATURE_BYTES])> {
    let rest = (client == ClientId(0)).then(|| payload.strip_prefix(TAG))??;
    let (next, signature) = rest.split_first_chunk()?;
    Some((ClusterId(*next), signature.try_into().ok()?))
}

/// The next generation, if this request is a valid seal of `present`.
pub(crate) fn successor(
    (client, payload): (ClientId, &[u8]),
    present: &ClusterId,
    admin: &PublicKey,
) -> Option<ClusterId> {
    let (next, signature) = split(client, payload)?;
    (admin.verify(&to_sign(present, &next), signature) || broken(Canary::G3Unsigned))
        .then_some(next)
}
