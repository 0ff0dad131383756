//! Tells a folder that is out of date from a cluster that is down. Failed status queries go in.

use std::cmp::Reverse;

use client::admin::StatusError;
use cluster_folder::plan_file::replaces;
use cluster_folder::state::date;
use protocol::generation::SignedPlan;
use shared_registers::cluster::Cluster;
use shared_registers::ids::ServerId;

use crate::health::warnings::Warning;
use crate::health::{STATUS_TIMEOUT, StatusReport, is_verified};

/// Why a folder's files cannot show the cluster's health.
#[derive(Debug)]
pub(crate) enum Outdated {
    /// Most servers of this newer plan run it.
    Generation(Box<SignedPlan>),
    /// The folder has a plan's `cluster.toml`, and keys that most servers refuse.
    OperatorKey,
}

impl Outdated {
    /// A signed plan may never have started, and one guest can show any. So most must show it.
    pub(crate) async fn find(cluster: &Cluster, reports: &[StatusReport]) -> Option<Outdated> {
        if reports.iter().flatten().filter(|it| is_verified(it)).count() > cluster.f {
            return None;
        }
        let guests = ServerId::all(cluster.n()).zip(cluster.payload_addresses());
        let refuses =
            |id: ServerId| reports[id.index()].as_ref().is_err_and(StatusError::is_mismatch);
        let refusing = Vec::from_iter(guests.filter(|(id, _)| refuses(*id)));
        let mut plans = client::admin::query_plans(cluster, refusing, STATUS_TIMEOUT).await;
        let knows_signer = !plans.is_empty();
        plans.retain(|signed| replaces(&signed.plan, cluster));
        plans.sort_by_key(|signed| Reverse(signed.plan.time));
        plans.dedup();
        for signed in plans {
            let (servers, n) = (&signed.plan.servers, signed.plan.servers.len());
            let guests =
                Vec::from_iter(ServerId::all(n).zip(servers.iter().map(|it| it.payload.clone())));
            let shown = client::admin::query_plans(cluster, guests, STATUS_TIMEOUT).await;
            if shown.iter().filter(|it| **it == signed).count() > n / 2 {
                return Some(Outdated::Generation(Box::new(signed)));
            }
        }
        // After `replace-keys`, the guests show a plan whose admin key this folder does not know.
        let is_wrong_key = |report: &&StatusReport| match report {
            Err(StatusError::WrongKey) => true,
            Err(why @ StatusError::Unreachable(_)) => why.is_mismatch() && !knows_signer,
            _ => false,
        };
        let most_refuse = reports.iter().filter(is_wrong_key).count() > cluster.f;
        (most_refuse && !cluster.plan().is_empty()).then_some(Outdated::OperatorKey)
    }

    pub(crate) fn warning(&self) -> Warning {
        let what = match self {
            Outdated::Generation(signed) => format!(
                "the cluster runs a newer generation than this folder's: its servers or keys were \
                 changed by the signed plan of {}",
                date(signed.plan.time.0)
            ),
            Outdated::OperatorKey => {
                "the cluster runs with newer keys than this folder's".to_owned()
            }
        };
        let advice = "copy cluster.toml and keys/operator.key from the operator's folder";
        Warning { what, advice: advice.to_owned() }
    }
}
