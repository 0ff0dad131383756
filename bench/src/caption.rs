//! The lines that say what a table or a picture was measured on: first the machine, and then the
//! servers with their wall.

use std::path::Path;
use std::time::Duration;

use cluster_tools::session::Operator;
use cluster_tools::temp_cluster::TempCluster;
use protocol::counters::StatusCounters;
use protocol::messages::Status;
use shared_registers::cluster::{Cluster, Durability, Isolation};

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

pub(crate) fn of_temporary(cluster: &TempCluster) -> Vec<String> {
    let wall = WALLS[match cluster.supervisor.isolation() {
        Isolation::None => 0,
        Isolation::Vm => 2,
        Isolation::Emulator => 3,
        _ => 1,
    }];
    vec![
        format!("Measured on {}.", Platform::here(cluster.supervisor.machine())),
        format!("{}, guests {wall}.", servers(&cluster.operator.cluster)),
    ]
}

/// Only the client's machine is known here, and only the guests can name their walls.
pub(crate) async fn of_running(dir: &Path, config: &Cluster) -> Vec<String> {
    vec![
        format!("Client on {}.", Platform::here(None)),
        format!("{}, {}.", servers(config), reported_walls(dir).await),
    ]
}

fn servers(config: &Cluster) -> String {
    let durability = if config.limits.durability == Durability::Disk { "with" } else { "without" };
    format!("{} servers {durability} syncs", config.n())
}

async fn reported_walls(dir: &Path) -> String {
    let Ok(operator) = Operator::load(dir) else {
        return "walls unknown without the operator's key".to_owned();
    };
    let statuses = operator.query_status(STATUS_TIMEOUT).await;
    let wall = |status: &Result<Status, _>| {
        let number = status.as_ref().ok()?.wall()?;
        WALLS.get(usize::try_from(number).ok()?).copied()
    };
    let mut walls: Vec<_> =
        statuses.iter().map(|status| wall(status).unwrap_or("behind an unknown wall")).collect();
    walls.sort_unstable();
    walls.dedup();
    format!("guests {} by their word", walls.join(" and "))
}
