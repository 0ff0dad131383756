//! Sets up the unit `difato-etcd` in the place of a member, starts and stops it, and removes the
//! settings again. The operator's own `etcd.conf` is never changed.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, anyhow};
use cluster_folder::Folder;
use cluster_tools::error::bad_input;

use super::effective::Effective;
use super::system::{self, Properties, command, run, systemctl};
use super::{journal, variables};
use crate::etcd::access::ALLOW_ANYONE;
use crate::etcd::takeover::types::{FRONT_END_DIR, Found, FrontEnd};

const UNIT: &str = "difato-etcd.service";
const CERTIFICATES_UNIT: &str = "difato-etcd-certificates.service";
const SETTINGS: &str = "/etc/difato/etcd-taken-over.conf";
const OWN_SETTINGS: &str = "/etc/difato/etcd.conf";
const DROP_IN: &str = "/etc/systemd/system/difato-etcd.service.d/taken-over.conf";
/// While this file exists, the front end has its ports open, but takes no connection (O11).
const HOLD: &str = "/run/difato-etcd-held";

/// Refuses a machine whose front end has another job, or would not get etcd's settings.
pub(super) fn check_unused() -> Result<()> {
    let unit = Properties::of(UNIT)?;
    if !unit.get("ExecStart").contains("$TAKEN_OVER_ARGS") {
        return Err(bad_input(format!(
            "{UNIT} is masked or changed; `sudo systemctl revert {UNIT}` restores the package's"
        )));
    }
    if !unit.is_stopped() || systemctl(&["is-enabled", UNIT]).is_ok() {
        return Err(bad_input(format!(
            "a front end is in use here already; if no program needs it, run `sudo systemctl \
             disable --now {UNIT}` on this machine"
        )));
    }
    let own = fs::read(OWN_SETTINGS).unwrap_or_default();
    match overriding(&String::from_utf8_lossy(&own)) {
        Some(name) => Err(bad_input(format!(
            "{name} in {OWN_SETTINGS} would override what the take-over sets; remove it"
        ))),
        None => Ok(()),
    }
}

/// The first variable or flag in this `etcd.conf` that the take-over must decide itself.
pub(super) fn overriding(text: &str) -> Option<&str> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with(['#', ';']));
    let mut words = lines.flat_map(|line| line.split([' ', '\t', '=', '"', '\'']));
    words.find(|word| {
        let is_flag = word.starts_with('-') && *word != "--memory-budget";
        is_flag || word.starts_with("ETCD_") || ["DIFATO_CLIENT", ALLOW_ANYONE].contains(word)
    })
}

pub(super) fn set_up(found: &Found, front_end: &FrontEnd) -> Result<()> {
    check_cluster_answers()?;
    // The space gets etcd's present users. If etcd has lost its users since a hand-back, the note
    // of the earlier ones would keep the front end from serving after the switch (A11).
    Folder::lock(Path::new(FRONT_END_DIR))?.forget_seen_users(&front_end.space)?;
    let settings = Effective::recorded(found);
    let has_tls = settings.get("cert-file").is_some();
    let mut drop_in = String::from("# Written by `difato etcd take-over`.\n[Unit]\n");
    if has_tls {
        drop_in += &format!("Wants={CERTIFICATES_UNIT}\nAfter={CERTIFICATES_UNIT}\n");
    }
    for unit in &found.installed.later_units {
        drop_in += &format!("Before={unit}\n");
    }
    system::write(Path::new(SETTINGS), variables::text(&settings, front_end).as_bytes(), 0o644)?;
    system::write(Path::new(DROP_IN), drop_in.as_bytes(), 0o644)?;
    systemctl(&["daemon-reload"])?;
    if has_tls {
        launch("restart", CERTIFICATES_UNIT)?;
    }
    Ok(())
}

/// Uses the front end's account and key. A firewall must not show only after the switch.
fn check_cluster_answers() -> Result<()> {
    let mut request = command("runuser");
    request.args(["--user", "difato-etcd", "--", "/usr/bin/difato"]);
    request.args(["space", "list", "--dir", FRONT_END_DIR]);
    run(&mut request).map(drop).context("a front end here would not reach the cluster")
}

/// Waits until the unit is ready. The error has the end of the unit's log.
fn launch(verb: &str, unit: &str) -> Result<()> {
    let Err(why) = systemctl(&[verb, unit]) else { return Ok(()) };
    match journal::of_unit(unit) {
        log if log.is_empty() => Err(why),
        log => Err(anyhow!("{unit} did not start; its log ends with:{log}")),
    }
}

pub(crate) fn is_held() -> bool {
    Path::new(HOLD).exists()
}

pub(super) fn is_active() -> Result<bool> {
    Ok(Properties::of(UNIT)?.get("ActiveState") == "active")
}

pub(super) fn is_stopped() -> Result<bool> {
    Ok(Properties::of(UNIT)?.is_stopped())
}

/// Returns when the front end has its ports, and has read the space. It stays disabled.
pub(crate) fn start_held() -> Result<()> {
    system::write(Path::new(HOLD), &b""[..], 0o644)?;
    launch("start", UNIT)
}

pub(super) fn release() -> Result<()> {
    system::remove(Path::new(HOLD))
}

/// Returns when the front end is ready, and is enabled.
pub(crate) fn start() -> Result<()> {
    release()?;
    system::set_enabled(UNIT, true)?;
    launch("start", UNIT)?;
    systemctl(&["daemon-reload"]).map(drop)
}

/// Returns when the front end has ended, and is disabled. Units that require it go on running.
pub(crate) fn stop() -> Result<()> {
    system::set_enabled(UNIT, false)?;
    systemctl(&["stop", "--job-mode=ignore-dependencies", UNIT])?;
    release()
}

/// Frees etcd's ports.
pub(super) fn stop_if_running() -> Result<()> {
    if Path::new(SETTINGS).exists() && (is_held() || !Properties::of(UNIT)?.is_stopped()) {
        stop()
    } else {
        Ok(())
    }
}

/// Undoes [`set_up`]. The settings go last, so a second call finishes an interrupted one.
pub(super) fn remove() -> Result<()> {
    if !Path::new(SETTINGS).exists() {
        return Ok(());
    }
    stop()?;
    systemctl(&["stop", CERTIFICATES_UNIT])?;
    system::remove(Path::new(DROP_IN))?;
    systemctl(&["daemon-reload"])?;
    system::remove(Path::new(SETTINGS))
}
