//! A faulty server. It takes each message of a correct one, and at random sends it as it is,
//! broken, late, not at all, or with false contents under a valid signature.

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::Micros;

use crate::bft2f::messages::{Bft2fMessage, PrePrepare, Prepare};
use crate::bft2f::versions::Version;
use crate::crypto::{Hash, Keys};
use crate::message::{Message, Reply, RequestBatch, encode};
use crate::streamlet::messages::{StreamletMessage, Vote};

/// All faulty servers tell the same lie, so that their replies agree.
const LIE: &[u8] = b"invented";

/// The filter on a faulty server's outgoing messages.
#[derive(Clone)]
pub struct Erratic {
    keys: Keys,
    rng: ChaCha8Rng,
}

impl Erratic {
    /// A filter that signs with the server's keys.
    pub fn new(keys: Keys, seed: u64) -> Erratic {
        Erratic { keys, rng: ChaCha8Rng::seed_from_u64(seed) }
    }

    /// What one recipient gets instead of `message`, and after which delay.
    pub fn distort(&mut self, message: &Message) -> Option<(Micros, Bytes)> {
        match self.rng.random_range(0..8) {
            0 => None,
            1 => Some((Micros(0), damage(&encode(message), &mut self.rng))),
            2 => {
                let delay = self.rng.random_range(0..self.keys.config().epochs(4).0);
                Some((Micros(delay), encode(message)))
            }
            3 | 4 => Some((Micros(0), encode(&self.falsify(message.clone())))),
            _ => Some((Micros(0), encode(message))),
        }
    }

    fn falsify(&mut self, message: Message) -> Message {
        let wrong = Hash::of("lie", &LIE);
        match message {
            Message::Reply(reply) => {
                Message::Reply(self.keys.sign(Reply { result: LIE.into(), ..reply.body }))
            }
            Message::Streamlet(StreamletMessage::Propose(mut block)) => {
                self.alter(&mut block.body.batch);
                StreamletMessage::Propose(self.keys.sign(block.body)).into()
            }
            Message::Streamlet(StreamletMessage::Vote(vote)) => {
                StreamletMessage::Vote(self.keys.sign(Vote { block: wrong, ..vote.body })).into()
            }
            Message::Bft2f(Bft2fMessage::PrePrepare(PrePrepare { prepare, mut batch })) => {
                self.alter(&mut batch);
                let prepare = self.keys.sign(Prepare { batch: batch.hash(), ..prepare.body });
                Bft2fMessage::PrePrepare(PrePrepare { prepare, batch }).into()
            }
            Message::Bft2f(Bft2fMessage::Commit(commit)) => {
                Bft2fMessage::Commit(self.keys.sign(Version { digest: wrong, ..commit.body }))
                    .into()
            }
            Message::Bft2f(Bft2fMessage::ViewChange(mut change)) => {
                change.body.prepared = None;
                Bft2fMessage::ViewChange(Box::new(self.keys.sign(change.body))).into()
            }
            other => other,
        }
    }

    /// Makes another batch: a valid one, or one with an invented request.
    fn alter(&mut self, batch: &mut RequestBatch) {
        batch.time = batch.time.plus(Micros(1));
        batch.requests.reverse();
        if let Some(request) = batch.requests.first_mut().filter(|_| self.rng.random_bool(0.5)) {
            request.body.payload = LIE.into();
        }
    }
}

/// Flips a bit of a message, and sometimes cuts it off there.
pub fn damage(bytes: &[u8], rng: &mut ChaCha8Rng) -> Bytes {
    let mut bytes = bytes.to_vec();
    if !bytes.is_empty() {
        let at = rng.random_range(0..bytes.len());
        bytes[at] ^= 1 << rng.random_range(0..8);
        if rng.random_bool(0.3) {
            bytes.truncate(at);
        }
    }
    bytes.into()
}
