//! Gives each server of a temporary cluster its share of this machine's cores.
//!
//! Left alone, the kernel wakes a host agent or guest on whichever core is idle. With few cores,
//! that often puts all guests on one of them, so that they work one after the other.
//! Pinning is optional and suits only an idle machine: a pinned server cannot leave a busy core.

use std::fs;

use anyhow::{Context, Result, bail};
use cluster_tools::supervisor::Role;
use cluster_tools::temp_cluster::TempCluster;
use nix::errno::Errno;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

/// Keeps all threads of each server on its share of the cores that this process may use.
pub(super) fn pin_servers(cluster: &TempCluster) -> Result<()> {
    let allowed = sched_getaffinity(Pid::this()).context("cannot list the cores")?;
    let cores =
        Vec::from_iter((0..CpuSet::count()).filter(|&core| allowed.is_set(core) == Ok(true)));
    for role in [Role::HostAgent, Role::GuestReplica] {
        let pids = cluster.supervisor.pids(role);
        for (server, &pid) in pids.iter().enumerate() {
            pin(pid, share(&cores, server, pids.len()))
                .with_context(|| format!("cannot pin server {server} to its cores"))?;
        }
    }
    Ok(())
}

/// The cores of one server. With fewer cores than servers, neighbours get different ones.
/// `bench/servers.py` has the same rule for other systems.
fn share(cores: &[usize], server: usize, servers: usize) -> &[usize] {
    let each = (cores.len() / servers).max(1);
    &cores[server * each % cores.len()..][..each]
}

fn pin(pid: u32, cores: &[usize]) -> Result<()> {
    let mut set = CpuSet::new();
    cores.iter().try_for_each(|&core| set.set(core))?;
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let thread = Pid::from_raw(thread?.file_name().to_string_lossy().parse()?);
        match sched_setaffinity(thread, &set) {
            // The thread has ended.
            Err(Errno::ESRCH) => {}
            Err(Errno::EPERM) => {
                bail!("root needs CAP_SYS_NICE for that; run this as a user, or without --pin")
            }
            done => done?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_share_a_core_only_if_there_are_too_few() {
        let shares = |cores: &'static [usize]| [0, 1, 2].map(|server| share(cores, server, 3));
        assert_eq!(shares(&[4]), [[4], [4], [4]]);
        assert_eq!(shares(&[0, 1]), [[0], [1], [0]]);
        assert_eq!(shares(&[1, 3, 5, 7]), [[1], [3], [5]]);
        assert_eq!(shares(&[0, 1, 2, 3, 4, 5, 6, 7]), [[0, 1], [2, 3], [4, 5]]);
    }
}
