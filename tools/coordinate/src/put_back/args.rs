//! The arguments of `difato put-back`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args};
use coordination_client::Revision;

use super::moment;
use crate::args::{InSpace, Selection, positive};
use crate::from_backup::{BackupFlags, SOURCE};

const DETAILS: &str = "\
Without a revision or a backup, it lists the deletions of these keys that the history still has.
Otherwise it shows what it would write, and asks. It never deletes, and never overwrites what has
changed since it showed its plan. It skips entries with a lease, other clients' secrets, and entries
that have become secret or got readers since. After a failure, run it again. For keys of the etcd
API, write --space etcd and bytes:KEY. See docs/tasks/undo.md.";

/// `difato put-back`.
#[derive(Args)]
#[command(after_help = DETAILS, group = ArgGroup::new(SOURCE).args(["backup", "backup_before"]))]
pub struct PutBackArgs {
    #[command(flatten)]
    pub(super) place: InSpace,
    #[command(flatten)]
    pub(super) selection: Selection,
    /// Select only the keys that have this text between slashes or at their end, such as a
    /// namespace of Kubernetes.
    #[arg(long, value_name = "TEXT")]
    pub(super) segment: Option<String>,
    /// Take the entries as they were at this revision.
    #[arg(long, alias = "rev", value_parser = positive)]
    #[arg(conflicts_with_all = ["backup", "backup_before", "keys", "before", "allow_plain"])]
    pub(super) revision: Option<Revision>,
    /// Take the entries from this backup, or from standard input with - and --yes.
    #[arg(long, value_name = "FILE")]
    pub(super) backup: Option<PathBuf>,
    /// Fetch the hosts' last backup up to this time over ssh, such as 2027-01-31T14:30Z, or 2h for
    /// two hours ago. `difato cluster backups --list` shows their times.
    #[arg(long, value_name = "TIME", value_parser = moment::parse)]
    pub(super) backup_before: Option<Duration>,
    #[command(flatten)]
    pub(super) from_backup: BackupFlags,
    /// Go on although clients or users of etcd could then read entries that they could not read at
    /// the time of the backup.
    #[arg(long, requires = SOURCE)]
    pub(super) allow_new_readers: bool,
    /// Also reset the entries that have another value or other readers now.
    #[arg(long)]
    pub(super) overwrite: bool,
    /// Do not ask.
    #[arg(short, long)]
    pub(super) yes: bool,
}
