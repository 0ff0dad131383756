//! Signs and verifies requests (section 7). A [`Verifier`] turns a request into a [`CheckedOrder`],
//! the only form that a replica accepts.
//!
//! Only hosts can check a request's MACs, but anyone can check a signature. A signed request
//! therefore counts as its client's own, whichever server forwards it.

use std::sync::Arc;

use ring::signature::{Ed25519KeyPair, KeyPair};
use shared_registers::crypto::{ClusterId, PublicKey, SIGNATURE_BYTES, Secret};
use shared_registers::ids::ClientId;
use shared_registers::order;

use crate::messages::OrderMessage;
use crate::roster::slots::Standing;

/// A client's private key.
pub struct SigningKey(Ed25519KeyPair);

impl SigningKey {
    /// Derives the key from a seed.
    pub fn new(seed: &Secret) -> SigningKey {
        // Any 32 bytes are a seed.
        SigningKey(Ed25519KeyPair::from_seed_unchecked(seed.bytes()).expect("a seed of 32 bytes"))
    }

    /// The public key.
    pub fn public(&self) -> PublicKey {
        let encoded = self.0.public_key().as_ref().try_into().expect("a public key has 32 bytes");
        PublicKey::new(encoded).expect("no seed gives a key of small order")
    }

    /// Signs a message.
    pub fn sign(&self, message: &[u8]) -> [u8; SIGNATURE_BYTES] {
        self.0.sign(message).as_ref().try_into().expect("a signature has 64 bytes")
    }
}

/// A request that passed the guest's check. It has MACs or a valid signature, or the replica has no
/// use for it.
#[derive(Clone, Debug)]
pub struct CheckedOrder(OrderMessage);

impl CheckedOrder {
    /// One whose signature makes no difference any more.
    pub(crate) fn known(order: OrderMessage) -> CheckedOrder {
        CheckedOrder(order)
    }

    pub(crate) fn into_inner(self) -> OrderMessage {
        self.0
    }
}

/// Verifies clients' signatures.
#[derive(Clone)]
pub struct Verifier {
    cluster: ClusterId,
    /// By client.
    keys: Vec<PublicKey>,
    /// By client, once clients were changed. They take precedence over `keys`.
    pub(crate) standings: Arc<[Standing]>,
}

impl Verifier {
    /// For the clients of a cluster that have these keys.
    pub fn new(cluster: ClusterId, keys: Vec<PublicKey>) -> Verifier {
        Verifier { cluster, keys, standings: Arc::default() }
    }

    /// Rejects a signed request with an invalid signature or digest, as a host would. A request
    /// with MACs passes unchecked.
    pub fn check(&self, order: OrderMessage) -> Result<CheckedOrder, Forged> {
        let Some(signature) = &order.signature else { return Ok(CheckedOrder(order)) };
        let ClientId(client) = order.id.client;
        let key = match self.standings.get(client as usize) {
            Some(standing) => standing.member.key.ok_or(Forged)?,
            None => *self.keys.get(client as usize).ok_or(Forged)?,
        };
        let named = order::digest(&self.cluster, order.id, &order.payload) == order.digest;
        match named && key.verify(&order::to_sign(&order.digest), signature) {
            true => Ok(CheckedOrder(order)),
            false => Err(Forged),
        }
    }
}

/// The request's signature or digest is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forged;

#[cfg(test)]
mod tests {
    use shared_registers::ids::OrderId;

    use super::*;

    const CLUSTER: ClusterId = ClusterId([4; 32]);

    fn key(client: u8) -> SigningKey {
        SigningKey::new(&Secret::new([client; 32]))
    }

    fn order(client: u32) -> OrderMessage {
        let id = OrderId { client: ClientId(client), session: 1, count: 1 };
        OrderMessage::new(&CLUSTER, id, b"pay".to_vec(), &[])
    }

    #[test]
    fn only_what_its_client_signed_passes_and_what_has_macs_is_not_judged() {
        let verifier = Verifier::new(CLUSTER, vec![key(0).public(), key(1).public()]);
        let check = |order| verifier.check(order).map(CheckedOrder::into_inner);
        let right = order(0).signed(&key(0));
        assert_eq!(check(right.clone()), Ok(right.clone()));
        assert_eq!(check(order(0)), Ok(order(0)));
        let altered = OrderMessage { payload: b"pay more".to_vec(), ..right.clone() };
        let renamed = OrderMessage { id: order(1).id, ..right.clone() };
        let digest = altered.digest;
        let whole = OrderMessage { digest, ..altered.clone() };
        let unknown = order(2).signed(&key(2));
        let elsewhere = Verifier::new(ClusterId([5; 32]), vec![key(0).public()]);
        assert!(elsewhere.check(right).is_err());
        for forged in [order(0).signed(&key(1)), altered, renamed, whole, unknown] {
            assert_eq!(check(forged), Err(Forged));
        }
    }
}
