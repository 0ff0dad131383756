//! `bench faulty`: measures a cluster whose sequencer makes wrong proposals, for the paper's
//! Figure 3b. Takes the faulty program and a load, and returns one row per payload.
//!
//! The faulty guest is this program, built with the feature `faulty-guest` in a separate target
//! folder. One in ten of its batches is wrong and ends its term. If one of three servers is faulty,
//! the next sequencer is correct and stays. If all are faulty, the role rotates for ever. The
//! protocol promises nothing in that case, but this fault costs only the term.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use cluster_tools::error::bad_input;
use cluster_tools::load::cpu::Meter;
use cluster_tools::load::group::{Group, Load};
use cluster_tools::load::payload::Shape;
use cluster_tools::load::rows::Row;
use cluster_tools::load::tally::Tally;
use cluster_tools::output;
use cluster_tools::supervisor::Program;
use cluster_tools::temp_cluster::{Spec, TempCluster};
use guest_replica::FAULTY_VERSION;
use shared_registers::cluster::Wall;
use shared_registers::ids::ServerId;

use crate::args::FaultyServers;
use crate::slices;

/// Unmeasured requests, during which the hosts connect. Too few to trigger a wrong proposal.
const WARMUP: u64 = 5;

/// Checks that the program at `path` was built with `faulty-guest`.
pub(crate) fn program(path: &Path) -> Result<Program> {
    let at = path.display();
    let said = Command::new(path).arg("--version").output();
    let said =
        said.map_err(|error| bad_input(format!("the program {at} cannot be run: {error}")))?;
    if String::from_utf8_lossy(&said.stdout).contains(FAULTY_VERSION) {
        // A wall would not pass on the variable that chooses another fault than the default.
        let path = path.to_owned();
        return Ok(Program { path, fault: None, standalone: false, subcommand: None });
    }
    Err(bad_input(format!(
        "the program {at} was built without the faulty guest; build it with the profile of this \
         program, and with `--features faulty-guest --target-dir target/faulty`"
    )))
}

/// With all servers faulty, the payloads alternate on one cluster. A single faulty server has only
/// one term, so each payload then gets a new cluster, and is measured from its first requests.
pub(crate) async fn measure(
    wall: Wall,
    program: &Program,
    servers: FaultyServers,
    shapes: &[Shape],
    load: Load,
) -> Result<Vec<Row>> {
    let mut spec = Spec { wall, ..Spec::new(1, 1) };
    let n = 2 * spec.f + 1;
    let (faulty, shapes_per_cluster, load) = match servers {
        FaultyServers::One => (1, 1, Load { warmup: WARMUP, ..load }),
        FaultyServers::All => (n, shapes.len().max(1), load),
    };
    // This fault is the default, so it needs no variable, and the guest can have its wall.
    let program = Program { subcommand: Some("guest-replica"), ..program.clone() };
    spec.programs = ServerId::all(n).take(faulty).map(|id| (id, program.clone())).collect();
    let scenario = format!("faulty sequencer, {faulty} of {n} servers");
    let mut rows = Vec::new();
    for shapes in shapes.chunks(shapes_per_cluster) {
        let cluster = TempCluster::start(&spec).await?;
        rows.extend(measure_on(&cluster, &scenario, shapes, load).await?);
        cluster.close()?;
    }
    Ok(rows)
}

/// Also prints how many proposals were wrong during each payload, with its warm-up.
async fn measure_on(
    cluster: &TempCluster,
    scenario: &str,
    shapes: &[Shape],
    load: Load,
) -> Result<Vec<Row>> {
    let config = &cluster.operator.cluster;
    shapes.iter().try_for_each(|shape| shape.check(config))?;
    let group = Group::connect(cluster.dir(), config, (0, 1), Meter::of(cluster))?;
    let mut tallies: Vec<_> = shapes.iter().map(|shape| Tally::new(*shape, 1, 1)).collect();
    let mut faults = vec![(0, 0); shapes.len()];
    let mut before = (0, 0);
    for (index, slice) in slices::plan(&vec![load; shapes.len()]) {
        group.measure(shapes[index], slice, &mut tallies[index]).await?;
        let said = cluster.ask_all().await?;
        let now = (said.sum("wrong_proposals"), said.newest_term()?.0);
        faults[index].0 += now.0.saturating_sub(before.0);
        faults[index].1 += now.1.saturating_sub(before.1);
        before = now;
    }
    for (shape, (wrong, terms)) in shapes.iter().zip(faults) {
        output::print(&format!(
            "{scenario}, {shape}: {wrong} wrong proposals, {terms} terms left"
        ))?;
    }
    Ok(tallies.iter().map(|tally| tally.row(&cluster.label(scenario))).collect())
}
