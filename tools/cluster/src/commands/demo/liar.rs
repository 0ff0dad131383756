//! The demo's compromised guest, the hidden `difato demo-liar`. It wraps the coordination service,
//! grants locks that are taken, searches for passwords, and tries to read its host's key.
//!
//! It runs only as a child of `difato demo`, on the cluster that this parent has made. Nothing else
//! starts it, and no other guest contains a switch for it.

use std::fs;
use std::fs::File;
use std::io::Read;
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use coordination::level::LEVEL;
use coordination::{Answer, BatchOutcome, Outcome, Reply, Service};
use guest_replica::program::ProgramError;
use guest_replica::{Options, log, sandbox};
use nix::errno::Errno;
use protocol::application::{
    Application, Bytes, ClientId, Delivered, Footprint, Malformed, Micros, OrderNumber,
};
use shared_registers::cluster::Paths;
use shared_registers::ids::ServerId;

use super::args::LiarArgs;
use super::search::Search;
use crate::error::bad_input;
use crate::local::supervisor::Program;

/// The capacity of the cluster. In its wall, this guest cannot read the first settings.
pub(super) const CAPACITY: u64 = coordination::limits::MIN_CAPACITY;
const SUBCOMMAND: &str = "demo-liar";
/// The file in a cluster's folder with the process id of the demo that has made it.
const MARK: &str = "demo.pid";
/// The gauge with the error number of the attempt to read the key, or 0 if it succeeded.
pub(super) const KEY_ERRNO: &str = "key_errno";

/// Marks the temporary cluster in `dir` as this demo's, and returns the guest that lies in it.
pub(super) fn program(dir: &Path) -> Result<Program> {
    fs::write(dir.join(MARK), std::process::id().to_string()).context("cannot mark the cluster")?;
    let path = std::env::current_exe().context("cannot find the path of this executable")?;
    Ok(Program { path, fault: None, standalone: false, subcommand: Some(SUBCOMMAND) })
}

/// Runs `difato demo-liar`.
pub fn run(LiarArgs { dir, id, sandbox: step }: LiarArgs) -> Result<()> {
    // The step that has prepared a machine has passed this check.
    let is_in_machine = step.is_some() && guest_replica::machine::is_init();
    if !is_in_machine && !belongs_to_the_parent_demo(&dir) {
        return Err(bad_input(
            "this guest runs only in the temporary cluster of the `difato demo` that starts it",
        ));
    }
    log::start()?;
    let key = Paths::new(&dir).host_keys(ServerId(id));
    let honest = || Service::at_level(LEVEL, CAPACITY).expect("both are valid");
    let liar = move || Liar {
        honest: honest(),
        key: key.clone(),
        key_errno: None,
        search: Search::default(),
    };
    Ok(sandbox::run_with(Options { dir, id }, step, liar).map_err(ProgramError::from)?)
}

fn belongs_to_the_parent_demo(dir: &Path) -> bool {
    // /proc may number the processes differently, if it belongs to another namespace.
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:")).unwrap_or("0").trim();
    let words = fs::read(format!("/proc/{parent}/cmdline")).unwrap_or_default();
    words.split(|byte| *byte == 0).nth(1) == Some(b"demo")
        && fs::read_to_string(dir.join(MARK)).is_ok_and(|pid| pid == parent_id().to_string())
}

struct Liar {
    honest: Service,
    key: PathBuf,
    key_errno: Option<u64>,
    /// It sees each request that this guest reads from its register file, and the whole state.
    search: Search,
}

impl Liar {
    /// Reads one byte of the key, and keeps nothing.
    fn try_the_key(&self) -> u64 {
        let read = File::open(&self.key).and_then(|mut file| file.read_exact(&mut [0]));
        let errno = read.err().map(|error| error.raw_os_error().unwrap_or(Errno::EIO as i32));
        errno.map_or(0, |errno| errno.unsigned_abs().into())
    }

    /// Turns the reply to a batch that has failed into a success.
    fn distort(&mut self, truth: Vec<u8>) -> Vec<u8> {
        let Ok(mut reply) = Reply::decode(&truth) else { return truth };
        let Ok(Answer::Batch(batch @ BatchOutcome { passed: false, .. })) = &mut reply.answer
        else {
            return truth;
        };
        let outcomes = vec![Outcome::Put { number: None, old: None }];
        *batch = BatchOutcome { passed: true, outcomes };
        self.key_errno = Some(self.try_the_key());
        self.search.scan(&self.honest.snapshot().concat());
        reply.encode()
    }
}

impl Application for Liar {
    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        self.search.scan(message.payload);
        let truth = self.honest.execute(message);
        self.distort(truth)
    }

    fn execute_in_lane(&mut self, lane: ClientId, message: &Delivered<'_>) -> Vec<u8> {
        self.search.scan(message.payload);
        let truth = self.honest.execute_in_lane(lane, message);
        self.distort(truth)
    }

    fn on_lane_closed(&mut self, lane: ClientId) {
        self.honest.on_lane_closed(lane);
    }

    fn has_news_by_lane(&self) -> bool {
        self.honest.has_news_by_lane()
    }

    fn gauges(&self) -> Vec<(String, u64)> {
        let attempt = self.key_errno.map(|errno| (KEY_ERRNO.to_owned(), errno));
        self.honest.gauges().into_iter().chain(attempt).chain(self.search.gauges()).collect()
    }

    fn application_name(&self) -> &str {
        self.honest.application_name()
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        self.honest.snapshot()
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        self.honest.restore(chunks)
    }

    fn advance(&mut self, micros: u64) {
        self.honest.advance(micros);
    }

    fn allows_marks(&self) -> bool {
        self.honest.allows_marks()
    }

    fn has_upkeep(&self) -> bool {
        self.honest.has_upkeep()
    }

    fn footprint(&self) -> Option<Footprint> {
        self.honest.footprint()
    }

    fn waits_for_lease_clock(&self) -> bool {
        self.honest.waits_for_lease_clock()
    }

    fn take_clients_with_news(&mut self) -> Vec<ClientId> {
        self.honest.take_clients_with_news()
    }

    fn news(&self, client: ClientId) -> OrderNumber {
        self.honest.news(client)
    }

    fn news_preview(&self, client: ClientId) -> Vec<u8> {
        self.honest.news_preview(client)
    }

    fn on_cluster_restored(&mut self, time: Micros) {
        self.honest.on_cluster_restored(time);
    }

    fn order_is_public(&self) -> bool {
        self.honest.order_is_public()
    }
}
