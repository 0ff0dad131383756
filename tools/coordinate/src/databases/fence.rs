//! Runs the program of `--fence`, which cuts the previous writer off from the storage.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use std::{env, io};

use anyhow::{Result, bail, ensure};
use cluster_tools::error::bad_input;
use coordinator::ReplicaId;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{AccessFlags, Pid, access};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use super::log;
use crate::databases::args::CoordinatorArgs;

/// The pause after a failed attempt.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Finds a mistyped flag at the start, instead of in the first fail-over.
pub(super) fn check(args: &CoordinatorArgs) -> Result<()> {
    let Some(program) = &args.fence else { return Ok(()) };
    let runs = |path: &Path| path.is_file() && access(path, AccessFlags::X_OK).is_ok();
    let found = if program.components().count() > 1 {
        runs(program)
    } else {
        let path = env::var_os("PATH").unwrap_or_default();
        env::split_paths(&path).any(|folder| runs(&folder.join(program)))
    };
    if !found {
        return Err(bad_input(format!(
            "--fence {program:?} is not an executable file; give the path of a program or script, \
             without arguments"
        )));
    }
    if args.fence_timeout.is_zero() {
        return Err(bad_input("--fence-timeout 0 lets no fence succeed; give a longer time"));
    }
    Ok(())
}

/// Dropping the future kills the program.
pub(super) async fn until_success(args: &CoordinatorArgs, old: &ReplicaId) {
    let program = args.fence.as_ref().expect("the core fences only with --fence");
    log(args, "fencing", old.as_str());
    while let Err(why) = attempt(program, old, args.fence_timeout).await {
        log(args, "waiting", &format!("{program:?} did not fence {old} ({why}); trying again"));
        sleep(RETRY_PAUSE).await;
    }
}

async fn attempt(program: &Path, old: &ReplicaId, limit: Duration) -> Result<()> {
    let mut command = Command::new(program);
    // This process's stdin and stdout may carry the protocol.
    command.arg(old.as_str()).stdin(Stdio::null()).stdout(io::stderr()).process_group(0);
    let mut group = Group(command.spawn()?);
    let Ok(status) = timeout(limit, group.0.wait()).await else {
        bail!("killed after {}", humantime::format_duration(limit));
    };
    let status = status?;
    ensure!(status.success(), "{status}");
    Ok(())
}

/// A process group that is killed on drop, unless its leader has exited.
struct Group(Child);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(leader) = self.0.id() {
            let _ = killpg(Pid::from_raw(leader as i32), Signal::SIGKILL);
        }
    }
}
