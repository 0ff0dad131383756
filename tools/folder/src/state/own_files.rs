//! What a backup takes from the folder in which the command runs. So the host that supplies the
//! state chooses no key that clients trust after a restore.

use anyhow::{Context, Result, ensure};
use client::directory;
use client::directory::Directory;
use shared_registers::cluster::Paths;

use crate::cluster_text::ClusterText;
use crate::files::{is_plain_name, read_settings};
use crate::kinds::Rule;
use crate::state::archive::Archive;
use crate::state::read_whole;
use crate::{Folder, LockedFolder, kinds};

impl Archive {
    /// The public keys and the addresses in `cluster.toml`.
    pub fn take_settings_of(&mut self, folder: &LockedFolder) -> Result<()> {
        let Folder { paths, cluster } = &**folder;
        let is_same = self.config.cluster()?.id() == cluster.id();
        ensure!(is_same, "the cluster has changed its servers meanwhile; run the command again");
        self.config.take_trusted_lines(&ClusterText::load(paths)?)?;
        self.config.set_addresses(&cluster.servers)?;
        self.config.cluster().map(drop)
    }

    /// `clients.toml`. Returns false if the host's was newer. Only its version stays then, so that
    /// no restore revives a revoked client.
    pub fn take_clients_of(&mut self, folder: &LockedFolder) -> Result<bool> {
        let (path, version) = (directory::path(&folder.paths), self.client_list());
        let read = || read_settings(&folder.paths, &path);
        self.header.clients = path.exists().then(read).transpose()?;
        let is_newest = self.client_list() >= version;
        if !is_newest {
            let raised = Directory { version, ..directory::load(&folder.paths)? };
            self.header.clients = Some(toml::to_string(&raised)?);
        }
        Ok(is_newest)
    }

    /// The key files.
    pub fn take_keys_of(&mut self, folder: &LockedFolder) -> Result<()> {
        self.header.keys = key_files(&folder.paths)?;
        let read = |name: &String| read_whole(&folder.paths.keys().join(name));
        self.key_contents = self.header.keys.iter().map(read).collect::<Result<_>>()?;
        Ok(())
    }
}

/// The files in `keys` that a backup takes along.
fn key_files(paths: &Paths) -> Result<Vec<String>> {
    let all = kinds::find(paths, Rule::InBackup);
    let all = all.with_context(|| format!("cannot list {}", paths.keys().display()))?;
    let names = all.iter().filter_map(|name| name.strip_prefix("keys/"));
    let is_file = |name: &&str| is_plain_name(name) && !paths.keys().join(name).is_dir();
    Ok(names.filter(is_file).map(String::from).collect())
}
