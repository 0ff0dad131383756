//! Finds a host's stable snapshot, and has a decoder add the later records. The state comes out.
//!
//! This process counts the claims itself, because they are what a snapshot is checked against. It
//! uses the host agent's code for that, on records that this code has already admitted.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use guard::read_file::Streams;
use protocol::snapshot::Content;
use shared_registers::cluster::Cluster;
use shared_registers::ids::{Batch, Seq, ServerId, Term};

use super::decoding::{self, Failure, NotReplayed};
use super::hosts::LocalHost;
use super::limits::POLL;
use super::stores::Stores;
use super::tags::Torn;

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
        let state = attempt(host, cluster, stores, Streams::stable)
            .or_else(|_| attempt(host, cluster, stores, Streams::first));
        let is_lasting = |error: &anyhow::Error| error.is::<Failure>() || error.is::<Torn>();
        let is_final = state.as_ref().err().is_none_or(is_lasting);
        if is_final || !host.runs || began.elapsed() > patience {
            return state;
        }
        thread::sleep(POLL);
    }
}

/// Counts the claims after the records that `start` names.
fn attempt(
    host: &mut LocalHost,
    cluster: &Cluster,
    stores: &mut Stores,
    start: fn(&Streams, ServerId) -> Seq,
) -> Result<State> {
    let incarnation = host.streams.incarnation();
    let stable = host.streams.stable_checkpoints(start);
    let snapshot = stable.iter().find_map(|at| stores.load(at).transpose()).transpose()?;
    host.check_tags(snapshot.as_ref().map(|snapshot| &snapshot.checkpoint().cut[..]))?;
    let state = decoding::replay(&host.file, cluster, host.id, snapshot.as_ref());
    if snapshot.is_none() && state.is_err() {
        stores.check_decoders()?;
    }
    if state.is_ok() && host.streams.incarnation() != incarnation {
        bail!(NotReplayed::Overtaken);
    }
    state
}
