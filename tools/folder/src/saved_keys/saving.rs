//! Writes or updates the saved keys. Several operators update one file, so the folder first takes
//! what only the file has, and no key gets lost (F7).

use std::path::Path;

use anyhow::{Context, Result};
use coordination_client::admin::sealing_key;
use coordination_client::key_file::FOLDER;
use protocol::generation::SignedPlan;
use shared_registers::cluster::ClientKeys;
use zeroize::Zeroizing;

use super::forms::{self, CONFIG, Files, Form};
use super::lock::UpdateLock;
use super::{ADMIN_KEY, SavedKeys, USUAL_NAME, is_whole, short};
use crate::clients::KeyFiles;
use crate::clients::list::ClientList;
use crate::cluster_text::ClusterText;
use crate::error::bad_input;
use crate::files::{cannot_replace, parse_bytes};
use crate::kinds::{Kind, Rule};
use crate::machines::{self, Machines};
use crate::plan_file::replaces;
use crate::revived_keys::{self, RevivedKeys};
use crate::shell::quote_path;
use crate::space_keys::{SpaceKeys, is_key_file};
use crate::state::{parent_of, read_whole};
use crate::{Folder, LockedFolder, admin, clients, kinds, server_settings, steps};

impl SavedKeys {
    /// Whether its client list and the folder's are rivals. Only the cluster can tell which counts.
    pub fn is_rival_of(&self, folder: &Folder) -> Result<bool> {
        let both = self.signed_list().zip(folder.list()?);
        Ok(both.is_some_and(|(saved, own)| !own.follows(&saved) && !saved.follows(&own)))
    }
}

impl LockedFolder {
    /// Writes the file, or updates it. Then removes the [misplaced keys](Folder::misplaced_keys).
    /// If the cluster has just `confirmed` the folder's clients, they replace a rival list in the
    /// file.
    pub fn save_keys(&self, path: &Path, confirmed: bool) -> Result<SavedKeys> {
        let Folder { paths, cluster } = &**self;
        let (at, file) = (paths.dir().display(), path.display());
        self.check_outside(path)?;
        let _lock = UpdateLock::take(path, paths)?;
        let (mut files, form) = self.earlier_files(path, confirmed)?;
        let config = ClusterText::load(paths)?;
        files.remove(CONFIG);
        Machines::load(paths).context("nothing was saved")?;
        self.add_own_files(&mut files, path)?;
        self.save_exposed(&mut files)?;
        let config = migration::for_archive(CONFIG, config.as_bytes()).to_vec();
        let saved = SavedKeys { path: path.to_owned(), cluster: cluster.clone(), config, files };
        let lacking = match cluster.admin_key() {
            Some(_) => saved.admin_key().is_none().then_some("this cluster's admin key is"),
            None => (!saved.has_servers_keys()).then_some("the servers' keys are"),
        };
        if let Some(keys) = lacking {
            return Err(bad_input(format!(
                "nothing was saved, because {keys} neither in {at}/keys nor in {file}; put the \
                 newest saved keys at that path, and run this again"
            )));
        }
        saved.write(&form)?;
        saved.note_in(self)?;
        (self.misplaced_keys().iter().try_for_each(|name| steps::remove(&paths.dir().join(name))))
            .and_then(|()| steps::sync(&paths.keys()))
            .map_err(|error| cannot_replace(&paths.keys(), error))?;
        Ok(saved)
    }

    /// Fails if an update of the saved keys at this path would be refused, and leaves them as they
    /// are. The cluster must just have confirmed the folder's clients.
    pub fn check_saving(&self, path: &Path) -> Result<()> {
        let (mut files, _) = self.earlier_files(path, true)?;
        self.add_own_files(&mut files, path)?;
        let target = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let trial = tempfile::tempfile_in(parent_of(&target)?);
        trial.map(drop).map_err(|error| crate::state::cannot_create(path, &error))
    }

    /// Fails if the saved keys at this path would be lost with the folder.
    pub fn check_outside(&self, path: &Path) -> Result<()> {
        if !parent_of(path)?.canonicalize()?.starts_with(self.paths.dir().canonicalize()?) {
            return Ok(());
        }
        let (at, file) = (self.paths.dir().display(), path.display());
        Err(bad_input(format!("{file} would be lost with {at}; name a file outside it")))
    }

    fn add_own_files(&self, files: &mut Files, path: &Path) -> Result<()> {
        let (paths, (list, _)) = (&self.paths, clients::current_list(self)?);
        let mut spaces = SpaceKeys::read(paths).context("nothing was saved")?;
        spaces.merge(SpaceKeys::among(files).unwrap_or_default());
        files.retain(|name, _| !is_key_file(name));
        let names = kinds::find(paths, Rule::Saved)?.into_iter();
        for name in names.filter(|it| !it.starts_with(FOLDER) && paths.dir().join(it).exists()) {
            let bytes = migration::for_archive(&name, &read_whole(&paths.dir().join(&name))?);
            let was_whole = files.get(&name).is_some_and(|old| is_whole(&name, old));
            if name.starts_with("keys/") && was_whole && !is_whole(&name, &bytes) {
                return Err(bad_input(format!(
                    "nothing was saved, because {}/{name} is damaged; move it away, and run \
                     `difato cluster restore-keys --dir {} {}`",
                    paths.dir().display(),
                    quote_path(paths.dir()),
                    quote_path(path)
                )));
            }
            // A copy of the folder from before `cluster replace-keys` may have the earlier one.
            let is_replaced =
                name == ADMIN_KEY && super::admin_key_in(&bytes, &self.cluster).is_none();
            let is_earlier = |saved| {
                self.place_in_history(&list, &name, &bytes)
                    < self.place_in_history(&list, &name, saved)
            };
            if !is_replaced && !files.get(&name).is_some_and(|saved| is_earlier(saved)) {
                files.insert(name, bytes);
            }
        }
        // The folder has taken the file's note, unless that has ended.
        files.remove(revived_keys::FILE);
        if let Some(note) = RevivedKeys::of(self) {
            files
                .insert(revived_keys::FILE.to_owned(), toml::to_string(&note)?.into_bytes().into());
        }
        if let Some(text) = server_settings::completed(paths)? {
            files.insert(
                "server.toml".to_owned(),
                migration::for_archive("server.toml", text.as_bytes()),
            );
        }
        let as_bytes =
            |(name, text): (_, Zeroizing<String>)| (name, text.as_bytes().to_vec().into());
        files.extend(spaces.files().into_iter().map(as_bytes));
        Ok(())
    }

