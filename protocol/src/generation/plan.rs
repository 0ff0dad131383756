//! The plan of a generation (G2). Servers and their public keys go in. Signed bytes and the new
//! cluster id come out.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;
use shared_registers::cluster::{Cluster, ConfigError};
use shared_registers::codec::Malformed;
use shared_registers::crypto::{ClusterId, Digest, PublicKey, SIGNATURE_BYTES};
use shared_registers::ids::Micros;
use shared_registers::limits::MAX_SERVERS;

use crate::canary::{Canary, broken};
use crate::limits::{EARLIER_GENERATIONS, MAX_PLAN_BYTES};
use crate::messages::{decode, encode};
use crate::signing::SigningKey;

/// A new layout or meaning gets a new number.
const TAG: &[u8] = b"difato plan 1\0";
/// The new id keeps the bytes of the old one from here on. They select what a cluster has from its
/// start, such as lanes (M1).
const MARKS: usize = 16;

/// Where a generation gets its state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// From the seal of [`Plan::base`].
    Seal {
        /// The generations that the base itself continues, newest first.
        earlier: Vec<[u8; 32]>,
    },
    /// From the backup with this digest (G9).
    Backup([u8; 32]),
    /// It starts empty (G9).
    Nothing,
}

/// One server of a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedServer {
    /// `HOST:PORT` of its host agent.
    pub trusted: String,
    /// `HOST:PORT` of its guest.
    pub payload: String,
    /// Its host's public X25519 key (G1).
    pub key: [u8; 32],
}

/// A generation of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The id of the cluster that it replaces.
    pub base: [u8; 32],
    /// Where its state comes from.
    pub origin: Origin,
    /// When it was made. All hosts use this time for the first records.
    pub time: Micros,
    /// By id.
    pub servers: Vec<PlannedServer>,
    /// The digest of what only hosts need: the settings, the clients' public keys and their list.
    pub attachment: [u8; 32],
}

impl Plan {
    /// The cluster id of the generation.
    pub fn id(&self) -> ClusterId {
        let mut id = self.digest().0;
        id[MARKS..].copy_from_slice(&self.base[MARKS..]);
        ClusterId(id)
    }

    fn digest(&self) -> Digest {
        Digest::of(&[TAG, &encode(self)])
    }

    fn to_sign(&self) -> Vec<u8> {
        [TAG, &self.digest().0].concat()
    }

    /// The generations whose whole history this one continues, newest first.
    pub fn continues(&self) -> Vec<ClusterId> {
        let earlier = match &self.origin {
            Origin::Seal { earlier } => &earlier[..],
            Origin::Backup(_) if broken(Canary::G9FollowsRestore) => &[],
            Origin::Backup(_) | Origin::Nothing => return Vec::new(),
        };
        [&self.base].into_iter().chain(earlier).copied().map(ClusterId).collect()
    }

    /// The origin of a plan that continues this one.
    pub fn as_origin(&self) -> Origin {
        let earlier = self.continues().into_iter().take(EARLIER_GENERATIONS);
        Origin::Seal { earlier: earlier.map(|id| id.0).collect() }
    }

    /// Signs it with the admin key.
    pub fn sign(self, admin: &SigningKey) -> SignedPlan {
        SignedPlan { signature: ByteArray::new(admin.sign(&self.to_sign())), plan: self }
    }
}

/// A plan with a signature, which may be wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedPlan {
    /// The plan.
    pub plan: Plan,
    signature: ByteArray<SIGNATURE_BYTES>,
}

impl SignedPlan {
    /// Its bytes.
    pub fn encode(&self) -> Vec<u8> {
        [TAG, &encode(self)].concat()
    }

    /// Decodes a plan for `2f + 1` servers. Does not check the signature.
    pub fn decode(bytes: &[u8]) -> Result<SignedPlan, Malformed> {
        let rest = bytes.strip_prefix(TAG).filter(|_| bytes.len() <= MAX_PLAN_BYTES);
        let signed: SignedPlan = decode(rest.ok_or(Malformed)?)?;
        let n = signed.plan.servers.len();
        if n % 2 == 1 && n <= MAX_SERVERS { Ok(signed) } else { Err(Malformed) }
    }

    /// The plan from which a cluster's keys derive, if it has one. After a plain `restore` its id
    /// is not the cluster's.
    pub fn of(cluster: &Cluster) -> Result<Option<SignedPlan>, ConfigError> {
        if cluster.plan().is_empty() {
            return Ok(None);
        }
        let why = "the line `plan` in cluster.toml is damaged or needs a newer release; copy the \
                   file from the operator";
        let signed = SignedPlan::decode(cluster.plan()).ok();
        let signed = signed.filter(|signed| signed.plan.servers.len() == cluster.n());
        signed.map(Some).ok_or_else(|| ConfigError(why.to_owned()))
    }

    /// Whether this admin key has signed it.
    pub fn is_signed_by(&self, admin: &PublicKey) -> bool {
        admin.verify(&self.plan.to_sign(), &self.signature)
    }
}
