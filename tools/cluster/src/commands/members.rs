//! `difato client`: adds, revokes and rotates the clients of a cluster, running or not (K1).
//!
//! A change and client 0's key go in. A signed [list] comes out, and the [files](folder) that
//! hosts and clients need. [`servers`] finds out which list the servers use. [`remote`] takes
//! the list to the servers' machines, and [`machine`] takes keys to a client's. [`keys`] has
//! `difato keys`, which changes the same files.

pub mod args;
mod folder;
pub mod keys;
mod list;
mod machine;
mod remote;
mod report;
mod servers;
mod sharing;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::Result;
use client::directory;
use folder::Folder;
use list::{ClientList, NewKeys};
use protocol::limits::MAX_ROTATIONS;
use protocol::roster::{GuestPublics, Roster};
use protocol::signing::SigningKey;
use shared_registers::cluster::{ClientKeys, Cluster, OperatorKeys, Paths, load_keys};
use shared_registers::crypto::PublicKey;
use shared_registers::ids::{ClientId, ServerId};
use shared_registers::limits::MAX_CLIENTS;

use crate::cluster_text;
use crate::commands::members::args::{ChangeArgs, ClientCommand};
use crate::error::bad_input;

/// A change of the list.
enum Change {
    Add(u32),
    Revoke(BTreeSet<u32>),
    Rotate { ids: BTreeSet<u32>, lose_secrets: bool },
}

/// Runs `difato client`.
pub fn run(command: ClientCommand) -> Result<()> {
    match command {
        ClientCommand::Add { count, change } => make(&Change::Add(count), &change),
        ClientCommand::Revoke(chosen) => make(&Change::Revoke(chosen.ids()), &chosen.change),
        ClientCommand::Rotate { chosen, lose_secrets } => {
            make(&Change::Rotate { ids: chosen.ids(), lose_secrets }, &chosen.change)
        }
        ClientCommand::Apply { file, force, ssh, folder } => {
            apply(file.as_deref(), &ChangeArgs { folder, force, ssh })
        }
        ClientCommand::List(args) => report::list(&Folder::open(&args.dir)?, args.json),
        ClientCommand::Export(args) => machine::export(&args),
        ClientCommand::Install(args) => machine::install(&args),
    }
}

/// The path of the signed list.
pub(crate) fn list_path(paths: &Paths) -> PathBuf {
    paths.keys().join("clients.key")
}

/// Fails if a folder knows of changes that its list lacks. A host would then admit revoked keys.
pub(crate) fn check_list(paths: &Paths) -> Result<()> {
    let folder = Folder::open(paths.dir())?;
    match folder.list()? {
        Some(list) => folder.check(&list.roster, false),
        None if directory::load(paths)?.version == 0 => Ok(()),
        None => Err(bad_input(format!(
            "clients were changed, but there is no {}; run `difato client apply` here with the \
             newest copy of that file",
            folder.list_path().display()
        ))),
    }
}

/// Replaces `keys/operator.key`. Whoever could read the file still can.
pub(crate) fn write_operator_keys(paths: &Paths, keys: &OperatorKeys) -> Result<()> {
    Folder::open(paths.dir())?.write_operator_keys(keys)
}

/// Writes the files that derive from a new folder's list, if it has one.
pub(crate) fn write_derived(paths: &Paths) -> Result<()> {
    let folder = Folder::open(paths.dir())?;
    folder.list()?.map_or(Ok(()), |list| folder.install(&list))
}

/// The public keys of the clients with which the cluster was created, from any server's key file.
pub(crate) fn first_publics(paths: &Paths, cluster: &Cluster) -> Option<Vec<PublicKey>> {
    let files =
        ServerId::all(cluster.n()).flat_map(|id| [paths.host_keys(id), paths.guest_keys(id)]);
    files.flat_map(|file| load_keys::<GuestPublics>(&file)).map(|keys| keys.publics).next()
}

/// The operator's client list.
pub(crate) struct SignedList {
    pub(crate) version: u32,
    /// Client 0's key when the cluster was created.
    pub(crate) first_signer: PublicKey,
    /// Empty if no client was ever changed.
    pub(crate) text: String,
}

/// Fails unless the folder has the newest list that it knows of, and client 0's current key.
pub(crate) fn signed_list(paths: &Paths) -> Result<SignedList> {
    let _lock = cluster_text::lock(paths)?;
    let (list, _) = current_list(&Folder::open(paths.dir())?)?;
    let Roster { version, first_signer, .. } = list.roster;
    let text = if version == 0 { String::new() } else { list.text()?.to_string() };
    Ok(SignedList { version, first_signer, text })
}

/// Gives the folder of a host's next generation the newer of its present list and the plan's.
pub(crate) fn take_newer_list(next: &Paths, present: &Paths, planned: &str) -> Result<()> {
    let path = list_path(present);
    let own = path.exists().then(|| ClientList::read(&path)).transpose()?;
    let lists = ClientList::parse(planned.as_bytes()).into_iter().chain(own);
    let Some(list) = lists.max_by_key(|list| list.roster.version) else { return Ok(()) };
    let folder = Folder::open(next.dir())?;
    folder.check(&list.roster, false).and_then(|()| folder.install(&list))
}

