//! Measures the *floor*: the time that an unprocessed message (a token) needs along a request's
//! path on this machine. Takes a payload shape and a cluster size, and returns a row.
//!
//! A ring of [`floor_node`](super::floor_node) processes has the eight [`hops`](super::hops) of a
//! request, with the same channel types and sizes. There are no MACs, checks or bookkeeping, and
//! each process sends only to the next. Each blocks in a single read, which takes one system call
//! less than the product's wait on many sockets. So latency above the floor is what the protocol
//! and its processes add to scheduling, loopback TCP, sockets and copies.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tools::load::payload::Shape;
use cluster_tools::load::rows::{Latencies, Row};
use cluster_tools::load::tally::Tally;
use guard::process::Process;

use crate::hops::HOPS;

/// The scenario of its rows.
pub(crate) const FLOOR: &str = "floor";
/// Rounds that are measured at a time, at most.
const MAX_ROUNDS: u64 = 10_000;

/// What was measured of one shape's ring, possibly in several runs.
pub(crate) struct Floor {
    shape: Shape,
    servers: usize,
    tally: Tally,
}

impl Floor {
    /// An empty measurement for this payload shape and cluster size.
    pub(crate) fn new(shape: Shape, servers: usize) -> Floor {
        Floor { shape, servers, tally: Tally::new(shape, 1, 1) }
    }

    /// Sets up a ring, and measures as many rounds as `requests` (within bounds). To be called on
    /// the main thread: a process of the ring ends with the thread that started it.
    pub(crate) async fn measure(&mut self, requests: u64) -> Result<()> {
        let rounds = requests.min(MAX_ROUNDS);
        let mut ring = Ring::new()?;
        let set_up = ring.set_up(self.shape, self.servers, rounds);
        let starter = set_up.context("cannot set up the processes that measure the floor")?;
        // Wait on another thread, so that this one can handle Ctrl-C. It ends with the ring.
        let run = tokio::task::spawn_blocking(move || read_rounds(starter));
        let (latencies, elapsed) = run.await.context("the floor measurement failed")??;
        let done = latencies.count();
        ensure!(done == rounds, "the floor measurement stopped after {done} of {rounds} rounds");
        self.tally.add(&latencies, elapsed, None);
        Ok(())
    }

    /// All runs as one row.
    pub(crate) fn row(&self) -> Row {
        self.tally.row(FLOOR)
    }

    /// The medians of the runs, and of all, in words.
    pub(crate) fn summary(&self) -> String {
        let each: Vec<String> = self.tally.p50s_us.iter().map(|us| format!("{us:.1}")).collect();
        let p50 = self.row().p50_us;
        format!("{}: {} us, {p50:.1} us in all", self.shape, each.join(" and "))
    }
}

fn read_rounds(starter: BufReader<ChildStdout>) -> Result<(Latencies, Duration)> {
    let (mut latencies, mut elapsed) = (Latencies::new(), Duration::ZERO);
    for line in starter.lines() {
        let line = line.context("the floor measurement failed")?;
        let latency = Duration::from_nanos(line.parse().context("the floor measurement failed")?);
        latencies.add(latency);
        elapsed += latency;
    }
    Ok((latencies, elapsed))
}

/// The nodes and their shared memory folder. Dropping it kills the nodes and removes the folder.
struct Ring {
    /// This field is first, so that the nodes are killed before their folder is removed.
    nodes: Vec<Process>,
    folder: tempfile::TempDir,
}

impl Ring {
    fn new() -> Result<Ring> {
        let folder = tempfile::Builder::new().prefix("difato-floor-").tempdir();
        Ok(Ring { nodes: Vec::new(), folder: folder.context("cannot make a temporary folder")? })
    }

    /// Starts the nodes and joins them. Returns where the first prints its latencies.
    fn set_up(
        &mut self,
        shape: Shape,
        servers: usize,
        rounds: u64,
    ) -> Result<BufReader<ChildStdout>> {
        let program = std::env::current_exe().context("cannot find the path of this program")?;
        let mut outputs = Vec::new();
        for node in 0..HOPS {
            let mut command = command(&program, self.folder.path(), shape, servers, node, rounds);
            let mut child = Process::spawn(&mut command).context("cannot start a process")?;
            outputs.push(BufReader::new(child.take_stdout().context("a pipe is missing")?));
            self.nodes.push(child);
        }
        let address = |output: &mut BufReader<ChildStdout>| {
            let mut line = String::new();
            output.read_line(&mut line).context("cannot read the port of a floor node")?;
            ensure!(line.ends_with('\n'), "a floor node exited before it reported its port");
            Ok(line)
        };
        let addresses = outputs.iter_mut().map(address).collect::<Result<Vec<_>>>()?;
        for (i, node) in self.nodes.iter_mut().enumerate() {
            let mut input = node.take_stdin().context("a pipe is missing")?;
            let next = addresses[(i + 1) % HOPS].as_bytes();
            input.write_all(next).context("cannot send the next port to a floor node")?;
        }
        Ok(outputs.remove(0))
    }
}

fn command(
    program: &Path,
    folder: &Path,
    shape: Shape,
    servers: usize,
    node: usize,
    rounds: u64,
) -> Command {
    let mut command = Command::new(program);
    command.args(["floor-node", "--supervised-by", &std::process::id().to_string()]);
    command.args(["--node", &node.to_string(), "--shape", &shape.to_string()]);
    command.args(["--servers", &servers.to_string(), "--rounds", &rounds.to_string()]);
    command.arg("--folder").arg(folder).stdin(Stdio::piped()).stdout(Stdio::piped());
    command
}
