//! The replica's invariants about its snapshots (section 6).

use super::{Checkpoints, place_of};
use crate::reader::Reader;

impl Checkpoints {
    pub(in crate::replica) fn check_invariants(&self, reader: &Reader) {
        let (taken, _) = reader.taken();

        // A snapshot's content is captured once, while its batch is the last one delivered. It
        // cannot be made later, because the application keeps no earlier states.
        let batches = self.pending.iter().map(|pending| pending.batch);
        let is_in_order = batches.clone().is_sorted_by(|earlier, later| earlier < later);
        assert!(is_in_order && batches.max() <= Some(taken), "a snapshot was captured out of turn");

        // A replica prunes to a checkpoint only after it has delivered all that the checkpoint
        // covers. Otherwise it would discard requests that it has yet to execute.
        let is_delivered = self.settled.is_none_or(|(_, batch)| batch <= taken);
        assert!(is_delivered, "the replica has pruned beyond its deliveries");

        // The snapshot that a replica keeps for others is that of the checkpoint that it has pruned
        // to. An older one is useless, because the hosts may have reclaimed the records after it.
        if let Some(snapshot) = &self.stable {
            let place = Some(place_of(snapshot.checkpoint()));
            assert_eq!(place, self.settled, "the stable snapshot is of another checkpoint");
        }
    }
}

#[cfg(test)]
mod tests {
    use shared_registers::ids::{Batch, Term};

    use crate::replica::checkpoints::Pending;
    use crate::replica::invariants::tests::caught;

    #[test]
    fn a_corrupt_field_is_caught() {
        caught("out of turn", |replica| {
            let (batch, chain, content) = (Batch(1), replica.reader.taken().1, replica.content());
            let pending = Pending { batch, chain, crossed: None, content, is_replayed: false };
            replica.checkpoints.pending.push_back(pending);
        });
        caught("beyond its deliveries", |replica| {
            replica.checkpoints.settled = Some((Term(0), Batch(1)));
        });
    }
}
