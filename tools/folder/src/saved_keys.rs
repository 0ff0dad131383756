//! The one file that an operator keeps for a disaster. With a backup, it restores the cluster.
//!
//! It is a [bundle](crate::bundle) with the operator's settings and keys. The keys that the folder
//! does not need move into it. `saved-keys.toml` stays behind, and tells when it is outdated.
//! The module `forms` lists the other forms in which it is read.

mod armor;
mod forms;
mod lacking;
mod lock;
mod old_folder;
mod put_back;
mod saving;
mod short;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use client::directory;
use coordination_client::admin::sealing_key;
use coordination_client::key_file::FOLDER;
use protocol::generation::SignedPlan;
use protocol::roster::GuestPublics;
use protocol::signing::SigningKey;
pub use put_back::{PutBack, put_back};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{ClientKeys, Cluster, Paths};
use shared_registers::crypto::PublicKey;
use shared_registers::ids::ClientId;
use zeroize::Zeroizing;

use self::forms::{CONFIG, Files, Form, Opened, refused};
use crate::admin::AdminKeys;
use crate::catalog::seen::Seen;
use crate::clients::KeyFiles;
use crate::clients::list::{ClientList, listed_key};
use crate::cluster_text::{ClusterText, first_id};
use crate::daily::settings::{self, BackupPolicy};
use crate::error::bad_input;
use crate::files::{cannot_replace, parse_bytes};
use crate::kinds::{Kind, Rule};
use crate::machines::{self, Machines};
use crate::new_folder::add_file;
use crate::plan_file::replaces;
use crate::replace::replace_outside;
use crate::revived_keys::{self, RevivedKeys};
use crate::space_keys::{SpaceKeys, is_key_file};
use crate::state::cannot_create;
use crate::state::loaded::is_damaged;
use crate::steps::sync_all;
use crate::{Folder, LockedFolder, folder, kinds, migrate, new_folder, steps};

const ADMIN_KEY: &str = "keys/admin.key";

/// A file of `difato cluster save-keys` that is read and verified. Its settings and keys are in the
/// present form, whichever release has written it.
pub struct SavedKeys {
    pub path: PathBuf,
    pub cluster: Cluster,
    config: Vec<u8>,
    /// By their paths in a folder.
    files: BTreeMap<String, Zeroizing<Vec<u8>>>,
}

/// `saved-keys.toml`: where the keys were last saved, and what they covered.
#[derive(PartialEq, Serialize, Deserialize)]
struct Note {
    file: String,
    cluster_id: String,
    has_admin_key: bool,
    client_list: u32,
    /// The ids of the spaces' present keys, and of newer ones.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    space_keys: BTreeSet<String>,
    /// The digest of the list of client machines.
    machines: Option<String>,
    /// The digest of the settings of the backups, unless they are the default.
    backups: Option<String>,
}

fn ids(keys: &SpaceKeys) -> BTreeSet<String> {
    let present = keys.present().filter(|it| it.key.is_some()).map(|it| it.id.to_string());
    present.chain(keys.ahead().map(|it| format!("next {}", it.id))).collect()
}

fn machines_among(files: &Files) -> Machines {
    files.get(machines::FILE).and_then(|bytes| Machines::parse(bytes).ok()).unwrap_or_default()
}

impl Note {
    fn new(
        file: &Path,
        cluster: &Cluster,
        client_list: u32,
        space_keys: BTreeSet<String>,
        machines: &Machines,
        backups: Option<String>,
    ) -> Note {
        let file = std::path::absolute(file).unwrap_or_default().to_string_lossy().into_owned();
        let (cluster_id, has_admin_key) =
            (hex::encode(cluster.id().0), cluster.admin_key().is_some());
        Note {
            file,
            cluster_id,
            has_admin_key,
            client_list,
            space_keys,
            machines: machines.digest(),
            backups,
        }
    }

