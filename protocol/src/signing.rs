//! Signs and verifies requests (section 7). A [`Verifier`] turns a request into a [`CheckedOrder`],
//! the only form that a replica accepts.
//!
//! Only hosts can check a request's MACs, but anyone can check a signature. A signed request
//! therefore counts as its client's own, whichever server forwards it.

use std::cell::Cell;
use std::sync::Arc;

use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_bytes::ByteArray;
use shared_registers::crypto::{ClusterId, Digest, PublicKey, SIGNATURE_BYTES, Secret};
use shared_registers::order;

use crate::limits::SIGNED_TOGETHER;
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

    /// Signs requests with one signature for each `SIGNED_TOGETHER` of them. Each request gets
    /// its path in a hash tree, so it can be verified without the others.
    pub fn sign_together(&self, orders: &mut [&mut OrderMessage]) {
        for orders in orders.chunks_mut(SIGNED_TOGETHER) {
            orders.iter_mut().for_each(|order| order.macs.clear());
            let mut level = Vec::from_iter(orders.iter().map(|order| order.digest));
            for height in 0..orders.len().next_power_of_two().ilog2() {
                for (leaf, order) in orders.iter_mut().enumerate() {
                    let sibling = level.get((leaf >> height) ^ 1);
                    order.macs.extend(sibling.map(|node| ByteArray::new(node.0)));
                }
                let (pairs, odd) = level.as_chunks();
                let parents = pairs.iter().map(|[a, b]| order::parent(a, b));
                level = parents.chain(odd.iter().copied()).collect();
            }
            let signature = ByteArray::new(self.sign(&order::to_sign(&level[0])));
            orders.iter_mut().for_each(|order| order.signature = Some(signature));
        }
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
    pub(crate) admin_key: Option<PublicKey>,
    /// The last valid signature, with its key and the root that it covers.
    last: Cell<Option<(PublicKey, [u8; SIGNATURE_BYTES], Digest)>>,
}

impl Verifier {
    /// For the clients of a cluster that have these keys.
    pub fn new(cluster: ClusterId, keys: Vec<PublicKey>) -> Verifier {
        Verifier {
            cluster,
            keys,
            standings: Arc::default(),
            admin_key: None,
            last: Cell::new(None),
        }
    }

    /// Also has the key that signs seals (G3).
    #[must_use]
    pub fn with_admin_key(self, admin_key: Option<PublicKey>) -> Verifier {
        Verifier { admin_key, ..self }
    }

    /// Rejects a signed request with an invalid signature or digest, as a host would. A request
    /// with MACs passes unchecked.
    pub fn check(&self, order: OrderMessage) -> Result<CheckedOrder, Forged> {
        let Some(signature) = &order.signature else { return Ok(CheckedOrder(order)) };
        let key = self.key_of(&order).ok_or(Forged)?;
        let named = order::digest(&self.cluster, order.id, &order.payload) == order.digest;
        let siblings = order.path().iter().map(|sibling| Digest(**sibling));
        let root = siblings.fold(order.digest, |node, sibling| order::parent(&node, &sibling));
        let verify = || key.verify(&order::to_sign(&root), signature);
        if !named || !self.known_root(&order).map_or_else(verify, |known| known == root) {
            return Err(Forged);
        }
        self.last.set(Some((key, **signature, root)));
        Ok(CheckedOrder(order))
    }

    /// What the request's signature covers, if it was the last to be verified. [`Self::check`] is
    /// then cheap, whatever its result.
    pub(crate) fn known_root(&self, order: &OrderMessage) -> Option<Digest> {
        let (key, signature, root) = self.last.get()?;
        (*order.signature? == signature && self.key_of(order)? == key).then_some(root)
    }

    fn key_of(&self, order: &OrderMessage) -> Option<PublicKey> {
        match self.standings.get(order.id.client.index()) {
            Some(standing) => standing.member.key,
            None => self.keys.get(order.id.client.index()).copied(),
        }
    }
}

/// The request's signature or digest is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forged;

#[cfg(test)]
mod tests {
    use shared_registers::ids::{ClientId, OrderId};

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

    fn group(size: u64) -> Vec<OrderMessage> {
        let id = |count| OrderId { count, ..order(0).id };
        let mut all =
            Vec::from_iter((1..=size).map(|c| OrderMessage::new(&CLUSTER, id(c), vec![], &[])));
        key(0).sign_together(&mut Vec::from_iter(&mut all));
        all
    }

    #[test]
    fn each_request_of_a_group_passes_without_the_others() {
        for size in [1, 2, 3, 5, 7, 33, 64, 65] {
            let mut all = group(size);
            for order in &all {
                assert!(crate::messages::well_formed(order, 3));
                assert!(Verifier::new(CLUSTER, vec![key(0).public()]).check(order.clone()).is_ok());
            }
            all.dedup_by_key(|order| order.signature);
            assert_eq!(all.len() as u64, size.div_ceil(64));
        }
        assert_eq!(group(1), [group(2).remove(0).signed(&key(0))]);
    }

    #[test]
    fn a_signature_that_was_just_verified_covers_no_further_request() {
        let verifier = Verifier::new(CLUSTER, vec![key(0).public(), key(1).public()]);
        let (mut own, mut foreign) = (order(0), order(1));
        key(0).sign_together(&mut [&mut own, &mut foreign]);
        let (macs, signature) = (own.macs.clone(), own.signature);
        let outside = OrderMessage { macs, signature, ..group(2).remove(1) };
        let altered = OrderMessage { payload: b"pay more".to_vec(), ..own.clone() };
        let without_path = OrderMessage { macs: Vec::new(), ..own.clone() };
        for forged in [foreign, outside, altered, without_path] {
            assert!(verifier.check(own.clone()).is_ok());
            assert!(verifier.check(forged).is_err());
        }
    }
}
