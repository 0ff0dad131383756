//! Attacks on checkpoints (section 6). A Byzantine guest turns its cores' claims into false
//! claims, and answers snapshot fetches with false data.

use protocol::messages::ToGuest;
use protocol::snapshot::Manifest;
use rand::{Rng, RngExt};
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, ServerId, Term};
use shared_registers::record::{Accept, Body, Checkpoint};

use super::byzantine::Byzantine;
use super::strategies::{Attack, ClaimLie, SourceLie};

/// The size of a claim flood: more claims than are kept per writer.
const MANY: u64 = 20;

/// The offset of the first client's session in a client table part.
const FIRST_SESSION: usize = 8;

/// Returns cuts after `cut` and within `read`, each one record larger than the last. Claiming them
/// evicts a writer's earlier claims from a reader that keeps only a few.
fn rising_cuts_after(mut cut: Vec<u64>, read: &[u64]) -> Vec<Vec<u64>> {
    let rise = |_| {
        let next = cut.iter_mut().zip(read).find(|(cut, read)| **cut < **read)?.0;
        *next += 1;
        Some(cut.clone())
    };
    (0..MANY).map_while(rise).collect()
}

impl Byzantine {
    /// Falsifies `claim`. It does so once per checkpoint, so that the guest still makes progress.
    pub(super) fn corrupt_claim(&mut self, claim: &mut Checkpoint) {
        self.claims += 1;
        self.claimed.clone_from(&claim.cut);
        let occasion = (claim.term.0, claim.batch.0);
        self.script.share_claim(claim);
        match self.attack_once(|attack| matches!(attack, Attack::Claim(_)), occasion) {
            // All colluding guests compute the same false digest.
            Some(Attack::Claim(ClaimLie::Digest)) => {
                claim.digest = Digest::of(&[b"not", &claim.digest.0]);
            }
            Some(Attack::Claim(ClaimLie::Early)) => {
                claim.cut.iter_mut().for_each(|cut| *cut = cut.saturating_sub(1));
            }
            Some(Attack::Claim(ClaimLie::Later)) => {
                let read = ServerId::all(self.n).map(|writer| self.view.read_count(writer).0);
                claim.cut = read.collect();
            }
            Some(Attack::Claim(ClaimLie::Unseen)) => {
                claim.cut.iter_mut().for_each(|cut| *cut += 1000);
            }
            _ => {}
        }
    }

    /// Writes claims shared by colluding guests, and claim floods.
    pub(super) fn claim_schemes(&mut self) {
        if let Some(told) = self.script.shared_claim()
            && self.is_armed(Attack::Claim(ClaimLie::Told))
            && self
                .attack_once(|d| *d == Attack::Claim(ClaimLie::Told), (told.term.0, told.batch.0))
                .is_some()
        {
            self.claim(told);
        }
        if self.is_armed(Attack::Claim(ClaimLie::Many)) {
            self.claim_many();
        }
    }

    /// Writes a claim flood every [`MANY`] deliveries and after each claim of a core, as soon as
    /// there are enough records.
    fn claim_many(&mut self) {
        let occasion = (self.view.delivered_count() / MANY, self.claims);
        let rising = self.rising_cuts();
        if (rising.len() as u64) < MANY
            || self.attack_once(|d| *d == Attack::Claim(ClaimLie::Many), occasion).is_none()
        {
            return;
        }
        for cut in rising {
            let (term, batch) = (self.segment, Batch(self.rng.random_range(0..1000)));
            let digest = Digest(self.rng.random());
            self.claim(Checkpoint { term, batch, digest, cut });
        }
    }

    /// Acceptable cuts directly after this guest's last claim and the stable checkpoint.
    fn rising_cuts(&self) -> Vec<Vec<u64>> {
        let mut cut = vec![0; self.n];
        let stable = self.view.reader.stable().map(|stable| &stable.cut);
        for behind in stable.into_iter().chain([&self.claimed]) {
            cut.iter_mut().zip(behind).for_each(|(cut, behind)| *cut = (*cut).max(*behind));
        }
        let read: Vec<_> =
            ServerId::all(self.n).map(|writer| self.view.read_count(writer).0).collect();
        rising_cuts_after(cut, &read)
    }

