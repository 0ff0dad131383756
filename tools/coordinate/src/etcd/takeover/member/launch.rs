//! Starts etcd's real unit for a trial (O11), and changes only what keeps programs away from it.
//!
//! A unit can hide etcd's settings in files, specifiers and scripts. So a stand-in is mounted in
//! the place of etcd's program. It waits until `/proc` has told what it has got, and then becomes
//! etcd, with the few changes. The unit keeps its conditions, its dependencies, its
//! `ExecStartPre=` and its sandbox. Throwaway folders are mounted over those with etcd's data.
//!
//! The unit's changes are in `/run`, so the fence stands again after a reboot.

use std::fs;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cluster_folder::shell::{quote, quote_path};
use cluster_tools::error::bad_input;

use super::effective::variable;
use super::process::Process;
use super::system::{self, Properties, systemctl};
use super::{journal, unit};
use crate::etcd::takeover::types::{Found, STATE_DIR};

const SHELL: &str = "/bin/sh";
/// What the stand-in needs within the unit: `etcd`, `changes`, and perhaps `etcd.yaml`.
const SHARED: &str = "/run/difato-etcd-trial";
/// An `ExecStartPre=` may ask etcd for its version.
const STAND_IN: &str = r#"#!/bin/sh
case $1 in -version | --version) exec /run/difato-etcd-trial/etcd "$@" ;; esac
until [ -e /run/difato-etcd-trial/changes ]; do sleep 0.05; done
. /run/difato-etcd-trial/changes
"#;
/// How long the unit may take until it has a main process. It is above systemd's default.
const START_PATIENCE: Duration = Duration::from_secs(100);
/// How long that process may take until it runs etcd, if it is a script.
const SCRIPT_PATIENCE: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How etcd is being started.
pub(super) struct Launch {
    pub(super) arguments: Vec<String>,
    /// Each has the form `NAME=VALUE`.
    pub(super) variables: Vec<String>,
    pub(super) folder: PathBuf,
}

/// It has the name of the fence in a folder of higher rank, and so replaces the fence. Resetting
/// the fence's condition would also reset the unit's own.
fn drop_in(unit: &str) -> PathBuf {
    format!("/run/systemd/system.control/{unit}.d/{}", unit::FENCE_FILE).into()
}

fn stand_in() -> PathBuf {
    Path::new(STATE_DIR).join("stand-in")
}

/// A line that mounts one path over another within the unit.
fn mount(setting: &str, source: &Path, target: &Path) -> String {
    let [source, target] = [source, target].map(|path| {
        path.to_string_lossy().replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%")
    });
    format!("{setting}=\"{source}\":\"{target}\"\n")
}

/// Returns when the stand-in waits. `folders` has each throwaway folder, with the one that it
/// hides.
pub(super) fn start(unit: &str, found: &Found, folders: &[(PathBuf, PathBuf)]) -> Result<Launch> {
    let (program, real_program) = (&found.installed.program, Path::new(SHARED).join("etcd"));
    system::write(&stand_in(), STAND_IN.as_bytes(), 0o755)?;
    system::write(&real_program, &b""[..], 0o644)?;
    // An `ExecStartPost=` would act on the front end, which has etcd's address.
    let mut settings = format!("{}Restart=no\nExecStartPost=\n", unit::QUICK_STOP);
    settings += &mount("BindReadOnlyPaths", program, &real_program);
    settings += &mount("BindReadOnlyPaths", &stand_in(), program);
    for (throwaway, live) in folders {
        // systemd would follow it as root, wherever etcd's user has pointed it.
        ensure!(!live.is_symlink(), "{} is a link; put the folder itself there", live.display());
        // The operator may have deleted the old data.
        fs::create_dir_all(live)?;
        settings += &mount("BindPaths", throwaway, live);
    }
    fs::create_dir_all(system::parent(&drop_in(unit)))?;
    system::write(&drop_in(unit), settings.as_bytes(), 0o644)?;
    unit::start_as_loaded(unit)?;

    let process = await_stand_in(unit, program)?;
    Ok(Launch {
        arguments: process.arguments()?.split_off(1),
        variables: process.variables()?,
        folder: fs::read_link(process.entry("cwd"))?,
    })
}

fn await_stand_in(unit: &str, program: &Path) -> Result<Process> {
    let mut deadline = Instant::now() + START_PATIENCE;
    loop {
        let state = Properties::of(unit)?;
        unit::check_not_failed(unit, &state)?;
        if let Some(process) = main_process(&state) {
            // A wrapper may be named etcd too.
            if process.runs(SHELL, program) {
                return Ok(process);
            }
            deadline = deadline.min(Instant::now() + SCRIPT_PATIENCE);
        }
        if Instant::now() >= deadline {
            let (program, log) = (program.display(), journal::of_unit(unit));
            return Err(bad_input(format!(
                "{unit} does not run {program}; its log ends with:{log}"
            )));
        }
        sleep(POLL_INTERVAL);
    }
}

fn main_process(state: &Properties) -> Option<Process> {
    let id = state.get("MainPID").parse().ok().filter(|id| *id != 0)?;
    Some(Process { id })
}

/// Lets the stand-in become etcd, with these flags in the place of the unit's.
pub(super) fn proceed(changes: &[(String, String)]) -> Result<()> {
    proceed_after("", changes)
}

/// The same for an etcd that has a configuration file, and then reads `text` in its place.
pub(super) fn proceed_with_file(unit: &str, original: &Path, text: &str) -> Result<()> {
    // The file can hold secrets, so only etcd's account may read the copy.
    let copy = Path::new(SHARED).join("etcd.yaml");
    system::write(&copy, text.as_bytes(), 0o600)?;
    let user = main_process(&Properties::of(unit)?).map(|process| process.user()).transpose()?;
    chown(&copy, user, None)?;
    let check = format!("true <{} || exit\n", quote_path(original));
    proceed_after(&check, &[("config-file".into(), copy.to_string_lossy().into())])
}

/// A repeated flag replaces the earlier one, but etcd refuses a flag beside its variable.
fn proceed_after(check: &str, changes: &[(String, String)]) -> Result<()> {
    let mut script = check.to_owned();
    let mut flags = String::new();
    for (name, value) in changes {
        script += &format!("unset {}\n", variable("ETCD", name));
        flags += &format!(" {}", quote(format!("--{name}={value}")));
    }
    script += &format!("exec {SHARED}/etcd \"$@\"{flags}\n");
    system::write(&Path::new(SHARED).join("changes"), script.as_bytes(), 0o644)
}

/// Undoes [`start`], also for a trial that was killed.
pub(super) fn stop(unit: &str) -> Result<()> {
    if drop_in(unit).exists() {
        systemctl(&["stop", "--job-mode=ignore-dependencies", "--", unit])?;
        system::remove(&drop_in(unit))?;
        // The folder stays if it has the operator's own drop-ins.
        let _ = fs::remove_dir(system::parent(&drop_in(unit)));
        systemctl(&["daemon-reload"])?;
        // A trial that has failed must not leave a failed unit. This fails if it has not.
        let _ = systemctl(&["reset-failed", "--", unit]);
    }
    system::remove(Path::new(SHARED))?;
    system::remove(&stand_in())
}
