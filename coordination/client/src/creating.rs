//! Creates and deletes spaces, with the safe choices as the defaults (S4).
//!
//! A new space is encrypted unless the program asks for a plain one. Only a folder with the key of
//! client 0 makes a new space key. A key from any other folder would reach neither the other
//! clients nor the saved keys, so the values would be lost with that one machine.

use coordination::LargeRequest;
use coordination::level::SAFE_DEFAULTS_LEVEL;
use shared_registers::ids::ClientId;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::key_file::{self, LockedKeys};
use crate::limits::PLAIN_SPACE_TIME;
use crate::space_keys::Pin;
use crate::{
    Action, Coordination, Error, Refusal, Request, Result, Space, SpaceOptions, SpaceRequest,
    Taken, Who,
};

impl Coordination {
    /// Creates an encrypted space. Each right goes to the clients that the options name for it, and
    /// to this client. Only [`Who::NOBODY`] leaves this client out. It is always an administrator.
    ///
    /// In a folder that [makes space keys](Self::makes_space_keys), the space gets a new key, which
    /// is on the disk before it is used. **Save the keys then**, because no backup has them, and
    /// bring the key to the space's other clients with `difato client update` or `client export`.
    /// In any other folder, this is [`Self::create_space_with_stored_key`].
    pub async fn create_space(&self, name: &str, options: SpaceOptions) -> Result<Space> {
        if !self.makes_space_keys() {
            return self.create_space_with_stored_key(name, options).await;
        }
        Request::Space(name.into(), SpaceRequest::Create(options.clone())).validate()?;
        let (keys, deadline) = (&self.0.driver.keys, self.0.driver.transport.deadline);
        // Of two programs in this folder, the second must find the space before it touches the key.
        let locked = LockedKeys::lock(keys.paths(), name, deadline).await?;
        self.check_name_is_free(name).await?;
        let fresh = on_own_thread(|| locked.store_fresh_key()).await?;
        match self.create_with(name, options, fresh.file.key.clone()).await {
            Ok(space) => {
                keys.read_again(name)?;
                tracing::warn!(
                    "the only copy of the key of the new space {name:?} is {}; save it with \
                     `difato cluster save-keys`",
                    key_file::path(keys.paths(), name).display()
                );
                Ok(space)
            }
            Err(error) if error.may_have_happened() => Err(error),
            Err(error) => on_own_thread(|| fresh.undo()).await.and(Err(error)),
        }
    }

    /// Like [`Self::create_space`], with the key that this folder has for the name.
    ///
    /// # Errors
    ///
    /// [`Error::SpaceKey`] if the folder has no such key.
    pub async fn create_space_with_stored_key(
        &self,
        name: &str,
        options: SpaceOptions,
    ) -> Result<Space> {
        let keys = &self.0.driver.keys;
        let stored = keys.read_again(name);
        if let Ok(key @ Some(_)) = stored {
            return self.create_with(name, options, key).await;
        }
        // A program that creates its space unless it exists needs no key to learn that it does.
        self.check_name_is_free(name).await?;
        stored?;
        let why = format!(
            "a new space is encrypted, but {} has no key for this name, and only a folder with the \
             key of client 0 makes one; have the operator run `difato space create {name} --client \
             0 --users {}`, or ask for a plain space",
            keys.paths().dir().display(),
            self.client_id()
        );
        Err(Error::SpaceKey { space: name.to_owned(), why })
    }

    /// Like [`Self::create_space`], for a space whose values servers and backups can read.
    ///
    /// # Errors
    ///
    /// [`Error::SpaceKey`] if the folder has a key file for the name. Its clients would refuse a
    /// plain space.
    pub async fn create_plain_space(&self, name: &str, options: SpaceOptions) -> Result<Space> {
        let keys = &self.0.driver.keys;
        let stored = keys.read_again(name);
        if let Ok(None) = stored {
            return self.create_with(name, options, None).await;
        }
        self.check_name_is_free(name).await?;
        stored?;
        let why = format!(
            "its name has the key file {}, so it cannot be plain; choose another name, or create \
             an encrypted space",
            key_file::path(keys.paths(), name).display()
        );
        Err(Error::SpaceKey { space: name.to_owned(), why })
    }