    fn path(paths: &Paths) -> PathBuf {
        paths.dir().join("saved-keys.toml")
    }

    fn load(paths: &Paths) -> Option<Note> {
        // A migration asks for the admin key here, before it has converted this file.
        let bytes = crate::state::read_whole(&Note::path(paths)).ok()?;
        parse_bytes(&migration::converted("saved-keys.toml", &bytes))
    }
}

/// The key in such a file, if it is the admin key of this cluster.
fn admin_key_in(bytes: &[u8], cluster: &Cluster) -> Option<SigningKey> {
    let key = SigningKey::new(&parse_bytes::<AdminKeys>(bytes)?.admin);
    Some(key).filter(|key| Some(key.public()) == cluster.admin_key())
}

/// Whether a folder joins this file of the saved keys with its own, and so never just copies it.
fn is_merged(name: &str) -> bool {
    is_key_file(name) || name == revived_keys::FILE
}

/// Whether a file of the saved keys has the form that its name requires.
fn is_whole(name: &str, bytes: &[u8]) -> bool {
    let is_clients = name.starts_with("keys/client-") && !name.ends_with(".former.key");
    match name {
        ADMIN_KEY => parse_bytes::<AdminKeys>(bytes).is_some(),
        "keys/clients.key" => ClientList::parse(bytes).is_some(),
        machines::FILE => Machines::parse(bytes).is_ok(),
        _ if is_clients => parse_bytes::<ClientKeys>(bytes).is_some(),
        _ if is_damaged(name.trim_start_matches("keys/"), bytes) => false,
        _ => parse_bytes::<BTreeMap<String, IgnoredAny>>(bytes)
            .is_some_and(|lines| !lines.is_empty() || name.ends_with(".toml")),
    }
}

impl SavedKeys {
    /// Reads a file or a pipe, also the text form, and what was unpacked or packed again.
    pub fn read(path: &Path) -> Result<SavedKeys> {
        SavedKeys::checked(path, forms::read(path)?)
    }

    fn checked(path: &Path, Opened { mut files, has_digest, .. }: Opened) -> Result<SavedKeys> {
        let damaged =
            |name: &str| refused(path, &format!("has a damaged {name}; use another copy"));
        let lacking = || refused(path, "lacks cluster.toml; pack it with all files that it had");
        for (name, bytes) in &mut files {
            *bytes = migration::converted(name, bytes);
        }
        let config = files.remove(CONFIG).ok_or_else(lacking)?.to_vec();
        let cluster = ClusterText::new(&config).and_then(|text| text.cluster());
        let cluster = cluster.map_err(|why| refused(path, &format!("has an unusable {why}")))?;
        SpaceKeys::among(&files).ok_or_else(|| damaged("file in keys/spaces"))?;
        let saved = SavedKeys { path: path.to_owned(), cluster, config, files };
        if !has_digest && let Some(name) = saved.damaged_file() {
            return Err(damaged(name));
        }
        Ok(saved)
    }

    /// A file that cannot be parsed, or whose key does not fit the public one in `cluster.toml`.
    fn damaged_file(&self) -> Option<&str> {
        if self.files.contains_key(ADMIN_KEY) && self.admin_key().is_none() {
            return Some(ADMIN_KEY);
        }
        let changed = self.signed_list().map(|list| list.roster.members).unwrap_or_default();
        let wrong = short::clients(&self.files).find(|(_, id, keys)| {
            let public = self.cluster.sealing_keys.get(*id as usize);
            !changed.contains_key(id) && public.is_some_and(|it| *it != sealing_key(&keys.signing))
        });
        let mut files = self.files.iter().filter(|(name, _)| !name.starts_with(FOLDER));
        let unreadable = files.find(|(name, bytes)| !is_whole(name, bytes));
        unreadable.map(|(name, _)| name.as_str()).or(wrong.map(|(name, ..)| name.as_str()))
    }

