//! Compares a part in memory with its digests again, a few bytes at a time (U8).

use std::sync::Arc;

use shared_registers::codec::Malformed;
use shared_registers::crypto::ClusterId;

use super::{Kind, Part, head_hasher};
use crate::{history, ledger};

/// A check that has begun.
pub(crate) struct PartCheck {
    part: Arc<Part>,
    hasher: Box<blake3::Hasher>,
    /// The bytes of the head that are hashed.
    hashed: usize,
}

impl PartCheck {
    pub(crate) fn new(part: Arc<Part>) -> PartCheck {
        PartCheck { hasher: Box::new(head_hasher(part.entry.kind)), part, hashed: 0 }
    }

    /// Hashes up to `most` further bytes of the head, and returns their number.
    pub(crate) fn hash_head(&mut self, most: usize) -> usize {
        let rest = &self.part.head[self.hashed..];
        let bytes = rest.len().min(most);
        self.hasher.update(&rest[..bytes]);
        self.hashed += bytes;
        bytes
    }

    pub(crate) fn has_whole_head(&self) -> bool {
        self.hashed == self.part.head.len()
    }

    /// Compares the head, and checks the bodies. Returns the bytes of the bodies.
    pub(crate) fn finish(self, cluster: &ClusterId) -> Result<usize, Malformed> {
        let Part { entry, head, bodies } = &*self.part;
        if self.hasher.finalize() != entry.digest.0 {
            return Err(Malformed);
        }
        match entry.kind {
            Kind::History => history::check_bodies(head, bodies, cluster)?,
            Kind::Clients => ledger::check_bodies(head, bodies)?,
            Kind::Application | Kind::Backlog => {}
        }
        Ok(entry.size as usize - head.len())
    }
}

#[cfg(any(test, feature = "canaries"))]
impl Part {
    /// This part with the same digest, but its last bit flipped.
    pub(crate) fn damaged(&self) -> Part {
        let mut part = self.clone();
        let piece = part.bodies.iter_mut().rfind(|body| !body.is_empty()).unwrap_or(&mut part.head);
        let mut bytes = piece.to_vec();
        *bytes.last_mut().expect("the part is not empty") ^= 1;
        *piece = bytes.into();
        part
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use shared_registers::crypto::Digest;
    use shared_registers::ids::{ClientId, Micros, OrderId};
    use shared_registers::order;

    use super::*;
    use crate::history::{History, Kept};
    use crate::ledger::Ledger;

    #[test]
    fn u8_damage_in_a_retained_message_or_a_kept_reply_is_found() {
        let (cluster, payload) = (ClusterId([1; 32]), Bytes::from_static(b"body"));
        let (id, time) = (OrderId { client: ClientId(0), session: 1, count: 1 }, Micros(0));
        let (mut history, mut ledger) = (History::new(9, 99), Ledger::new(1));
        ledger.deliver(id, time).unwrap();
        ledger.keep_for(ledger.sender(id), Digest::of(&[&payload]), payload.clone());
        history.push(Kept { id, digest: order::digest(&cluster, id, &payload), time, payload });
        let check = |part: Arc<Part>| {
            let mut check = PartCheck::new(part);
            check.hash_head(usize::MAX);
            check.finish(&cluster).ok()
        };
        for part in [history.parts().next().unwrap(), ledger.parts().remove(0)] {
            assert_eq!((check(Arc::new(part.damaged())), check(part)), (None, Some(4)));
        }
    }
}
