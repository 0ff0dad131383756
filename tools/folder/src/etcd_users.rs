//! `etcd-users.toml`: whether the front end of a client machine has had users (A11).
//!
//! The servers may be gone when a backup is restored, so the front end notes it while it runs. Only
//! the front ends of listed [machines](crate::machines) have the file.

use std::path::PathBuf;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{Paths, parse_keys};

use crate::error::bad_input;
use crate::files::read_settings;
use crate::{LockedFolder, folder};

/// The contents of the file.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct EtcdUsers {
    /// A restore sets it, and only the operator takes it back.
    pub require_auth: bool,
    /// The counter of the last policy, if that had authentication on.
    enabled_at: Option<u64>,
    /// The space that it has last served.
    space: Option<String>,
}

impl EtcdUsers {
    pub fn path(paths: &Paths) -> PathBuf {
        paths.dir().join("etcd-users.toml")
    }

    /// `None` if the folder has no such file.
    pub fn load(paths: &Paths) -> Result<Option<EtcdUsers>> {
        let path = EtcdUsers::path(paths);
        if !path.exists() {
            return Ok(None);
        }
        parse_keys(&read_settings(paths, &path)?).map(Some).map_err(|why| {
            bad_input(format!(
                "cannot read {}: {why}; leave only `require_auth = true` or `false` in it",
                path.display()
            ))
        })
    }

    /// Its space, if it requires authentication, or will after a restore that is under way.
    pub fn guarded_space(&self, restores: bool) -> Option<String> {
        self.space.clone().filter(|_| self.require_auth || (restores && self.enabled_at.is_some()))
    }

    /// Servers that show an older policy cannot make it forget the users.
    fn observe(&mut self, counter: u64, is_enabled: bool) {
        if self.enabled_at.is_none_or(|known| known < counter) {
            self.enabled_at = is_enabled.then_some(counter);
        }
    }

    fn restore(&mut self) {
        self.require_auth |= self.enabled_at.take().is_some();
    }
}

impl LockedFolder {
    /// Makes this folder's front end note its users from its next start on. It requires
    /// authentication if it may serve one of the spaces that other front ends have `guarded`.
    pub fn begin_noting_users(&self, guarded: &[String]) -> Result<()> {
        self.change_users(|users| {
            let may_serve = |space| users.space.as_ref().is_none_or(|own| own == space);
            users.require_auth |= guarded.iter().any(may_serve);
        })
    }

    /// Notes the policy that the front end has found.
    pub fn note_users(&self, space: String, counter: u64, is_enabled: bool) -> Result<()> {
        self.change_users(|users| {
            users.space = Some(space);
            users.observe(counter, is_enabled);
        })
    }

    /// Call this before the folder gets the `cluster.toml` of a restored cluster.
    pub(crate) fn keep_requiring_users(&self) -> Result<()> {
        if !EtcdUsers::path(&self.paths).exists() {
            return Ok(());
        }
        self.change_users(EtcdUsers::restore)
    }

    fn change_users(&self, change: impl FnOnce(&mut EtcdUsers)) -> Result<()> {
        let mut users = EtcdUsers::load(&self.paths)?.unwrap_or_default();
        change(&mut users);
        folder::write_toml(&self.paths, &EtcdUsers::path(&self.paths), &users)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a11_only_a_later_policy_ends_the_need_for_users() {
        for (disabled_at, is_required) in [(0, true), (5, true), (6, false)] {
            let mut users = EtcdUsers::default();
            users.observe(5, true);
            users.observe(disabled_at, false);
            users.restore();
            users.restore();
            assert_eq!(users.require_auth, is_required, "{disabled_at}");
        }
    }
}
