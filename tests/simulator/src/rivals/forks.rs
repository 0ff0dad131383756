//! Checks what BFT2F promises with up to `2f` faulty servers. The batches that correct servers have
//! committed form a tree, and each path from its root to a leaf is a history.
//!
//! * No history has an invented, repeated or reordered request.
//! * All results that a correct client accepts come from one history.
//! * After a fork, at most one request of each correct client enters both histories.
//! * Every proof is valid and names a faulty server.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;

use rivals::crypto::{Hash, Keys};
use rivals::message::{Reply, request_id};
use rivals::server::{CommittedBatch, Note};
use shared_registers::ids::{OrderId, ServerId};

use super::servers::deliveries;
use super::world::World;
use crate::checkers::{Facts, integrity};
use crate::history::Event;

pub(super) fn histories(world: &World) -> Vec<Vec<&CommittedBatch>> {
    let mut batches: BTreeMap<Hash, &CommittedBatch> = BTreeMap::new();
    for (_, _, note) in &world.notes {
        if let Note::Committed(batch) = note {
            batches.insert(batch.head.digest, batch);
        }
    }
    let inner: BTreeSet<Hash> = batches.values().map(|batch| batch.previous).collect();
    let mut all = Vec::new();
    for leaf in batches.values().filter(|batch| !inner.contains(&batch.head.digest)) {
        let backwards = successors(Some(leaf), |batch| batches.get(&batch.previous));
        let mut history: Vec<&CommittedBatch> = backwards.copied().collect();
        history.reverse();
        all.push(history);
    }
    all
}

pub(super) fn check(world: &World, facts: &Facts) -> Result<(), String> {
    let histories = histories(world);
    for (index, history) in histories.iter().enumerate() {
        let all = world.history.events().iter();
        let mut events: Vec<_> =
            all.filter(|(_, event)| matches!(event, Event::Sent { .. })).cloned().collect();
        for batch in history {
            events.extend(deliveries(ServerId(0), batch).map(|event| (world.now, event)));
        }
        integrity::check(&events, facts)?;
        for other in &histories[..index] {
            check_joins(history, other, facts)?;
        }
    }
    for client in 0..world.config.clients {
        let accepted: Vec<_> = world.accepted.iter().filter(|one| one.client == client).collect();
        if !accepted.is_empty()
            && !histories.iter().any(|history| accepted.iter().all(|one| explains(history, one)))
        {
            return Err(format!("no history has all the results that client {client} accepted"));
        }
    }
    Ok(())
}

fn explains(history: &[&CommittedBatch], reply: &Reply) -> bool {
    let digest = reply.version.as_ref().map(|version| version.body.digest);
    let claim = (request_id(reply.client, reply.count), reply.order, &reply.result);
    let batch = history.iter().find(|batch| Some(batch.head.digest) == digest);
    batch.is_some_and(|batch| batch.executed.iter().any(|e| (e.id, e.order, &e.result) == claim))
}

fn check_joins(a: &[&CommittedBatch], b: &[&CommittedBatch], facts: &Facts) -> Result<(), String> {
    let common = a.iter().zip(b).take_while(|(a, b)| a.head == b.head).count();
    let after_fork = |history: &[&CommittedBatch]| -> BTreeSet<OrderId> {
        history[common..].iter().flat_map(|batch| &batch.executed).map(|done| done.id).collect()
    };
    let mut joined = BTreeSet::new();
    for id in &after_fork(a) & &after_fork(b) {
        if facts.is_correct(id.client) && !joined.insert(id.client) {
            return Err(format!(
                "two requests of client {} entered both histories after batch {common}",
                id.client
            ));
        }
    }
    Ok(())
}

pub(super) fn check_proofs(world: &World) -> Result<(), String> {
    let keys = Keys::simulated(world.config, 0);
    let of_servers = world.notes.iter().filter_map(|(_, _, note)| match note {
        Note::Convicted(proof) => Some(proof),
        _ => None,
    });
    let of_clients = world.callers.iter().flat_map(|caller| caller.client.versions().proofs());
    for proof in of_servers.chain(of_clients) {
        if !proof.is_valid(&keys) || !world.processes[usize::from(proof.liar())].faulty {
            return Err(format!("an invalid proof, or one against a correct server: {proof}"));
        }
    }
    Ok(())
}
