//! Changes of the users that go past the API, and the users of a snapshot (A10).

use std::time::Instant;

use coordination_client::{Error, Space};
use etcd_snapshot::Auth;
use tonic::Status;

use super::Loaded;
use super::passwords::{self, check_cost};
use super::policy::{Policy, Role, User, new_salt};
use super::service::needs_encryption;
use crate::Settings;
use crate::limits::RESET_ATTEMPTS;

/// Why the users of a space stay as they are.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UsersError {
    /// The change is not possible. The text says why.
    #[error("{0}")]
    Invalid(String),
    /// The cluster has refused it, or has not answered.
    #[error(transparent)]
    Cluster(#[from] Error),
}

fn invalid(why: Status) -> UsersError {
    UsersError::Invalid(why.message().into())
}

/// Gives the user `root` this password and its role, and makes it if it is missing. Its tokens
/// end. With `enables_auth`, the same change switches authentication on. Returns whether
/// authentication is on. This blocks while it hashes the password.
pub async fn reset_root(
    space: &Space,
    password: &str,
    enables_auth: bool,
) -> Result<bool, UsersError> {
    let cost = Settings::default().bcrypt_cost;
    let hash = passwords::hash(password.as_bytes(), cost).map_err(invalid)?;
    space.await_policy_freezes().await?;
    let mut freezes = Vec::new();
    for _ in 0..RESET_ATTEMPTS {
        let began = Instant::now();
        let plain = || invalid(needs_encryption(space.name()));
        let (stored, stamp) = space.policy().await?.ok_or_else(plain)?;
        let old = Policy::from_stored(&stored).map_err(invalid)?;
        let mut new = old.clone();
        new.reset_root(hash.clone()).map_err(invalid)?;
        if enables_auth {
            new.enable().map_err(invalid)?;
        }
        match space.replace_policy(stamp, &new.into_stored(&old).map_err(invalid)?).await {
            Err(Error::OldPolicy) => freezes.push(space.freeze_policy(began.elapsed()).await?),
            replaced => return Ok(replaced.map(|_| old.is_enabled || enables_auth)?),
        }
    }
    Err(UsersError::Invalid("the users keep changing; stop the program that changes them".into()))
}

/// The policy with the users of a snapshot that replaces the `present` one of a space.
pub fn imported_policy(auth: Auth, present: &[u8]) -> Result<Vec<u8>, UsersError> {
    let mut policy = Policy { revision: auth.revision.saturating_sub(1), ..Policy::default() };
    for etcd_snapshot::User { name, hash, mut roles } in auth.users {
        let cost = hash.as_deref().map_or(Ok(()), check_cost);
        cost.map_err(|why| UsersError::Invalid(format!("user {name:?}: {}", why.message())))?;
        roles.sort();
        roles.dedup();
        policy.users.insert(name, User { hash, roles, salt: new_salt().map_err(invalid)? });
    }
    for etcd_snapshot::Role { name, mut permissions } in auth.roles {
        permissions.sort_by(|a, b| a.key.cmp(&b.key));
        policy.roles.insert(name, Role { permissions });
    }
    if auth.is_enabled {
        policy.enable().map_err(invalid)?;
    }
    policy.into_stored(&Policy::from_stored(present).map_err(invalid)?).map_err(invalid)
}

/// The users and roles of a space, as a snapshot has them.
pub async fn users_of(space: &Space) -> Result<Auth, UsersError> {
    let Some((stored, _)) = space.policy().await? else { return Ok(Auth::default()) };
    users_in(&stored)
}

/// The same for a decrypted policy.
pub fn users_in(policy: &[u8]) -> Result<Auth, UsersError> {
    Ok(Policy::from_stored(policy).map_err(invalid)?.for_snapshot())
}

impl Loaded {
    pub(crate) fn for_snapshot(&self) -> Auth {
        self.policy.for_snapshot()
    }
}

impl Policy {
    fn for_snapshot(&self) -> Auth {
        if *self == Policy::default() {
            return Auth::default();
        }
        let revision = self.auth_revision();
        let Policy { is_enabled, users, roles, .. } = self.clone();
        let user = |(name, User { hash, roles, .. })| etcd_snapshot::User { name, hash, roles };
        let role = |(name, Role { permissions })| etcd_snapshot::Role { name, permissions };
        let users = users.into_iter().map(user).collect();
        Auth { is_enabled, revision, users, roles: roles.into_iter().map(role).collect() }
    }
}
