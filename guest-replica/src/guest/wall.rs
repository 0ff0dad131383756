//! A guest's wall and its limits. Its use of memory and disk goes in. Counters for its status come
//! out, and the decision to ask for higher limits (W5).

mod freed;
mod turn;

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use guard::limits::{BASE_DISK, BASE_MEMORY, STATE_FACTOR};
use guard::opener::Request;
use guard::sandbox::machine_memory;
use protocol::application::Footprint;
use shared_registers::cluster::Cluster;
use shared_registers::ids::Micros;
use shared_registers::memory::release_freed;

use crate::limits::MEMORY_LOOK_EVERY;
use crate::machine::boot;
use crate::setup::Setup;
use crate::sizing::{Needs, guest_needs};
use crate::store::Store;
use crate::supply::Supply;
use freed::Freed;
use turn::{Turn, Usage};

/// The values of the counter `wall`.
#[derive(Clone, Copy)]
enum Kind {
    None = 0,
    Sandbox = 1,
    VirtualMachine = 2,
    Emulator = 3,
}

pub(super) struct Wall {
    kind: Kind,
    /// The process's `/proc/PID/status` and its limit, in the sandbox.
    memory: Option<(File, u64)>,
    /// See [`memory_capacity`].
    capacity: u64,
    /// The mapped register files do not count against that limit.
    registers: u64,
    used: u64,
    look_at: Micros,
    turn: Turn,
    /// The most memory that a later guest gets.
    ceiling: u64,
    cluster: Cluster,
    /// What the application's capacity needs, as last seen.
    needs: Option<Needs>,
    freed: Freed,
}

/// The guest's limit in the sandbox, and otherwise the machine's memory. 0 if it is unknown.
pub(super) fn memory_capacity(setup: &Setup) -> u64 {
    setup.supply.file(Request::Memory).map_or_else(|_| machine_memory(), |(_, limit)| limit.size)
}

impl Wall {
    pub(super) fn new(setup: &Setup) -> Wall {
        let is_init = std::process::id() == 1 && setup.paths.dir() == Path::new(boot::FOLDER);
        let kind = match &*setup.supply {
            Supply::Guard(_) => Kind::Sandbox,
            Supply::Machine(devices) if devices.is_emulated => Kind::Emulator,
            _ if is_init && boot::is_emulated() => Kind::Emulator,
            _ if is_init => Kind::VirtualMachine,
            _ => Kind::None,
        };
        let memory = setup.supply.file(Request::Memory).ok().map(|(file, it)| (file, it.size));
        let geometry = setup.cluster.geometry(setup.me);
        let registers = geometry.read_file_bytes() + geometry.write_file_bytes();
        Wall {
            kind,
            memory,
            capacity: memory_capacity(setup),
            registers,
            used: 0,
            look_at: Micros(0),
            turn: Turn::new(setup.me.0.into(), setup.cluster.n() as u64),
            // Only a guard sets a ceiling.
            ceiling: setup.supply.open(Request::Ceiling).map_or(u64::MAX, |it| it.size),
            cluster: setup.cluster.clone(),
            needs: None,
            freed: Freed::default(),
        }
    }

    pub(super) fn on_footprint(&mut self, now: Micros, footprint: Option<Footprint>) {
        let Some(Footprint { bytes, capacity, .. }) = footprint else { return };
        self.needs = capacity.map(|capacity| guest_needs(capacity, &self.cluster));
        if self.freed.is_release_due(now, bytes) {
            release_freed();
        }
    }

    /// Samples the address space, which is what the limit bounds.
    pub(super) fn look(&mut self, now: Micros) {
        let Some((status, _)) = self.memory.as_ref().filter(|_| now >= self.look_at) else {
            return;
        };
        self.look_at = now.plus(MEMORY_LOOK_EVERY);
        let mut text = [0; 4096];
        let len = status.read_at(&mut text, 0).unwrap_or(0);
        let text = String::from_utf8_lossy(&text[..len]);
        let kib = text.lines().find_map(|line| line.strip_prefix("VmSize:")?.strip_suffix("kB"));
        let kib: u64 = kib.and_then(|kib| kib.trim().parse().ok()).unwrap_or(0);
        self.used = (kib << 10).saturating_sub(self.registers);
    }

    /// Whether this guest is to make way for one with higher limits. `fetched` is the size of a
    /// snapshot that it needs, or 0.
    pub(super) fn is_outgrown(&mut self, now: Micros, store: &Store, fetched: u64) -> bool {
        let (Some((_, memory)), Some(disk)) = (&self.memory, store.usage()) else { return false };
        // U15: a limit that suits the capacity, or cannot rise, is no reason for a turn.
        let needs = self.needs.unwrap_or(Needs { memory: u64::MAX, disk: u64::MAX });
        let below = |limit, enough| if limit < enough { limit } else { u64::MAX };
        let limit = below(*memory, needs.memory.min(self.ceiling));
        let memory = Usage { used: self.used, limit, base: BASE_MEMORY };
        let disk = Usage { used: disk.0, limit: below(disk.1, needs.disk), base: BASE_DISK };
        [memory, disk].iter().any(|usage| usage.is_below(fetched, STATE_FACTOR / 2))
            || self.turn.has_come(now, store.newest_bytes(), [memory, disk])
    }

    /// A limit of 0 means that there is none.
    pub(super) fn counters(&self, store: &Store) -> [(&'static str, u64); 6] {
        let (disk, disk_limit) = store.usage().unwrap_or_default();
        [
            ("wall", self.kind as u64),
            ("memory_bytes", self.used),
            ("memory_limit_bytes", self.memory.as_ref().map_or(0, |(_, limit)| *limit)),
            ("memory_capacity_bytes", self.capacity),
            ("disk_bytes", disk),
            ("disk_limit_bytes", disk_limit),
        ]
    }
}
