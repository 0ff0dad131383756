//! Attacks with votes that carry a proposal (Y3, Y4).

use protocol::bodies::encode_echo;
use shared_registers::crypto::Digest;
use shared_registers::ids::{ClientId, OrderId, ServerId};
use shared_registers::record::{MARKED, Record, Stamp};

use super::byzantine::Byzantine;
use super::strategies::Attack;
use super::view::{Item, OwnedProof, proposal};

impl Byzantine {
    pub(super) fn echo_schemes(&mut self) {
        let segments: u64 = ServerId::all(self.n).map(|it| self.view.reader.segment(it).0).sum();
        for peer in ServerId::all(self.n) {
            let offer = self.registers.offer(peer);
            let mut uses = |attack, occasion| {
                offer != 0 && self.attack_once(|it| *it == attack, occasion).is_some()
            };
            let frame = if uses(Attack::EchoAnything, (offer, 0))
                || uses(Attack::EchoLate, (peer.0.into(), segments))
            {
                Some(encode_echo(peer, offer))
            } else if uses(Attack::ForgeEcho, (peer.0.into(), segments)) {
                self.forged_echo()
            } else {
                None
            };
            if let Some(frame) = frame {
                self.outbox.push(frame);
                self.suppress_frame();
            }
        }
    }

    /// An ECHO of the term's next batch, with a request that no client has sent.
    fn forged_echo(&self) -> Option<Vec<u8>> {
        let batch = self.view.open(self.segment)?.last().next();
        let id = OrderId { client: ClientId(0), session: u64::MAX >> 8, count: 1 };
        let (digest, proof) = (Digest::default(), OwnedProof::Mac([0; 32]));
        let item = Item { id, digest, proof, payload: b"forged".into(), path: Vec::new() };
        let mut body = proposal(self.segment, batch, &[], &[item]);
        body[1] = MARKED;
        let writer = self.segment.sequencer(self.n);
        let seq = self.view.read_count(writer).next();
        let seen = ServerId::all(self.n).map(|it| self.view.read_count(it).0).collect();
        let stamp = Stamp { writer, seq, time: self.now, elapsed: 0, incarnation: 0, seen };
        let mut frame = encode_echo(writer, 0);
        Record::encode(&stamp, &body, &mut frame);
        Some(frame)
    }
}
