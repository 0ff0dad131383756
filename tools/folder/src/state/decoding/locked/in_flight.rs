//! Makes the replica of a backup deliver the batches that are proposed but not yet committed.
//!
//! Such a batch may have been answered: its votes can be on other hosts, or still in write files
//! (P8). A change of term keeps every batch that may have been answered (B1). So this module gives
//! the replica the records of one. They exist only in this process.

use protocol::bodies::EncodeBody;
use protocol::reader::Base;
use protocol::replica::{Input, Replica};
use shared_registers::ids::{Batch, Micros, Position, ServerId};
use shared_registers::record::{Accept, Body, Change, Propose, Reason, Record, Stamp, Vote};

/// Commits up to the highest vote of any of the `n` servers, and returns where that is.
pub(super) fn commit(replica: &mut Replica, n: usize) -> Option<Base> {
    let left = ServerId::all(n).map(|writer| replica.reader().segment(writer)).max()?;
    let (term, change) = (left.next(), Body::Change(Change { term: left, reason: Reason::Follow }));
    let changes = Vec::from_iter(ServerId::all(n).map(|writer| write(replica, n, writer, &change)));
    // Every CHANGE is in one of these quorums.
    let quorums = changes.windows(n / 2 + 1);
    let bases = quorums.filter_map(|cited| Some((replica.reader().base_of(term, cited)?, cited)));
    let (base, cited) = bases.max_by_key(|(base, _)| (base.parent, base.batch))?;
    let opening = Propose { term, batch: Batch(0), evidence: cited.to_vec(), orders: Vec::new() };
    write(replica, n, term.sequencer(n), &Body::Propose(opening));
    let vote = Some(Vote { upto: base.batch, chain: base.chain });
    for writer in ServerId::all(n) {
        write(replica, n, writer, &Body::Accept(Accept { term, vote, checkpoint: None }));
    }
    (replica.reader().taken().0 == base.batch).then_some(base)
}

fn write(replica: &mut Replica, n: usize, writer: ServerId, body: &Body<'_>) -> Position {
    let seen = ServerId::all(n).map(|stream| replica.reader().read_count(stream).0).collect();
    let seq = replica.reader().read_count(writer).next();
    let stamp = Stamp { writer, seq, time: Micros(0), elapsed: 0, incarnation: 0, seen };
    let mut bytes = Vec::new();
    body.encode(&mut bytes);
    replica.step(Micros(0), Input::Record(Record { stamp, body: &bytes }), &mut Vec::new());
    Position { writer, seq }
}

#[cfg(test)]
mod tests {
    use protocol::application::Log;
    use protocol::bodies::encode_echo;
    use shared_registers::cluster::Cluster;
    use shared_registers::crypto::{ClusterId, Digest};
    use shared_registers::ids::{ClientId, OrderId, Seq, Term};
    use shared_registers::order::{OrderView, Proof};

    use super::*;

    #[test]
    fn a_batch_that_only_an_echo_holds_is_delivered() {
        let cluster = Cluster::new(ClusterId([1; 32]), 1, 1, "log", Vec::new());
        let config = guest_replica::replica_config(&cluster, ServerId(0));
        let mut replica = Replica::new(config, Box::new(Log));
        let first_of = |writer| {
            let (seq, seen) = (Seq(1), Box::from([0; 3]));
            Stamp { writer, seq, time: Micros(0), elapsed: 0, incarnation: 0, seen }
        };
        let id = OrderId { client: ClientId(0), session: 1, count: 1 };
        let (digest, proof) = (Digest::default(), Proof::Mac(&[0; 32]));
        let orders = vec![OrderView { id, digest, proof, payload: b"" }];
        let (mut lost, mut echo) = (Vec::new(), encode_echo(ServerId(0), 0));
        Body::Propose(Propose { term: Term(0), batch: Batch(1), evidence: Vec::new(), orders })
            .encode(&mut lost);
        Record::encode(&first_of(ServerId(0)), &lost, &mut echo);
        let record = Record { stamp: first_of(ServerId(2)), body: &echo };
        replica.step(Micros(0), Input::Record(record), &mut Vec::new());
        assert_eq!(commit(&mut replica, 3).unwrap().batch, Batch(1));
        assert_eq!(replica.last_delivered().0, 1);
    }

    #[test]
    fn a_proposal_without_votes_is_delivered_whoever_is_the_sequencer() {
        let cluster = Cluster::new(ClusterId([1; 32]), 2, 1, "log", Vec::new());
        let config = guest_replica::replica_config(&cluster, ServerId(0));
        let mut replica = Replica::new(config, Box::new(Log));
        for count in 1..=5 {
            let (term, id) = (Term(count - 1), OrderId { client: ClientId(0), session: 1, count });
            let (digest, proof) = (Digest::default(), Proof::Mac(&[0; 32]));
            let orders = vec![OrderView { id, digest, proof, payload: b"" }];
            let propose = Propose { term, batch: Batch(count), evidence: Vec::new(), orders };
            write(&mut replica, 5, term.sequencer(5), &Body::Propose(propose));
            assert_eq!(replica.last_delivered().0, count - 1);
            assert_eq!(commit(&mut replica, 5).unwrap().parent, Some(term));
            assert_eq!(replica.last_delivered().0, count);
        }
    }
}
