//! Changes single options of a space, and says who has a right in it.
//!
//! A change names only the fields that it sets, and the service applies it in one step. If it
//! replaced all options, it could undo another client's change, and so give back a right that was
//! just withdrawn. Level 5 has only the replacement, so there the library reads the options first.

use coordination::LargeRequest;
use coordination::level::SAFE_DEFAULTS_LEVEL;

use crate::transport::{Payload, Place};
use crate::{
    Answer, Coordination, Request, Result, Settings, Space, SpaceChange, SpaceInfo, SpaceOptions,
    SpaceRequest, Who,
};

/// The clients that have any right. Client 0 administers every space, but counts only if a right
/// names it.
pub fn users(options: &SpaceOptions) -> Who {
    let mut users = Vec::new();
    for right in [&options.read, &options.add, &options.take, &options.administer] {
        let Who::Only(clients) = right else { return Who::All };
        users.extend(clients.iter().copied());
    }
    Who::only(users)
}

/// Whether the client is among the [`users`].
pub fn has_right(options: &SpaceOptions, client: u32) -> bool {
    users(options).includes(client)
}

impl Coordination {
    /// Changes the service's settings that are `Some`, and keeps the others. Only client 0 may.
    pub async fn change_settings(
        &self,
        creators: Option<Who>,
        max_entry_bytes: Option<u64>,
    ) -> Result<Settings> {
        let present = self.settings().await?;
        let wanted = Settings {
            creators: creators.clone().unwrap_or(present.creators),
            max_entry_bytes: max_entry_bytes.unwrap_or(present.max_entry_bytes),
        };
        if !self.has_level(SAFE_DEFAULTS_LEVEL).await? {
            self.request(Request::Settings(Some(wanted.clone()))).await?.answer?;
            return Ok(wanted);
        }
        Request::Settings(Some(wanted)).validate()?;
        let request = LargeRequest::Configure { creators, max_entry_bytes };
        let replied = self.call(Payload::large(&request, Place::InTurn)).await?;
        expect!(replied.reply.answer?, Answer::Settings(settings) => settings)
    }

    /// The spaces in which another client [has a right](has_right), by name. Only client 0 sees all
    /// of them. This needs no space key.
    pub async fn spaces_of(&self, client: u32) -> Result<Vec<SpaceInfo>> {
        let mut spaces = self.spaces().await?;
        spaces.retain(|space| has_right(&space.options, client));
        Ok(spaces)
    }
}

impl Space {
    /// Changes the options and limits that `change` names, and keeps all others, also if another
    /// client changes them at the same time. That guarantee needs level 6.
    ///
    /// A client that gets a right in an encrypted space also needs the space's key.
    pub async fn change(&self, change: SpaceChange) -> Result<SpaceInfo> {
        if !self.coordination.has_level(SAFE_DEFAULTS_LEVEL).await? {
            return self.change_by_replacing(&change).await;
        }
        self.ask_for_info(LargeRequest::Change(self.name().into(), change)).await
    }

    /// Gives a client the rights `read`, `add` and `take`, and keeps those of all other clients.
    pub async fn admit(&self, client: u32) -> Result<SpaceInfo> {
        if !self.coordination.has_level(SAFE_DEFAULTS_LEVEL).await? {
            return self.change_by_replacing(&SpaceChange::admitting(client)).await;
        }
        let space = self.name().into();
        self.ask_for_info(LargeRequest::Admit { space, client, if_unchanged: false }).await
    }

    /// Like [`Self::admit`], but only if nobody has chosen the space's rights. Returns whether the
    /// client has all three rights afterwards. Below level 6, all rights count as chosen.
    pub async fn admit_if_unchanged(&self, client: u32) -> Result<bool> {
        let info = if self.coordination.has_level(SAFE_DEFAULTS_LEVEL).await? {
            let space = self.name().into();
            self.ask_for_info(LargeRequest::Admit { space, client, if_unchanged: true }).await?
        } else {
            self.info().await?
        };
        let SpaceOptions { read, add, take, .. } = info.options;
        Ok([read, add, take].iter().all(|right| right.includes(client)))
    }

    /// This undoes what other clients have changed since the options were read, so it is private.
    async fn set_options(&self, options: SpaceOptions) -> Result<SpaceInfo> {
        expect!(self.ask(SpaceRequest::Change(options)).await?, (_, Answer::Space(info)) => info)
    }

    async fn ask_for_info(&self, request: LargeRequest) -> Result<SpaceInfo> {
        expect!(self.ask_large(request).await?, (Answer::Space(info), _) => info)
    }

    /// At level 5, the options and the limits each take a request that replaces all of them.
    async fn change_by_replacing(&self, change: &SpaceChange) -> Result<SpaceInfo> {
        let old = self.info().await?.options;
        let new = change.applied_to(&old)?;
        if !change.names_limits() {
            return self.set_options(new).await;
        }
        let limits = change.applied_to_limits(self.limits().await?.limits);
        limits.validate()?;
        if new.bytes > old.bytes {
            // The default budget of the history follows the size. It must not drop history between
            // the two requests, so a larger size comes first.
            let SpaceOptions { bytes, per_client, .. } = new;
            self.set_options(SpaceOptions { bytes, per_client, ..old.clone() }).await?;
        }
        // The limits come before the rights, which may take away the right to set them.
        self.ask_large(LargeRequest::Limits(self.name().into(), Some(limits))).await?;
        if new == old { self.info().await } else { self.set_options(new).await }
    }
}
