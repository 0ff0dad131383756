//! Writes a client list, and all that derives from it, into a cluster's folder.
//!
//! A change takes three steps, so that a crash loses no key:
//!
//! 1. New key files are written to `keys/.staged`.
//! 2. `keys/clients.key` is replaced. This commits the change.
//! 3. The staged files that the list names move into place, and the derived files are replaced.
//!
//! Every command that writes repeats step 3 first.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, Result};
use client::directory;
use client::generation::{HostSecret, SignedPlan, request_keys};
use coordination_client::admin::sealing_key;
use protocol::roster::{Conflict, Roster};
use protocol::signing::SigningKey;
use shared_registers::cluster::{ClientKeys, HostKeys, OperatorKeys, load_keys, parse_keys};
use shared_registers::crypto::{ClusterId, Secret};
use shared_registers::ids::{ClientId, ServerId};
use zeroize::Zeroizing;

use super::list::{ClientList, listed_key, roster_in_host_file};
use crate::clients::list::NewKeys;
use crate::clients::operator_keys;
use crate::error::bad_input;
use crate::files::cannot_replace;
use crate::replace::{move_into_place, replace};
use crate::steps::{sync, sync_all};
use crate::{Folder, LockedFolder, host, kept, steps};

pub const FORKED: &str = "clients were changed in two folders; see docs/tasks/client-keys.md";

impl Folder {
    pub fn list_path(&self) -> PathBuf {
        super::list_path(&self.paths)
    }

    fn host_file(&self, host: ServerId) -> PathBuf {
        self.paths.host_keys(host).with_extension("clients")
    }

    fn staging(&self) -> PathBuf {
        self.paths.keys().join(".staged")
    }

    /// The folder's list, if it has one.
    pub fn list(&self) -> Result<Option<ClientList>> {
        super::stored_list(&self.paths)
    }

    /// Whether the folder lacks a key that this client had before its present one. A rotation then
    /// needs `lose_secrets`.
    pub fn lacks_former_keys(&self, list: &ClientList, client: u32) -> Result<bool> {
        let history = self.key_history(list, client);
        let former = directory::former_keys(&self.paths, ClientId(client))?.signing;
        let is_kept = |public| former.iter().any(|key| sealing_key(key) == public);
        let mut earlier = history.into_iter().rev().skip(1);
        Ok(!self.cluster.sealing_keys.is_empty() && !earlier.all(is_kept))
    }

    /// Like [`Folder::check`]. It also notices a client that two folders have added with other keys.
    pub fn check_list(&self, new: &ClientList, allow_fork: bool) -> Result<()> {
        self.check(&new.roster, allow_fork)?;
        match self.list().ok().flatten().filter(|old| !allow_fork && !new.follows(old)) {
            Some(old) => Err(bad_input(format!(
                "version {} of the client list cannot replace version {} in {}: it has other keys, \
                 because {FORKED}",
                new.roster.version,
                old.roster.version,
                self.paths.dir().display()
            ))),
            None => Ok(()),
        }
    }

    /// K1: checks that a list is this cluster's, and follows every list of which there is a trace.
    pub fn check(&self, new: &Roster, allow_fork: bool) -> Result<()> {
        let foreign = |path: PathBuf| {
            bad_input(format!(
                "the client list or the key of client 0 does not match {}; use files of the same \
                 cluster, and its newest keys/clients.key",
                path.display()
            ))
        };
        let mut earlier = Vec::from_iter(self.list().ok().flatten().map(|list| list.roster));
        if earlier.iter().any(|old| old.first_signer != new.first_signer) {
            return Err(foreign(self.list_path()));
        }
        for host in self.hosts() {
            let keys: HostKeys = load_keys(&self.paths.host_keys(host))?;
            if keys.publics.first() != Some(&new.first_signer) || keys.orders.is_empty() {
                return Err(foreign(self.paths.host_keys(host)));
            }
            let file = Zeroizing::new(fs::read(self.host_file(host)).unwrap_or_default());
            let old = roster_in_host_file(&file);
            earlier.extend(old.filter(|old| old.first_signer == new.first_signer));
        }
        for old in earlier {
            match new.follows(&old) {
                Err(Conflict::Forked(_)) if allow_fork => {}
                done => done.map_err(|why| self.conflict(why, new.version, old.version))?,
            }
        }
        match directory::load(&self.paths).unwrap_or_default().version {
            old if old > new.version => Err(self.conflict(Conflict::NotNewer, new.version, old)),
            _ => Ok(()),
        }
    }

