//! Finds out from the servers' status whether a cluster has the large limits of the coordination
//! service, and whether it is ready to switch to them.

use std::path::Path;

use anyhow::Result;
use coordination::limits::LARGE_MESSAGE_BYTES;
use coordination::usage::LARGE_LIMITS;
use protocol::application::GAUGE_PREFIX;
use protocol::messages::Status;

use crate::health::counters::{Counters, by_name};
use crate::health::readiness;
use crate::session::Operator;

/// Whether a server says that it has the large limits. `None` if its service does not know them.
pub(crate) fn reported_by(status: &Status) -> Option<bool> {
    by_name(status, &format!("{GAUGE_PREFIX}{LARGE_LIMITS}")).map(|large| large == 1)
}

/// A process of this server whose `max_payload_bytes` is too low for the large limits, with that
/// value. It is 0 for a host agent of an older release.
pub(crate) fn too_low(status: &Status) -> Option<(&'static str, u64)> {
    let processes =
        [("guest", status.max_payload_bytes()), ("host agent", status.host_max_payload_bytes())];
    let limit = |(process, bytes): (_, Option<u64>)| Some((process, bytes?));
    processes.into_iter().filter_map(limit).find(|(_, bytes)| *bytes < LARGE_MESSAGE_BYTES as u64)
}

/// Fails unless all servers of the cluster in `dir` are ready for the switch.
pub async fn check_servers(dir: &Path) -> Result<()> {
    readiness::all_have_switched(&Operator::load(dir)?, dir, has_switched).await.map(drop)
}

pub(crate) fn has_switched(status: &Status) -> Result<bool, String> {
    match (reported_by(status), too_low(status)) {
        _ if !status.host_up => Err("has no host agent; start".to_owned()),
        _ if status.catching_up.is_some() => Err("is catching up; wait for".to_owned()),
        (None, _) => Err("runs a release without large limits; upgrade".to_owned()),
        (_, Some((process, 0))) => Err(format!("has a {process} of an older release; upgrade")),
        (_, Some((process, bytes))) => Err(format!(
            "has a {process} with max_payload_bytes = {bytes}; set it to {LARGE_MESSAGE_BYTES} in \
             each cluster.toml and, one at a time, restart"
        )),
        (Some(large), None) => Ok(large),
    }
}