    /// The text form, for a password manager.
    pub fn to_text(&self) -> Result<Zeroizing<String>> {
        let files = short::essentials(&self.all_files(), &self.cluster)?;
        let text = forms::to_text(&files)?;
        let opens = forms::open(text.as_bytes()).is_ok_and(|it| it.files == files);
        ensure!(opens, "{} has no text form; keep the file itself", self.path.display());
        Ok(text)
    }

    fn all_files(&self) -> Files {
        let mut files = self.files.clone();
        files.insert(CONFIG.to_owned(), self.config.clone().into());
        files
    }

    fn parse<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        parse_bytes(self.files.get(name)?)
    }

    /// The admin key, if it is that of the saved `cluster.toml`.
    pub fn admin_key(&self) -> Option<SigningKey> {
        admin_key_in(self.files.get(ADMIN_KEY)?, &self.cluster)
    }

    /// The first clients' public keys, if the file has a server's keys.
    pub(crate) fn publics(&self) -> Option<Vec<PublicKey>> {
        self.parse("keys/guest-0.key").map(|keys: GuestPublics| keys.publics)
    }

    /// Whether it has what a restore needs in place of an admin key, which fixed keys lacked.
    pub fn has_servers_keys(&self) -> bool {
        let has = |party, id| self.files.contains_key(&format!("keys/{party}-{id}.key"));
        (0..self.cluster.n()).all(|id| has("host", id) && has("guest", id))
    }

    /// The saved `cluster.toml`.
    pub fn settings(&self) -> Result<ClusterText> {
        ClusterText::new(&self.config)
    }

    /// Whether the saved `server.toml` has `always_sync_first = true`.
    pub(crate) fn syncs_first(&self) -> bool {
        let settings = self.parse::<toml::Table>("server.toml").unwrap_or_default();
        settings.get("always_sync_first").and_then(toml::Value::as_bool) == Some(true)
    }

    /// The keys of the encrypted spaces.
    pub fn space_keys(&self) -> SpaceKeys {
        SpaceKeys::among(&self.files).expect("they were checked when the file was read")
    }

    fn machines(&self) -> Machines {
        machines_among(&self.files)
    }

    /// The version of its client list.
    pub fn client_list(&self) -> u32 {
        self.signed_list().map_or(0, |list| list.roster.version)
    }

    /// Fails unless it is of any generation of `cluster`, which is in the folder or backup `of`.
    pub fn check_cluster(&self, cluster: &Cluster, of: &Path) -> Result<()> {
        if first_id(&self.cluster) == first_id(cluster) {
            return Ok(());
        }
        Err(bad_input(format!(
            "{} is of another cluster than {}",
            self.path.display(),
            of.display()
        )))
    }

    /// Creates the operator's folder anew. The admin key and the servers' keys stay in the file.
    pub fn create_folder(&self, dir: &Path) -> Result<()> {
        new_folder::create(dir, |paths| {
            let mut files = self.files.iter().filter(|(it, _)| !Kind::of(it).is(Rule::Offline));
            let note = toml::to_string(&self.note())?;
            add_file(paths, &paths.cluster_toml(), &self.config)
                .and_then(|()| add_file(paths, &Note::path(paths), note.as_bytes()))
                .and_then(|()| {
                    files.try_for_each(|(it, bytes)| add_file(paths, &paths.dir().join(it), bytes))
                })
                .and_then(|()| sync_all(paths.dir(), self.files.len()))
                .map_err(|error| cannot_replace(dir, error))?;
            migrate::unpacked(paths)
        })
    }

    /// Updates a folder that is older, or that `difato restore` has made. Its backup may have had
    /// no keys, or have been written by a host.
    pub fn complete(&self, folder: &mut LockedFolder) -> Result<()> {
        if folder.cluster.sealing_keys != self.cluster.sealing_keys {
            folder.edit(|text| text.take_trusted_lines(&ClusterText::new(&self.config)?))?;
        }
        if let Some(public) = self.later_admin_key(folder)? {
            folder.trust_admin_key(&public)?;
            // Another folder's run has taken the place of this one's.
            folder.end_replacing_keys()?;
        }
        // Any later version is derived from the signed list.
        if directory::load(&folder.paths)?.version == 0 {
            steps::remove(&directory::path(&folder.paths))?;
        }
        folder.merge_space_keys(self.space_keys())?;
        folder.take_exposed(&self.files)?;
        let (paths, client_0) = (&folder.paths, folder.paths.client_keys(ClientId(0)));
        let files =
            self.files.iter().filter(|(it, _)| !Kind::of(it).is(Rule::Offline) && !is_merged(it));
        let mut files = Vec::from_iter(files.map(|(name, bytes)| (paths.dir().join(name), bytes)));
        files.retain(|(path, _)| !client_0.exists() && !path.exists());
        files.sort_by_key(|(path, _)| *path == client_0);
        files.iter().try_for_each(|(path, bytes)| folder::write(paths, path, bytes))?;
        self.pass_on_revived_keys(folder)?;
        folder.take_clients_of(self)?;
        self.complete_inventory(folder)
    }

    /// Gives the folder the machines and the settings of the backups that it lacks.
    fn complete_inventory(&self, folder: &LockedFolder) -> Result<()> {
        if matches!(BackupPolicy::load(&folder.paths), Ok(None)) {
            // What the folder has seen of the cluster is newer.
            let seen = Seen::load(&folder.paths).inventory.and_then(|it| it.backups);
            if let Some(settings) = seen.or_else(|| self.backup_settings()) {
                folder.set_backup_settings(&settings.to_text()?)?;
            }
        }
        folder.merge_machines(self.machines())
    }

    /// Gives the folder the note of a restore that another folder has made with older keys.
    fn pass_on_revived_keys(&self, folder: &LockedFolder) -> Result<()> {
        let copy = self.files.get(revived_keys::FILE);
        let note = copy.and_then(|bytes| RevivedKeys::in_copy(bytes, &folder.cluster));
        note.map_or(Ok(()), |note| folder.take_revived_keys(note))
    }

    fn backup_settings(&self) -> Option<BackupPolicy> {
        BackupPolicy::from_bytes(self.files.get(settings::NAME)?)
    }

    /// Its admin key, if that has replaced the folder's. Client 0 has then got a new key too (F8).
    fn later_admin_key(&self, folder: &Folder) -> Result<Option<PublicKey>> {
        let own = folder.cluster.admin_key();
        let other = self.cluster.admin_key().filter(|key| own != Some(*key));
        // The folder may come from a backup that is older than the cluster's first admin key.
        if own.is_none() {
            return Ok(other);
        }
        let Some((other, saved)) = other.zip(self.signed_list()) else { return Ok(None) };
        let is_newest = folder.list()?.is_none_or(|own| {
            saved.follows(&own)
                || (own.follows(&saved) && own.roster.signer() == saved.roster.signer())
        });
        // A folder that has lost its signed list still knows the version.
        let version = directory::load(&folder.paths).unwrap_or_default().version;
        let is_newest = is_newest && (folder.list()?.is_some() || saved.roster.version >= version);
        let has_later_plan =
            SignedPlan::of(&self.cluster)?.is_some_and(|it| replaces(&it.plan, &folder.cluster));
        let is_later = has_later_plan || !folder.has_present_key(&saved, 0);
        Ok((is_newest && is_later).then_some(other))
    }

    /// Makes this the file that the folder's messages name.
    fn note_in(&self, folder: &LockedFolder) -> Result<()> {
        folder::write_toml(&folder.paths, &Note::path(&folder.paths), &self.note())
    }

    fn note(&self) -> Note {
        // A pipe has no name that lasts.
        let file = if self.path.is_file() { &self.path } else { Path::new(USUAL_NAME) };
        Note::new(
            file,
            &self.cluster,
            self.client_list(),
            ids(&self.space_keys()),
            &self.machines(),
            self.backup_settings().and_then(|it| it.digest()),
        )
    }

    fn write(&self, form: &Form) -> Result<()> {
        let (bytes, files) = form.pack(self.all_files(), &self.cluster)?;
        replace_outside(&self.path, &bytes).map_err(|error| cannot_create(&self.path, &error))?;
        // It is about to have the only copy of the admin key.
        let is_whole = SavedKeys::read(&self.path)?.all_files() == files;
        ensure!(is_whole, "{} has changed while it was written", self.path.display());
        Ok(())
    }

    /// The active clients whose present keys it lacks.
    pub fn lacking_clients(&self) -> Vec<u32> {
        let changed = self.signed_list().map(|list| list.roster.members).unwrap_or_default();
        let lacks = |id: &u32| {
            let keys = self.client_key(*id);
            let public = keys.as_ref().map(listed_key);
            changed.get(id).map_or(public.is_none(), |it| it.key.is_some() && it.key != public)
        };
        let all = BTreeSet::from_iter((0..self.cluster.clients).chain(changed.keys().copied()));
        all.into_iter().filter(lacks).collect()
    }
}