/// Takes the folder's list to all hosts, if it has changed since a plan was made.
pub(crate) fn apply_everywhere(paths: &Paths, planned: &str) -> Result<()> {
    let folder = Folder::open(paths.dir())?;
    let version = |list: Option<ClientList>| list.map(|list| list.roster.version);
    if version(folder.list()?) == version(ClientList::parse(planned.as_bytes())) {
        return Ok(());
    }
    remote::apply(&folder).check(&folder)
}

fn make(change: &Change, args: &ChangeArgs) -> Result<()> {
    let folder = Folder::open(&args.folder.dir)?;
    let lock = folder.lock()?;
    let (old, signer) = current_list(&folder)?;
    let ids = chosen_ids(change, &old, folder.cluster.clients)?;
    let mut changes = BTreeMap::new();
    for id in ids.iter().filter(|id| !old.roster.is_revoked(**id)) {
        let revoke = matches!(change, Change::Revoke(_));
        changes.insert(*id, if revoke { None } else { Some(NewKeys::random()?) });
    }
    let new = if changes.is_empty() { old.clone() } else { old.changed(&changes, &signer) };
    if !args.force {
        servers::check_ready(&folder, &old.roster, &new.roster)?;
    }
    for (id, keys) in &changes {
        let (client, Some(keys)) = (ClientId(*id), keys) else { continue };
        match change {
            Change::Rotate { lose_secrets, .. } => folder.keep_key(client, &old, *lose_secrets)?,
            _ => folder.check_unused(client)?,
        }
        folder.stage(client, &keys.client_file(folder.cluster.n()))?;
    }
    folder.install(&new)?;
    drop(lock);
    // Print the new key files even if a host agent does not follow.
    let followed = servers::await_local_hosts(&folder, new.roster.version);
    let remote = args.ssh.then(|| remote::apply(&folder));
    let printed = report::changed(&folder, &new, &ids, remote.as_ref(), args.folder.json);
    remote.map_or(Ok(()), |remote| remote.check(&folder))?;
    printed.and(followed)
}

/// The folder's list and the key that may change it. Completes an interrupted command first.
fn current_list(folder: &Folder) -> Result<(ClientList, SigningKey)> {
    let stored = folder.list()?;
    if let Some(list) = &stored {
        folder.check(&list.roster, false)?;
        folder.install(list)?;
    }
    let path = folder.paths.client_keys(ClientId(0));
    let at = path.display();
    if !path.try_exists().unwrap_or(true) {
        return Err(bad_input(format!(
            "client 0 must sign the change, but there is no {at}; run this command in the folder \
             that has that key, then `difato client apply` here with its keys/clients.key"
        )));
    }
    let signer = SigningKey::new(&load_keys::<ClientKeys>(&path)?.signing);
    let list = stored.unwrap_or_else(|| ClientList::new(signer.public()));
    folder.check(&list.roster, false)?;
    if signer.public() != list.roster.signer() {
        return Err(bad_input(format!(
            "{at} is not the current key of client 0; use the file from its last rotation"
        )));
    }
    Ok((list, signer))
}

/// The clients that a change concerns, if the change is possible.
fn chosen_ids(change: &Change, list: &ClientList, initial: u32) -> Result<BTreeSet<u32>> {
    let clients = list.roster.clients(initial);
    let (ids, rotate) = match change {
        Change::Add(count) if (clients + count) as usize > MAX_CLIENTS => {
            return Err(bad_input(format!(
                "cannot add {count} to {clients} client ids: the limit is {MAX_CLIENTS}, including \
                 revoked ones; hand on an unused id with `difato client rotate`"
            )));
        }
        Change::Add(count) => return Ok((clients..clients + count).collect()),
        Change::Revoke(ids) => (ids, false),
        Change::Rotate { ids, .. } => (ids, true),
    };
    for &id in ids {
        let why = if id >= clients {
            format!("unknown client {id}: the cluster has clients 0 to {}", clients - 1)
        } else if id == 0 && !rotate {
            "client 0 signs all changes and cannot be revoked; replace its keys with `difato \
             client rotate 0`"
                .to_owned()
        } else if rotate && list.roster.is_revoked(id) {
            format!("client {id} is revoked for good; make a new one with `difato client add`")
        } else if rotate && list.sealing_keys(id).len() >= MAX_ROTATIONS {
            format!("client {id} has reached the limit of {MAX_ROTATIONS} new keys; add a client")
        } else {
            continue;
        };
        return Err(bad_input(why));
    }
    Ok(ids.clone())
}

fn apply(file: Option<&Path>, args: &ChangeArgs) -> Result<()> {
    let folder = Folder::open(&args.folder.dir)?;
    // The folder's owner may be unable to read this file, so read it before taking the lock.
    let given = file.map(ClientList::read).transpose()?;
    let lock = folder.lock()?;
    let Some(list) = (if given.is_some() { given } else { folder.list()? }) else {
        return Err(bad_input(format!(
            "there is no {}; name a copy of that file from the folder where clients were changed",
            folder.list_path().display()
        )));
    };
    folder.check(&list.roster, args.force)?;
    folder.install(&list)?;
    drop(lock);
    servers::await_local_hosts(&folder, list.roster.version)?;
    let remote = args.ssh.then(|| remote::apply(&folder));
    remote.iter().try_for_each(|remote| remote.check(&folder))?;
    report::applied(&folder, &list, remote.as_ref(), args.folder.json)
}
