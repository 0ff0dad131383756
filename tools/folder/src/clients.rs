//! The clients of a cluster (K1): their signed list, and the files that derive from it.

mod changes;
pub mod descent;
pub mod install;
pub mod list;
pub mod receive;
mod taking;

use std::path::PathBuf;

use anyhow::Result;
use client::directory;
use coordination_client::admin::sealing_key;
use protocol::roster::{Directory, FormerKeys, GuestPublics, Roster};
use protocol::signing::SigningKey;
use shared_registers::cluster::{ClientKeys, Cluster, HostKeys, OperatorKeys, Paths, load_keys};
use shared_registers::crypto::{PublicKey, Secret};
use shared_registers::ids::{ClientId, ServerId};
use shared_registers::ticket::operator_key;

pub use self::changes::FORKED;
use crate::clients::list::ClientList;
use crate::error::bad_input;
use crate::files::{parse_bytes, read_current};
use crate::plan_file::PlanFile;
use crate::shell::quote_path;
use crate::{Folder, LockedFolder};

/// The path of the signed list.
pub fn list_path(paths: &Paths) -> PathBuf {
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

/// Whether a client's key file is from before a rotation, as after a restore with older saved keys.
pub fn has_outdated_key(folder: &Folder, directory: &Directory, client: ClientId) -> bool {
    let later = directory.sealing.iter().filter(|it| it.client == client.0).map(|it| &it.key);
    let mut all = Vec::from_iter(folder.cluster.sealing_keys.get(client.index()));
    all.extend(later);
    let [former @ .., _] = &all[..] else { return false };
    !former.is_empty()
        && load_keys::<ClientKeys>(&folder.paths.client_keys(client))
            .is_ok_and(|keys| former.contains(&&sealing_key(&keys.signing)))
}

/// Says what to do about such a file.
pub fn outdated_key_advice(paths: &Paths, client: ClientId) -> String {
    format!(
        "{} is from before the last rotation of client {client}; copy that file and \
         client-{client}.former.key from the client's machine, or make a new key with `difato \
         client rotate {client} --dir {} --lose-secrets`",
        paths.client_keys(client).display(),
        quote_path(paths.dir())
    )
}

/// The public keys of the clients with which the cluster was created, from any server's key file.
pub fn first_publics(paths: &Paths, cluster: &Cluster) -> Option<Vec<PublicKey>> {
    let files =
        ServerId::all(cluster.n()).flat_map(|id| [paths.host_keys(id), paths.guest_keys(id)]);
    files.flat_map(|file| load_keys::<GuestPublics>(&file)).map(|keys| keys.publics).next()
}

/// The operator's client list.
pub struct SignedList {
    pub version: u32,
    /// Client 0's key when the cluster was created.
    pub first_signer: PublicKey,
    /// Empty if no client was ever changed.
    pub text: String,
}

/// Fails unless the folder has the newest list that it knows of, and client 0's current key.
pub fn signed_list(paths: &Paths) -> Result<SignedList> {
    let (list, _) = current_list(&Folder::lock(paths.dir())?)?;
    let Roster { version, first_signer, .. } = list.roster;
    let text = if version == 0 { String::new() } else { list.text()?.to_string() };
    Ok(SignedList { version, first_signer, text })
}

/// Whether a host's list and that of a plan are rivals, so that either lacks changes of the other.
pub fn is_rival(present: &Paths, file: &PlanFile) -> Result<bool> {
    let planned = ClientList::parse(file.attachment.clients.as_bytes());
    Ok(stored_list(present)?.zip(planned).is_some_and(|(own, it)| !own.is_related_to(&it)))
}

fn stored_list(paths: &Paths) -> Result<Option<ClientList>> {
    let path = list_path(paths);
    let read = || read_current(paths, &path).and_then(|_| ClientList::read(&path));
    path.exists().then(read).transpose()
}

/// Gives the folder of a host's next generation the newer of its present list and the plan's. Only
/// a restore can replace the present list by a rival.
pub(crate) fn take_newer_list(next: &Paths, present: &Paths, file: &PlanFile) -> Result<()> {
    let mut planned = ClientList::parse(file.attachment.clients.as_bytes());
    if file.needs_seal() && is_rival(present, file)? {
        planned = None;
    }
    let lists = planned.into_iter().chain(stored_list(present)?);
    let Some(list) = lists.max_by_key(|list| list.roster.version) else { return Ok(()) };
    let folder = Folder::lock(next.dir())?;
    folder.check(&list.roster, false).and_then(|()| folder.install(&list))
}

/// The folder's list and the key that may change it. Completes an interrupted command first.
pub fn current_list(folder: &LockedFolder) -> Result<(ClientList, SigningKey)> {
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

/// Keys with which a host can ask its own guest. It has the key from which the operator's derives.
pub fn operator_keys_of_host(paths: &Paths, id: ServerId) -> Result<OperatorKeys> {
    let folder = Folder::open(paths.dir())?;
    let (planned, HostKeys { orders, .. }) =
        (folder.planned(id)?, load_keys(&paths.host_keys(id))?);
    let rotated = folder.list()?.and_then(|list| list.request_key(0, (id, planned.as_ref())));
    let key = rotated.iter().chain(&orders).take(1);
    Ok(operator_keys(&Vec::from_iter(key.cycle().take(folder.cluster.n()).cloned())))
}

/// E1: the operator's keys, from the request keys of client 0.
pub fn operator_keys(client_0: &[Secret]) -> OperatorKeys {
    OperatorKeys { replies: client_0.iter().map(|key| operator_key(&key.mac_key())).collect() }
}

/// Fails unless these public keys of the first clients fit the key files that the folder has.
pub fn check_first_publics(folder: &Folder, publics: &[PublicKey]) -> Result<()> {
    let changed = folder.list()?.map(|list| list.roster.members).unwrap_or_default();
    for (id, public) in (0..).zip(publics).filter(|(id, _)| !changed.contains_key(id)) {
        let path = folder.paths.client_keys(ClientId(id));
        let own = load_keys(&path).map(|keys: ClientKeys| SigningKey::new(&keys.signing).public());
        if own.is_ok_and(|own| own != *public) {
            return Err(bad_input(format!(
                "a host or the backup has another public key for client {id} than {}; if that file \
                 is right, the host or the backup may have been tampered with",
                path.display()
            )));
        }
    }
    Ok(())
}

/// A file that holds copies of key files.
pub trait KeyFiles {
    /// The contents of the one with this name in `keys`.
    fn key_file(&self, name: &str) -> Option<&[u8]>;

    fn client_key(&self, id: u32) -> Option<ClientKeys> {
        parse_bytes(self.key_file(&format!("client-{id}.key"))?)
    }

    /// The signing keys that a client had before its rotations.
    fn former_keys(&self, id: u32) -> Vec<Secret> {
        let bytes = self.key_file(&format!("client-{id}.former.key"));
        bytes.and_then(parse_bytes::<FormerKeys>).unwrap_or_default().signing
    }

    /// The signed client list among its key files.
    fn signed_list(&self) -> Option<ClientList> {
        ClientList::parse(self.key_file("clients.key")?)
    }
}
