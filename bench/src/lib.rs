//! `difato bench`: measures latency, throughput and CPU time. Takes the command's arguments, prints
//! tables, and optionally writes JSON and SVG files.
//!
//! | module | one job |
//! |---|---|
//! | [`args`] | the subcommands and their arguments |
//! | `load` | one load, with its floor and its trace |
//! | `pinning` | keeps each server of a temporary cluster on its own cores |
//! | `cost` | CPU time by process, and the rate that it allows |
//! | `walls`, `relayed_guest` | what the sandbox and the relay cost in latency and rate |
//! | `hops` | the path of a request: channels and bytes |
//! | `floor`, `floor_node` | the latency of that path without the protocol |
//! | `trace` | collects timestamps from the client and the guests |
//! | `path` | turns those timestamps into a table of hops |
//! | `targets` | compares results with their targets |
//! | `campaign` | all loads that the targets need, in alternating slices |
//! | `rounds` | the order in which compared sides are measured |
//! | `slices` | the payloads of one load, in alternating slices |
//! | `distribution` | sorted samples and their percentiles |
//! | `failover` | how long service pauses when the sequencer is killed |
//! | `fairness` | what a client that floods costs a quiet one |
//! | `faulty` | a sequencer that proposes wrongly on purpose |
//! | `attacks` | honest clients under attack |
//! | `hostile` | clients that lie |
//! | `scale` | how cost grows with servers, clients, payloads and batches |
//! | `figures`, `subject` | the paper's figures, and the cluster that they measure |
//! | `coordination` | the coordination service: writes, watches, locks, many entries, encryption |
//! | `comparison` | DifATo beside Streamlet and BFT2F |
//! | `platform` | the processor, kernel and QEMU of a measurement |
//! | `caption` | the lines that name the machine and the wall of a table or picture |
//! | `plot` | panels in an SVG file |
//! | `result_file` | the JSON and SVG files |

#![forbid(unsafe_code)]

pub mod args;
mod attacks;
mod campaign;
mod caption;
mod comparison;
mod coordination;
mod cost;
mod distribution;
mod failover;
mod fairness;
mod faulty;
mod figures;
mod floor;
pub mod floor_node;
mod hops;
mod hostile;
mod load;
mod path;
mod pinning;
mod platform;
mod plot;
pub mod relayed_guest;
mod result_file;
mod rounds;
mod scale;
mod slices;
mod subject;
mod targets;
mod trace;
mod walls;

use anyhow::{Result, ensure};
use cluster_tools::load::rows::{Row, render};
use cluster_tools::output;
use cluster_tools::session::unless_interrupted;
// For `distribution`.
use protocol::percentile;
use serde::Serialize;

use self::args::{BenchArgs, Benchmark};
use self::attacks::Attack;
use self::comparison::Comparison;
use self::coordination::encrypted::EncryptionCost;
use self::coordination::workloads::timing::Report;
use self::path::Trace;
use self::walls::Part;

/// Runs `difato bench`.
pub fn run(args: BenchArgs) -> Result<()> {
    let json = args.json.clone();
    let benchmark = args.into_benchmark()?;
    // Open the file first, so that a bad path fails before the measurement.
    let file = json.as_ref().and_then(Option::as_deref).map(result_file::open).transpose()?;
    let stdout = (json == Some(None)).then(output::divert_to_stderr).transpose()?;
    let mut missed = 0;
    let elements = measure(benchmark, &mut missed)?;
    if let Some(stdout) = stdout {
        output::restore(stdout)?;
        output::print(&serde_json::to_string_pretty(&elements)?)?;
    }
    file.map_or(Ok(()), |file| result_file::write(file, &elements))?;
    ensure!(missed == 0, "missed {missed} of the targets; the table marks them");
    Ok(())
}

/// An element of the JSON file's array.
#[derive(Serialize)]
#[serde(untagged)]
enum Element {
    Row(Row),
    Figure(platform::RowOnPlatform),
    Trace(Trace),
    Attack(Box<Attack>),
    Coordination(Report),
    Encryption(EncryptionCost),
    Rival(Comparison),
    Cost(cost::Cost),
    Wall(Box<walls::WallCost>),
}

/// Runs one benchmark. Adds the targets that it has missed to `missed`.
fn measure(benchmark: Benchmark, missed: &mut usize) -> Result<Vec<Element>> {
    match benchmark {
        Benchmark::Load(args) => unless_interrupted(load::measure(&args)),
        Benchmark::Targets { f, requests } => {
            let measured = unless_interrupted(campaign::measure(f.unwrap_or(1).into(), requests))?;
            output::print(&render(&measured.rows))?;
            let (report, count) = targets::report(&measured)?;
            output::print(&report)?;
            *missed += count;
            Ok(measured.rows.into_iter().map(Element::Row).collect())
        }
        Benchmark::Cost { f, requests } => collect(cost::measure(f, requests), Element::Cost),
        Benchmark::Sandbox(rounds) => {
            collect(walls::measure(Part::Sandbox, &rounds), |one| Element::Wall(Box::new(one)))
        }
        Benchmark::Relay(rounds) => {
            collect(walls::measure(Part::Relay, &rounds), |one| Element::Wall(Box::new(one)))
        }
        Benchmark::Scale { requests, warmup } => {
            let scale = unless_interrupted(scale::measure(requests, warmup))?;
            Ok(scale.into_rows().map(Element::Row).collect())
        }
        Benchmark::Coordination { dir, workloads, service } => {
            let measurement = coordination::measure_workloads(dir.as_deref(), &workloads, &service);
            collect(measurement, Element::Coordination)
        }
        Benchmark::Entries { sizes, service } => {
            collect(coordination::measure_entries(&sizes, &service), Element::Coordination)
        }
        Benchmark::Full(service) => {
            collect(coordination::measure_full(&service), Element::Coordination)
        }
        Benchmark::Encrypted(args) => {
            collect(coordination::measure_encrypted(&args), Element::Encryption)
        }
        Benchmark::Ledger { ledger, service, rounds, time } => {
            let measurement = coordination::measure_ledger((&ledger, &service), rounds, &time);
            collect(measurement, Element::Coordination)
        }
        Benchmark::Failover { kills } => collect(failover::measure(kills), Element::Row),
        Benchmark::Steady(run) => {
            Ok(vec![Element::Row(unless_interrupted(failover::steady(run.seconds))?)])
        }
        Benchmark::Fairness(run) => collect(fairness::measure(run.seconds), Element::Row),
        Benchmark::Faulty { program, options } => {
            collect(figures::measure(None, Some(&program), false, None, &options), Element::Figure)
        }
        Benchmark::Attacks { program, seconds } => {
            let program = faulty::program(&program)?;
            collect(attacks::measure(&program, seconds), |one| Element::Attack(Box::new(one)))
        }
        Benchmark::Plot { file, faulty, scale, dir, client, options } => {
            let running = dir.as_deref().zip(client);
            let rows = figures::measure(Some(&file), faulty.as_deref(), scale, running, &options);
            collect(rows, Element::Figure)
        }
        Benchmark::Rivals(args) => {
            Ok(comparison::measure(&args)?.into_iter().map(Element::Rival).collect())
        }
    }
}

fn collect<T>(
    measurement: impl Future<Output = Result<Vec<T>>>,
    element: fn(T) -> Element,
) -> Result<Vec<Element>> {
    Ok(unless_interrupted(measurement)?.into_iter().map(element).collect())
}
