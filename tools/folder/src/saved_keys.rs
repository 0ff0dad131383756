//! The one file that an operator keeps for a disaster. With a backup, it restores the cluster.
//!
//! It is a [bundle](crate::bundle) with the operator's settings and keys. The keys that the folder
//! does not need move into it. `saved-keys.toml` stays behind, and tells when it is outdated.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use client::directory;
use coordination_client::key_file::FOLDER;
use protocol::generation::SignedPlan;
use protocol::roster::GuestPublics;
use protocol::signing::SigningKey;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{Cluster, Paths, decode, parse_keys};
use shared_registers::crypto::PublicKey;
use shared_registers::ids::ClientId;
use zeroize::Zeroizing;

use crate::admin::AdminKeys;
use crate::bundle::{Input, Party, Writer};
use crate::clients::KeyFiles;
use crate::cluster_text::{ClusterText, first_id};
use crate::error::bad_input;
use crate::files::{cannot_replace, read_text};
use crate::kinds::{Kind, Rule};
use crate::new_folder::add_file;
use crate::plan_file::replaces;
use crate::replace::replace_outside;
use crate::space_keys::{SpaceKeys, is_key_file};
use crate::state::{cannot_create, parent_of, read_whole};
use crate::steps::sync_all;
use crate::{Folder, LockedFolder, clients, folder, kinds, new_folder, steps};

const ADMIN_KEY: &str = "keys/admin.key";

/// A file of `difato cluster save-keys` that is read and verified.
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
    /// The ids of the spaces' present keys.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    space_keys: BTreeSet<String>,
}

fn ids(keys: &SpaceKeys) -> BTreeSet<String> {
    keys.present().filter(|it| it.key.is_some()).map(|it| it.id.to_string()).collect()
}

impl Note {
    fn new(file: &Path, cluster: &Cluster, client_list: u32, space_keys: BTreeSet<String>) -> Note {
        let file = std::path::absolute(file).unwrap_or_default().to_string_lossy().into_owned();
        let (cluster_id, has_admin_key) =
            (hex::encode(cluster.id().0), cluster.admin_key().is_some());
        Note { file, cluster_id, has_admin_key, client_list, space_keys }
    }

    fn path(paths: &Paths) -> PathBuf {
        paths.dir().join("saved-keys.toml")
    }

    fn load(paths: &Paths) -> Option<Note> {
        parse_keys(&read_text(&Note::path(paths)).ok()?).ok()
    }
}

impl SavedKeys {
    /// Reads a file or a pipe.
    pub fn read(path: &Path) -> Result<SavedKeys> {
        let refused = |why: &str| bad_input(format!("{} {why}", path.display()));
        let mut input = Input::open(path)?;
        let Some(bundle) = input.begin().ok().filter(|it| it.party == Party::Operator) else {
            return Err(refused(
                "is not a file of `difato cluster save-keys`, or is damaged; check that it is not \
                 the backup, and decompress or decrypt it if necessary",
            ));
        };
        let (cluster, config) = (bundle.cluster.clone(), bundle.config.clone());
        let files = bundle.read_files().ok().filter(|files| SpaceKeys::among(files).is_some());
        let files = files.ok_or_else(|| refused("is damaged or cut off; use another copy"))?;
        Ok(SavedKeys { path: path.to_owned(), cluster, config, files })
    }

