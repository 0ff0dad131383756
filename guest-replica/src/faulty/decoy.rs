//! The fault `decoy:MS`: a slow sequencer that tries to hide its delay from P7.
//!
//! A *decoy* is a PROPOSE that readers ignore, but whose offer has the word of the real one, so
//! that backups echo it (Y3). The replica numbers its frames itself, so no frame can be inserted.
//! The decoy therefore takes the place of the real proposal, and after the delay a false drop
//! notice makes the replica propose again.

use std::time::Duration;

use protocol::bodies::EncodeBody;
use protocol::guest::registers::DropNotice;
use shared_registers::ids::{Seq, Term};
use shared_registers::record::{Body, Record, proposes};

/// Terms that are this far apart give the same [offer](shared_registers::record::offer).
const TERMS_APART: u64 = 1 << 15;

/// How far the guest has got with its next batch.
#[derive(Clone, Copy, Default)]
pub(crate) enum Decoys {
    /// The next proposal becomes a decoy.
    #[default]
    Due,
    /// A decoy for this false term is on its way through the host.
    Written(Term, Duration),
    /// The decoy is in the stream, and the delay can begin.
    ReadBack(Duration),
    /// The delay is over, and the next proposal stays as it is.
    Waited,
}

impl Decoys {
    /// Returns what to write instead of `frame`. `n` is the number of servers.
    pub(super) fn rewrite(&mut self, n: usize, frame: Vec<u8>, delay: Duration) -> Vec<u8> {
        let Ok((Body::Propose(mut propose), paths)) = Body::decode_front(&frame, n) else {
            return frame;
        };
        // An opening is not sent ahead.
        if !propose.evidence.is_empty() {
            return frame;
        }
        propose.term = Term(propose.term.0 + TERMS_APART);
        match self {
            Decoys::Waited => {
                *self = Decoys::Due;
                return frame;
            }
            Decoys::Due => *self = Decoys::Written(propose.term, delay),
            Decoys::Written(..) | Decoys::ReadBack(_) => {}
        }
        let mut decoy = Vec::with_capacity(frame.len());
        Body::Propose(propose).encode(&mut decoy);
        decoy.extend_from_slice(paths);
        decoy
    }

    pub(crate) fn on_record(&mut self, record: &Record<'_>) {
        if let Decoys::Written(term, delay) = *self
            && proposes(record.body, term)
        {
            *self = Decoys::ReadBack(delay);
        }
    }

    /// If a decoy was read back: sleeps, and returns the notice that makes the replica propose.
    pub(crate) fn wait(&mut self) -> Option<DropNotice> {
        let Decoys::ReadBack(delay) = *self else { return None };
        std::thread::sleep(delay);
        *self = Decoys::Waited;
        // No frame is really lost, so the notice names a position behind all of them.
        Some(DropNotice { drops: 0, seq: Seq(u64::MAX), reason: None, orders: Vec::new() })
    }
}