impl KeyFiles for SavedKeys {
    fn key_file(&self, name: &str) -> Option<&[u8]> {
        self.files.get(&format!("keys/{name}")).map(|bytes| &bytes[..])
    }
}

/// The name that messages suggest.
pub const USUAL_NAME: &str = "cluster.keys";

impl Folder {
    /// The keys in an operator's folder that belong elsewhere, by their paths in it.
    pub fn misplaced_keys(&self) -> Vec<String> {
        let here = BTreeSet::from_iter(self.servers().map(|id| u32::from(id.0)));
        // A server that has lost its records still has its socket's folder.
        let has_served = |id| self.paths.run().exists() || here.contains(&id);
        let mut names = kinds::find(&self.paths, Rule::Offline).unwrap_or_default();
        names.retain(|name| !Kind::of(name).id.is_some_and(has_served));
        // The target of a link is elsewhere already.
        names.retain(|name| !self.paths.dir().join(name).is_symlink());
        names
    }

    /// Where the keys were last saved.
    pub fn saved_keys_path(&self) -> Option<PathBuf> {
        Note::load(&self.paths).map(|note| note.file.into())
    }

    /// Whether the keys that this folder has last saved or taken had an admin key.
    pub(crate) fn has_saved_an_admin_key(&self) -> bool {
        Note::load(&self.paths).is_some_and(|note| note.has_admin_key)
    }

