//! What holds in a correct replica between two steps, whatever `f` guests write.
//!
//! The list goes on in `frames/invariants.rs` and `checkpoints/invariants.rs`. Only tests, the
//! simulator and the fuzzers check it.
//!
//! `docs/internals/protocol` has the rules that labels such as P4 name, and a glossary.

use super::Replica;

impl Replica {
    /// Panics if an invariant of the replica, its reader, its ledger or its application is broken.
    /// Production code must not call this.
    pub fn check_invariants(&self) {
        self.reader.check_invariants();
        self.ledger.check_invariants();
        self.application.check_invariants();

        // The streams alone decide the term. A replica's own suspicion only writes a CHANGE, so
        // replicas that have read the same records are in the same term (P4).
        assert_eq!(self.term, self.reader.entered(), "the term is not the one that was entered");

        // A batch is executed in the step that commits it. Only a slow store defers that (U14).
        let has_taken_all = self.reader.taken().0 == self.reader.committed();
        assert!(has_taken_all || self.is_paused(), "a committed batch waits for nothing");

        // Listeners get their messages from the history, so it has no gap before the last delivery.
        let delivered = self.ledger.delivered();
        let end = self.history.first().0 + self.history.len() as u64;
        assert_eq!(end, delivered.next().0, "the history does not end at the last delivery");

        // A restarted replica gives up only a term that it would have to lead (P6).
        if let Some(term) = self.deserted {
            let is_own = term <= self.term && term.sequencer(self.config.n) == self.config.me;
            assert!(is_own, "the replica deserts term {term}, which it has never led");
        }

        // No client and no other guest can make a replica's memory grow without a bound.
        for queue in self.queues() {
            assert!(queue.length <= queue.bound, "a queue exceeds its bound: {queue:?}");
        }

        self.frames.check_invariants(&self.reader, &self.config);
        self.checkpoints.check_invariants(&self.reader);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use shared_registers::crypto::{ClusterId, Digest};
    use shared_registers::ids::{Batch, ClientId, Micros, OrderId, Seq, ServerId, Term};
    use shared_registers::order::{OrderView, Proof};
    use shared_registers::record::{Body, Propose, Record, Stamp};

    use super::*;
    use crate::application::Log;
    use crate::bodies::EncodeBody;
    use crate::corruption::assert_caught;
    use crate::history::History;
    use crate::replica::{Config, Input};

    /// Server 1 of three. It has read one proposal, and its vote is in flight.
    fn replica() -> Replica {
        let config = Config {
            me: ServerId(1),
            n: 3,
            clients: 1,
            cluster: ClusterId([9; 32]),
            max_payload_bytes: 100,
            window: 4,
            checkpoint_weight: 1 << 20,
            soft_batch_bytes: 1000,
            orders_per_batch: 10,
            change: Micros::from_ms(100),
            change_cap: Micros::from_ms(1000),
            host_down: Micros::from_ms(20),
            signatures: false,
            retain_messages: 10,
            retain_bytes: 1000,
        };
        let (mut replica, mut out) = (Replica::new(config, Box::new(Log)), Vec::new());
        let id = OrderId { client: ClientId(0), session: 1, count: 1 };
        let (digest, proof) = (Digest::default(), Proof::Mac(&[0; 32]));
        let orders = vec![OrderView { id, digest, proof, payload: b"m" }];
        let propose = Propose { term: Term(0), batch: Batch(1), evidence: Vec::new(), orders };
        let (writer, seq, seen) = (ServerId(0), Seq(1), [0; 3].into());
        let stamp = Stamp { writer, seq, time: Micros(0), elapsed: 0, incarnation: 0, seen };
        let mut body = Vec::new();
        Body::Propose(propose).encode(&mut body);
        replica.step(Micros(0), Input::Record(Record { stamp, body: &body }), &mut out);
        replica.step(Micros(0), Input::Idle, &mut out);
        assert_eq!(replica.frames.voted(Term(0)), Some(Batch(1)));
        replica
    }

    #[track_caller]
    pub(in crate::replica) fn caught(message: &str, corrupt: fn(&mut Replica)) {
        assert_caught(replica(), Replica::check_invariants, corrupt, message);
    }

    #[test]
    fn a_corrupt_field_is_caught() {
        caught("not the one that was entered", |replica| replica.term = Term(1));
        caught("waits for nothing", |replica| {
            replica.reader.foresee((ServerId(1), Term(0), Batch(1)));
        });
        caught("does not end at the last delivery", |replica| {
            assert!(replica.count_written(Micros(0), Seq(1), &mut Vec::new()));
            replica.history = History::new(10, 1000);
        });
        caught("never led", |replica| replica.deserted = Some(Term(0)));
    }
}