    fn conflict(&self, conflict: Conflict, new: u32, old: u32) -> anyhow::Error {
        let why = match conflict {
            Conflict::NotNewer if new == old => format!("they differ, because {FORKED}"),
            Conflict::NotNewer => {
                "it is older; run `difato client apply` with the newest keys/clients.key".to_owned()
            }
            Conflict::FormerSigner => "it is signed with a former key of client 0".to_owned(),
            Conflict::Revives(id) => format!("it does not revoke client {id}, because {FORKED}"),
            Conflict::Forked(id) => format!("it has other keys for client {id}, because {FORKED}"),
        };
        bad_input(format!(
            "version {new} of the client list cannot replace version {old} in {}: {why}",
            self.paths.dir().display()
        ))
    }

    /// The id of the cluster's plan and a host's secret, if there is a plan (G1).
    pub fn planned(&self, id: ServerId) -> Result<Option<(ClusterId, HostSecret)>> {
        let Some(signed) = SignedPlan::of(&self.cluster)? else { return Ok(None) };
        Ok(Some((signed.plan.id(), host::load_secret(&host::secret_path(&self.paths, id))?)))
    }
}

impl LockedFolder {
    /// Takes all three steps. `keys` has the new keys of the added and the rotated clients.
    pub fn change_clients(
        &self,
        (old, new): (&ClientList, &ClientList),
        keys: &BTreeMap<u32, Option<NewKeys>>,
        lose_secrets: bool,
    ) -> Result<()> {
        let known = old.roster.clients(self.cluster.clients);
        for (id, keys) in keys {
            let (client, Some(keys)) = (ClientId(*id), keys) else { continue };
            match *id < known {
                true => self.keep_key(client, old, lose_secrets)?,
                false => self.check_unused(client)?,
            }
            self.stage(client, &keys.client_file(self.cluster.n()))?;
        }
        self.note_changed_clients(old, new)?;
        self.install(new)
    }

    /// Removes `clients.toml`, so that an older list than its version can take effect.
    pub fn forget_later_clients(&self) -> Result<()> {
        let files = [self.paths.clients_mark(), directory::path(&self.paths)];
        files.iter().try_for_each(|path| steps::remove(path).map_err(cannot_write(path)))
    }

    /// Repeats step 3, if the folder has a list.
    pub(crate) fn finish_list(&self) -> Result<()> {
        self.list()?.map_or(Ok(()), |list| self.install(&list))
    }

    pub(crate) fn write_keys(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        replace(&self.paths, path, bytes).map_err(cannot_write(path))
    }

    /// Refuses to add a client that has a key file.
    fn check_unused(&self, client: ClientId) -> Result<()> {
        let path = self.paths.client_keys(client);
        if !path.exists() {
            return Ok(());
        }
        Err(bad_input(format!(
            "{} exists, but client {client} is not in this folder's list; run `difato client \
             apply` with the newest keys/clients.key, or remove that file",
            path.display()
        )))
    }

    /// Saves the key that opens a client's secrets, before a rotation replaces it.
    fn keep_key(&self, client: ClientId, list: &ClientList, lose: bool) -> Result<()> {
        let initial = &self.cluster.sealing_keys;
        if initial.is_empty() {
            return Ok(());
        }
        let current = list.sealing_keys(client.0).last().or(initial.get(client.index()));
        let is_current = |signing| Some(&sealing_key(&signing)) == current;
        let path = self.paths.client_keys(client);
        let keys = match load_keys::<ClientKeys>(&path) {
            Ok(keys) if is_current(keys.signing.clone()) => keys,
            _ if lose => return Ok(()),
            Err(error) if path.exists() => return Err(error.into()),
            _ => {
                return Err(bad_input(format!(
                    "client {client} needs its present key to open its secrets after a rotation; \
                     get it with `difato cluster restore-keys` from the newest saved keys, copy \
                     its key file to {}, or give --lose-secrets",
                    path.display()
                )));
            }
        };
        let mut former = directory::former_keys(&self.paths, client)?;
        // An interrupted rotation may have saved it already.
        if !former.signing.last().cloned().is_some_and(is_current) {
            former.signing.push(keys.signing);
        }
        let path = directory::former_keys_path(&self.paths, client);
        let earlier =
            list.sealing_keys(client.0).len() + usize::from(client.index() < initial.len());
        if former.signing.len() < earlier && !lose {
            return Err(bad_input(format!(
                "client {client} needs the keys from its earlier rotations to open old secrets; \
                 copy them to {}, or give --lose-secrets",
                path.display()
            )));
        }
        let text = Zeroizing::new(toml::to_string(&former)?);
        self.write_keys(&path, text.as_bytes())
    }

