//! Finds and puts back the lines of a `cluster.toml` whose defaults weaken a promise (R10).

use anyhow::Result;
use shared_registers::cluster::Paths;
use toml_edit::{DocumentMut, Value};

use super::{ClusterText, set};
use crate::error::bad_input;

/// Their tables and keys.
const LINES: [(&str, &str); 2] = [("limits", "durability"), ("timing", "change_cap_ms")];

impl ClusterText {
    fn value(&self, table: &str, key: &str) -> Option<Value> {
        self.0.parse::<DocumentMut>().ok()?.get(table)?.get(key)?.as_value().cloned()
    }

    fn missing_lines(&self) -> Vec<(&'static str, &'static str)> {
        LINES.into_iter().filter(|(table, key)| self.value(table, key).is_none()).collect()
    }

    /// Takes the missing ones from another copy, if they fit the other settings.
    pub(crate) fn take_lost_lines(&mut self, other: &ClusterText) -> Result<()> {
        for (table, key) in self.missing_lines() {
            let Some(value) = other.value(table, key) else { continue };
            let mut mended = self.clone();
            mended.edit(|file| {
                set(&mut file[table][key], value.decorated(" ", ""));
                Ok(())
            })?;
            if mended.cluster().is_ok() {
                *self = mended;
            }
        }
        Ok(())
    }

    /// Whether the id shows it. Each cluster with first settings began so, even if they are lost.
    pub(crate) fn began_syncing_first(&self) -> bool {
        !matches!(self.first_settings(), Ok(None))
    }

    /// Fails if it lacks a line for which this folder has a mark.
    pub fn check_marks(&self, paths: &Paths) -> Result<()> {
        match self.missing_lines().iter().find(|(_, key)| paths.had(key).exists()) {
            None => Ok(()),
            Some((_, key)) => Err(bad_input(format!(
                "cluster.toml has lost its `{key}` line, and the default is weaker; put that line \
                 back into every copy of the file"
            ))),
        }
    }

    /// A warning for each such line that the backup of a coordination service lacks. A backup has
    /// no marks, so only the operator knows whether the cluster had the line.
    pub fn weaker_defaults(&self) -> Vec<String> {
        let is_service = self.cluster().is_ok_and(|it| it.application == coordination::NAME);
        let warning = |(_, key)| {
            format!(
                "the backup's cluster.toml has no `{key}` line, so a restore gets the weaker \
                 default; if the cluster had that line, give --keys with saved keys that have it"
            )
        };
        self.missing_lines().into_iter().filter(|_| is_service).map(warning).collect()
    }
}
