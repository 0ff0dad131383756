//! Checks a world after each turn and at its end. The state of the guests and the outcomes of the
//! processes go in. The first violation goes into the report.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use protocol::generation::Origin;
use protocol::messages::ToClient;
use protocol::queries::QueryFrame;
use protocol::snapshot::Snapshot;
use rand::RngExt;
use shared_registers::crypto::Digest;
use shared_registers::ids::{OrderNumber, ServerId, Term};

use super::KEYS;
use super::client::query;
use super::cluster::Sealed;
use super::world::{OPERATOR, World};
use crate::stepped::process::{Outcome, writer_of};

/// The connection on which the checker sends its own queries.
const AUDIT: u64 = 999;

#[derive(Default)]
pub(super) struct Checks {
    /// The payload of each request that was answered.
    answered: BTreeMap<OrderNumber, Vec<u8>>,
    /// The stable snapshots that were looked at.
    seen: BTreeSet<Digest>,
}

impl Checks {
    /// The last write that was answered.
    pub(super) fn last_write(&self) -> OrderNumber {
        let last = self.answered.iter().rfind(|(_, payload)| writer_of(payload).is_some());
        last.map_or(OrderNumber(0), |(order, _)| *order)
    }
}

impl World {
    pub(super) fn check_generation(&mut self, at: usize) {
        self.check_stable_snapshots(at);
        let checked = self.check_replicas(at).and_then(|()| self.check_answered_seals(at));
        if let Err(why) = checked.and_then(|()| self.check_queries(at)) {
            self.fail(format!("in generation {at}, {why}"));
        }
    }

    /// The seal of the generation before, if it names this one.
    fn sealed_for(&self, at: usize) -> Option<&Sealed> {
        self.generations.iter().flat_map(|it| &it.sealed).find(|sealed| sealed.next == at)
    }

    fn check_replicas(&self, at: usize) -> Result<(), String> {
        let generation = &self.generations[at];
        let origin = generation.signed.as_ref().map(|signed| &signed.plan.origin);
        let is_early = matches!(origin, Some(Origin::Seal { .. })) && self.sealed_for(at).is_none();
        let end = generation.ended_at.and(generation.sealed.as_ref()).map(|it| it.delivered);
        for (i, replica) in generation.replicas() {
            let delivered = replica.last_delivered();
            let is_false = |next| generation.seals.iter().all(|seal| seal.next != next);
            if replica.successor().is_some_and(is_false) {
                return Err(format!("server {i} has taken a false seal"));
            }
            if is_early && delivered > OrderNumber(0) {
                return Err(format!("server {i} serves without the sealed state"));
            }
            if end.is_some_and(|end| delivered > end) {
                return Err(format!("server {i} serves although a host has switched"));
            }
        }
        Ok(())
    }

    /// G3: a seal that `f + 1` servers have answered names the successor.
    fn check_answered_seals(&mut self, at: usize) -> Result<(), String> {
        let successor = self.generations[at].sealed.as_ref().map(|it| self.generations[it.next].id);
        let (f, old) = (self.generations[at].n() / 2, &mut self.generations[at]);
        for seal in &mut old.seals {
            let is_reply = |said: &ToClient| match said {
                ToClient::Reply(reply) => (reply.session, reply.count) == seal.request,
                _ => false,
            };
            let answers = old.guests.received.iter().filter(|((to, _), _)| *to == OPERATOR);
            let answers = answers.filter(|(_, said)| said.iter().any(is_reply));
            seal.answered_by.extend(Vec::from_iter(answers.map(|((_, server), _)| *server)));
            if seal.answered_by.len() > f && successor.is_some_and(|next| next != seal.next) {
                return Err("a seal was answered, and another has won".into());
            }
        }
        Ok(())
    }

    /// Queries the sealed guests once their successor has gone on. A guest that has not read the
    /// seal may answer, because a read needs all guests (Q3).
    fn check_queries(&mut self, at: usize) -> Result<(), String> {
        let Some(Sealed { next, delivered, .. }) = self.generations[at].sealed else {
            return Ok(());
        };
        let has_gone_on =
            self.generations[next].replicas().any(|(_, it)| it.last_delivered() > delivered);
        let old = &mut self.generations[at];
        if has_gone_on && self.rng.random_bool(0.2) {
            let query = QueryFrame { number: 1, wants_bytes: true, payload: query().into() };
            let sealed = old.replicas().filter(|(_, replica)| replica.successor().is_some());
            for i in Vec::from_iter(sealed.map(|(i, _)| i)) {
                old.guests.query(i, (AUDIT, KEYS[0]), &query);
            }
        }
        match old.guests.answers.iter().find(|(to, _, it)| *to == AUDIT && it.result.is_some()) {
            Some((_, server, _)) => Err(format!("server {server} answers from an outdated state")),
            None => Ok(()),
        }
    }

