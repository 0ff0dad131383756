//! Version vectors. Signed versions go in, and proofs against servers that lied come out.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::crypto::{Hash, Keys, Signable, Signed};
use crate::limits::KEPT_VERSIONS;

/// A point in a server's history. Signing it adds the server's id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// The view.
    pub view: u64,
    /// The number of a batch.
    pub number: u64,
    /// The digest that is chained over all batches up to that one.
    pub digest: Hash,
}

impl Signable for Version {
    const KIND: &'static str = "version";
}

/// Two versions of one server with the same view and number, but different digests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForkProof(pub Signed<Version>, pub Signed<Version>);

impl ForkProof {
    /// The server that it accuses.
    pub fn liar(&self) -> u16 {
        self.0.signer
    }

    /// Whether the proof is valid. Anybody with the public keys can check that.
    pub fn is_valid(&self, keys: &Keys) -> bool {
        let ForkProof(a, b) = self;
        (a.signer, a.body.view, a.body.number) == (b.signer, b.body.view, b.body.number)
            && a.body.digest != b.body.digest
            && keys.verify(a)
            && keys.verify(b)
    }
}

impl fmt::Display for ForkProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Version { view, number, digest } = self.0.body;
        let (liar, other) = (self.liar(), self.1.body.digest);
        write!(f, "server {liar} signed both {digest} and {other} for view {view}, number {number}")
    }
}

/// By server, then by number and view: the highest [`KEPT_VERSIONS`] for each server.
#[derive(Clone, Debug, Default)]
struct Kept(BTreeMap<u16, BTreeMap<(u64, u64), Signed<Version>>>);

impl Kept {
    /// The version with the same server, number and view.
    fn counterpart(&self, version: &Signed<Version>) -> Option<&Signed<Version>> {
        self.0.get(&version.signer)?.get(&(version.body.number, version.body.view))
    }

    fn insert(&mut self, version: &Signed<Version>) {
        let kept = self.0.entry(version.signer).or_default();
        kept.entry((version.body.number, version.body.view)).or_insert_with(|| version.clone());
        if kept.len() > KEPT_VERSIONS {
            kept.pop_first();
        }
    }
}

/// The newest version of each server. It also keeps some earlier ones, because the two sides of a
/// fork rarely end at the same number.
#[derive(Clone, Debug, Default)]
pub struct VersionVector {
    /// Whatever was signed. A liar can fill its part with invented numbers or views.
    seen: Kept,
    /// The quorums behind the own history. Invented versions cannot displace these.
    agreed: Kept,
    /// At most one for each server, in the order in which they were found.
    proofs: Vec<ForkProof>,
}

impl VersionVector {
    /// Adds a version and compares it with the known ones. Returns false if it is forged.
    pub fn add(&mut self, version: &Signed<Version>, keys: &Keys) -> bool {
        if self.seen.counterpart(version) == Some(version) {
            return true;
        }
        let is_valid = keys.verify(version);
        if is_valid {
            self.add_checked(version);
        }
        is_valid
    }

    pub(super) fn add_checked(&mut self, version: &Signed<Version>) {
        let known = [self.seen.counterpart(version), self.agreed.counterpart(version)];
        let other = known.into_iter().flatten().find(|known| known.body != version.body).cloned();
        if let Some(other) = other {
            self.convict(ForkProof(other, version.clone()));
        }
        self.seen.insert(version);
    }

    /// Adds a checked version from the quorum of a committed batch or an accepted result.
    pub(crate) fn add_agreed(&mut self, version: &Signed<Version>) {
        self.add_checked(version);
        self.agreed.insert(version);
    }

    pub(super) fn has_convicted(&self, server: u16) -> bool {
        self.proofs.iter().any(|proof| proof.liar() == server)
    }

    /// Adds a valid proof.
    pub(super) fn convict(&mut self, proof: ForkProof) {
        if !self.has_convicted(proof.liar()) {
            self.proofs.push(proof);
        }
    }

    /// The newest version of each server, sorted by server.
    pub fn newest(&self) -> Vec<Signed<Version>> {
        self.seen.0.values().filter_map(|kept| kept.values().next_back()).cloned().collect()
    }

    pub(crate) fn kept(&self) -> impl Iterator<Item = &Signed<Version>> {
        self.seen.0.values().chain(self.agreed.0.values()).flat_map(BTreeMap::values)
    }

    /// One proof for each server that is known to have lied.
    pub fn proofs(&self) -> &[ForkProof] {
        &self.proofs
    }
}