    /// Whether this connection's folder has the key of client 0, and so makes new space keys.
    pub fn makes_space_keys(&self) -> bool {
        self.0.driver.keys.paths().client_keys(ClientId(0)).exists()
    }

    async fn check_name_is_free(&self, name: &str) -> Result<()> {
        Request::Space(name.into(), SpaceRequest::Show).validate()?;
        match self.space_unchecked(name).key_id().await {
            Err(Error::Refused(Refusal::NoSpace(_))) => Ok(()),
            Ok(_) | Err(Error::Refused(Refusal::Denied { .. })) => {
                Err(Refusal::Exists(Taken::Space(name.to_owned())).into())
            }
            Err(error) => Err(error),
        }
    }

    async fn create_with(&self, name: &str, mut options: SpaceOptions, key: Pin) -> Result<Space> {
        for right in [&mut options.read, &mut options.add, &mut options.take] {
            if let Who::Only(clients) = right
                && !clients.is_empty()
            {
                clients.insert(self.client_id());
            }
        }
        let space = self.space_unchecked(name);
        space.with_key(key).ask(SpaceRequest::Create(options)).await?;
        Ok(space)
    }

    /// Deletes a space with its entries and leases. For a plain space, this takes a second.
    pub async fn delete_space(&self, name: &str) -> Result<()> {
        self.space_unchecked(name).ask(SpaceRequest::Delete).await?;
        self.outlast_plain_space(name).await;
        Ok(())
    }

    /// Like [`Self::delete_space`], but keeps a space that has entries or users of etcd. Returns
    /// whether it has deleted the space. Below level 6, a write at the same time can be lost.
    pub async fn delete_space_if_empty(&self, name: &str) -> Result<bool> {
        Request::Space(name.into(), SpaceRequest::Delete).validate()?;
        // A space whose key is lost can still be deleted.
        let space = self.space_unchecked(name).with_key(None);
        if !self.has_level(SAFE_DEFAULTS_LEVEL).await? {
            return self.delete_after_looking(&space).await;
        }
        match space.ask_large(LargeRequest::DeleteIfEmpty(name.to_owned())).await {
            Ok(_) => {
                self.outlast_plain_space(name).await;
                Ok(true)
            }
            Err(Error::Refused(Refusal::NotEmpty(_))) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Level 5 has no deletion with a condition.
    async fn delete_after_looking(&self, space: &Space) -> Result<bool> {
        let (name, client) = (space.name(), self.client_id());
        // This fails if the space is missing, or if this client has no right in it.
        let protection = space.protection(true).await?;
        let info = self.spaces().await?.into_iter().find(|info| info.name == name);
        let info = info.ok_or_else(|| Refusal::NoSpace(name.to_owned()))?;
        if client != 0 && !info.options.administer.includes(client) {
            return Err(Refusal::Denied { client, action: Action::Administer }.into());
        }
        if info.entries > 0 || protection.is_some_and(|protection| !protection.policy.is_empty()) {
            return Ok(false);
        }
        self.delete_space(name).await.map(|()| true)
    }

    /// S3: running clients take a deleted plain space for plain a little longer. They must not send
    /// a plain value to an encrypted space that the caller creates next.
    async fn outlast_plain_space(&self, name: &str) {
        if matches!(self.0.driver.keys.get(name), Ok(None)) {
            sleep(PLAIN_SPACE_TIME).await;
        }
    }
}

/// Keeps a sync of the disk from holding up the tasks that renew leases.
async fn on_own_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    spawn_blocking(work).await.map_err(|_| Error::Closed)?
}
