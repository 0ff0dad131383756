//! Continues a stopped cluster in a new folder with larger rings, because register files cannot
//! grow in place.
//!
//! The new folder is written like a restored one: its servers begin with a snapshot, under a new
//! cluster id. But the application is not told of a restore, and so keeps its leases, its history
//! and its revisions. That is safe only for the [last state](super::final_state). From an earlier
//! one, such as a backup's, the service would give out fencing tokens a second time.
//!
//! The old folders are only read, and the new one appears whole or not at all.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, Result, anyhow};
use coordination::first_settings::ClusterOrigin;
use coordination::limits::LARGE_MESSAGE_BYTES;
use protocol::snapshot::Snapshot;
use shared_registers::cluster::{Cluster, Limits, Paths, Retired, RetiredServer};
use shared_registers::crypto::ClusterId;
use shared_registers::ids::{ClientId, OrderNumber, ServerId};

use super::final_state::{self, FinalState};
use super::stores::Stores;
use super::{archive_of, cannot_create, decoding, now, parent_of, read_whole, restore};
use crate::clients::list::ClientList;
use crate::clients::list_path;
use crate::cluster_text::ClusterText;
use crate::error::bad_input;
use crate::kinds::{self, Kind, Rule};
use crate::new_folder::add_file;
use crate::programs::Program;
use crate::{Folder, folder, kept, migrate, new_folder, steps};

/// The note in the new folder, with the digest of the state from which it began. A second run
/// recognises its own work by it.
const NOTE: &str = ".migrated-from";
/// The operator's files that the saved keys do not have, and that fit a new cluster id.
const FURTHER_FILES: [&str; 6] = [
    "first-settings",
    "saved-keys.toml",
    "open-items.json",
    "replacing-keys",
    "served-space",
    "etcd-users.toml",
];
/// The folder with the chat's unsent messages, and with how far its user has read.
const CHAT: &str = "chat";

/// What a run has found and written.
pub struct Regrown {
    /// The last request of the old cluster.
    pub delivered: OrderNumber,
    /// The servers whose files show that no answered request comes after it.
    pub witnesses: Vec<ServerId>,
    /// For each other read file, a sentence on why it did not count.
    pub left_out: Vec<String>,
    /// The servers that were retired, and are so in the new cluster too.
    pub retired: Vec<ServerId>,
    /// The hosts' `server.toml` files that differ from the one which all new servers get.
    pub other_settings: Vec<PathBuf>,
    /// Whether an earlier run has written the folder, from the same state.
    pub was_there: bool,
}

/// Creates `into` from the `operator`'s folder and the folders of the `hosts`. Each of them may
/// hold any number of servers. Without `ring_bytes`, the rings get at least today's default size.
pub fn run(
    operator: &Path,
    hosts: &[PathBuf],
    into: &Path,
    ring_bytes: Option<u64>,
) -> Result<Regrown> {
    let folders: Vec<_> =
        [Paths::new(operator)].into_iter().chain(hosts.iter().map(Paths::new)).collect();
    let text = common_settings(&folders)?;
    let old = text.cluster()?;
    // A wrong size is refused before gigabytes are read.
    enlarge(&mut text.clone(), ring_bytes)?;
    let note = into.join(NOTE);
    if !note.exists() {
        new_folder::check_unused(into)?;
    }
    let mut stores = Stores::of_folders(&folders, &old, parent_of(into)?);
    let FinalState { content, witnesses, left_out, retired } =
        final_state::find(&folders, &old, &mut stores)?;
    let last = Snapshot::initial(&old.id(), old.n(), &content);
    if decoding::successor(&last)?.is_some() {
        return Err(bad_input(
            "these servers are sealed, so a later generation may have answered further requests; \
             finish the change with `difato cluster change`, and name the new servers' folders",
        ));
    }
    let digest = hex::encode(last.checkpoint().digest.0) + "\n";
    let was_there = fs::read(&note).is_ok_and(|noted| noted == digest.as_bytes());
    if !was_there {
        new_folder::create(into, |new| {
            let cannot = |error| cannot_create(into, &error);
            add_file(new, &new.cluster_toml(), text.as_bytes()).map_err(cannot)?;
            add_file(new, &new.dir().join(NOTE), digest.as_bytes()).map_err(cannot)?;
            copy_files(&folders, &old, new)?;
            let mut archive = archive_of((new, &old), &stores, &content, now())?;
            archive.load(now()).context("cannot use the state of these servers")?;
            enlarge(&mut archive.config, ring_bytes)?;
            archive.config.set_id(new_id(&old)?)?;
            let cluster = archive.config.cluster()?;
            archive.snapshot = decoding::carried(&last, &cluster)?
                .map_err(|_| anyhow!("the snapshot of these servers is malformed"))?;
            folder::write(new, &new.cluster_toml(), archive.config.as_bytes())?;
            restore::write_servers(new, &cluster, &archive, now()).map_err(cannot)?;
            migrate::restored(new)?;
            take_newest_clients(&folders, new)?;
            keep_retired(&retired, new)?;
            steps::sync_all(new.dir(), cluster.clients as usize).map_err(cannot)
        })?;
    }
    Ok(Regrown {
        delivered: content.delivered,
        witnesses: witnesses.into_iter().collect(),
        left_out,
        retired,
        other_settings: other_settings(&folders),
        was_there,
    })
}

