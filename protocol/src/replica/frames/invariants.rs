//! The replica's invariants about its frames in flight. They say what a correct replica writes.
//!
//! `docs/internals/protocol` has the rules that labels such as R1 name, and a glossary.

use shared_registers::ids::Term;

use super::{FrameSummary, Frames};
use crate::reader::Reader;
use crate::replica::Config;

impl Frames {
    pub(in crate::replica) fn check_invariants(&self, reader: &Reader, config: &Config) {
        let mut expected = reader.read_count(config.me);
        let mut segment = Term(0);
        for (seq, frame, _) in &self.in_flight {
            // The host admits only the next number of a stream. So the frames continue the own
            // stream without a gap, and a drop loses exactly the frames from its number on (R1).
            expected = expected.next();
            assert_eq!(*seq, expected, "the frames in flight do not continue the own stream");

            let (FrameSummary::Propose { term, .. }
            | FrameSummary::Vote { term, .. }
            | FrameSummary::Echo { term, .. }
            | FrameSummary::Change { term }) = *frame
            else {
                continue;
            };

            // A replica acts only in a term that f + 1 servers have let it enter, and never again
            // after its own CHANGE of that term. Readers would ignore such a record (V1, P4).
            assert!(term <= reader.entered(), "a frame belongs to a future term");
            assert!(term >= segment, "a frame follows the CHANGE of its term");
            if matches!(frame, FrameSummary::Change { .. }) {
                segment = term.next();
            }

            // Only the sequencer proposes. Its proposal is its vote, so only the others vote (V3).
            let is_sequencer = term.sequencer(config.n) == config.me;
            match frame {
                FrameSummary::Propose { .. } => assert!(is_sequencer, "a follower proposes"),
                FrameSummary::Vote { .. } | FrameSummary::Echo { .. } => {
                    assert!(!is_sequencer, "the sequencer votes for its own proposal");
                }
                _ => {}
            }

            // A vote counts here before it is read back, so it must be sure to count everywhere. It
            // names only a batch whose original this replica has read (P2, P8).
            if let (FrameSummary::Vote { upto, .. }, Some(state)) = (frame, reader.term(term)) {
                assert!(*upto <= state.last_original(), "a vote names an unread batch");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use shared_registers::ids::{Batch, Seq};

    use super::*;
    use crate::replica::Replica;
    use crate::replica::invariants::tests::caught;

    fn push(replica: &mut Replica, frame: FrameSummary) {
        replica.write_bytes(frame, Vec::new(), &mut Vec::new());
    }

    fn vote(upto: u64) -> FrameSummary {
        FrameSummary::Vote { term: Term(0), upto: Batch(upto), claim: None }
    }

    #[test]
    fn a_corrupt_field_is_caught() {
        caught("do not continue", |replica| replica.frames.in_flight[0].0 = Seq(2));
        caught("future term", |replica| push(replica, FrameSummary::Change { term: Term(1) }));
        caught("follows the CHANGE", |replica| {
            push(replica, FrameSummary::Change { term: Term(0) });
            push(replica, vote(1));
        });
        caught("a follower proposes", |replica| {
            push(replica, FrameSummary::Propose { term: Term(0), orders: Vec::new(), weight: 0 });
        });
        caught("unread batch", |replica| push(replica, vote(2)));
    }
}
