//! Reads a host's streams as a restarted guest would: from a stable snapshot to the last record.
//! A [`Recorder`] takes the application's place. The state of that replica comes out.

use std::collections::VecDeque;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use protocol::guest::registers::Next;
use protocol::replica::{Input, Replica};
use protocol::snapshot::{Content, Recorder};
use shared_registers::checkpoint::Claims;
use shared_registers::cluster::Cluster;
use shared_registers::ids::{Batch, Micros, Seq, ServerId, Term};
use shared_registers::record::{Accept, Body, Checkpoint, Stamp};

use super::hosts::LocalHost;
use super::in_flight;
use super::limits::{CHECKPOINTS_TRIED, POLL};
use super::stores::Stores;

const DAMAGED: &str = "a record in it is damaged; run the command on another host";
const OVERTAKEN: &str = "its records are replaced faster than they can be read; try again";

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
        if state.is_ok() || !host.runs || began.elapsed() > patience {
            return state;
        }
        thread::sleep(POLL);
    }
}

fn attempt(host: &mut LocalHost, cluster: &Cluster, stores: &mut Stores) -> Result<State> {
    let (n, incarnation) = (cluster.n(), host.streams.incarnation());
    let (config, recorder) = (guest_replica::replica_config(cluster, host.id), Recorder::default());
    let application = Box::new(recorder.clone());
    let mut replica = match stable_checkpoints(host, n).iter().find_map(|at| stores.load(at)) {
        Some(snapshot) => Replica::from_snapshot(config, application, snapshot)
            .ok()
            .context("its snapshot does not fit cluster.toml; undo your changes to that file")?,
        None => Replica::new(config, application),
    };
    replica.set_admin_key(cluster.admin_key());
    for writer in ServerId::all(n) {
        host.streams.seek(writer, replica.reader().read_count(writer)).ok().context(
            "no snapshot on this machine matches its stable checkpoint; restart the guest so that \
             it fetches one, or run the command on another host",
        )?;
    }
    replay(host, &mut replica, n)?;
    if host.streams.incarnation() != incarnation {
        bail!(OVERTAKEN);
    }
    let base = in_flight::commit(&mut replica, n).context(DAMAGED)?;
    let mut content = replica.content();
    content.parts.extend(recorder.take_parts());
    Ok(State { progress: (base.parent, base.batch), content })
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

/// Reads at least the records that are exposed now, in causal order (V0).
fn replay(host: &mut LocalHost, replica: &mut Replica, n: usize) -> Result<()> {
    let ends = Vec::from_iter(ServerId::all(n).map(|writer| (writer, host.exposed(writer))));
    let unread = |replica: &Replica| {
        let read = |writer| replica.reader().read_count(writer).0;
        ends.iter().map(|(writer, end)| end.0.saturating_sub(read(*writer))).max().unwrap_or(0)
    };
    while unread(replica) > 0 {
        let (mut advanced, mut blocked) = (false, false);
        for writer in ServerId::all(n) {
            match host.streams.next(writer) {
                Next::Record(record) if replica.can_read(&record.stamp) => {
                    replica.step(Micros(0), Input::Record(record), &mut Vec::new());
                    host.streams.advance(writer);
                    advanced = true;
                }
                Next::Record(_) => blocked = true,
                Next::Nothing => {}
                Next::Reclaimed => bail!(OVERTAKEN),
                Next::Damaged => bail!(DAMAGED),
            }
        }
        if !advanced {
            // A host counts a record just before it exposes it, and may be killed in between.
            if blocked || unread(replica) > 1 {
                bail!(DAMAGED);
            }
            break;
        }
    }
    Ok(())
}
