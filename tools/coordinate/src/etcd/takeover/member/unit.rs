//! Recognises the systemd unit of a member, stops it for good, and starts it again.
//!
//! The fence is a drop-in with a condition that is never true. Unlike a mask, it works for a unit
//! whose file is in `/etc`, and units that require etcd can still start.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use cluster_tools::error::bad_input;

use super::process::{Process, is_same_file};
use super::system::{self, Properties, UNITS_DIR, systemctl};
use super::{Installed, journal};
use crate::etcd::takeover::types::unrecognised;

/// The relations that need etcd's unit to stay active: its property, and the other unit's setting.
const TIGHT_BONDS: [(&str, &str); 3] =
    [("BoundBy", "BindsTo"), ("RequisiteOf", "Requisite"), ("UpheldBy", "Upholds")];
/// Drop-ins apply in the order of their names.
pub(super) const FENCE_FILE: &str = "zz-difato.conf";
const FENCE: &str = "\
# `difato etcd take-over` has replaced this etcd, so its data is out of date and it must not start.
# `difato etcd hand-back` gives it the current data, and removes this file.
[Unit]
ConditionPathExists=!/

";
/// The rest of that drop-in. It ends within the section of the service.
pub(super) const QUICK_STOP: &str = "\
# The last stop runs no command that could remove the member or its data. It kills etcd, which
# would wait 7 s for its watches. etcd's log holds every answered write.
[Unit]
RefuseManualStop=no
[Service]
ExecStop=
ExecStopPost=
KillMode=control-group
KillSignal=SIGKILL
SuccessExitStatus=SIGKILL
";

fn fence(unit: &str) -> PathBuf {
    format!("{UNITS_DIR}/{unit}.d/{FENCE_FILE}").into()
}

/// Returns the name of the unit whose main process is this etcd.
pub(super) fn recognise(
    process: &Process,
    installed: &mut Installed,
    warnings: &mut Vec<String>,
) -> Result<String> {
    let Some(name) = process.service()? else {
        return Err(unrecognised("neither a systemd service nor the kubelet has started etcd"));
    };
    let unit = Properties::of(&name)?;
    if let Some(what) = obstacle(process, &name, &unit) {
        return Err(unrecognised(what));
    }
    let services = |property| unit.get(property).split(' ').filter(|it| it.ends_with(".service"));
    // Disabling a unit whose file is a link would remove that link. The fence is enough for it.
    let is_link = Path::new(UNITS_DIR).join(&name).is_symlink();
    installed.was_enabled = unit.get("UnitFileState") == "enabled" && !is_link;
    installed.later_units = services("Before").map(Into::into).collect();
    installed.later_units.sort();
    warnings.extend(services("RequiredBy").map(|other| {
        format!("{other} requires {name}, and goes on running. Keep {name} installed.")
    }));
    Ok(name)
}

fn obstacle(process: &Process, name: &str, unit: &Properties) -> Option<String> {
    if unit.get("MainPID") != process.id.to_string() {
        return Some(format!("{name} runs etcd through another program"));
    }
    if !is_same_file(&process.entry("root"), Path::new("/")) {
        return Some(format!("{name} runs etcd in a container"));
    }
    if unit.get("LoadState") != "loaded" || unit.get("Transient") == "yes" {
        return Some(format!("{name} is masked or has no file, so it could not start again"));
    }
    if let Some(setting) =
        ["DynamicUser", "RefuseManualStart"].iter().find(|it| unit.get(it) == "yes")
    {
        return Some(format!("{name} has {setting}=yes"));
    }
    if !unit.get("IPAddressDeny").is_empty() {
        return Some(format!("{name} has IPAddressDeny=, which would not guard a front end"));
    }
    if let Some(folder) = unit.get("RuntimeDirectory").split_whitespace().find(|it| has_files(it)) {
        return Some(format!("stopping {name} would delete the files in /run/{folder}"));
    }
    let (property, setting) = TIGHT_BONDS.iter().find(|(it, _)| !unit.get(it).is_empty())?;
    let other = unit.get(property);
    Some(format!("{other} has {setting}={name}, so it needs etcd to run; write Wants= there"))
}

fn has_files(runtime_directory: &str) -> bool {
    Path::new("/run").join(runtime_directory).read_dir().is_ok_and(|mut all| all.next().is_some())
}

/// Fences and disables the unit, and then stops it. Units that require it go on running.
pub(super) fn stop(name: &str, installed: &Installed) -> Result<()> {
    system::write(&fence(name), [FENCE, QUICK_STOP].concat().as_bytes(), 0o644)?;
    if installed.was_enabled {
        system::set_enabled(name, false)?;
    }
    systemctl(&["daemon-reload"])?;
    systemctl(&["stop", "--job-mode=ignore-dependencies", "--", name])?;
    ensure!(Properties::of(name)?.is_stopped(), "{name} did not stop");
    // A unit that is stopped for good must not raise alarms as failed. This fails if it has not.
    let _ = systemctl(&["reset-failed", "--", name]);
    Ok(())
}

pub(super) fn check_can_start(name: &str) -> Result<()> {
    let unit = Properties::of(name)?;
    let what = match unit.get("LoadState") {
        "loaded" if unit.is_stopped() => return Ok(()),
        "loaded" => format!("{name} runs already; stop it, unless you have gone back by hand"),
        "masked" => format!("{name} is masked; install etcd again, or unmask the unit"),
        _ => format!("{name} is missing or damaged; install etcd again, with its old settings"),
    };
    Err(bad_input(what))
}

/// Undoes [`stop`]. It does not wait, because etcd is ready only when it has a quorum.
pub(super) fn start(name: &str, installed: &Installed) -> Result<()> {
    if installed.was_enabled {
        system::set_enabled(name, true)?;
    }
    system::remove(&fence(name))?;
    start_as_loaded(name)
}

/// Starts the unit with its present drop-ins, and does not wait.
pub(super) fn start_as_loaded(name: &str) -> Result<()> {
    systemctl(&["daemon-reload"])?;
    // A start would only wait for that restart, and the unit would seem to have failed again.
    if Properties::of(name)?.awaits_restart() {
        systemctl(&["stop", "--job-mode=ignore-dependencies", "--", name])?;
    }
    // Earlier starts must not count against the unit's limit. This fails if there were none.
    let _ = systemctl(&["reset-failed", "--", name]);
    systemctl(&["start", "--no-block", "--", name]).map(drop)
}

/// Whether the unit has ended or has crashed since [`start_as_loaded`].
pub(super) fn has_failed(state: &Properties) -> bool {
    let has_ended = state.is_stopped() && state.get("Job").is_empty();
    let has_restarted = state.get("NRestarts").parse().is_ok_and(|count: u32| count > 0);
    let is_restarting = has_restarted && state.get("ActiveState") != "active";
    has_ended || is_restarting || state.awaits_restart()
}

/// The error has the end of the unit's log.
pub(super) fn check_not_failed(name: &str, state: &Properties) -> Result<()> {
    if has_failed(state) {
        bail!("{name} has failed; its log ends with:{}", journal::of_unit(name));
    }
    Ok(())
}
