//! The systemd unit that runs a server on its machine.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, anyhow, bail};
use nix::unistd::{Uid, User};

use crate::error::bad_input;
use crate::remote::ssh;

/// The name of the systemd unit, and of its user.
pub(crate) const UNIT: &str = "difato-server";
/// The unit's folder.
pub(crate) const DIR: &str = "/var/lib/difato-server";

pub(crate) fn unit_user() -> Result<User> {
    if !Uid::effective().is_root() {
        return Err(bad_input(format!(
            "only root can install a server in {DIR}; use sudo, or name a folder with --dir"
        )));
    }
    User::from_name(UNIT).context("cannot look up users")?.ok_or_else(|| {
        bad_input(format!(
            "there is no user {UNIT}; install the package difato first, or name a folder with --dir"
        ))
    })
}

pub(crate) fn start_unit() -> Result<()> {
    for words in [["enable", "--now"], ["is-active", "--quiet"]] {
        let ended = Command::new("systemctl").args(words).arg(UNIT).stdin(Stdio::null()).output();
        let ended = ended.map_err(|error| anyhow!("cannot run systemctl: {error}"))?;
        if !ended.status.success() {
            bail!(ssh::one_line(&ended.stderr).unwrap_or_else(|| "the unit is not active".into()));
        }
    }
    Ok(())
}

/// The unit's `MemoryMax` on this machine, if it has one. A command runs outside that unit.
pub(crate) fn memory_max() -> Option<u64> {
    let words = ["show", "--value", "--property=MemoryMax", UNIT];
    let said = Command::new("systemctl").args(words).stdin(Stdio::null()).output().ok()?;
    String::from_utf8_lossy(&said.stdout).trim().parse().ok()
}