    /// The admin key that those saved keys have now, and their path. A team shares that file.
    pub(crate) fn saved_admin_key(&self) -> Option<(PublicKey, String)> {
        let path = self.saved_keys_path().filter(|path| path.is_file())?;
        let saved = SavedKeys::read(&path).ok()?;
        saved.check_cluster(&self.cluster, self.paths.dir()).ok()?;
        Some((saved.cluster.admin_key()?, path.display().to_string()))
    }

    /// Whether the clients, their machines, the generation or the keys of spaces have changed since
    /// the keys were saved.
    pub fn saved_keys_are_outdated(&self) -> bool {
        Note::load(&self.paths).is_some_and(|saved| self.has_changed_since(&saved))
    }

    fn has_changed_since(&self, saved: &Note) -> bool {
        let version = directory::load(&self.paths).unwrap_or_default().version;
        let all = &saved.space_keys | &ids(&SpaceKeys::read(&self.paths).unwrap_or_default());
        let machines = Machines::load(&self.paths).unwrap_or_default();
        let backups = BackupPolicy::load(&self.paths).ok().flatten();
        let backups = backups.map_or(saved.backups.clone(), |it| it.digest());
        let file = saved.file.as_ref();
        *saved != Note::new(file, &self.cluster, version, all, &machines, backups)
    }
}
