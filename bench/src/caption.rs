//! The lines that say what a table or a picture was measured on: first the machine, and then the
//! servers with their wall.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use cluster_tools::session::Operator;
use cluster_tools::temp_cluster::TempCluster;
use protocol::counters::StatusCounters;
use protocol::messages::Status;
use shared_registers::cluster::{Cluster, Durability, Wall};

use crate::platform::Platform;

/// How long a running cluster may take to name its walls.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// By the number that a guest's status has for its wall.
const WALLS: [&str; 4] = [
    "without a wall",
    "in the sandbox",
    "in virtual machines under KVM",
    "in virtual machines on an emulated processor",
];
const UNKNOWN_WALL: &str = "behind an unknown wall";

/// The caption of a running cluster.
pub(crate) struct Running {
    pub(crate) lines: Vec<String>,
    /// The ids of the servers that did not answer.
    pub(crate) silent: Vec<usize>,
}

pub(crate) fn of_temporary(cluster: &TempCluster) -> Vec<String> {
    let wall = WALLS[match cluster.supervisor.wall() {
        Wall::None => 0,
        Wall::Vm => 2,
        Wall::Emulator => 3,
        _ => 1,
    }];
    vec![
        format!("Measured on {}.", Platform::here(cluster.supervisor.machine())),
        format!("{}, guests {wall}.", servers(&cluster.operator.cluster)),
    ]
}

/// Only the client's machine is known here, and only the guests can name their walls.
pub(crate) async fn of_running(dir: &Path, config: &Cluster) -> Running {
    let (mut silent, mut servers) = (Vec::new(), servers(config));
    if let Ok(operator) = Operator::load(dir) {
        let reports = operator.query_status(STATUS_TIMEOUT).await;
        silent.extend((0..reports.len()).filter(|id| reports[*id].is_err()));
        for id in &silent {
            servers += &format!(", server {id} does not answer");
        }
        servers += &format!(", guests {} by their word", walls(reports.iter().flatten()));
    } else {
        servers += ", walls and health unknown without the operator's key";
    }
    let lines = vec![format!("Client on {}.", Platform::here(None)), format!("{servers}.")];
    Running { lines, silent }
}

fn servers(config: &Cluster) -> String {
    let durability = if config.limits.durability == Durability::Disk { "with" } else { "without" };
    format!("{} servers {durability} syncs", config.n())
}

fn walls<'a>(statuses: impl Iterator<Item = &'a Status>) -> String {
    let wall = |status: &Status| WALLS.get(usize::try_from(status.wall()?).ok()?).copied();
    let walls = BTreeSet::from_iter(statuses.map(|status| wall(status).unwrap_or(UNKNOWN_WALL)));
    if walls.is_empty() { UNKNOWN_WALL.to_owned() } else { Vec::from_iter(walls).join(" and ") }
}
