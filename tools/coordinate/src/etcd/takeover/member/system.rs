//! Runs the machine's programs within a time limit, and changes its files durably.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result, bail};
use atomic_write_file::AtomicWriteFile;
use atomic_write_file::unix::OpenOptionsExt as _;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

/// Where programs are looked for, whatever `sudo` has made of the variable.
pub(crate) const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The administrator's folder for units.
pub(super) const UNITS_DIR: &str = "/etc/systemd/system";
/// How long a program may run. systemd gives a unit 90 s to start.
const MAX_SECONDS: u32 = 300;
/// The exit code of `timeout` after that time.
const TIMED_OUT: i32 = 124;
/// How many of a program's last lines an error repeats.
const MAX_ERROR_LINES: usize = 3;

/// The process groups of the programs that are running.
static RUNNING: Mutex<BTreeSet<Pid>> = Mutex::new(BTreeSet::new());

fn running() -> MutexGuard<'static, BTreeSet<Pid>> {
    RUNNING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Kills the programs of the step in progress, for a process that is about to exit. They would
/// otherwise go on under the next holder of the lock. Whoever runs another one waits for ever.
pub(crate) fn kill_programs() {
    let groups = running();
    for group in groups.iter() {
        // It may have ended just now.
        let _ = killpg(*group, Signal::SIGKILL);
    }
    std::mem::forget(groups);
}

fn output_of(command: &mut Command) -> io::Result<Output> {
    let mut groups = running();
    let child = command.process_group(0).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let group = Pid::from_raw(child.id().cast_signed());
    groups.insert(group);
    drop(groups);
    let output = child.wait_with_output();
    running().remove(&group);
    output
}

/// A command for [`run`]. It inherits no variables, because etcd's tools read them as flags.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("timeout");
    command.arg("--kill-after=5").arg(MAX_SECONDS.to_string()).arg(program);
    command.env_clear().env("PATH", PATH).current_dir("/").stdin(Stdio::null());
    command
}

/// A user and a group.
pub(super) type Account = (u32, u32);

pub(super) fn command_as(program: impl AsRef<OsStr>, account: Option<Account>) -> Command {
    let mut command = command(program);
    if let Some((user, group)) = account {
        command.uid(user).gid(group);
    }
    command
}

/// Returns what the command prints.
pub(crate) fn run(command: &mut Command) -> Result<String> {
    let words = Vec::from_iter(command.get_args().skip(2).map(OsStr::to_string_lossy)).join(" ");
    let output = output_of(command).with_context(|| format!("cannot run `{words}`"))?;
    if output.status.code() == Some(TIMED_OUT) {
        bail!("`{words}` did not end within {MAX_SECONDS} s");
    }
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        let lines = Vec::from_iter(said.lines());
        let last = lines[lines.len().saturating_sub(MAX_ERROR_LINES)..].join(" ");
        bail!("`{words}` failed with {}: {last}", output.status);
    }
    Ok(String::from_utf8_lossy(&output.stdout).into())
}

pub(crate) fn systemctl(words: &[&str]) -> Result<String> {
    // The links of an init script mean nothing beside a unit, and each change costs two reloads.
    run(command("systemctl").args(words).env("SYSTEMCTL_SKIP_SYSV", "1"))
}

/// Enables or disables a unit durably, without a reload.
pub(crate) fn set_enabled(unit: &str, enabled: bool) -> Result<()> {
    systemctl(&[if enabled { "enable" } else { "disable" }, "--no-reload", "--", unit])?;
    for entry in fs::read_dir(UNITS_DIR)? {
        let path = entry?.path();
        if path.is_dir() {
            sync(&path)?;
        }
    }
    sync(Path::new(UNITS_DIR))
}

/// What systemd says about a unit.
pub(super) struct Properties(BTreeMap<String, String>);

impl Properties {
    pub(super) fn of(unit: &str) -> Result<Properties> {
        let text = systemctl(&["show", "--", unit])?;
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        Ok(Properties(pairs.map(|(name, value)| (name.into(), value.into())).collect()))
    }

    pub(super) fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub(super) fn is_stopped(&self) -> bool {
        matches!(self.get("ActiveState"), "inactive" | "failed")
    }

    pub(super) fn awaits_restart(&self) -> bool {
        self.get("SubState").starts_with("auto-restart")
    }
}

pub(super) fn sync(path: &Path) -> Result<()> {
    let synced = File::open(path).and_then(|file| file.sync_all());
    synced.with_context(|| format!("cannot sync {}", path.display()))
}

pub(super) fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

/// Replaces a file in one step, and makes its folder if that is missing.
pub(crate) fn write(path: &Path, mut content: impl Read, mode: u32) -> Result<()> {
    let folder = parent(path);
    let mut replace = || -> Result<()> {
        if !folder.exists() {
            DirBuilder::new().mode(0o755).create(folder)?;
            sync(parent(folder))?;
        }
        let mut file = AtomicWriteFile::options()
            .preserve_mode(false)
            .preserve_owner(false)
            .mode(0o600)
            .open(path)?;
        io::copy(&mut content, &mut file)?;
        file.as_file().set_permissions(Permissions::from_mode(mode))?;
        Ok(file.commit()?)
    };
    replace().with_context(|| format!("cannot write {}", path.display()))
}

/// Removes a file or a whole folder, if it is there. Follows no link.
pub(crate) fn remove(path: &Path) -> Result<()> {
    let removed = match path.symlink_metadata() {
        Err(why) if why.kind() == ErrorKind::NotFound => return Ok(()),
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        _ => fs::remove_file(path),
    };
    removed.with_context(|| format!("cannot remove {}", path.display()))?;
    sync(parent(path))
}

pub(crate) fn rename(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to)
        .with_context(|| format!("cannot rename {} to {}", from.display(), to.display()))?;
    sync(parent(to))?;
    sync(parent(from))
}
