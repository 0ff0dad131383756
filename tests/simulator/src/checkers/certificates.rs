//! Checks every commit of a correct replica against the votes in the streams (C1).
//!
//! * The commit extends the replica's previous commit, batch by batch.
//! * `f + 1` distinct servers voted for exactly this history in one term.
//! * Each vote is in that term's segment of its stream (V1), and covers only batches that the voter
//!   had seen (V3).
//! * The replica's own vote may still be in flight (P8). It must enter the stream before the
//!   replica leaves the term, unless the host loses the contents of the machine's memory.
//!
//! This checker is not a second reader. It ignores which term was open and with what evidence. It
//! checks only that the votes for a commit exist.

use std::collections::{BTreeMap, BTreeSet};

use shared_registers::crypto::{ClusterId, Digest};
use shared_registers::ids::{Batch, Seq, ServerId, Term};

use super::{Events, Facts};
use crate::history::{Event, Statement};

/// Maximum number of histories of one length that the checker tracks. A Byzantine sequencer can
/// create many. Beyond this limit, the rest of the run is not checked.
const FORKS: usize = 512;

/// For each history voted for: how much of the sequencer's stream the vote had seen.
type VotedChains = BTreeMap<(Batch, Digest), u64>;

#[derive(Default)]
struct State {
    /// No batch, and `C_0`.
    start: (Batch, Digest),
    /// By batch: each chain value that proposals can have made, and the one before it.
    chains: BTreeMap<Batch, BTreeMap<Digest, Digest>>,
    /// By term and batch: the chain values that the term's proposals can have produced.
    made: BTreeMap<(Term, Batch), BTreeSet<Digest>>,
    too_many: bool,
    segments: BTreeMap<ServerId, Term>,
    /// Terms with an empty opening. Such an opening is an implicit vote for the base.
    opened: BTreeSet<Term>,
    /// The position of the first proposal of each batch in each term.
    proposals: BTreeMap<(Term, Batch), Seq>,
    /// By term and writer: the histories that the writer voted for.
    named: BTreeMap<Term, BTreeMap<ServerId, VotedChains>>,
    /// Hosts that are down. A host that crashed during an admission may have exposed the record.
    /// The history shows that record only after the host restarts.
    down: BTreeSet<ServerId>,
    /// The last commit of each replica.
    committed: BTreeMap<ServerId, (Batch, Digest)>,
    /// Commits that reach `f + 1` votes only with the replica's own vote, which is still in flight.
    owed: BTreeMap<ServerId, (Batch, Digest)>,
}

impl State {
    fn new(cluster: &ClusterId) -> State {
        let start = (Batch(0), Digest::of(&[&cluster.0]));
        let chains = BTreeMap::from([(start.0, BTreeMap::from([(start.1, start.1)]))]);
        State { start, chains, ..State::default() }
    }

    fn admit(&mut self, writer: ServerId, seq: Seq, seen: &[u64], says: &Statement) {
        let segment = self.segments.get(&writer).copied().unwrap_or_default();
        match says {
            Statement::Propose { term, batch, content, .. } if *batch > Batch(0) => {
                for next in self.extend(*term, *batch, content) {
                    // V1: a proposal outside its term's segment is void, and nothing extends it.
                    if *term == segment {
                        self.made.entry((*term, *batch)).or_default().insert(next);
                        let named = self.named.entry(*term).or_default();
                        named.entry(writer).or_default().insert((*batch, next), seq.0);
                    }
                }
                if *term == segment {
                    self.proposals.entry((*term, *batch)).or_insert(seq);
                }
            }
            Statement::Echo { term, batch, content } if *term == segment && *batch > Batch(0) => {
                for next in self.extend(*term, *batch, content) {
                    let named = self.named.entry(*term).or_default();
                    named.entry(writer).or_default().insert((*batch, next), u64::MAX);
                }
            }
            Statement::Propose { term, opens: true, .. } if *term == segment => {
                self.opened.insert(*term);
                self.named.entry(*term).or_default();
            }
            Statement::Vote { term, upto, chain } if *term == segment => {
                let past = seen[term.sequencer(seen.len()).index()];
                let named = self.named.entry(*term).or_default().entry(writer).or_default();
                let most = named.entry((*upto, *chain)).or_default();
                *most = past.max(*most);
            }
            Statement::Change(term) => {
                self.segments.insert(writer, segment.max(term.next()));
            }
            _ => {}
        }
    }

