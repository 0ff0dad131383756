//! How a stopped member would be started now: its arguments, variables, folder and account.
//!
//! A unit can hide these in files, specifiers and scripts. So the unit itself is started, with a
//! stand-in in the place of etcd's program, and `/proc` tells what the stand-in has got.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use cluster_tools::error::bad_input;

use super::process::Process;
use super::system::{self, Properties, systemctl};
use super::tool::kept_etcd;
use crate::etcd::takeover::types::{Found, STATE_DIR, Starter};

const SHELL: &str = "/bin/sh";
/// The last line keeps the shell from replacing itself.
const STAND_IN: &str = "#!/bin/sh\nsleep 30\nexit 0\n";
/// How long a unit's script may take until it runs etcd.
const PATIENCE: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Launch {
    pub(super) program: PathBuf,
    pub(super) arguments: Vec<String>,
    /// Each has the form `NAME=VALUE`.
    pub(super) variables: Vec<String>,
    pub(super) folder: PathBuf,
    pub(super) user: u32,
    pub(super) group: u32,
    pub(super) groups: Vec<String>,
}

impl Launch {
    /// `None` for a static pod whose program the take-over has not kept, as in release 0.5.0.
    pub(super) fn of(found: &Found) -> Result<Option<Launch>> {
        match &found.starter {
            Starter::Unit(name) => {
                let launch = start_stand_in(name, found).and_then(|()| read_stand_in(name, found));
                remove_stand_in(name).and(launch).map(Some)
            }
            Starter::StaticPod(_) if !kept_etcd().exists() => Ok(None),
            Starter::StaticPod(pod) => Ok(pod.arguments_on_host()?.map(|arguments| Launch {
                program: kept_etcd(),
                arguments,
                variables: Vec::new(),
                folder: "/".into(),
                user: 0,
                group: 0,
                groups: Vec::new(),
            })),
        }
    }
}

/// It applies after the fence, and a reboot removes it.
fn drop_in(unit: &str) -> PathBuf {
    format!("/run/systemd/system/{unit}.d/zz-difato_trial.conf").into()
}

/// A path in a setting of systemd.
fn quoted(prefix: &str, path: &Path) -> String {
    let text = path.to_string_lossy().replace('\\', "\\\\").replace('"', "\\\"");
    format!("\"{prefix}{}\"", text.replace('%', "%%"))
}

/// The old data is out of reach, in case a script runs another program.
fn start_stand_in(unit: &str, found: &Found) -> Result<()> {
    let script = Path::new(STATE_DIR).join("stand-in");
    system::write(&script, STAND_IN.as_bytes(), 0o755)?;
    let settings = format!(
        "[Unit]\nConditionPathExists=\n[Service]\nType=simple\nRestart=no\nRuntimeMaxSec=60\n\
         ExecCondition=\nExecStartPre=\nExecStartPost=\nBindReadOnlyPaths={}:{}\n\
         InaccessiblePaths={}\n",
        quoted("", &script),
        quoted("", &found.installed.program),
        quoted("-", &found.data_dir.join("member")),
    );
    system::write(&drop_in(unit), settings.as_bytes(), 0o644)?;
    systemctl(&["daemon-reload"])?;
    // Earlier starts must not count against the unit's limit. This fails if there were none.
    let _ = systemctl(&["reset-failed", "--", unit]);
    systemctl(&["start", "--job-mode=ignore-dependencies", "--", unit]).map(drop)
}

fn read_stand_in(unit: &str, found: &Found) -> Result<Launch> {
    let start = Instant::now();
    let process = loop {
        let state = Properties::of(unit)?;
        let main = state.get("MainPID").parse().ok().map(|id| Process { id });
        // A wrapper may be named etcd too.
        if let Some(process) = main.filter(|it| it.runs(SHELL, &found.installed.program)) {
            break process;
        }
        if state.is_stopped() || start.elapsed() >= PATIENCE {
            return Err(bad_input(format!(
                "etcd would not start, because {unit} does not run {}; see `journalctl -u {unit}`",
                found.installed.program.display()
            )));
        }
        sleep(POLL_INTERVAL);
    };
    let (user, group, groups) = process.account()?;
    Ok(Launch {
        program: found.installed.program.clone(),
        arguments: process.arguments()?.split_off(1),
        variables: process.variables()?,
        folder: fs::read_link(process.entry("cwd"))?,
        user,
        group,
        groups,
    })
}

/// Also for a trial that was killed.
pub(super) fn remove_stand_in(unit: &str) -> Result<()> {
    if !drop_in(unit).exists() {
        return Ok(());
    }
    systemctl(&["stop", "--job-mode=ignore-dependencies", "--", unit])?;
    system::remove(&drop_in(unit))?;
    systemctl(&["daemon-reload"]).map(drop)
}
