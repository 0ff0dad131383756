//! Decides when `cluster up` gives up a start. Exits and health go in, and an error comes out.
//!
//! A start fails if more than `f` servers exit, or one that has never taken part in ordering. A new
//! cluster also fails if it has not started in time. A cluster with records waits instead, because
//! its recovery may take long.

use std::collections::BTreeSet;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, bail};
use cluster_folder::registers::has_written_records;
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::ServerId;

use super::State;
use crate::error::bad_input;
use crate::local::supervisor::{Death, Role, Supervisor};

/// After an exit without a known cause, other exits are reported for this long.
const LINGER: Duration = Duration::from_secs(2);

/// The start of a cluster.
pub(super) struct Start {
    pub(super) began: SystemTime,
    /// Only a new cluster has a time limit, which counts from here.
    new_since: Option<Instant>,
    /// The servers of which a process has exited.
    exited: BTreeSet<ServerId>,
    /// The servers whose guest has ended, in any way.
    guests_ended: BTreeSet<ServerId>,
    /// When the start failed, and through which server.
    failed: Option<(Instant, ServerId)>,
}

impl Start {
    /// Call this before any process starts.
    pub(super) fn new(paths: &Paths, cluster: &Cluster) -> Start {
        let is_new = !ServerId::all(cluster.n()).any(|id| has_written_records(paths, cluster, id));
        Start {
            began: SystemTime::now(),
            new_since: is_new.then(Instant::now),
            exited: BTreeSet::new(),
            guests_ended: BTreeSet::new(),
            failed: None,
        }
    }

    /// Takes note of a process that ended before the cluster served.
    pub(super) fn on_death(
        &mut self,
        death: &Death,
        paths: &Paths,
        cluster: &Cluster,
    ) -> Result<()> {
        self.guests_ended.extend((death.role() == Role::GuestReplica).then_some(death.id()));
        if !death.has_exit_code() {
            return Ok(());
        }
        self.exited.insert(death.id());
        if self.exited.len() > cluster.f || !has_written_records(paths, cluster, death.id()) {
            if let Some(why) = death.bad_input() {
                return Err(bad_input(why));
            }
            self.failed.get_or_insert((Instant::now(), death.id()));
        }
        Ok(())
    }

    /// Whether the start has not failed. Shortly after a failure, this is an error.
    pub(super) fn may_continue(&self, paths: &Paths, cluster: &Cluster) -> Result<bool> {
        if self.guests_ended.len() == cluster.n() {
            bail!("every guest ended before it served; see the logs in {}", paths.logs().display());
        }
        match self.failed {
            Some((at, id)) if at.elapsed() > LINGER => {
                bail!("the cluster cannot start, because a process of server {id} has exited")
            }
            failed => Ok(failed.is_none()),
        }
    }

    /// Fails if a new cluster is late: it cannot order requests, or a server still waits to start.
    pub(super) fn check_deadline(&self, state: &State, supervisor: &mut Supervisor) -> Result<()> {
        let waits = supervisor.processes().iter().any(|it| !supervisor.has_started(it.id));
        let why = match state {
            State::Unavailable(why) => why,
            State::Degraded(why) if waits => why,
            _ => return Ok(()),
        };
        let limit = supervisor.start_timeout();
        if self.new_since.is_some_and(|since| since.elapsed() > limit) {
            let why = supervisor.last_warnings().into_iter().next().unwrap_or_else(|| why.clone());
            bail!("the new cluster did not start within {} s: {why}", limit.as_secs());
        }
        Ok(())
    }
}
