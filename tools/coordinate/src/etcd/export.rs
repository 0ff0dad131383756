//! `difato etcd export`: a backup and the saved keys go in, and a snapshot for etcd comes out. It
//! needs no cluster, and opens no connection.

use std::collections::BTreeSet;
use std::io::{self, BufWriter, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::{ArgGroup, Args};
use cluster_folder::state::saved_space::SpaceContents;
use cluster_folder::state::{cannot_create, exists, now, parent_of, save_with};
use cluster_tools::error::bad_input;
use cluster_tools::output;
use cluster_tools::session::Interrupt;
use coordination_client::calls::LeaseId;
use coordination_client::{Entry, Range};
use coordination_etcd::moving::{change_of, is_front_ends_lease, users_in};
use etcd_snapshot::{Auth, Lease, Writer};
use serde_json::json;

use crate::args::Target;
use crate::from_backup::{BackupFlags, SOURCE, SavedSpace};
use crate::print::{self, counted};

const DETAILS: &str = "\
The snapshot has the keys, leases, users and roles that the space had at the time of the backup. As
after a restore, it has no history, and its revision is above all that the cluster has used. It is
not encrypted. With --keys, the command needs no cluster folder. See docs/tasks/undo.md.";

/// `difato etcd export`.
#[derive(Args)]
#[command(after_help = DETAILS, group = ArgGroup::new(SOURCE).arg("backup"))]
pub(crate) struct ExportArgs {
    /// The backup, or - for standard input.
    backup: PathBuf,
    /// The file to create, for `etcdutl snapshot restore`.
    snapshot: PathBuf,
    #[command(flatten)]
    flags: BackupFlags,
}

pub(super) fn run(target: &Target, space: &str, args: &ExportArgs) -> Result<()> {
    let file = args.snapshot.as_path();
    if file == Path::new("-") {
        return Err(bad_input("etcd restores a snapshot only from a file; name one in place of -"));
    }
    if file.symlink_metadata().is_ok() {
        return Err(exists(file));
    }
    let parent = parent_of(file)?;
    let not_created = |error: io::Error| match error.kind() {
        ErrorKind::AlreadyExists => exists(file),
        _ => cannot_create(file, &error),
    };
    // The spool has no name, so the plain values vanish from it even after a kill.
    let writer = Writer::new(tempfile::tempfile_in(parent).map_err(not_created)?);
    // DIFATO_DIR may still name a folder that is lost.
    let dir = target.dir.as_deref().filter(|_| !args.flags.has_keys());
    let opened = args.flags.open(&args.backup, dir)?;
    // The snapshot's revision comes from the clock.
    opened.backup.check_clock(now())?;
    let SavedSpace { mut contents, origin, unopened } = opened.read(space, &Range::ALL)?;
    let auth = users_in(&contents.policy).map_err(|why| bad_input(why.to_string()))?;
    let leases = leases_for_etcd(&contents);
    let left_out = keep_entries_for_etcd(&mut contents.entries, &leases);
    let (keys, users) = (contents.entries.len() as u64, auth.users.len() as u64);
    let (revision, requires_login) = (contents.unused_revision, auth.is_enabled);

    // Ctrl-C must not leave a part of the plain values behind.
    let _ignored = Interrupt::new()?;
    let bytes = write(writer, (contents, &leases, auth), parent, file).map_err(not_created)?;
    if left_out > 0 {
        output::eprint(&format!(
            "left out {} that etcd cannot hold: those with readers, secrets, and keys that do not \
             consist of bytes",
            counted(left_out, "entry")
        ));
    }
    let json = json!({
        "file": file.display().to_string(), "bytes": bytes, "space": space, "keys": keys,
        "leases": leases.len(), "users": users, "auth_enabled": requires_login,
        "revision": revision, "left_out": left_out, "damaged": unopened,
    });
    let text = format!(
        "Wrote {}, {} and {} from {origin} to {}.\nThe file is not encrypted, so delete it once \
         etcd runs.",
        counted(keys, "key"),
        counted(leases.len() as u64, "lease"),
        counted(users, "user"),
        file.display()
    );
    print::result(target.json, &json, &text)
}

fn leases_for_etcd(contents: &SpaceContents) -> Vec<Lease> {
    let of_programs = contents.leases.iter().filter(|(id, _)| !is_front_ends_lease(*id));
    of_programs.map(|&(id, ttl_ms)| Lease { id, ttl_s: ttl_ms.div_ceil(1000) }).collect()
}

/// Returns how many entries etcd cannot hold. Those under a front end's own lease end with that
/// front end, so they do not count.
fn keep_entries_for_etcd(entries: &mut Vec<Entry>, leases: &[Lease]) -> u64 {
    let leases: BTreeSet<LeaseId> = leases.iter().map(|lease| lease.id).collect();
    entries.retain(|entry| entry.lease.is_none_or(|lease| leases.contains(&lease)));
    let all = entries.len();
    entries.retain(|it| it.key.only_bytes().is_some() && it.readers.is_none() && !it.secret);
    (all - entries.len()) as u64
}

/// Returns the size of the file.
fn write(
    mut writer: Writer<std::fs::File>,
    (contents, leases, auth): (SpaceContents, &[Lease], Auth),
    parent: &Path,
    file: &Path,
) -> io::Result<u64> {
    for entry in contents.entries {
        writer.add(change_of(entry))?;
    }
    writer.set_auth(auth);
    let snapshot = writer.finish(contents.unused_revision, leases)?;
    save_with(parent, file, |out| snapshot.write(&mut BufWriter::new(out)))
}
