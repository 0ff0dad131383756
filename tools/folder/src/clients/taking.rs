//! Takes the clients' keys that a folder lacks from saved keys or a backup. No key is dropped: one
//! that a rotation has replaced becomes a former key, because it opens earlier secrets (F7).

use anyhow::Result;
use client::directory;
use coordination_client::admin::sealing_key;
use protocol::roster::FormerKeys;
use shared_registers::cluster::{ClientKeys, load_keys};
use shared_registers::crypto::Secret;
use shared_registers::ids::ClientId;
use zeroize::Zeroizing;

use super::KeyFiles;
use super::list::{ClientList, listed_key};
use crate::LockedFolder;

impl LockedFolder {
    /// Takes over a newer client list, and the keys that the folder lacks. Client 0 has signed the
    /// list, so its source need not be trusted.
    pub fn take_clients_of(&self, source: &impl KeyFiles) -> Result<()> {
        // The folder may already have the key of client 0 that only the newer list names.
        let own = match self.list()? {
            Some(list) => {
                self.check(&list.roster, false)?;
                self.install(&list).map(|()| list)?
            }
            None => super::current_list(self)?.0,
        };
        let is_newer = |it: &ClientList| {
            it.roster.first_signer == own.roster.first_signer
                && it.roster.version > own.roster.version
        };
        let list = source.signed_list().filter(is_newer).unwrap_or(own);
        self.check_list(&list, false)?;
        self.take_keys_of(source, &list)
    }

    /// Installs this list, with those of its keys that only the source has.
    pub(crate) fn take_keys_of(&self, source: &impl KeyFiles, list: &ClientList) -> Result<()> {
        if list.roster.version == 0 {
            return Ok(());
        }
        for (id, member) in &list.roster.members {
            self.gather_former_keys(source, list, *id)?;
            let is_listed = |it: &ClientKeys| Some(listed_key(it)) == member.key;
            if let Some(keys) = source.client_key(*id).filter(is_listed)
                && !self.has_present_key(list, *id)
            {
                self.stage(ClientId(*id), &keys)?;
            }
        }
        self.install(list)
    }

    fn gather_former_keys(
        &self,
        source: &impl KeyFiles,
        list: &ClientList,
        client: u32,
    ) -> Result<()> {
        let history = self.key_history(list, client);
        let earlier = history.split_last().map_or(&[][..], |(_, earlier)| earlier);
        if earlier.is_empty() || self.cluster.sealing_keys.is_empty() {
            return Ok(());
        }
        // The operator is told about a damaged file, which may be all that is left of a key.
        let Ok(FormerKeys { signing: mut former }) =
            directory::former_keys(&self.paths, ClientId(client))
        else {
            return Ok(());
        };
        let own = load_keys::<ClientKeys>(&self.paths.client_keys(ClientId(client))).ok();
        let in_key_files = own.into_iter().chain(source.client_key(client)).map(|it| it.signing);
        let position = |key: &Secret| earlier.iter().position(|it| *it == sealing_key(key));
        let known = former.len();
        for key in source.former_keys(client).into_iter().chain(in_key_files) {
            if former.iter().all(|it| it.bytes() != key.bytes()) && position(&key).is_some() {
                former.push(key);
            }
        }
        if former.len() == known {
            return Ok(());
        }
        former.sort_by_cached_key(position);
        let text = Zeroizing::new(toml::to_string(&FormerKeys { signing: former })?);
        let path = directory::former_keys_path(&self.paths, ClientId(client));
        self.write_keys(&path, text.as_bytes())
    }
}