    /// Notes and returns the chain values that a batch can have made.
    fn extend(&mut self, term: Term, batch: Batch, content: &Digest) -> Vec<Digest> {
        let before = Batch(batch.0 - 1);
        let own = self.made.get(&(term, before)).cloned();
        // The first batch of a term continues whatever its base is.
        let any = || self.chains.get(&before).into_iter().flat_map(|all| all.keys());
        let parents = own.unwrap_or_else(|| any().copied().collect());
        let made = Vec::from_iter(parents.iter().map(|chain| Digest::of(&[&chain.0, &content.0])));
        let all = self.chains.entry(batch).or_default();
        all.extend(made.iter().copied().zip(parents));
        self.too_many |= all.len() > FORKS;
        made
    }

    /// Whether the history that ends in `later` contains the one that ends in `earlier`.
    fn continues(&self, later: (Batch, Digest), earlier: (Batch, Digest)) -> bool {
        let (mut batch, mut chain) = later;
        while batch > earlier.0 {
            let Some(before) = self.chains.get(&batch).and_then(|all| all.get(&chain)) else {
                return false;
            };
            (batch, chain) = (Batch(batch.0 - 1), *before);
        }
        (batch, chain) == earlier
    }

    fn commit(&mut self, server: ServerId, end: (Batch, Digest), f: usize) -> Result<(), String> {
        let before = self.committed.insert(server, end).unwrap_or(self.start);
        let (batch, chain) = end;
        if self.down.contains(&server) {
            return Ok(());
        }
        if !self.continues(end, before) {
            return Err(format!(
                "server {server} committed chain {chain} at batch {batch}, which does not continue \
                 chain {} at batch {}",
                before.1, before.0
            ));
        }
        let most = self.voters(end, f, None);
        if batch > Batch(0) && most <= f {
            if self.voters(end, f, Some(server)) <= f {
                return Err(format!(
                    "server {server} committed chain {chain} at batch {batch}, but only {most} \
                     have voted for it in one term"
                ));
            }
            self.owed.insert(server, end);
        }
        Ok(())
    }

    /// The largest number of voters for this history in one term. `and` counts as a voter.
    fn voters(&self, end: (Batch, Digest), f: usize, and: Option<ServerId>) -> usize {
        let batch = end.0;
        let voters = |(term, writers): (&Term, &BTreeMap<ServerId, VotedChains>)| {
            // V3: the voter had seen the batch, or the batch is this term's base from an earlier
            // term.
            let saw = |(upto, chain): (Batch, Digest), past: u64| {
                let earlier =
                    |t: &Term| self.made.get(&(*t, upto)).is_some_and(|m| m.contains(&chain));
                self.proposals.get(&(*term, upto)).is_none_or(|seq| seq.0 <= past)
                    || (0..term.0).map(Term).any(|t| earlier(&t))
            };
            let names = |named: &VotedChains| {
                let mut later = named.range((batch, Digest::default())..);
                later.any(|(later, past)| saw(*later, *past) && self.continues(*later, end))
            };
            let sequencer = term.sequencer(2 * f + 1);
            let opener = self.opened.contains(term).then_some(sequencer);
            let named = writers.iter().filter(|(_, named)| names(named)).map(|(writer, _)| *writer);
            named.chain(opener).chain(and).collect::<BTreeSet<_>>().len()
        };
        self.named.iter().map(voters).max().unwrap_or(0)
    }

    /// P8: called for each admitted record. An owed vote must precede the server's CHANGE.
    fn check_owed_vote(
        &mut self,
        server: ServerId,
        says: &Statement,
        f: usize,
    ) -> Result<(), String> {
        let Some(end) = self.owed.get(&server).copied() else { return Ok(()) };
        if self.voters(end, f, None) > f {
            self.owed.remove(&server);
        } else if matches!(says, Statement::Change(_)) {
            return Err(format!(
                "server {server} counted its own vote for batch {} and left the term without it",
                end.0
            ));
        }
        Ok(())
    }
}

