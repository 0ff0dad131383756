//! The large limits of the coordination service. A new cluster has them from its first request, by
//! a mark in its id. An existing cluster switches to them once all servers are ready.

use std::ops::Range;
use std::path::Path;

use anyhow::Result;
use coordination::limits::LARGE_MESSAGE_BYTES;
use coordination::usage::LARGE_LIMITS;
use protocol::application::GAUGE_PREFIX;
use protocol::messages::Status;
use shared_registers::crypto::ClusterId;

use crate::health::counter;
use crate::readiness;
use crate::session::Operator;

/// The guest looks for these bytes of the id, in `built_in/coordination.rs`. The mark of shared
/// keys follows them.
const MARK: (Range<usize>, &[u8; 8]) = (16..24, b"large\0\0\x01");

/// Makes a random id into that of a cluster that has the large limits from its start.
pub(crate) fn marked(ClusterId(mut id): ClusterId) -> ClusterId {
    id[MARK.0].copy_from_slice(MARK.1);
    ClusterId(id)
}

/// Whether the cluster with this id has the large limits from its start.
pub(crate) fn is_marked(cluster: &ClusterId) -> bool {
    cluster.0[MARK.0] == *MARK.1
}

/// Whether a server says that it has the large limits. `None` if its service does not know them.
pub(crate) fn reported_by(status: &Status) -> Option<bool> {
    counter(status, &format!("{GAUGE_PREFIX}{LARGE_LIMITS}")).map(|large| large == 1)
}

/// A process of this server whose `max_payload_bytes` is too low for the large limits, with that
/// value. It is 0 for a host agent of an older release.
pub(crate) fn too_low(status: &Status) -> Option<(&'static str, u64)> {
    let processes = [("guest", "max_payload_bytes"), ("host agent", "host_max_payload_bytes")];
    let limit = |(process, name)| Some((process, counter(status, name)?));
    processes.into_iter().filter_map(limit).find(|(_, bytes)| *bytes < LARGE_MESSAGE_BYTES as u64)
}

/// Fails unless all servers of the cluster in `dir` are ready for the switch.
pub async fn check_servers(dir: &Path) -> Result<()> {
    readiness::all_have_switched(&Operator::load(dir)?, dir, has_switched).await.map(drop)
}

fn has_switched(status: &Status) -> Result<bool, String> {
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
