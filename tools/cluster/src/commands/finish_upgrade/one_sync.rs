//! Finds out who lacks the file `one-sync`, with which `log` and `kv` answer after one sync (Y9).
//!
//! The guests say what they found at their start, so this needs no ssh. A liar can only cause the
//! restart of its own server, or delay the switch, which it can do anyway.

use cluster_folder::Folder;
use cluster_folder::one_sync::{FILE, is_allowed, saves_syncs};
use guest_replica::one_sync::Permission;
use protocol::messages::Status;

use crate::health::StatusReport;
use crate::health::counters::Counters;
use crate::remote::ssh;

/// The part of the command's plan that gives `log` and `kv` their one sync.
#[derive(Default)]
pub(super) struct OneSync {
    /// Whether all servers are to have the file in the end.
    pub(super) is_wanted: bool,
    /// Whether the operator's folder gets it, for the servers that come later.
    pub(super) is_lacking_here: bool,
    is_lacking_on_servers: bool,
    /// Why it is not wanted, if an upgrade may change that.
    pub(super) obstacle: Option<String>,
}

/// Whether this guest needs the file and a restart.
pub(super) fn lacks_file(status: &Status) -> bool {
    status.one_sync() == Some(Permission::LacksFile as u64)
}

impl OneSync {
    pub(super) fn new(Folder { paths, cluster }: &Folder, reports: &[StatusReport]) -> OneSync {
        if !saves_syncs(cluster) {
            return OneSync::default();
        }
        for (server, report) in cluster.servers.iter().zip(reports) {
            let Ok(status) = report else { continue };
            let why = match status.one_sync() {
                None => "is of an earlier release",
                Some(said) if said == Permission::UpToApplication as u64 => {
                    "runs a program that the cluster does not name"
                }
                Some(_) => continue,
            };
            // A guest of release 0.6 works with hosts that have switched already.
            let obstacle = (status.host_marks_votes() != Some(1)).then(|| {
                format!(
                    "The hosts cannot switch to marked records, which save syncs, because the guest \
                     of {} {why}. If that is your own program, build it again, and name it with \
                     `difato cluster change --guest PROGRAM`.",
                    ssh::name(server)
                )
            });
            return OneSync { obstacle, ..OneSync::default() };
        }
        OneSync {
            is_wanted: true,
            is_lacking_here: !is_allowed(paths),
            is_lacking_on_servers: reports.iter().flatten().any(lacks_file),
            obstacle: None,
        }
    }

    /// The step for the operator to agree to, if there is one.
    pub(super) fn describe(&self) -> Option<String> {
        (self.is_lacking_here || self.is_lacking_on_servers).then(|| {
            format!("write the file {FILE}, which saves syncs and ends the way back to release 0.5")
        })
    }
}
