//! What a backup takes from the folder in which the command runs. So the host that supplies the
//! state chooses no key that clients trust after a restore.

use anyhow::{Result, ensure};
use client::directory;
use client::directory::Directory;

use crate::cluster_text::ClusterText;
use crate::files::read_settings;
use crate::state::archive::Archive;
use crate::{Folder, LockedFolder};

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
}