    fn parse<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        parse_keys(&Zeroizing::new(decode(self.files.get(name)?).ok()?)).ok()
    }

    /// The admin key, if it is that of the saved `cluster.toml`.
    pub fn admin_key(&self) -> Option<SigningKey> {
        let key = SigningKey::new(&self.parse::<AdminKeys>(ADMIN_KEY)?.admin);
        Some(key).filter(|key| Some(key.public()) == self.cluster.admin_key())
    }

    /// The first clients' public keys, if the file has a server's keys.
    pub(crate) fn publics(&self) -> Option<Vec<PublicKey>> {
        self.parse("keys/guest-0.key").map(|keys: GuestPublics| keys.publics)
    }

    /// Whether it has what a cluster with fixed keys needs in place of an admin key.
    pub fn has_servers_keys(&self) -> bool {
        let has = |party, id| self.files.contains_key(&format!("keys/{party}-{id}.key"));
        (0..self.cluster.n()).all(|id| has("host", id) && has("guest", id))
    }

    /// The keys of the encrypted spaces.
    pub fn space_keys(&self) -> SpaceKeys {
        SpaceKeys::among(&self.files).expect("they were checked when the file was read")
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
                .map_err(|error| cannot_replace(dir, error))
        })
    }

    /// Updates a folder that is older, or that `difato restore` has made. Its backup may have had
    /// no keys, or have been written by a host.
    pub fn complete(&self, folder: &mut LockedFolder) -> Result<()> {
        if folder.cluster.sealing_keys != self.cluster.sealing_keys {
            folder.edit(|text| text.take_trusted_lines(&ClusterText::new(&self.config)?))?;
        }
        // Any later version is derived from the signed list.
        if directory::load(&folder.paths)?.version == 0 {
            steps::remove(&directory::path(&folder.paths))?;
        }
        folder.merge_space_keys(self.space_keys())?;
        let (paths, client_0) = (&folder.paths, folder.paths.client_keys(ClientId(0)));
        let files =
            self.files.iter().filter(|(it, _)| !Kind::of(it).is(Rule::Offline) && !is_key_file(it));
        let mut files = Vec::from_iter(files.map(|(name, bytes)| (paths.dir().join(name), bytes)));
        files.retain(|(path, _)| !client_0.exists() && !path.exists());
        files.sort_by_key(|(path, _)| *path == client_0);
        files.iter().try_for_each(|(path, bytes)| folder::write(paths, path, bytes))?;
        folder.take_clients_of(self)
    }

    fn note(&self) -> Note {
        // A pipe has no name that lasts.
        let file = if self.path.is_file() { &self.path } else { Path::new(USUAL_NAME) };
        Note::new(file, &self.cluster, self.client_list(), ids(&self.space_keys()))
    }

    fn write(&self) -> Result<()> {
        let (mut bytes, nowhere) = (Zeroizing::new(Vec::new()), Paths::new(""));
        let mut writer = Writer::for_operator(&mut *bytes, &nowhere)?;
        writer.add_bytes("cluster.toml", &self.config, 0o644)?;
        self.files
            .iter()
            .try_for_each(|(it, bytes)| writer.add_bytes(it, bytes, Kind::of(it).mode()))?;
        writer.finish(|| Ok(()))?;
        replace_outside(&self.path, &bytes).map_err(|error| cannot_create(&self.path, &error))?;
        // It is about to have the only copy of the admin key.
        let is_whole = SavedKeys::read(&self.path)?.files == self.files;
        ensure!(is_whole, "{} has changed while it was written", self.path.display());
        Ok(())
    }

    /// The active clients whose present keys it lacks.
    pub fn lacking_clients(&self) -> Vec<u32> {
        let changed = self.signed_list().map(|list| list.roster.members).unwrap_or_default();
        let lacks = |id: &u32| {
            let keys = self.client_key(*id);
            let public = keys.map(|keys| SigningKey::new(&keys.signing).public());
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

    /// Whether the clients, the generation or the keys of spaces have changed since the keys were saved.
    pub fn saved_keys_are_outdated(&self) -> bool {
        let version = directory::load(&self.paths).unwrap_or_default().version;
        let Some(saved) = Note::load(&self.paths) else { return false };
        let all = &saved.space_keys | &ids(&SpaceKeys::read(&self.paths).unwrap_or_default());
        saved != Note::new(saved.file.as_ref(), &self.cluster, version, all)
    }
}

impl LockedFolder {
    /// Writes the file, or updates it. Then removes the [misplaced keys](Folder::misplaced_keys).
    pub fn save_keys(&self, path: &Path) -> Result<SavedKeys> {
        let Folder { paths, cluster } = &**self;
        let (at, file) = (paths.dir().display(), path.display());
        if parent_of(path)?.canonicalize()?.starts_with(paths.dir().canonicalize()?) {
            return Err(bad_input(format!(
                "{file} would be lost with {at}; name a file outside it"
            )));
        }
        let version = clients::current_list(self)?.0.roster.version;
        let mut files = self.earlier_files(path, version)?;
        let mut spaces = SpaceKeys::read(paths).context("nothing was saved")?;
        spaces.merge(SpaceKeys::among(&files).unwrap_or_default());
        files.retain(|name, _| !is_key_file(name));
        let names = kinds::find(paths, Rule::Saved)?.into_iter();
        for name in names.filter(|it| !it.starts_with(FOLDER) && paths.dir().join(it).exists()) {
            files.insert(name.clone(), read_whole(&paths.dir().join(name))?);
        }
        let as_bytes =
            |(name, text): (_, Zeroizing<String>)| (name, text.as_bytes().to_vec().into());
        files.extend(spaces.files().into_iter().map(as_bytes));
        let config = ClusterText::load(paths)?.as_bytes().to_vec();
        let saved = SavedKeys { path: path.to_owned(), cluster: cluster.clone(), config, files };
        let lacking = match cluster.admin_key() {
            Some(_) => saved.admin_key().is_none().then_some("this cluster's admin key is"),
            None => (!saved.has_servers_keys()).then_some("the servers' keys are"),
        };
        if let Some(keys) = lacking {
            return Err(bad_input(format!(
                "nothing was saved, because {keys} neither in {at}/keys nor in {file}; put back \
                 what you saved last"
            )));
        }
        saved.write()?;
        folder::write_toml(paths, &Note::path(paths), &saved.note())?;
        (self.misplaced_keys().iter().try_for_each(|name| steps::remove(&paths.dir().join(name))))
            .and_then(|()| steps::sync(&paths.keys()))
            .map_err(|error| cannot_replace(&paths.keys(), error))?;
        Ok(saved)
    }

    /// What is still of use in the file that is about to be replaced.
    fn earlier_files(
        &self,
        path: &Path,
        client_list: u32,
    ) -> Result<BTreeMap<String, Zeroizing<Vec<u8>>>> {
        let (at, file) = (self.paths.dir(), path.display());
        match path.metadata() {
            Ok(found) if !found.is_file() => {
                return Err(bad_input(format!(
                    "{file} is no ordinary file; name one, such as {USUAL_NAME}"
                )));
            }
            Ok(found) if found.len() > 0 => {}
            _ => return Ok(BTreeMap::new()),
        }
        let mut old = SavedKeys::read(path).context("nothing was saved")?;
        old.check_cluster(&self.cluster, at).context("nothing was saved")?;
        let plan = SignedPlan::of(&old.cluster)?;
        if old.client_list() > client_list
            || plan.is_some_and(|it| replaces(&it.plan, &self.cluster))
        {
            let at = at.display();
            return Err(bad_input(format!("nothing was saved, because {file} is newer than {at}")));
        }
        if old.cluster.plan() != self.cluster.plan() {
            old.files.retain(|name, _| !Kind::of(name).is(Rule::EndsAtSwitch));
        }
        Ok(old.files)
    }
}
