//! Tests that memory and disk use reach their bounds early and then stay constant under long load
//! (section 6).

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use shared_registers::cluster::Limits;
use shared_registers::ids::ServerId;

use crate::DIFATO;
use crate::memory::of_all;
use testing::processes::{Builder, Cluster, counter};

/// The total number of requests, sent in ten steps. The baseline is measured after the first step.
/// `SOAK_REQUESTS` overrides the number.
const REQUESTS: u64 = 5_000_000;
/// So few that a busy machine sends them within the time that a command may take.
const REQUESTS_PER_COMMAND: u64 = 100_000;
const MIB: f64 = (1 << 20) as f64;
/// The allowed growth, as a fraction of the baseline.
const GROWTH: f64 = 0.05;

/// A host stores each record's offset and fingerprint in buffers that double, and that grow until
/// the ring first wraps. No record of this load is smaller than a vote.
const PLACE_BYTES: f64 = 2.0 * 16.0;
const RECORD_BYTES: f64 = 114.0;

/// The parts of a process's memory, as they are printed; see `Memory`.
const RESIDENT: &str = "resident";
const PRIVATE: &str = "private";
const FILES: &str = "of files";
const SHARED: &str = "shared";
const REGISTERS: &str = "of registers";

/// Bytes in memory of every process, and on disk of registers and snapshots.
fn sizes(cluster: &Cluster) -> BTreeMap<String, f64> {
    let mut sizes = BTreeMap::new();
    for (process, memory) in of_all(cluster) {
        for (what, kib) in [
            (RESIDENT, memory.resident),
            (PRIVATE, memory.private),
            (FILES, memory.file),
            (SHARED, memory.shared),
            (REGISTERS, memory.registers),
        ] {
            sizes.insert(format!("{process}, {what}"), kib as f64 * 1024.0);
        }
    }
    let paths = cluster.folder.paths();
    sizes.insert("registers, on disk".into(), on_disk(&paths.dir().join("registers")));
    sizes.insert("snapshots, on disk".into(), on_disk(&paths.dir().join("snapshots")));
    sizes
}

/// The allowed final size of `what`. `registers` is the size of a server's register files. Their
/// mapped part grows only until the rings first wrap.
fn bound(what: &str, [before, after]: [&BTreeMap<String, f64>; 2], registers: f64) -> f64 {
    let (process, kind) = what.rsplit_once(", ").unwrap();
    let same = before[what] * (1.0 + GROWTH);
    match kind {
        REGISTERS => registers,
        // The sums of these and of what is private.
        RESIDENT | FILES | SHARED => f64::INFINITY,
        PRIVATE if process.starts_with("host agent") => {
            let mapped = format!("{process}, {REGISTERS}");
            same + PLACE_BYTES / RECORD_BYTES * (after[&mapped] - before[&mapped])
        }
        // While a snapshot is being replaced, the store holds the parts of both.
        _ if process == "snapshots" => 2.0 * before[what],
        _ => same,
    }
}

/// The disk space of all files under a folder, excluding holes.
fn on_disk(folder: &Path) -> f64 {
    let entries = fs::read_dir(folder).unwrap().flatten();
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(data) if data.is_dir() => on_disk(&entry.path()),
        Ok(data) => data.blocks() as f64 * 512.0,
        Err(_) => 0.0, // A guest has just replaced it.
    };
    entries.map(size).sum()
}

fn load(cluster: &Cluster, requests: u64) {
    for sent in (0..requests).step_by(REQUESTS_PER_COMMAND as usize) {
        run_bench(cluster, REQUESTS_PER_COMMAND.min(requests - sent));
    }
}

fn run_bench(cluster: &Cluster, requests: u64) {
    let requests = requests.to_string();
    let load = ["--outstanding", "64", "--payloads", "0/0", "--requests", &requests];
    println!(
        "{}",
        cluster.folder.command("bench", &[&["--client", "0"], &load[..]].concat()).done()
    );
}

#[test]
#[ignore = "takes minutes: .ci/run soak"]
fn a_cluster_under_load_does_not_grow() {
    let requests = std::env::var("SOAK_REQUESTS").map_or(REQUESTS, |n| n.parse().unwrap());
    let whole = Limits::default().ring_bytes;
    let mut cluster = Builder::new(DIFATO).set("ring_bytes", whole).start();
    load(&cluster, requests / 10);
    let before = sizes(&cluster);
    (1..10).for_each(|_| load(&cluster, requests / 10));
    let after = sizes(&cluster);
    cluster.assert_all_run();
    println!("{:28} {:>12} {:>12}", "MiB", "at a tenth", "at the end");
    for (what, bytes) in &after {
        println!("{what:28} {:12.1} {:12.1}", before[what] / MIB, bytes / MIB);
    }
    for id in cluster.ids() {
        let status = cluster.status(id);
        assert!(counter(&status, "host_checkpoints") > 2, "rings were too large: {status:?}");
    }
    let geometry = cluster.description.geometry(ServerId(0));
    let registers = (geometry.read_bytes() + geometry.write_bytes()) as f64;
    for (what, bytes) in &after {
        let most = bound(what, [&before, &after], registers);
        assert!(*bytes <= most, "{what} has grown: {bytes} bytes, and {most} would do");
    }
}
