//! The arguments of `difato put-back`.

use std::path::PathBuf;

use clap::Args;
use coordination_client::Revision;

use crate::args::{InSpace, Selection, positive};
use crate::from_backup::BackupFlags;

const DETAILS: &str = "\
Without --revision and --backup, it lists the deletions of these keys that the history still has.
Otherwise it shows what it would write, and asks. It never deletes, and never overwrites what has
changed since it showed its plan. It skips entries with a lease, and other clients' secrets. After a
failure, run it again. For keys of the etcd API, write --space etcd and bytes:KEY. See
docs/tasks/undo.md.";

/// `difato put-back`.
#[derive(Args)]
#[command(after_help = DETAILS)]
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
    #[arg(conflicts_with_all = ["backup", "keys", "before", "allow_plain"])]
    pub(super) revision: Option<Revision>,
    /// Take the entries from this backup, or from standard input with - and --yes.
    #[arg(long, value_name = "FILE")]
    pub(super) backup: Option<PathBuf>,
    #[command(flatten)]
    pub(super) from_backup: BackupFlags,
    /// Also reset the entries that have another value or other readers now.
    #[arg(long)]
    pub(super) overwrite: bool,
    /// Do not ask.
    #[arg(short, long)]
    pub(super) yes: bool,
}