/// The operator's `cluster.toml`, if all `folders` are of that cluster.
fn common_settings(folders: &[Paths]) -> Result<ClusterText> {
    let settings_of = |paths: &Paths| {
        if !paths.cluster_toml().is_file() {
            return Err(bad_input(format!(
                "{} is not a folder with a cluster.toml; name the folders of stopped servers. A \
                 backup does not do, because the cluster may have answered requests after it",
                paths.dir().display()
            )));
        }
        ClusterText::for_new_servers(&read_whole(&paths.cluster_toml())?)
            .with_context(|| format!("cannot use {}", paths.dir().display()))
    };
    let (operator, hosts) = folders.split_first().expect("the operator's folder is given");
    let text = settings_of(operator)?;
    let id = text.cluster()?.id();
    for host in hosts {
        if settings_of(host)?.cluster()?.id() != id {
            return Err(bad_input(format!(
                "{} and {} are of different clusters, or of different generations or restores of \
                 one; name only folders with the same cluster_id",
                operator.dir().display(),
                host.dir().display()
            )));
        }
    }
    if !operator.client_keys(ClientId(0)).exists() {
        return Err(bad_input(format!(
            "{} has no keys/client-0.key; give --dir the operator's folder, and name the servers' \
             folders after the options",
            operator.dir().display()
        )));
    }
    Ok(text)
}

/// Sets sizes with which the coordination service can have its large requests.
fn enlarge(text: &mut ClusterText, ring_bytes: Option<u64>) -> Result<()> {
    let (Cluster { limits, application, .. }, default) = (text.cluster()?, Limits::default());
    let write_ring_bytes = limits.write_ring_bytes.max(default.write_ring_bytes);
    let ring_bytes = ring_bytes.unwrap_or(limits.ring_bytes.max(default.ring_bytes));
    text.set_limit("write_ring_bytes", &write_ring_bytes.to_string())?;
    text.set_limit("ring_bytes", &ring_bytes.min(i64::MAX as u64).to_string())?;
    let needed = if application == coordination::NAME { LARGE_MESSAGE_BYTES } else { 0 };
    text.set_max_payload_bytes(limits.max_payload_bytes.max(needed)).map_err(|why| {
        bad_input(format!("this --ring-bytes does not do; leave it out, or mend this: {why:#}"))
    })
}

/// With a new id, an old server that starts by mistake cannot join the new ones. The id keeps its
/// marks, because they choose the rules by which guests replay the requests after the snapshot.
fn new_id(old: &Cluster) -> Result<ClusterId> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|error| anyhow!("cannot get random bytes: {error}"))?;
    Ok(ClusterOrigin::of(old.id()).pass_on(ClusterId(random)))
}

