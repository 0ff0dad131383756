//! Visits all states breadth-first. It tells them apart by a hash of 128 bits.

use std::collections::{HashSet, VecDeque};
use std::hash::{DefaultHasher, Hasher};

use crate::state::State;
use crate::{Label, Model};

impl Model {
    /// Checks a state and lists its successors.
    fn visit(&self, s: &State, go: &mut impl FnMut(Label, State)) -> Result<(), &'static str> {
        let votes = self.read(s, true);
        let commits = self.commits(&votes, s.sent);
        let answers = self.answers(s, &votes, &commits);
        if let Some(fault) = self.fault(s, &votes, &commits, &answers) {
            return Err(fault);
        }
        for i in 0..self.n {
            self.propose(s, &votes, i, go);
            self.vote(s, &votes, i, go);
            self.leave(s, &votes, i, go);
        }
        if !s.recovered {
            self.recover(s, &votes, go);
            for (answer, disk) in answers.iter().filter(|_| s.believed.is_none()) {
                let mut t = State { believed: Some(*answer), ..s.clone() };
                t.disk[answer.witness as usize] = *disk;
                self.recover(&t, &votes, go);
            }
        }
        Ok(())
    }

    fn starts(&self) -> Vec<State> {
        let sets = if self.on.quick { 1..1 << self.n } else { 0..1 };
        sets.map(|quick| State { quick, ..State::default() }).collect()
    }

    /// Returns the number of states, or a fault with the steps that lead to it.
    pub(crate) fn search(&self) -> Result<usize, (&'static str, Vec<Label>)> {
        let mut queue: VecDeque<Box<[u8]>> =
            self.starts().iter().map(|it| it.pack().into()).collect();
        let mut known: HashSet<u128> = queue.iter().map(|it| hash(it)).collect();
        let mut trail: Vec<Option<(usize, Label)>> = vec![None; queue.len()];
        let mut at = 0;
        while let Some(bytes) = queue.pop_front() {
            let result = self.visit(&State::unpack(&bytes), &mut |label, next| {
                let bytes = next.pack();
                if known.insert(hash(&bytes)) {
                    trail.push(Some((at, label)));
                    queue.push_back(bytes[..].into());
                }
            });
            if let Err(fault) = result {
                let back = Vec::from_iter(std::iter::successors(trail[at], |it| trail[it.0]));
                return Err((fault, back.iter().rev().map(|it| it.1).collect()));
            }
            at += 1;
        }
        Ok(at)
    }
}

fn hash(bytes: &[u8]) -> u128 {
    let mut hasher = DefaultHasher::new();
    hasher.write(bytes);
    let first = hasher.finish();
    hasher.write_u8(1);
    (first as u128) << 64 | hasher.finish() as u128
}
