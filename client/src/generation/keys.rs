//! Derives the keys of a generation by Diffie-Hellman (G1).
//!
//! A *generation* is a fixed set of servers and keys, and its *plan* lists the public key of each
//! server's host. Any two parties compute their shared key from the plan and their own secret, so
//! no secret has to travel when servers or keys change. A client and a host share a *request key*,
//! and two hosts share a *link key*.
//!
//! Both ends must derive the same key, and no key may serve twice. So each derivation includes the
//! key's purpose, the generation's id, and the ids of both parties.
//!
//! A client's X25519 key is its Ed25519 key in Montgomery form. So its key file stays, and hosts
//! have its public half already.
//!
//! `docs/internals/protocol` has the rules that labels such as G1 name, and a glossary.

use curve25519_dalek::MontgomeryPoint;
use curve25519_dalek::edwards::CompressedEdwardsY;
use protocol::generation::{Plan, SignedPlan};
use ring::digest::{SHA512, digest};
use shared_registers::cluster::{ClientKeys, Cluster, ConfigError};
use shared_registers::crypto::{ClusterId, PublicKey, Secret};
use shared_registers::ids::{ClientId, ServerId};

const REQUEST: &[u8] = b"difato planned request key\0";
const LINK: &[u8] = b"difato planned link key\0";

/// A host's private X25519 key for one generation.
pub struct HostSecret(pub Secret);

impl HostSecret {
    /// The public half, for a plan.
    pub fn public(&self) -> [u8; 32] {
        MontgomeryPoint::mul_base_clamped(*self.0.bytes()).0
    }

    /// Whether keys can be agreed with this public half. With a point of small order, anybody
    /// could compute them.
    pub fn is_public_half(key: &[u8; 32]) -> bool {
        // A clamped scalar is a multiple of the cofactor, so it maps every point of small order to
        // zero. Any scalar would do.
        MontgomeryPoint(*key).mul_clamped([1; 32]).0 != [0; 32]
    }

    /// The key that server `me` shares with a client. `None` if `public` is no Ed25519 key.
    pub fn request_key(
        &self,
        (generation, me): (&ClusterId, ServerId),
        client: ClientId,
        public: &PublicKey,
    ) -> Option<Secret> {
        let point = CompressedEdwardsY(*public.bytes()).decompress()?.to_montgomery();
        Some(agree(&self.0, point, generation, REQUEST, [client.0, me.0.into()]))
    }

    /// The key that server `me` shares with the host of `other`.
    pub fn link_key(&self, plan: &Plan, me: ServerId, other: ServerId) -> Secret {
        let point = MontgomeryPoint(plan.servers[other.index()].key);
        // The lower id comes first, so that both hosts derive the same key.
        let parties = [me.min(other), me.max(other)].map(|server| server.0.into());
        agree(&self.0, point, &plan.id(), LINK, parties)
    }
}

/// A client's request keys, by server: those of the cluster's plan, or else those of its key file.
///
/// # Errors
///
/// The plan in `cluster.toml` is damaged.
pub fn request_keys(
    cluster: &Cluster,
    client: ClientId,
    keys: &ClientKeys,
) -> Result<Vec<Secret>, ConfigError> {
    let planned = |signed: SignedPlan| request_keys_in(&signed.plan, client, &keys.signing);
    Ok(SignedPlan::of(cluster)?.map_or_else(|| keys.orders.clone(), planned))
}

/// A client's request keys in a plan's generation, by server. `signing` is its Ed25519 seed.
pub(crate) fn request_keys_in(plan: &Plan, client: ClientId, signing: &Secret) -> Vec<Secret> {
    // The secret scalar of an Ed25519 key is the first half of its seed's SHA-512 (RFC 8032,
    // section 5.1.5). `agree` clamps it.
    let hash = digest(&SHA512, signing.bytes());
    let scalar = Secret::new(*hash.as_ref().first_chunk().expect("SHA-512 has 64 bytes"));
    let (generation, servers) = (plan.id(), (0..).zip(&plan.servers));
    servers
        .map(|(id, server)| {
            agree(&scalar, MontgomeryPoint(server.key), &generation, REQUEST, [client.0, id])
        })
        .collect()
}

/// Computes the shared X25519 point, and derives from it the key for one purpose (`label`), one
/// generation and one pair of parties.
fn agree(
    own: &Secret,
    other: MontgomeryPoint,
    generation: &ClusterId,
    label: &[u8],
    parties: [u32; 2],
) -> Secret {
    let shared = Secret::new(other.mul_clamped(*own.bytes()).0);
    let parties = parties.map(u32::to_le_bytes);
    Secret::new(shared.mac_key().mac(&[label, &generation.0, parties.as_flattened()]).0)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use protocol::generation::{Origin, PlannedServer};
    use protocol::signing::SigningKey;
    use shared_registers::ids::Micros;

    use super::*;

    #[test]
    fn g1_both_ends_derive_each_key_and_no_key_serves_twice() {
        let hosts = [1, 2, 3].map(|byte| HostSecret(Secret::new([byte; 32])));
        let server = |host: &HostSecret| PlannedServer {
            trusted: String::new(),
            payload: String::new(),
            key: host.public(),
        };
        let mut all = BTreeSet::new();
        for time in [Micros(1), Micros(2)] {
            let (servers, origin) = (hosts.iter().map(server).collect(), Origin::Nothing);
            let plan = Plan { base: [0; 32], origin, time, servers, attachment: [0; 32] };
            for (me, host) in ServerId::all(3).zip(&hosts) {
                // Two clients with one key file still get different keys.
                for (client, seed) in [(0, 7), (1, 7), (2, 8)] {
                    let (client, signing) = (ClientId(client), Secret::new([seed; 32]));
                    let public = SigningKey::new(&signing).public();
                    let key = host.request_key((&plan.id(), me), client, &public).unwrap();
                    assert_eq!(
                        key.bytes(),
                        request_keys_in(&plan, client, &signing)[me.index()].bytes()
                    );
                    assert!(all.insert(*key.bytes()));
                }
                for other in ServerId::all(me.index()) {
                    let key = host.link_key(&plan, me, other);
                    assert_eq!(
                        key.bytes(),
                        hosts[other.index()].link_key(&plan, other, me).bytes()
                    );
                    assert!(all.insert(*key.bytes()));
                }
            }
        }
        assert!(HostSecret::is_public_half(&hosts[0].public()));
        assert!(!HostSecret::is_public_half(&[0; 32]));
    }
}