/// Returns the first violation of the properties in the [module](self) documentation.
pub fn check(events: &Events, facts: &Facts) -> Result<(), String> {
    let mut seen = State::new(&facts.cluster);
    for (_, event) in events {
        match event {
            Event::HostCrashed { host } => {
                seen.down.insert(*host);
            }
            Event::HostStarted { host, recovers, .. } => {
                seen.down.remove(host);
                if *recovers {
                    seen.owed.remove(host);
                }
            }
            Event::GuestStarted { server, .. } => {
                seen.committed.remove(server);
            }
            Event::Restored { server, checkpoint, chain, .. } if !seen.too_many => {
                seen.committed.remove(server);
                seen.commit(*server, (checkpoint.batch, *chain), facts.f)?;
            }
            Event::Admitted { host, seq, seen: past, says } if !seen.too_many => {
                seen.admit(*host, *seq, past, says);
                seen.check_owed_vote(*host, says, facts.f)?;
            }
            Event::Committed { server, batch, chain } if !seen.too_many => {
                seen.commit(*server, (*batch, *chain), facts.f)?;
            }
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::made_up::{admitted, committed, judge, rejected, restored};
    use crate::cluster::CLUSTER;

    fn content(what: &str) -> Digest {
        Digest::of(&[what.as_bytes()])
    }

    fn chain(contents: &[&str]) -> Digest {
        let start = State::new(&CLUSTER).start.1;
        contents.iter().fold(start, |chain, what| Digest::of(&[&chain.0, &content(what).0]))
    }

    fn propose(term: u64, batch: u64, what: &str) -> Statement {
        let (term, batch) = (Term(term), Batch(batch));
        Statement::Propose { term, batch, opens: false, content: content(what) }
    }

    fn vote(upto: u64, contents: &[&str]) -> Statement {
        Statement::Vote { term: Term(0), upto: Batch(upto), chain: chain(contents) }
    }

    #[test]
    fn a_commit_has_its_votes_and_continues_the_one_before() {
        let proposed = [
            admitted(0, 1, [0; 3], propose(0, 1, "a")),
            admitted(0, 2, [1, 0, 0], propose(0, 2, "b")),
        ];
        let with = |more: &[_]| [&proposed[..], more].concat();
        let voted = admitted(1, 1, [2, 0, 0], vote(2, &["a", "b"]));
        let both = committed(2, 2, chain(&["a", "b"]));
        let one = committed(2, 1, chain(&["a"]));
        let good = with(&[voted.clone(), one.clone(), both.clone()]);
        assert_eq!(judge(check, &good), Ok(()));
        // A restore from a snapshot needs the same votes.
        let start = restored(1, 2, 9, chain(&["a", "b"]));
        assert_eq!(judge(check, &with(&[voted.clone(), start.clone()])), Ok(()));
        // P8: the own vote may be on its way, and has to come before its writer leaves the term.
        let leaves = |server, seq| admitted(server, seq, [2, 0, 0], Statement::Change(Term(0)));
        let own = admitted(2, 1, [2, 0, 0], vote(2, &["a", "b"]));
        assert_eq!(judge(check, &with(&[both.clone(), own, leaves(2, 2)])), Ok(()));
        let without = "left the term without it";
        rejected(check, &with(&[start, leaves(1, 1)]), without);
        rejected(check, &with(&[both.clone(), leaves(2, 1)]), without);
        // Nobody but the sequencer has voted.
        rejected(check, &with(&[committed(0, 2, chain(&["a", "b"]))]), "1 have voted");
        // A vote that names something else, or what its writer had not seen, or after its CHANGE.
        let other = admitted(1, 1, [2, 0, 0], vote(2, &["a", "c"]));
        rejected(check, &with(&[other, both.clone(), leaves(2, 1)]), without);
        let blind = admitted(1, 1, [1, 0, 0], vote(2, &["a", "b"]));
        rejected(check, &with(&[blind, both.clone(), leaves(2, 1)]), without);
        let late = admitted(1, 2, [2, 1, 0], vote(2, &["a", "b"]));
        rejected(check, &with(&[leaves(1, 1), late, both.clone(), leaves(2, 1)]), without);
        // What is committed was replaced.
        let elsewhere = admitted(0, 3, [2, 0, 0], propose(0, 1, "c"));
        let forked = committed(2, 1, chain(&["c"]));
        rejected(check, &with(&[voted, forked, elsewhere, both]), "does not continue");
    }

    #[test]
    fn nothing_continues_a_proposal_that_came_before_its_term() {
        let in_term_1 =
            Statement::Vote { term: Term(1), upto: Batch(2), chain: chain(&["a", "b"]) };
        let history = [
            admitted(0, 1, [0; 3], propose(0, 1, "a")),
            admitted(2, 1, [1, 0, 0], vote(1, &["a"])),
            committed(2, 1, chain(&["a"])),
            // Void: its writer has yet to leave term 0.
            admitted(1, 1, [1, 0, 1], propose(1, 1, "x")),
            admitted(1, 2, [1, 1, 1], Statement::Change(Term(0))),
            admitted(1, 3, [1, 2, 1], propose(1, 2, "b")),
            admitted(2, 2, [1, 3, 1], Statement::Change(Term(0))),
            admitted(2, 3, [1, 3, 2], in_term_1),
            committed(2, 2, chain(&["a", "b"])),
        ];
        assert_eq!(judge(check, &history), Ok(()));
    }
}