    /// A host could switch on any stable snapshot that is sealed.
    fn check_stable_snapshots(&mut self, at: usize) {
        let stable = self.generations[at].replicas().filter_map(|(_, it)| it.snapshot());
        let new = stable.filter(|snapshot| self.checks.seen.insert(snapshot.checkpoint().digest));
        for snapshot in Vec::from_iter(new.cloned()) {
            let Some(next) = snapshot.successor().and_then(|id| self.generation_of(id)) else {
                continue;
            };
            let Some(signed) = &self.generations[next].signed else { continue };
            let first = snapshot.continued_by(&signed.plan).expect("a stable snapshot is valid");
            let is_first_term = snapshot.checkpoint().term == Term(0);
            self.count(if is_first_term { "seal stable" } else { "seal stable in a later term" });
            self.check_first(at, next, &first);
        }
    }

    /// G3, G6: all sealed snapshots of generation `at` give the same first snapshot.
    pub(super) fn check_first(&mut self, at: usize, next: usize, first: &Snapshot) {
        let (delivered, first) = (first.delivered(), first.checkpoint().digest);
        let known = self.generations[at].sealed.get_or_insert(Sealed { next, first, delivered });
        if known.next != next {
            self.fail(format!("generation {at} has two successors"));
        } else if known.first != first {
            self.fail(format!("generation {at} gives two different first snapshots"));
        }
    }

    /// G8: a client moves only along the seals. `to` is `None` for an unsigned plan. Returns it if
    /// the move is allowed.
    pub(super) fn check_move(&mut self, index: usize, to: Option<usize>) -> Option<usize> {
        let (from, number) = (self.clients[index].generation, self.clients[index].process.number);
        let next = |at: &usize| {
            let generation = &self.generations[*at];
            Some(generation.ended_at.and(generation.sealed.as_ref())?.next)
        };
        match std::iter::successors(next(&from), next).position(|at| Some(at) == to) {
            Some(0) => self.count("client followed"),
            Some(_) => self.count("client followed past a generation"),
            None => self.fail(format!("process {number} follows a plan that has no seal")),
        }
        to.filter(|_| !self.has_failed())
    }

    pub(super) fn check_client(&mut self, index: usize) {
        let client = &mut self.clients[index];
        let (number, n) = (client.process.number, client.lines.len());
        let (outcomes, results) = (take(&mut client.process.outcomes), take(&mut client.results));
        let mut ignored = ServerId::all(n).map(|server| client.process.session.ignored(server));
        if let Some(what) = ignored.find(|it| it.is_suspicious() && !self.may_have_lost) {
            self.fail(format!("process {number} accuses a correct server: {what}"));
        }
        for outcome in outcomes {
            match outcome {
                Outcome::Answered(payload, order) => {
                    if self.checks.answered.insert(order, payload).is_some() {
                        self.fail(format!("two requests were answered with {order}"));
                    }
                }
                Outcome::Failed(_) if self.may_have_lost => {}
                Outcome::Failed(why) => self.fail(format!("process {number} got {why}")),
            }
        }
        for (written, order) in results {
            self.count_once("read without ordering");
            if order < written {
                self.fail(format!("process {number} read at {order}, after the write {written}"));
            }
        }
    }

    /// The present generation may have lost all that it has answered, but nothing from before.
    pub(super) fn excuse_loss(&mut self) {
        let kept = self.sealed_for(self.present).map_or(OrderNumber(0), |it| it.delivered);
        self.generations[self.present].seals.iter_mut().for_each(|it| it.answered_by.clear());
        self.checks.answered.retain(|order, _| *order <= kept);
        for client in &mut self.clients {
            client.reads.values_mut().for_each(|written| *written = OrderNumber(0));
            let lines = client.lines.iter_mut().flatten();
            lines.for_each(|line| line.received.clear());
        }
    }

    /// The last generation has every answered request, and no write twice or out of order.
    pub(super) fn check_final_order(&mut self) {
        let order = self.generations[self.present].guests.one_order();
        let is_lost = |(number, payload): &(&OrderNumber, &Vec<u8>)| {
            order.get(number.0 as usize - 1).is_none_or(|(.., delivered)| delivered != *payload)
        };
        if let Some((number, _)) = self.checks.answered.iter().find(is_lost) {
            self.fail(format!("the request that was answered with {number} is lost"));
        }
        let mut last = BTreeMap::new();
        for (process, write) in order.iter().filter_map(|(.., payload)| writer_of(payload)) {
            if last.insert(process, write) >= Some(write) {
                self.fail(format!("write {write} of process {process} is repeated or late"));
            }
        }
    }
}
