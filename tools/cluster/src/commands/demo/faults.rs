//! Does to a guest of the demo's own cluster what a button asks for.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::Write;
use std::sync::atomic::Ordering;

use anyhow::{Context, Result, anyhow, bail, ensure};
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use shared_registers::bell;
use shared_registers::cluster::Paths;
use shared_registers::ids::ServerId;
use shared_registers::layout::write;
use shared_registers::words::{MappedReadWrite, Words, WordsMut};

use crate::local::supervisor::Role::GuestReplica;
use crate::local::temp_cluster::TempCluster;
use crate::output;

/// The random bytes that one press writes.
const NOISE_BYTES: usize = 4096;

/// A button.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    Kill,
    Restart,
    Pause,
    Resume,
    Noise,
}

/// The state of a guest's process.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum GuestState {
    Running,
    Paused,
    Killed,
}

/// The demo's cluster. It must stay on the main thread, because it starts processes.
pub(super) struct Faults {
    cluster: TempCluster,
    paused: BTreeSet<ServerId>,
}

impl Faults {
    pub(super) fn new(cluster: TempCluster) -> Faults {
        Faults { cluster, paused: BTreeSet::new() }
    }

    /// By server id.
    pub(super) fn states(&self) -> Vec<GuestState> {
        ServerId::all(self.cluster.operator.cluster.n()).map(|id| self.state(id)).collect()
    }

    fn state(&self, id: ServerId) -> GuestState {
        match (self.cluster.supervisor.runs(GuestReplica, id), self.paused.contains(&id)) {
            (false, _) => GuestState::Killed,
            (true, true) => GuestState::Paused,
            (true, false) => GuestState::Running,
        }
    }

    /// Reports processes that ended without a button, and bounds the logs.
    pub(super) fn supervise(&mut self) {
        for death in self.cluster.supervisor.deaths() {
            output::eprint_nonblocking(&death.to_string());
        }
        self.cluster.supervisor.trim_logs();
    }

    pub(super) fn apply(&mut self, id: ServerId, action: Action) -> Result<()> {
        let n = self.cluster.operator.cluster.n();
        ensure!(id.index() < n, "there is no guest {id}; the ids are 0 to {}", n - 1);
        match (action, self.state(id)) {
            (Action::Restart, GuestState::Killed) => {
                self.paused.remove(&id);
                self.cluster.supervisor.start_again(GuestReplica, id)
            }
            (Action::Restart, _) => bail!("guest {id} is still there; kill it first"),
            (_, GuestState::Killed) => bail!("guest {id} was killed; restart it first"),
            (Action::Kill, _) => self.cluster.supervisor.kill(GuestReplica, id).map(drop),
            (Action::Pause, _) => {
                self.paused.insert(id);
                self.cluster.supervisor.signal(GuestReplica, id, Signal::SIGSTOP)
            }
            (Action::Resume, _) => {
                self.paused.remove(&id);
                self.cluster.supervisor.signal(GuestReplica, id, Signal::SIGCONT)
            }
            (Action::Noise, GuestState::Paused) => bail!("guest {id} is paused; resume it first"),
            (Action::Noise, GuestState::Running) => self.write_noise(id),
        }
    }

    /// Does what an intruder in the guest could: appends noise to the write file, and rings.
    fn write_noise(&self, id: ServerId) -> Result<()> {
        let paths = Paths::new(self.cluster.dir());
        let mut noise = [0; NOISE_BYTES];
        getrandom::fill(&mut noise).map_err(|why| anyhow!("cannot get random bytes: {why}"))?;
        let file = OpenOptions::new().read(true).write(true).open(paths.write_file(id));
        let words = MappedReadWrite::map(&file.context("cannot open the register file")?)?;
        let head = words.load(write::HEAD, Ordering::Acquire);
        self.cluster.operator.cluster.geometry(id).frame_ring().put(&words, head, &noise);
        words.store(write::HEAD, head.wrapping_add(NOISE_BYTES as u64), Ordering::Release);
        let rung = bell::connect(&paths.bell(id)).and_then(|mut bell| bell.write_all(&[1]));
        rung.with_context(|| format!("cannot wake host agent {id}"))
    }
}
