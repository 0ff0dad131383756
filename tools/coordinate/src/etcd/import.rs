//! `difato etcd import`: a snapshot of etcd goes in, and an empty space gets its keys and leases.
//!
//! Everything that can be checked is checked before the first key is sent, the quick things first.

mod checks;
mod users;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, Subcommand};
use cluster_folder::shell::quote_path;
use cluster_tools::error::{Exit, bad_input};
use cluster_tools::output;
use cluster_tools::session::Interrupt;
use coordination_client::admin::{Import, ImportedChange, ImportedVersion};
use coordination_client::limits::MAX_TTL_MS;
use coordination_client::{Error, Space, key};
use etcd_snapshot::{Change, Lease, Snapshot, Version};
use serde_json::json;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

pub(super) use self::checks::untested_release;
use self::checks::{Contents, Room};
use crate::args::Target;
use crate::print::counted;
use crate::progress::Progress;
use crate::{INTERRUPTED, UNAVAILABLE};

/// What messages call a snapshot whose file has no name.
pub(super) const UNNAMED: &str = "etcd's snapshot";
/// How long the cluster is asked to drop an import. It also does so by itself, after a minute.
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);

const DETAILS: &str = "\
Keys keep their revisions, versions and leases, and the revision continues. An encrypted space also
gets the users, passwords and roles. The import takes effect whole or not at all. It needs the right
administer, which client 0 has. Snapshots of etcd 3.4 and 3.5 are tested. Those of 3.6 and 3.7 are
read, but untested.";

/// The subcommands of `difato etcd` that move data.
#[derive(Subcommand)]
pub(crate) enum EtcdCommand {
    /// Fill an empty space from a snapshot of etcd.
    Import(ImportArgs),
}

/// `difato etcd import`.
#[derive(Args)]
#[command(after_help = DETAILS)]
pub(crate) struct ImportArgs {
    /// What `etcdctl snapshot save` has written.
    file: PathBuf,
    /// Leave out the snapshot's users and roles. Only an encrypted space can store them.
    #[arg(long)]
    ignore_users: bool,
}

/// The open file.
struct Input {
    path: PathBuf,
    snapshot: Snapshot<File>,
    /// To notice a write between the check of the hash and the end.
    opened: (File, fs::Metadata),
    /// What the commands in messages need in addition, with a space before it.
    flags: String,
}

impl Input {
    fn open(path: &Path) -> Result<Input> {
        let unreadable = |error: io::Error| refuse(path, etcd_snapshot::Error::from(error));
        // Opening a pipe would wait for its writer.
        let kind = fs::metadata(path).map_err(unreadable)?.file_type();
        if kind.is_dir() {
            return Err(refuse(path, "is a folder; give the file from `etcdctl snapshot save`"));
        }
        if !kind.is_file() {
            return Err(refuse(path, "is a pipe or a device; save the snapshot to a file first"));
        }
        Input::new(path, File::open(path).map_err(unreadable)?)
    }

    fn new(path: &Path, file: File) -> Result<Input> {
        let opened = (file.try_clone()?, file.metadata()?);
        let snapshot = Snapshot::open(file).map_err(|why| refuse(path, why))?;
        Ok(Input { path: path.into(), snapshot, opened, flags: String::new() })
    }

    fn refuse(&self, why: impl std::fmt::Display) -> anyhow::Error {
        refuse(&self.path, why)
    }

    fn check_unchanged(&self) -> Result<()> {
        let (now, before) = (self.opened.0.metadata()?, &self.opened.1);
        if (now.len(), now.modified()?) == (before.len(), before.modified()?) {
            return Ok(());
        }
        Err(self.refuse("has changed during the import; import it again once it is complete"))
    }
}

fn refuse(path: &Path, why: impl std::fmt::Display) -> anyhow::Error {
    bad_input(format!("{} {why}", path.display()))
}

pub(super) async fn run(target: &Target, space: &str, args: &ImportArgs) -> Result<()> {
    let input = Arc::new(Input::open(&args.file)?);
    checks::warn_of_release(&input);
    let contents = target.connected(async |service| {
        let space = service.space_unchecked(space);
        let (guarded, policy) = users::prepare(&input, space.clone(), args.ignore_users).await?;
        let mut interrupt = Interrupt::new()?;
        let begin = async |space: &Space, oldest| Ok(space.import(oldest).await?);
        let (import, contents) =
            send_all(&input, &guarded, policy, begin, Progress::new(), interrupt.wait()).await?;
        // No signal ends this short step, so that the outcome is known.
        finish(import, contents.revision, &contents.leases, &guarded).await?;
        // The import has taken effect, whatever becomes of this request.
        let revision = space.info().await.map_or(contents.revision, |info| info.revision);
        Ok(Contents { revision, ..contents })
    });
    let Contents { changes, revision, leases, .. } = contents.await?;
    let (summary, leases) = (input.snapshot.summary(), leases.len());
    let all = [summary.users, summary.roles];
    let ([users, roles], ignored) = if args.ignore_users { ([0; 2], all) } else { (all, [0; 2]) };
    output::print(&if target.json {
        json!({
            "space": space, "revision": revision, "changes": changes, "leases": leases,
            "etcd_version": summary.etcd_version, "users": users, "roles": roles,
            "ignored_users": ignored[0], "ignored_roles": ignored[1],
        })
        .to_string()
    } else {
        let mut parts = vec![counted(changes, "change")];
        if users + roles > 0 {
            parts.extend([counted(users, "user"), counted(roles, "role")]);
        }
        format!(
            "imported {} and {} into space {space}, which is now at revision {revision}",
            parts.join(", "),
            counted(leases as u64, "lease"),
        )
    })
}