    /// Step 1.
    pub(super) fn stage(&self, client: ClientId, keys: &ClientKeys) -> Result<()> {
        let (folder, text) = (self.staging(), Zeroizing::new(toml::to_string(keys)?));
        let new = folder.join(client.to_string());
        steps::create_folder(&folder)
            .and_then(|()| steps::remove(&new))
            .and_then(|()| steps::create(&new, text.as_bytes(), 0o600))
            .map(drop)
            .map_err(cannot_write(&self.paths.keys()))
    }

    /// Steps 2 and 3.
    pub fn install(&self, list: &ClientList) -> Result<()> {
        let (staging, keys) = (self.staging(), self.paths.keys());
        let staged = fs::read_dir(&staging).map(Iterator::count).ok();
        if let Some(files) = staged {
            sync_all(&staging, files).and_then(|()| sync(&keys)).map_err(cannot_write(&keys))?;
        }
        if self.withdraws_a_key(&list.roster) {
            self.withdraw_next_keys()?;
        }
        self.write_keys(&self.list_path(), list.text()?.as_bytes())?;
        let unfinished = "the change is stored, but needs `difato client apply` to take effect";
        if staged.is_some() {
            self.move_staged(&list.roster).map_err(cannot_write(&keys)).context(unfinished)?;
        }
        self.write_derived(list).context(unfinished)
    }

    /// Whether this roster revokes or rotates a client of the folder's list.
    fn withdraws_a_key(&self, new: &Roster) -> bool {
        let old = self.list().ok().flatten().map(|list| list.roster);
        new.members.iter().any(|(id, member)| {
            match old.as_ref().and_then(|it| it.members.get(id)) {
                Some(before) => before.key != member.key,
                None => *id < self.cluster.clients || member.key.is_none(),
            }
        })
    }

    fn move_staged(&self, roster: &Roster) -> io::Result<()> {
        for (id, member) in &roster.members {
            let path = self.staging().join(id.to_string());
            if !path.try_exists()? {
                continue;
            }
            let bytes = Zeroizing::new(fs::read(&path)?);
            let keys = parse_keys::<ClientKeys>(str::from_utf8(&bytes).unwrap_or_default());
            if keys.is_ok_and(|keys| Some(listed_key(&keys)) == member.key) {
                move_into_place(&self.paths, &path, &self.paths.client_keys(ClientId(*id)))?;
            }
        }
        sync(&self.paths.keys())?;
        steps::remove(&self.staging())
    }

    fn write_derived(&self, list: &ClientList) -> Result<()> {
        // An old archive may have brought back keys of the first generation.
        let is_current = |id: &ServerId| {
            self.cluster.plan().is_empty()
                || host::secret_path(&self.paths, *id).exists()
                || Folder::host_runs(&self.paths, *id)
        };
        for host in self.hosts().filter(is_current) {
            let keys = self.paths.host_keys(host);
            let bytes = list.host_file((host, self.planned(host)?.as_ref()), &load_keys(&keys)?);
            self.write_keys(&self.host_file(host), &bytes)?;
        }
        if self.paths.operator_keys().exists()
            && let Some(client_0) = self.rotated_keys_of_client_0(list)?
        {
            self.write_operator_keys(&operator_keys(&client_0))?;
        }
        let text = toml::to_string(&list.directory(&self.cluster))?;
        let text = format!("# Written by `difato client`. It holds no secrets.\n{text}");
        self.write_keys(&directory::path(&self.paths), text.as_bytes())?;
        kept::mark_clients(&self.paths)
    }

    /// With a plan, they derive from client 0's key file, which the folder may lack.
    fn rotated_keys_of_client_0(&self, list: &ClientList) -> Result<Option<Vec<Secret>>> {
        if self.cluster.plan().is_empty() {
            return Ok(list.rotated_keys_of_client_0(self.cluster.n()));
        }
        let keys = load_keys::<ClientKeys>(&self.paths.client_keys(ClientId(0))).ok();
        let keys = keys.filter(|it| SigningKey::new(&it.signing).public() == list.roster.signer());
        Ok(keys.map(|keys| request_keys(&self.cluster, ClientId(0), &keys)).transpose()?)
    }

    pub(crate) fn write_operator_keys(&self, keys: &OperatorKeys) -> Result<()> {
        let (path, text) = (self.paths.operator_keys(), Zeroizing::new(toml::to_string(keys)?));
        self.write_keys(&path, text.as_bytes())
    }
}

fn cannot_write(path: &Path) -> impl FnOnce(io::Error) -> anyhow::Error {
    move |error| match error.kind() {
        io::ErrorKind::PermissionDenied => bad_input(format!(
            "no permission to write {}; run this as root or as the owner of the cluster's folder, \
             who must also own keys/",
            path.display()
        )),
        _ => cannot_replace(path, error),
    }
}
