//! The requests that change only a part of a space or of the settings (U24), admit a front end
//! (U26), and delete a space that is empty (U27).
//!
//! Each looks at the present state and acts on it within one request. A client that did the same
//! with two requests would overwrite or delete what others have done in between.

use super::Service;
use super::canary::{ServiceCanary, is_broken};
use super::space::SpaceId;
use crate::{Answer, ETCD_SPACE, Error, Request, Settings, SpaceChange, SpaceOptions, Who};

impl SpaceOptions {
    /// Whether the creator of a space with these options has left the rights at their default.
    pub(super) fn admits_only(&self, creator: u32) -> bool {
        let creator = Who::only([creator]);
        self.rights().into_iter().all(|who| *who == creator)
    }

    pub(super) fn rights(&self) -> [&Who; 4] {
        [&self.read, &self.add, &self.take, &self.administer]
    }
}

impl Service {
    /// Either all named fields change, or none does.
    pub(super) fn change_fields(
        &mut self,
        client: u32,
        (id, name): (SpaceId, &str),
        change: &SpaceChange,
    ) -> Result<Answer, Error> {
        self.rights(id, client).to_administer()?;
        let space = self.spaces.get(id);
        let options = change.applied_to(&space.options)?;
        let limits = change.applied_to_limits(space.limits());
        self.validate_options(name, &options)?;
        self.check_limits(client, id, limits)?;
        if is_broken(ServiceCanary::ChangesInPart) {
            self.store_limits(id, limits);
        }
        self.admit_options(client, id, &options)?;

        // The options come last, because they apply the history's budget, which depends on both.
        self.store_limits(id, limits);
        if change.names_rights() {
            // An operator who names the rights that the space has already has chosen them too.
            self.spaces.get_mut(id).origin.has_default_rights = false;
        }
        Ok(Answer::Space(self.apply_options((id, name), options)))
    }

    /// An admission leaves the rights as unchosen as they were, so that further front ends can
    /// admit themselves in turn.
    pub(super) fn admit_client(
        &mut self,
        caller: u32,
        (id, name): (SpaceId, &str),
        client: u32,
        if_unchanged: bool,
    ) -> Result<Answer, Error> {
        self.rights(id, caller).to_administer()?;
        let space = self.spaces.get(id);
        let origin = space.origin;
        let is_overruled = if_unchanged && !origin.has_default_rights;
        if is_overruled && !is_broken(ServiceCanary::AdmitsDespiteChoice) {
            return Ok(Answer::Space(space.info(name)));
        }
        let answer = self.change_fields(caller, (id, name), &SpaceChange::admitting(client))?;
        self.spaces.get_mut(id).origin = origin;
        Ok(answer)
    }

    /// In the first state, makes `etcd` a space as client 0 would create it.
    pub(super) fn close_etcd_space(&mut self) {
        let id = self.spaces.find(ETCD_SPACE).expect("the first state has this space");
        let only = Who::only([0]);
        let present = self.spaces.get(id).options.clone();
        let options = SpaceOptions { read: only.clone(), add: only.clone(), take: only, ..present };
        self.replace_options((id, ETCD_SPACE), options);
        self.spaces.get_mut(id).origin.has_default_rights = true;
    }

    /// etcd's users and a running import count as content. Leases and history do not.
    pub(super) fn delete_if_empty(
        &mut self,
        client: u32,
        (id, name): (SpaceId, &str),
    ) -> Result<Answer, Error> {
        self.rights(id, client).to_administer()?;
        let entries = &self.spaces.get(id).entries;
        let has_held = entries.holds_any() && !is_broken(ServiceCanary::DeletesHeldEntries);
        let has_content = entries.len() > 0
            || has_held
            || !self.policy(id).is_empty()
            || self.spaces.all().any(|space| space.is_import_into(id));
        if has_content {
            return Err(Error::NotEmpty(name.to_owned()));
        }
        Ok(self.delete_for_good(id, name))
    }

    pub(super) fn change_settings(
        &mut self,
        client: u32,
        creators: Option<Who>,
        max_entry_bytes: Option<u64>,
    ) -> Result<Answer, Error> {
        let present = &self.head.settings;
        let settings = Settings {
            creators: creators.unwrap_or_else(|| present.creators.clone()),
            max_entry_bytes: max_entry_bytes.unwrap_or(present.max_entry_bytes),
        };
        self.validate(&Request::Settings(Some(settings.clone())))?;
        self.configure(client, Some(settings))
    }
}
