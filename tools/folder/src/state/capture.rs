//! Finds a host's stable snapshot, and has a decoder add the later records. The state comes out.
//!
//! This process counts the claims itself, because they are what a snapshot is checked against. It
//! uses the host agent's code for that, on records that this code has already admitted.

use std::collections::VecDeque;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use protocol::guest::registers::Next;
use protocol::snapshot::Content;
use shared_registers::checkpoint::Claims;
use shared_registers::cluster::Cluster;
use shared_registers::ids::{Batch, Seq, ServerId, Term};
use shared_registers::record::{Accept, Body, Checkpoint, Stamp};

use super::decoding::{self, Failure, NotReplayed};
use super::hosts::LocalHost;
use super::limits::{CHECKPOINTS_TRIED, POLL};
use super::stores::Stores;

/// The state of the cluster, as far as one host knows it.
pub(super) struct State {
    /// The last proposal. Of two states, the higher has all committed batches of the other (B1).
    pub(super) progress: (Option<Term>, Batch),
    pub(super) content: Content,
}

/// A running server reclaims records and snapshots meanwhile, so this retries for `patience`.
pub(super) fn capture(
    host: &mut LocalHost,
    cluster: &Cluster,
    stores: &mut Stores,
    patience: Duration,
) -> Result<State> {
    let began = Instant::now();
    loop {
        // Looking only at the newest records is faster, but a guest that lags has older snapshots.
        for writer in ServerId::all(cluster.n()) {
            let _ = host.streams.seek(writer, host.streams.stable(writer));
        }
        let state = attempt(host, cluster, stores).or_else(|_| {
            ServerId::all(cluster.n()).for_each(|writer| host.streams.rewind(writer));
            attempt(host, cluster, stores)
        });
        let is_final = state.as_ref().err().is_none_or(|error| error.is::<Failure>());
        if is_final || !host.runs || began.elapsed() > patience {
            return state;
        }
        thread::sleep(POLL);
    }
}

fn attempt(host: &mut LocalHost, cluster: &Cluster, stores: &mut Stores) -> Result<State> {
    let incarnation = host.streams.incarnation();
    let stable = stable_checkpoints(host, cluster.n());
    let snapshot = stable.iter().find_map(|at| stores.load(at).transpose()).transpose()?;
    let state = decoding::replay(&host.file, cluster, host.id, snapshot.as_ref());
    if snapshot.is_none() && state.is_err() {
        stores.check_decoders()?;
    }
    if state.is_ok() && host.streams.incarnation() != incarnation {
        bail!(NotReplayed::Overtaken);
    }
    state
}

/// The checkpoints with `f + 1` equal claims from the streams' cursors on, newest first.
pub(super) fn stable_checkpoints(host: &mut LocalHost, n: usize) -> VecDeque<Checkpoint> {
    let ends = Vec::from_iter(ServerId::all(n).map(|writer| (writer, host.exposed(writer))));
    let (mut claims, mut found, mut stable) =
        (Claims::new(n, None), vec![None; n], VecDeque::new());
    loop {
        for (found, end) in found.iter_mut().zip(&ends).filter(|(found, _)| found.is_none()) {
            *found = next_claim(host, &claims, *end);
        }
        let Some(became_stable) = claims.count_lowest(&mut found) else { return stable };
        if let Some(checkpoint) = claims.stable().filter(|_| became_stable) {
            stable.push_front(checkpoint.clone());
            stable.truncate(CHECKPOINTS_TRIED);
        }
    }
}

fn next_claim(
    host: &mut LocalHost,
    claims: &Claims,
    (writer, end): (ServerId, Seq),
) -> Option<(Stamp, Checkpoint)> {
    while let Next::Record(record) = host.streams.next(writer)
        && record.stamp.seq <= end
    {
        let stamp = record.stamp;
        let claim = match Body::decode(record.body, stamp.seen.len()) {
            Ok(Body::Accept(Accept { checkpoint, .. })) => checkpoint,
            _ => None,
        };
        host.streams.advance(writer);
        if let Some(claim) = claim.filter(|claim| claims.says_something(&stamp, claim)) {
            return Some((stamp, claim));
        }
    }
    None
}
