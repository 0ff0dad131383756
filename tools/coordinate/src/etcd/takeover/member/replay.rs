//! Lets etcd apply the whole log of a stopped member to a copy of its database (O15).
//!
//! etcd answers a write before the database has it, and only etcd knows all that an entry does. It
//! runs here as a cluster of one, with none of the unit's settings, because those may be why it has
//! failed. Its sockets are files in the private folder of the copy, so no program can reach it.

use std::fs::{File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use etcd_snapshot::Log;
use nix::fcntl::OFlag;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::system::{self, command_as, run};
use super::{check_room, journal, tool};
use crate::etcd::limits::{MEMBER_POLL_INTERVAL, MEMBER_START_PATIENCE};
use crate::etcd::takeover::types::{Found, Starter};

fn work_folder(found: &Found) -> PathBuf {
    found.data_dir.join("restored-replay")
}

/// Removes the copy, also that of a run that was killed.
pub(super) fn remove_copy(found: &Found) -> Result<()> {
    system::remove(&work_folder(found))
}

/// Returns the database with all entries applied. `log` has been read from the files `log_files`.
pub(crate) fn replay(
    found: &Found,
    member: &Path,
    log_files: &[PathBuf],
    log: &Log,
) -> Result<File> {
    remove_copy(found)?;
    let database = copy_and_run(found, member, log_files, log);
    // The open file outlasts its name.
    remove_copy(found).and(database)
}

fn copy_and_run(found: &Found, member: &Path, log_files: &[PathBuf], log: &Log) -> Result<File> {
    let (work, owner) = (work_folder(found), found.installed.owner);
    let (data, copied_log) = (work.join("member"), work.join("member/wal"));
    check_room(&found.data_dir, member.join("snap/db").metadata()?.len())?;
    // These folders belong to etcd's user, who could make root follow a link.
    let as_owner = |program| command_as(program, Some(owner));
    run(as_owner("mkdir").arg("--mode=700").args([&work, &data, &copied_log]))?;
    run(as_owner("cp").arg("--recursive").arg(member.join("snap")).arg(&data))?;
    run(as_owner("cp").args(log_files).arg(&copied_log))?;
    let open = |path: PathBuf| -> Result<File> {
        let mut options = File::options();
        let file =
            options.read(true).write(true).custom_flags(OFlag::O_NOFOLLOW.bits()).open(&path);
        let file = file.with_context(|| format!("cannot open {}", path.display()))?;
        ensure!(file.metadata()?.uid() == owner.0, "{} was replaced", path.display());
        Ok(file)
    };

    let last_name = log_files.last().and_then(|path| path.file_name());
    log.commit_all(&open(copied_log.join(last_name.context("etcd's log has no file")?))?)?;
    run_until_ready(found, &work).context("etcd cannot apply its log")?;
    open(data.join("snap/db"))
}

/// etcd tells its supervisor that it is ready once it has applied all earlier entries. It writes
/// its database out when it is asked to end.
fn run_until_ready(found: &Found, work: &Path) -> Result<()> {
    let (user, group) = found.installed.owner;
    // The path of a socket must be short, so this one is not in the data directory.
    let private = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir()?;
    let socket_path = private.path().join("ready");
    let socket = UnixDatagram::bind(&socket_path)?;
    socket.set_read_timeout(Some(MEMBER_POLL_INTERVAL))?;
    for path in [&socket_path, private.path()] {
        chown(path, Some(user), Some(group))?;
    }

    let program = match found.starter {
        Starter::Unit(_) => found.installed.program.clone(),
        Starter::StaticPod(_) => tool::kept_etcd(),
    };
    let log = tempfile::tempfile()?;
    let mut etcd = Command::new("/usr/bin/setpriv");
    etcd.args(["--pdeathsig=KILL", "--"]).arg(program).arg(format!("--name={}", found.name));
    etcd.args(["--data-dir=.", "--force-new-cluster", "--listen-peer-urls=unix://peers:1"]);
    etcd.args([
        "--listen-client-urls=unix://clients:1",
        "--advertise-client-urls=unix://clients:1",
    ]);
    // A member that is alone needs no time for its election.
    etcd.args(["--heartbeat-interval=10", "--election-timeout=100"]);
    etcd.env_clear().env("NOTIFY_SOCKET", &socket_path).env("ETCD_UNSUPPORTED_ARCH", "arm64");
    etcd.uid(user).gid(group).current_dir(work).stdin(Stdio::null());
    let etcd = etcd.stdout(log.try_clone()?).stderr(log.try_clone()?).spawn();
    let mut etcd = etcd.context("cannot run setpriv")?;

    let is_ready = await_ready(&mut etcd, &socket);
    if etcd.try_wait()?.is_none() {
        let signal = if matches!(is_ready, Ok(true)) { Signal::SIGTERM } else { Signal::SIGKILL };
        kill(Pid::from_raw(etcd.id().try_into()?), signal)?;
    }
    let status = etcd.wait()?;
    // After its last write to the database, etcd ends itself with the signal that it has got.
    let has_ended_well = status.success() || status.signal() == Some(Signal::SIGTERM as i32);
    if !is_ready? || !has_ended_well {
        bail!("its log ends with:{}", journal::of_file(&log));
    }
    Ok(())
}

/// Returns false if etcd ends, or takes too long.
fn await_ready(etcd: &mut Child, socket: &UnixDatagram) -> io::Result<bool> {
    let start = Instant::now();
    let mut message = [0; 64];
    while etcd.try_wait()?.is_none() && start.elapsed() < MEMBER_START_PATIENCE {
        match socket.recv(&mut message) {
            Ok(length) if message[..length].starts_with(b"READY=1") => return Ok(true),
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            _ => {}
        }
    }
    Ok(false)
}
