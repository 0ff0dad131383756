//! The settings that a change of the cluster can give new values (G11).
//!
//! All servers must agree on them. With different retentions, for example, their snapshots would
//! differ. So they change only where all servers start again at once.

use anyhow::Result;
use protocol::generation::SignedPlan;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{Cluster, Durability};

use super::{ClusterText, set};
use crate::plan_file::replaces;

/// Four values of a `cluster.toml`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlannedSettings {
    pub durability: Durability,
    pub retain_messages: usize,
    pub retain_bytes: usize,
    pub lease_clock: bool,
}

impl PlannedSettings {
    pub fn of(cluster: &Cluster) -> PlannedSettings {
        PlannedSettings {
            durability: cluster.limits.durability,
            retain_messages: cluster.limits.retain_messages,
            retain_bytes: cluster.limits.retain_bytes,
            lease_clock: cluster.lease_clock,
        }
    }

    /// These settings, with durability `disk` and the lease clock if `other` has them. Only an
    /// operator's flag may give up a protection.
    pub fn no_weaker_than(mut self, other: PlannedSettings) -> PlannedSettings {
        if other.durability == Durability::Disk {
            self.durability = Durability::Disk;
        }
        self.lease_clock |= other.lease_clock;
        self
    }

    /// The settings of a restored cluster. A `backup` may be from before a change, and the
    /// `operators` copy may have missed one. So the later generation decides the retention, and
    /// neither copy can weaken the other.
    pub fn for_restore(backup: &Cluster, operators: &Cluster) -> PlannedSettings {
        let plan = SignedPlan::of(operators).ok().flatten();
        let is_later = plan.is_some_and(|signed| replaces(&signed.plan, backup));
        let (later, earlier) = if is_later { (operators, backup) } else { (backup, operators) };
        PlannedSettings::of(later).no_weaker_than(PlannedSettings::of(earlier))
    }
}

impl ClusterText {
    /// Writes the lines whose values differ.
    pub fn set_planned(&mut self, new: PlannedSettings) -> Result<()> {
        let old = PlannedSettings::of(&self.cluster()?);
        if new.durability != old.durability {
            self.set_limit("durability", &toml::Value::try_from(new.durability)?.to_string())?;
        }
        if new.retain_messages != old.retain_messages {
            self.set_limit("retain_messages", &new.retain_messages.to_string())?;
        }
        if new.retain_bytes != old.retain_bytes {
            self.set_limit("retain_bytes", &new.retain_bytes.to_string())?;
        }
        if new.lease_clock != old.lease_clock {
            self.edit(|file| {
                set(&mut file["lease_clock"], new.lease_clock);
                Ok(())
            })?;
        }
        self.cluster().map(drop)
    }

    /// Gives a backup's text the settings [for a restore](PlannedSettings::for_restore).
    pub fn keep_planned(&mut self, operators: &Cluster) -> Result<()> {
        self.set_planned(PlannedSettings::for_restore(&self.cluster()?, operators))
    }
}
