//! Checks the behaviour of guests that were never Byzantine.
//!
//! * A guest proposes only in its own terms, with consecutive batch numbers (V2).
//! * Its votes increase and belong to its current term (V3, P4).
//! * It writes nothing in a term that it has left.
//! * It leaves its predecessor's frames in the write file for the host (P8).
//! * With durability `disk`, it answers for no batch that is not synced (R9).
//! * It forwards client requests to the sequencer (P3).
//!
//! This also detects a host that admits a frame twice or out of sequence (R1, R3).

use std::collections::{BTreeMap, BTreeSet};

use shared_registers::ids::{Batch, Seq, ServerId, Term};
use shared_registers::record::offer;

use super::{Events, Facts};
use crate::history::{Event, Statement};

/// A stream, as far as it was admitted.
#[derive(Default)]
struct Writer {
    segment: Term,
    proposed: BTreeMap<Term, Batch>,
    voted: BTreeMap<Term, Batch>,
}

impl Writer {
    fn write(&mut self, me: ServerId, says: &Statement, facts: &Facts) -> Result<(), String> {
        match says {
            Statement::Propose { term, batch, opens, .. } => {
                if *term != self.segment || term.sequencer(facts.n) != me {
                    return Err(format!("PROPOSE in term {term}"));
                }
                let last = self.proposed.get(term).copied();
                let follows = match last {
                    None => *opens || (*term, *batch) == (Term(0), Batch(1)),
                    // After an empty opening, the batch number depends on the base.
                    Some(Batch(0)) => *batch > Batch(0),
                    Some(last) => *batch == last.next(),
                };
                if !follows {
                    return Err(format!("batch {batch} of term {term} after {last:?}"));
                }
                self.proposed.insert(*term, *batch);
            }
            Statement::Vote { term, upto, .. } => {
                if *term != self.segment {
                    return Err(format!("vote in term {term} while in term {}", self.segment));
                }
                let last = self.voted.insert(*term, *upto);
                if last >= Some(*upto) {
                    return Err(format!("vote for {upto} of term {term} after {last:?}"));
                }
            }
            Statement::Change(term) => self.segment = self.segment.max(term.next()),
            Statement::Echo { term, .. } if !look_alike_in_offers(*term, self.segment) => {
                return Err(format!("ECHO in term {term} while in term {}", self.segment));
            }
            Statement::Echo { .. } | Statement::Nothing => {}
        }
        Ok(())
    }
}

/// A backup asks for an ECHO by the offer's word, which has only the low bits of the term. So a
/// liar can make a correct backup echo a proposal of such a term, and readers ignore that (Y4).
fn look_alike_in_offers(first: Term, second: Term) -> bool {
    offer(first, Batch(0), Seq(0)) == offer(second, Batch(0), Seq(0))
}

/// Returns the first violation of the properties in the [module](self) documentation.
pub fn check(events: &Events, facts: &Facts) -> Result<(), String> {
    let broken_in: BTreeSet<ServerId> = events
        .iter()
        .filter_map(|(_, event)| match event {
            Event::GuestStarted { server, correct: false } => Some(*server),
            _ => None,
        })
        .collect();
    let mut writers: BTreeMap<ServerId, Writer> = BTreeMap::new();
    for (_, event) in events {
        if let Event::Emptied { server } = event {
            return Err(format!("server {server} threw away frames that were counted (P8)"));
        }
        if let Event::WroteEarly { server } = event {
            return Err(format!("server {server} wrote before its write file was drained (P8)"));
        }
        if let Event::AnsweredEarly { server } = event {
            return Err(format!("server {server} answered before its disk had the votes (R9)"));
        }
        if let Event::KeptBack { server, id } = event {
            return Err(format!("server {server} did not forward request {id} (P3)"));
        }
        if let Event::Admitted { host, seq, says, .. } = event
            && !broken_in.contains(host)
        {
            let writer = writers.entry(*host).or_default();
            let wrote = writer.write(*host, says, facts);
            wrote.map_err(|what| {
                format!("correct server {host} wrote invalid record {seq}: {what}")
            })?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::made_up::{admitted, judge, rejected};
    use shared_registers::crypto::Digest;

    fn propose(term: u64, batch: u64, opens: bool) -> Statement {
        let content = Digest::default();
        Statement::Propose { term: Term(term), batch: Batch(batch), opens, content }
    }

    fn vote(term: u64, upto: u64) -> Statement {
        Statement::Vote { term: Term(term), upto: Batch(upto), chain: Digest::default() }
    }

    #[test]
    fn batches_follow_each_other_and_votes_rise() {
        let wrote = |host: u16, all: &[Statement]| -> Vec<_> {
            let records = all.iter().zip(1..);
            records.map(|(says, seq)| admitted(host, seq, [0; 3], says.clone())).collect()
        };
        let good = [propose(0, 1, false), propose(0, 2, false), Statement::Change(Term(0))];
        assert_eq!(judge(check, &wrote(0, &good)), Ok(()));
        let opened = [Statement::Change(Term(0)), propose(1, 0, true), propose(1, 7, false)];
        assert_eq!(judge(check, &wrote(1, &opened)), Ok(()));
        let voted = [vote(0, 1), vote(0, 3), Statement::Change(Term(0)), vote(1, 2)];
        assert_eq!(judge(check, &wrote(2, &voted)), Ok(()));
        rejected(check, &wrote(0, &[propose(0, 2, false)]), "batch 2");
        rejected(check, &wrote(0, &[propose(0, 1, false), propose(0, 1, false)]), "batch 1");
        rejected(check, &wrote(1, &[propose(0, 1, false)]), "PROPOSE in term 0");
        rejected(check, &wrote(1, &[vote(0, 1), vote(0, 1)]), "vote for 1");
        rejected(check, &wrote(1, &[Statement::Change(Term(0)), vote(0, 1)]), "vote in term 0");
        let echo = |term| Statement::Echo { term, batch: Batch(1), content: Digest::default() };
        assert_eq!(judge(check, &wrote(1, &[echo(Term(0)), echo(Term(1 << 15))])), Ok(()));
        rejected(check, &wrote(1, &[echo(Term(1))]), "ECHO in term 1");
        rejected(check, &wrote(1, &[echo(Term(1 << 14))]), "ECHO in term 16384");
        let id = crate::checkers::made_up::id(0, 1);
        rejected(check, &[Event::KeptBack { server: ServerId(1), id }], "did not forward");
        rejected(check, &[Event::Emptied { server: ServerId(1) }], "threw away");
        rejected(check, &[Event::WroteEarly { server: ServerId(1) }], "was drained");
        rejected(check, &[Event::AnsweredEarly { server: ServerId(1) }], "before its disk");
        // A Byzantine guest may write anything.
        let mut broken = wrote(1, &[vote(0, 1), vote(0, 1)]);
        let started = Event::GuestStarted { server: ServerId(1), correct: false };
        broken.insert(0, started);
        assert_eq!(judge(check, &broken), Ok(()));
    }
}
