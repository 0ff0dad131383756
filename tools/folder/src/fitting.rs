//! What the operator's folder notes so that a later command can fit the capacity (U11).

use std::path::PathBuf;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::Paths;

use crate::admin::plan_path;
use crate::files::read_text;
use crate::plan_file::{PlanFile, ROOM};
use crate::{LockedFolder, folder, steps};

/// The largest capacity that some machines can hold.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Held {
    pub by_memory: u64,
    pub by_memory_and_disk: u64,
}

impl Held {
    pub const ANY: Held = Held::at_most(u64::MAX);

    pub const fn at_most(bytes: u64) -> Held {
        Held { by_memory: bytes, by_memory_and_disk: bytes }
    }

    pub fn min(self, other: Held) -> Held {
        Held {
            by_memory: self.by_memory.min(other.by_memory),
            by_memory_and_disk: self.by_memory_and_disk.min(other.by_memory_and_disk),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct PlanRoom {
    cluster_id: String,
    held: Held,
}

/// What the new machines of this plan hold, by their hosts' offers.
pub fn held_by_plan(paths: &Paths, file: &PlanFile) -> Held {
    let text = read_text(&plan_path(paths).with_extension(ROOM)).unwrap_or_default();
    let noted = toml::from_str::<PlanRoom>(&text).ok();
    noted.filter(|it| it.cluster_id == file.hex_id()).map_or(Held::ANY, |it| it.held)
}

fn marker(paths: &Paths) -> PathBuf {
    paths.dir().join(".unfitted")
}

/// Whether servers have gone to machines that no command has compared with the capacity.
pub fn is_due(paths: &Paths) -> bool {
    marker(paths).exists()
}

/// The lowest size that a host has named since the last fit.
pub fn held_by_hosts(paths: &Paths) -> Held {
    let text = read_text(&marker(paths)).unwrap_or_default();
    text.trim().parse().map_or(Held::ANY, Held::at_most)
}

/// In a folder that is read-only, the next command compares again.
pub fn mark_done(paths: &Paths) {
    let _ = steps::remove(&marker(paths));
}

impl LockedFolder {
    /// See [`is_due`] and [`held_by_hosts`].
    pub fn mark_unfitted(&self, at_most: Option<u64>) -> Result<()> {
        let lowest = held_by_hosts(&self.paths).by_memory.min(at_most.unwrap_or(u64::MAX));
        folder::write(&self.paths, &marker(&self.paths), lowest.to_string().as_bytes())
    }

    /// See [`held_by_plan`].
    pub fn write_plan_room(&self, file: &PlanFile, held: Held) -> Result<()> {
        let room = PlanRoom { cluster_id: file.hex_id(), held };
        folder::write_toml(&self.paths, &plan_path(&self.paths).with_extension(ROOM), &room)
    }
}
