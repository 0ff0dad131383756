//! Keeps the folder's list of machines in step with a move, so that restores and upgrades start
//! exactly the front ends that may use the space.

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::machines::{FrontEnd, Machine, Machines};
use cluster_tools::members::setup;
use shared_registers::cluster::Paths;

use super::RealWorld;
use crate::etcd::takeover::record::{Phase, Record};

impl RealWorld<'_> {
    /// The listed front ends of the space that are not on etcd's machines, and have this state.
    fn others(&self, record: &Record, state: FrontEnd) -> Result<Vec<Machine>> {
        let listed = Machines::load(&Paths::new(&self.cluster.dir))?;
        let others = listed.active().filter(|other| {
            other.front_end == Some(state)
                && other.front_end_spaces.contains(&record.space)
                && !self.options.machines.iter().any(|own| own.eq_ignore_ascii_case(&other.name))
        });
        Ok(others.cloned().collect())
    }

    pub(super) fn other_front_ends(&self, record: &Record) -> Result<Vec<Machine>> {
        self.others(record, FrontEnd::Serving)
    }

    /// Notes who has lost the space in a committed move, and who has got it back (O15).
    pub(super) fn list_others(&self, record: &Record) -> Result<()> {
        if !matches!(record.phase, Phase::Switched | Phase::Returned) {
            return Ok(());
        }
        let rights = record.rights.as_ref().filter(|_| record.phase == Phase::Switched);
        let is_admitted = |other: &Machine| rights.is_some_and(|all| all.lets_write(other.client));
        let folder = Folder::lock(&self.cluster.dir)?;
        for mut other in self.other_front_ends(record)? {
            // One with the keys of several spaces may serve another of them.
            if other.front_end_spaces.len() == 1 && !is_admitted(&other) {
                other.front_end = Some(FrontEnd::Excluded);
                folder.list_machine(&other)?;
            }
        }
        for mut other in self.others(record, FrontEnd::Excluded)?.into_iter().filter(is_admitted) {
            other.front_end = Some(FrontEnd::Serving);
            folder.list_machine(&other)?;
        }
        Ok(())
    }

    pub(super) fn mark_serving(&self, serves: bool) -> Result<()> {
        // A folder from older saved keys lacks these machines, and must still finish a run.
        let listed = Machines::load(&Paths::new(&self.cluster.dir))?;
        let mut machines = self.options.machines.iter().filter(|it| listed.find(it).is_some());
        machines.try_for_each(|machine| setup::mark_serving(&self.cluster.dir, machine, serves))
    }
}
