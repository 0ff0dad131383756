//! One server's health, as its own machine sees it. A host has a key only for its own guest.

use std::path::Path;

use anyhow::Result;
use client::admin::StatusError;
use cluster_folder::{Folder, clients, retired};
use protocol::messages::Status;
use shared_registers::cluster::OperatorKeys;
use shared_registers::ids::ServerId;

use super::snapshot::Snapshot;
use super::{STATUS_TIMEOUT, describe_links, orders_nothing};
use crate::health;
use crate::health::counters::Counters;
use crate::health::{Cause, Problem, Trouble, crashes, full_disk, histories, reaches, walls};

/// Asks the server of a host's folder.
pub(crate) struct OwnServer {
    pub(crate) folder: Folder,
    pub(crate) id: ServerId,
    keys: OperatorKeys,
}

impl OwnServer {
    /// `None` unless the folder has one server, and no key of the operator.
    pub(crate) fn load(dir: &Path) -> Result<Option<OwnServer>> {
        let folder = Folder::open(dir)?;
        let id = folder.only_server().ok().filter(|_| !Folder::is_operators(&folder.paths));
        let Some(id) = id else { return Ok(None) };
        Ok(Some(OwnServer { keys: clients::operator_keys_of_host(&folder.paths, id)?, folder, id }))
    }

    /// Only this server's part of the result has a meaning, and `orders` is about it alone.
    pub(crate) async fn check(&self) -> Snapshot {
        let (Folder { paths, cluster }, id) = (&self.folder, self.id);
        let n = cluster.n();
        let report = client::admin::query_server(cluster, &self.keys, id, STATUS_TIMEOUT).await;
        // The others are taken to be like this one, so that no advice takes them for dead.
        let mut problems = health::problems(&vec![report.clone(); n], |id| {
            retired::is_retired(paths, cluster, id)
        });
        problems.retain(|problem| problem.server == id);
        let why = problems.first().map(|problem| match full_disk::behind(&problems, paths) {
            Some(full) => format!("{}, and {full}", problem.why),
            None => problem.why.to_string(),
        });
        let why = why.or_else(|| self.why_alone(report.as_ref().ok()?));
        let mut reports = vec![Err(StatusError::NoKey); n];
        reports[id.index()] = report;
        let differing = histories::named_by(id, &reports);
        let is_odd = differing.len() > cluster.f;
        if is_odd {
            let why = histories::finding(id, &differing, &reports);
            problems = vec![Problem { server: id, cause: Cause::OtherHistory, why }];
        }
        let why = if is_odd { Some(health::describe(&problems)) } else { why };
        let orders = why.map_or(Ok(()), |why| Err(Trouble { why, transient: false }));
        let now = Snapshot::new(reports, orders, vec![false; n], &walls::enforced(paths, n));
        Snapshot { problems, ..now }.with_settings(cluster, &crashes::noted(paths, n))
    }

    /// Why an active server gets nothing ordered.
    fn why_alone(&self, status: &Status) -> Option<String> {
        if status.sealed_for() > Some(0) {
            return Some("it is sealed for a change, and has not switched yet".into());
        }
        let (cluster, id) = (&self.folder.cluster, self.id);
        let reached = ServerId::all(cluster.n()).filter(|it| *it != id && reaches(status, *it));
        if reached.count() < cluster.f {
            return Some(format!("{}, which are too few", describe_links(id, status, cluster.n())));
        }
        orders_nothing(status).then(|| "requests wait, and none is ordered".into())
    }

    /// One sentence on the result of [`OwnServer::check`].
    pub(crate) fn verdict(&self, now: &Snapshot) -> String {
        let status = now.reports[self.id.index()].as_ref();
        let links = status.map(|it| describe_links(self.id, it, now.reports.len()).to_string());
        let mut own = match &now.orders {
            Ok(()) => format!("this server is healthy: {}", links.unwrap_or_default()),
            Err(why) => format!("this server is not healthy: {why}"),
        };
        let differing = histories::named_by(self.id, &now.reports);
        if (1..=now.f()).contains(&differing.len()) {
            own += &format!("; {}", histories::finding(self.id, &differing, &now.reports));
        }
        format!("{own}; for the whole cluster, run `difato status` on the operator's machine")
    }
}