/// Copies keys and settings. A host supplies only its server's own files, and so chooses no key
/// that clients trust. Of several files with one name, the first one counts.
fn copy_files(folders: &[Paths], cluster: &Cluster, new: &Paths) -> Result<()> {
    let operator = &folders[0];
    // The operator may still have the keys of an earlier generation, so the hosts' own go first.
    for paths in folders {
        let ran_here = |id: u32| {
            ServerId::all(cluster.n())
                .any(|server| u32::from(server.0) == id && paths.read_file(server).exists())
        };
        for name in names(paths, Rule::Offline)? {
            if Kind::of(&name).id.is_some_and(ran_here) {
                copy(paths, new, &name)?;
            }
        }
    }
    let mut own = [names(operator, Rule::Saved)?, names(operator, Rule::Migrated)?].concat();
    own.extend(FURTHER_FILES.map(String::from));
    own.extend(marks(operator)?);
    let chat = operator.dir().join(CHAT);
    add_tree(operator, &chat, &mut own)
        .with_context(|| format!("cannot list {}", chat.display()))?;
    own.iter().try_for_each(|name| copy(operator, new, name))?;
    // The operator's folder of the first releases has no settings for servers.
    folders.iter().try_for_each(|paths| copy(paths, new, "server.toml"))?;
    let Some(digest) = cluster.program() else { return Ok(()) };
    let program = folders.iter().find_map(|paths| Program::find(paths, digest));
    program.ok_or_else(|| crate::programs::lacking(operator, digest))?.add_to(new)
}

fn names(paths: &Paths, rule: Rule) -> Result<Vec<String>> {
    kinds::find(paths, rule).with_context(|| format!("cannot list {}", paths.dir().display()))
}

fn marks(paths: &Paths) -> Result<Vec<String>> {
    let cannot = || format!("cannot list {}", paths.dir().display());
    let mut marks = Vec::new();
    for entry in fs::read_dir(paths.dir()).with_context(cannot)? {
        let path = entry.with_context(cannot)?.path();
        if kept::is_mark(&path) {
            marks.push(kinds::name_in(paths, &path));
        }
    }
    Ok(marks)
}

/// Adds the names of all files below `path`, without following links.
fn add_tree(paths: &Paths, path: &Path, names: &mut Vec<String>) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => {
            fs::read_dir(path)?.try_for_each(|entry| add_tree(paths, &entry?.path(), names))
        }
        Ok(_) => {
            names.push(kinds::name_in(paths, path));
            Ok(())
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Copies a file in its present form, unless it is missing or the new folder has it already.
fn copy(from: &Paths, new: &Paths, name: &str) -> Result<()> {
    let (source, target) = (from.dir().join(name), new.dir().join(name));
    if !source.is_file() || target.exists() {
        return Ok(());
    }
    add_file(new, &target, &migration::converted(name, &read_whole(&source)?))
        .with_context(|| format!("cannot copy {}", source.display()))
}

/// Another operator may have revoked a client on the hosts. Client 0 has signed each list, so the
/// new folder can take the newest one from anywhere.
fn take_newest_clients(folders: &[Paths], new: &Paths) -> Result<()> {
    let folder = Folder::lock(new.dir())?;
    for path in folders.iter().map(list_path).filter(|path| path.exists()) {
        let list =
            ClientList::parse(&migration::converted("keys/clients.key", &read_whole(&path)?));
        let list = list.ok_or_else(|| {
            bad_input(format!("{} is damaged; replace it with the newest copy", path.display()))
        })?;
        if folder.list()?.is_none_or(|own| !own.follows(&list)) {
            (folder.check_list(&list, false).and_then(|()| folder.install(&list)))
                .with_context(|| format!("cannot take the clients of {}", path.display()))?;
        }
    }
    // The operator's own list may be the newest, and not have reached the hosts' files yet.
    folder.finish_list()?;
    crate::clients::check_list(new)
}

/// A retired server may have been stolen, and its keys also fit the new cluster.
fn keep_retired(servers: &[ServerId], new: &Paths) -> Result<()> {
    if servers.is_empty() {
        return Ok(());
    }
    // The incarnations begin again at 0.
    let retired = servers.iter().map(|id| RetiredServer { id: id.0, below: 1 }).collect();
    Folder::lock(new.dir())?.write_retired(&Retired { retired })
}

fn other_settings(folders: &[Paths]) -> Vec<PathBuf> {
    let mut files = folders.iter().map(Paths::server_toml).filter(|path| path.is_file());
    let taken = files.next().and_then(|path| fs::read(path).ok());
    files.filter(|path| fs::read(path).ok() != taken).collect()
}
