//! The last request and the kept replies of one sender, and their bytes in a snapshot.
//!
//! The bodies of the replies follow the head of their part. The head is little-endian:
//!
//! ```text
//! session u64, count u64, replies u32, per reply: count u64, order number u64, digest, kept u8,
//! length u32
//! ```

use std::collections::VecDeque;

use bytes::Bytes;
use shared_registers::codec::{Malformed, Put, Reader};
use shared_registers::crypto::Digest;
use shared_registers::ids::{OrderId, OrderNumber};

use super::{KeptReply, Last};
use crate::limits::KEPT_REPLIES;

/// Supplies the body of a decoded reply, given its digest and length.
pub(super) type Bodies<'a> = &'a mut dyn FnMut(Digest, usize) -> Result<Bytes, Malformed>;

#[derive(Default)]
pub(super) struct Entry {
    pub(super) last: Last,
    /// Replies of the last session, oldest first.
    pub(super) replies: VecDeque<KeptReply>,
    /// Bytes of those that are not small.
    pub(super) large: usize,
}

impl Entry {
    /// Notes a delivered request. A new session lets the replies of the last one go.
    pub(super) fn advance(&mut self, id: OrderId) {
        if self.last.0 != id.session {
            self.replies.clear();
            self.large = 0;
        }
        self.last = (id.session, id.count);
    }

    /// Keeps the reply to the last request, among the `most` newest.
    pub(super) fn keep(&mut self, order: OrderNumber, digest: Digest, body: Bytes, most: usize) {
        let reply = KeptReply { count: self.last.1, order, digest, body: Some(body) };
        self.large += reply.large();
        self.replies.push_back(reply);
        while self.replies.len() > most {
            self.large -= self.replies.pop_front().map_or(0, |oldest| oldest.large());
        }
    }

    pub(super) fn reply(&self, id: OrderId) -> Option<&KeptReply> {
        let index = usize::try_from(id.count.checked_sub(self.replies.front()?.count)?).ok()?;
        self.replies.get(index).filter(|_| self.last.0 == id.session)
    }

    /// The oldest large reply whose bytes are kept.
    pub(super) fn oldest_large(&self) -> Option<&KeptReply> {
        (self.large > 0).then(|| self.replies.iter().find(|reply| reply.large() > 0))?
    }

    /// Drops the bytes of the oldest large reply.
    pub(super) fn evict_oldest_body(&mut self) {
        let oldest = self.replies.iter_mut().find(|reply| reply.large() > 0);
        self.large -= oldest.and_then(|reply| reply.body.take()).map_or(0, |body| body.len());
    }

    /// Drops the bytes of the replies up to the order number `through`, unless `spares` them.
    pub(super) fn forget_bodies(&mut self, through: OrderNumber, spares: impl Fn(&[u8]) -> bool) {
        for reply in self.replies.iter_mut().take_while(|reply| reply.order <= through) {
            reply.body.take_if(|body| !spares(body));
        }
        self.large = self.replies.iter().map(KeptReply::large).sum();
    }

    pub(super) fn encode(&self, head: &mut Vec<u8>, bodies: &mut Vec<Bytes>) {
        head.put_u64(self.last.0);
        head.put_u64(self.last.1);
        head.put_u32(self.replies.len() as u32);
        for reply in &self.replies {
            head.put_u64(reply.count);
            head.put_u64(reply.order.0);
            head.extend_from_slice(&reply.digest.0);
            head.push(u8::from(reply.body.is_some()));
            head.put_u32(reply.body.as_ref().map_or(0, Bytes::len) as u32);
            bodies.extend(reply.body.clone());
        }
    }

    pub(super) fn decode(from: &mut Reader<'_>, bodies: Bodies<'_>) -> Result<Entry, Malformed> {
        let mut entry = Entry { last: (from.u64()?, from.u64()?), ..Entry::default() };
        let replies = u64::from(from.u32()?);
        if replies > KEPT_REPLIES as u64 {
            return Err(Malformed);
        }
        for back in (0..replies).rev() {
            let (count, order) = (from.u64()?, OrderNumber(from.u64()?));
            // Lookup relies on consecutive counts that end at the last request.
            if entry.last.1.checked_sub(back) != Some(count) {
                return Err(Malformed);
            }
            let digest = Digest(*from.array()?);
            let body = match (from.u8()?, from.u32()? as usize) {
                (0, 0) => None,
                (1, len) => Some(bodies(digest, len)?),
                _ => return Err(Malformed),
            };
            let reply = KeptReply { count, order, digest, body };
            entry.large += reply.large();
            entry.replies.push_back(reply);
        }
        Ok(entry)
    }
}