/// An import that has a snapshot with its users, and takes later changes.
pub(super) struct OpenImport {
    import: Import,
    space: Space,
    revision: u64,
}

/// Sends a snapshot to a space of the cluster in `dir`. `begin` starts the import at a revision.
pub(super) async fn open(
    file: File,
    space: &Space,
    dir: &Path,
    begin: impl AsyncFnOnce(&Space, u64) -> Result<Import>,
    interrupted: impl Future,
) -> Result<OpenImport> {
    let progress = Progress::without_waiting();
    let flags = format!(" --dir {}", quote_path(dir));
    let input = Arc::new(Input { flags, ..Input::new(UNNAMED.as_ref(), file)? });
    let (space, policy) = users::prepare(&input, space.clone(), false).await?;
    let (import, contents) = send_all(&input, &space, policy, begin, progress, interrupted).await?;
    Ok(OpenImport { import, space, revision: contents.revision })
}

impl OpenImport {
    /// The revision up to which it has etcd's changes.
    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns when the cluster has these changes. The import ends after a minute without a call.
    pub(super) async fn add_all(
        &mut self,
        mut next_change: impl FnMut() -> Result<Option<Change>>,
    ) -> Result<()> {
        let explain = |error: Error| checks::explain(error.into(), &self.space);
        while let Some(change) = next_change()? {
            self.revision = change.revision;
            self.import.add(imported(change)).await.map_err(explain)?;
        }
        self.import.sync().await.map_err(explain)
    }

    pub(super) async fn finish(self, leases: &[Lease]) -> Result<()> {
        finish(self.import, self.revision, leases, &self.space).await
    }
}

/// Checks the snapshot, and takes all steps of the import but the last.
async fn send_all(
    input: &Arc<Input>,
    space: &Space,
    policy: Option<Vec<u8>>,
    begin: impl AsyncFnOnce(&Space, u64) -> Result<Import>,
    progress: Progress,
    interrupted: impl Future,
) -> Result<(Import, Contents)> {
    let progress = Arc::new(progress);
    let mut running = None;
    let prepare = async {
        let room = Room::of_empty(space).await?;
        let (checked, shown) = (input.clone(), progress.clone());
        let contents = spawn_blocking(move || room.check(&checked, &shown)).await??;
        let import = running.insert(begin(space, input.snapshot.summary().compacted).await?);
        progress.begin("importing", contents.changes);
        if let Some(policy) = policy {
            import.set_policy(&policy).await?;
        }
        send(input, import, &contents, &progress).await?;
        input.check_unchanged().map(|()| contents)
    };
    let prepared = tokio::select! {
        prepared = prepare => prepared,
        _ = interrupted => {
            Err(Exit::with(INTERRUPTED, "the import was interrupted; nothing has changed".into()))
        }
    };
    progress.end();
    let contents = match prepared {
        Ok(contents) => contents,
        Err(error) => {
            if let Some(import) = running {
                let _ = timeout(ABORT_TIMEOUT, import.abort()).await;
            }
            return Err(checks::explain(error, space));
        }
    };
    Ok((running.expect("the changes were sent with it"), contents))
}

async fn send(
    input: &Input,
    import: &mut Import,
    contents: &Contents,
    progress: &Progress,
) -> Result<()> {
    let mut changes = input.snapshot.changes().map_err(|why| input.refuse(why))?;
    let (mut sent, mut lacks_writes) = (0, contents.deletes_at_compaction);
    while let Some(change) = changes.next_change().map_err(|why| input.refuse(why))? {
        if change.revision == input.snapshot.summary().compacted
            && std::mem::take(&mut lacks_writes)
        {
            send_lost_writes(input, import).await?;
        }
        import.add(imported(change)).await?;
        sent += 1;
        progress.set(sent);
    }
    Ok(())
}

fn imported(Change { key, revision, new }: Change) -> ImportedChange {
    let new = new.map(|Version { value, created, version, lease }| ImportedVersion {
        value,
        created,
        version,
        lease,
    });
    ImportedChange { key: key![&key[..]], revision, new }
}

/// etcd keeps the deletions of its compacted revision for watches, without the writes that they
/// undo. The service ignores the deletion of a missing key, so each gets a write just before. Those
/// are compacted too.
async fn send_lost_writes(input: &Input, import: &mut Import) -> Result<()> {
    let compacted = input.snapshot.summary().compacted;
    let mut changes = input.snapshot.changes().map_err(|why| input.refuse(why))?;
    while let Some(change) = changes.next_change().map_err(|why| input.refuse(why))?
        && change.revision <= compacted
    {
        if change.revision == compacted && change.new.is_none() {
            let (key, revision) = (key![&change.key[..]], compacted - 1);
            let new =
                ImportedVersion { value: "".into(), created: revision, version: 1, lease: None };
            import.add(ImportedChange { key, revision, new: Some(new) }).await?;
        }
    }
    Ok(())
}

/// The time that an imported lease gets.
pub(super) fn lease_ms(lease: &Lease, space: &Space) -> u64 {
    let shortest_ms = space.coordination().shortest_lease().as_millis() as u64;
    lease.ttl_s.saturating_mul(1000).max(shortest_ms).min(MAX_TTL_MS)
}

async fn finish(import: Import, revision: u64, leases: &[Lease], space: &Space) -> Result<()> {
    let leases = leases.iter().map(|lease| (lease.id, lease_ms(lease, space))).collect();
    import.finish(revision, leases).await.map_err(|error: Error| {
        if !error.may_have_happened() {
            return checks::explain(error.into(), space);
        }
        let text = format!(
            "the last step of the import got no answer ({error}); it has taken effect if `difato \
             space show {}` shows entries",
            space.name()
        );
        Exit::with(UNAVAILABLE, text)
    })
}