    /// Which of its client's keys this file has. A folder never takes the last key of a revoked
    /// client, but that key opens secrets in earlier backups.
    fn place_in_history(&self, list: &ClientList, name: &str, bytes: &[u8]) -> Option<usize> {
        let id = Kind::of(name).id.filter(|id| name == format!("keys/client-{id}.key"))?;
        let key = sealing_key(&parse_bytes::<ClientKeys>(bytes)?.signing);
        self.key_history(list, id).iter().position(|it| *it == key)
    }

    /// What is still of use in the file that is about to be replaced, and its form.
    fn earlier_files(&self, path: &Path, confirmed: bool) -> Result<(Files, Form)> {
        let (list, _) = clients::current_list(self)?;
        let (at, file) = (self.paths.dir(), path.display());
        match path.metadata() {
            Ok(found) if !found.is_file() => {
                return Err(bad_input(format!(
                    "{file} is not a regular file; name one, such as {USUAL_NAME}"
                )));
            }
            Ok(found) if found.len() > 0 => {}
            _ => return Ok((Files::new(), Form::Tar)),
        }
        let mut opened = forms::read(path).context("nothing was saved")?;
        if let Some(name) = &opened.stranger {
            return Err(bad_input(format!(
                "nothing was saved, because {file} would lose {name:?}; pack it without that file"
            )));
        }
        let form = std::mem::take(&mut opened.form);
        let mut old = SavedKeys::checked(path, opened).context("nothing was saved")?;
        old.check_cluster(&self.cluster, at).context("nothing was saved")?;
        self.check_not_behind(&old, &list, confirmed)?;
        self.check_one_admin_key(&old)?;
        self.take_lacking(&mut old, &list)?;
        if old.cluster.plan() != self.cluster.plan() {
            old.files.retain(|name, _| !Kind::of(name).is(Rule::EndsAtSwitch));
        }
        Ok((old.all_files(), form))
    }

    fn check_not_behind(&self, old: &SavedKeys, list: &ClientList, confirmed: bool) -> Result<()> {
        let (at, file) = (self.paths.dir().display(), old.path.display());
        let unknown = old.signed_list().filter(|saved| !list.follows(saved));
        let plan = SignedPlan::of(&old.cluster)?;
        if unknown.as_ref().is_some_and(|saved| saved.follows(list))
            || plan.is_some_and(|it| replaces(&it.plan, &self.cluster))
        {
            return Err(bad_input(format!(
                "nothing was saved, because {file} is newer than {at}; first run `difato cluster \
                 restore-keys --dir {} {}`",
                quote_path(self.paths.dir()),
                quote_path(&old.path)
            )));
        }
        if unknown.is_some() && !confirmed {
            return Err(bad_input(format!(
                "nothing was saved, because {file} has changes of clients that {at} lacks; run \
                 this again when the cluster can confirm the clients of {at}"
            )));
        }
        Ok(())
    }

    /// Two copies of a folder that were migrated apart have two admin keys, and an update would
    /// drop the one in the file. Otherwise only `cluster replace-keys` makes a second one.
    fn check_one_admin_key(&self, old: &SavedKeys) -> Result<()> {
        let is_replaced = !self.cluster.plan().is_empty()
            || admin::replacing_path(&self.paths).exists()
            || self.cluster.id() != old.cluster.id();
        match old.cluster.admin_key() {
            Some(saved) if !is_replaced && Some(saved) != self.cluster.admin_key() => {
                Err(bad_input(format!(
                    "nothing was saved, because {} has an admin key that {} lacks; if the servers \
                     have that key, run `difato migrate --dir {} --admin-key {}`",
                    old.path.display(),
                    self.paths.dir().display(),
                    quote_path(self.paths.dir()),
                    hex::encode(saved.bytes())
                )))
            }
            _ => Ok(()),
        }
    }

    /// Moves into the folder what only the file has. Keys of a rival list leave the file.
    fn take_lacking(&self, old: &mut SavedKeys, list: &ClientList) -> Result<()> {
        let mut rivals = Vec::new();
        if let Some(saved) = old.signed_list().filter(|saved| !list.follows(saved)) {
            for (name, id, keys) in short::clients(&old.files) {
                let is_known = self.key_history(list, id).contains(&sealing_key(&keys.signing));
                if !is_known && !saved.sealing_keys(id).is_empty() {
                    self.keep_lost_key(id, &keys)?;
                    rivals.push(name.clone());
                }
            }
            // Their machines have ids that other clients may have here.
            rivals.extend(["keys/clients.key", machines::FILE].map(String::from));
        }
        old.files.retain(|name, _| !rivals.contains(name));
        self.take_keys_of(old, list)?;
        old.pass_on_revived_keys(self)?;
        old.complete_inventory(self).context("nothing was saved")
    }
}
