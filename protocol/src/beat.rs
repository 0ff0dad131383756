//! A *beat* shows that a guest works, and which state it has (U4, U7).
//!
//! It is an ACCEPT whose chain value is no chain's. So hosts of every release admit it, readers
//! ignore it (V3), and guards count it as activity. Its vote has these fields:
//!
//! ```text
//! upto:  a batch number
//! chain: the label | 16 bytes of the state's digest after that batch, or zeros
//! ```

use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, Term};
use shared_registers::record::{ACCEPT, Accept, Body, Vote};

/// Tells a beat from a vote. Nobody can find requests whose chain value begins like this.
const LABEL: &[u8; 16] = b"difato beat 1\0\0\0";

/// A short digest of a replica's state. It detects accidents, since a liar can copy any digest.
pub type StateDigest = [u8; 16];

/// What a beat says: the writer's state after a batch, if it has a digest of that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Beat(pub Option<(Batch, StateDigest)>);

impl Beat {
    /// The record for this beat.
    pub fn to_body(self, term: Term) -> Body<'static> {
        let (upto, digest) = self.0.unwrap_or_default();
        let mut chain = Digest::default();
        chain.0.copy_from_slice([*LABEL, digest].as_flattened());
        Body::Accept(Accept { term, vote: Some(Vote { upto, chain }), checkpoint: None })
    }

    /// The beat in an ACCEPT's vote, if that is one.
    pub fn in_vote(vote: &Vote) -> Option<Beat> {
        let digest: StateDigest = vote.chain.0.strip_prefix(LABEL)?.try_into().ok()?;
        Some(Beat((digest != StateDigest::default()).then_some((vote.upto, digest))))
    }

    /// The beat in a record's body, if that is one. The cluster has `n` servers.
    pub(crate) fn in_body(body: &[u8], n: usize) -> Option<Beat> {
        if body.first() != Some(&ACCEPT) {
            return None;
        }
        let Ok(Body::Accept(accept)) = Body::decode(body, n) else { return None };
        Beat::in_vote(&accept.vote?)
    }
}
