//! Refuses a command that needs a key which the folder lacks, and says where to get it. Hosts and
//! guests have no such keys, so catching up brings none.

use std::collections::BTreeSet;

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::clients::list::ClientList;
use cluster_folder::machines::{Machine, Machines};
use cluster_folder::shell::quote_path;
use cluster_folder::state::closed_spaces::name_spaces;
use protocol::signing::SigningKey;

use super::Comparison;
use crate::error::bad_input;
use crate::remote::{machines, next_steps};
use crate::units::{list_clients, name_clients};

pub(super) fn key_of_client_0(folder: &Folder, list: &ClientList) -> Result<SigningKey> {
    let (dir, key) = (folder.paths.dir(), folder.signing_key(0)?);
    if key.public() == list.roster.signer() {
        return Ok(key);
    }
    Err(bad_input(format!(
        "nothing was changed, because client 0 has a newer key than {} has; fetch the newest saved \
         keys, and run `{}`",
        dir.display(),
        next_steps::restore_keys(dir)
    )))
}

impl Comparison {
    /// The spaces that have switched to a key which `space encrypt` is yet to make the folder's.
    pub(crate) fn unfinished_spaces(&self) -> &[String] {
        &self.later_keys.unfinished
    }

    /// Fails if the folder lacks the key of a space that is `needed`.
    pub fn check_spaces(&self, is_needed: impl Fn(&str) -> bool) -> Result<()> {
        let lacking = self.later_keys.lacking.iter().map(|(space, _)| space.as_str());
        let lacking = Vec::from_iter(lacking.filter(|space| is_needed(space)));
        if lacking.is_empty() {
            return Ok(());
        }
        Err(bad_input(format!(
            "nothing was changed, because {} lacks the present key of {}; fetch the newest saved \
             keys, and run `{}`; if nobody has saved that key, give that command a client \
             machine's file from keys/spaces instead",
            self.dir.display(),
            name_spaces(&lacking),
            next_steps::restore_keys(&self.dir)
        )))
    }

    /// Fails if the folder lacks the key of one of these clients that was added or rotated.
    pub fn check_clients(&self, ids: impl IntoIterator<Item = u32>) -> Result<()> {
        let folder = Folder::open(&self.dir)?;
        let Some(list) = folder.list()?.filter(|_| self.is_current) else { return Ok(()) };
        let was_changed = |id: &u32| list.roster.members.get(id).is_some_and(|it| it.key.is_some());
        let changed = ids.into_iter().filter(was_changed);
        let lacking = BTreeSet::from_iter(changed.filter(|id| !folder.has_present_key(&list, *id)));
        if lacking.is_empty() {
            return Ok(());
        }
        Err(bad_input(format!(
            "nothing was changed, because {} lacks the present key of {}; fetch the newest saved \
             keys, and run `{}`; if nobody has saved it, make a new one with `difato client rotate \
             --dir {} --ssh --lose-secrets {}`",
            self.dir.display(),
            name_clients(&lacking),
            next_steps::restore_keys(&self.dir),
            quote_path(&self.dir),
            list_clients(&lacking)
        )))
    }

    /// Fails unless these machines would accept the folder's keys of their spaces.
    pub(crate) fn check_spaces_of(&self, chosen: &[&Machine]) -> Result<()> {
        let is_needed = |space: &str| chosen.iter().any(|it| machines::may_get_key(it, space));
        self.check_spaces(is_needed)?;
        let Some(space) = self.unfinished_spaces().iter().find(|it| is_needed(it)) else {
            return Ok(());
        };
        Err(bad_input(format!(
            "nothing was changed, because the change of the key of the space {space:?} is \
             unfinished in this folder; first run `difato space encrypt {space} --dir {} --client \
             0`",
            quote_path(&self.dir)
        )))
    }

    /// Fails unless the folder has the client keys of the listed machines that are chosen.
    pub fn check_machines(&self, is_chosen: impl Fn(&Machine) -> bool) -> Result<()> {
        let listed = Machines::load(&Folder::open(&self.dir)?.paths)?;
        self.check_clients(listed.active().filter(|it| is_chosen(it)).map(|it| it.client))
    }
}