    fn claim(&mut self, claim: Checkpoint) {
        let term: Term = self.segment;
        self.claimed.clone_from(&claim.cut);
        self.tampered = true;
        self.queue_body(&Body::Accept(Accept { term, vote: None, checkpoint: Some(claim) }));
    }

    /// Returns what to send in place of the true answer to a snapshot fetch, if anything.
    pub(super) fn corrupt_piece(&mut self, answer: ToGuest) -> Option<ToGuest> {
        let attack = self.active_attack(|attack| matches!(attack, Attack::Source(_)));
        let Some(Attack::Source(lie)) = attack else { return Some(answer) };
        let (digest, from, total, bytes) = match answer {
            ToGuest::Piece { digest, from, total, bytes } => (digest, from, total, bytes),
            other => return Some(other),
        };
        let mut bytes = bytes.to_vec();
        let total = match lie {
            SourceLie::Altered => {
                // Flip a random bit, or a bit that keeps the piece decodable: the delivery count of
                // a manifest, or the first session of a client table.
                let any = self.rng.random_range(0..bytes.len().max(1));
                let session = (from == 0).then_some(FIRST_SESSION);
                let delivered = delivered_offset(&bytes, self.n);
                if delivered.is_some() && self.rng.random_bool(0.7) {
                    // A source caught with a false manifest is not asked for parts.
                    return Some(ToGuest::Piece { digest, from, total, bytes: bytes.into() });
                }
                let telling = delivered.or(session);
                let at = telling.filter(|_| self.rng.random_bool(0.5)).unwrap_or(any);
                bytes.get_mut(at).into_iter().for_each(|byte| *byte ^= 1);
                total
            }
            SourceLie::Noise => {
                self.rng.fill_bytes(&mut bytes);
                total
            }
            SourceLie::Truncated => {
                bytes.truncate(bytes.len() / 2);
                from + bytes.len() as u64
            }
            SourceLie::Endless => {
                bytes.resize(protocol::limits::PIECE_BYTES, 0);
                protocol::limits::MAX_MANIFEST_BYTES
            }
            SourceLie::Silent if from > 0 || self.rng.random_bool(0.5) => return None,
            SourceLie::Silent => total,
            SourceLie::Gone => return Some(ToGuest::Gone { digest }),
        };
        Some(ToGuest::Piece { digest, from, total, bytes: bytes.into() })
    }
}

/// The offset of the last order number in `piece`, if the piece is a whole manifest.
fn delivered_offset(piece: &[u8], n: usize) -> Option<usize> {
    let (_, Manifest { delivered, time, .. }) = Manifest::decode_kept(piece, n).ok()?;
    let says = [delivered.0.to_le_bytes(), time.0.to_le_bytes()].concat();
    piece.windows(says.len()).position(|bytes| bytes == says)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shared_registers::checkpoint::Claims;
    use shared_registers::ids::{Micros, Seq};
    use shared_registers::limits::CLAIMS_HELD;
    use shared_registers::record::Stamp;

    /// A flood has an effect only if its claims are counted.
    #[test]
    fn many_claims_push_out_a_true_one() {
        let (read, cut) = (vec![14, 12, 30], vec![10; 3]);
        let claim = |cut: &Vec<u64>| {
            let (term, batch, digest) = (Term(0), Batch(7), Digest([1; 32]));
            Checkpoint { term, batch, digest, cut: cut.clone() }
        };
        let stamp = |writer| {
            let (writer, seq, seen) = (ServerId(writer), Seq(31), read.clone().into());
            Stamp { writer, seq, time: Micros(0), elapsed: 0, incarnation: 0, seen }
        };
        let (mut claims, good) = (Claims::new(3, None), claim(&cut));
        claims.count(&stamp(0), &good);
        let cuts = rising_cuts_after(cut, &read);
        assert_eq!(cuts.len() as u64, MANY);
        assert_eq!(rising_cuts_after(vec![14, 12, 29], &read).len(), 1, "no more than was read");
        for (count, cut) in (2..).zip(&cuts) {
            assert!(claims.says_something(&stamp(0), &claim(cut)), "{cut:?}");
            claims.count(&stamp(0), &claim(cut));
            assert_eq!(claims.waiting(ServerId(0)), CLAIMS_HELD.min(count));
        }
        assert!(claims.count(&stamp(1), &good).is_none(), "it was pushed out");
    }
}
