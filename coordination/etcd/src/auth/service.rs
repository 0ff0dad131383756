//! The service `Auth`.

use std::pin::pin;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use coordination_client::Error;
use tokio::time::Instant;
use tonic::Status;

use super::ROOT;
use super::loaded::Freeze;
pub(crate) use super::login::authenticate;
use super::passwords::check_cost;
use super::policy::Policy;
use crate::access_log::Kind;
use crate::context::Context;
use crate::errors::{NO_PASSWORD, NO_PERMISSION, ROLE_NOT_FOUND, Result, USER_NOT_FOUND, failed};
use crate::messages::*;
use crate::refusals::quoted;

/// What a change of users gets in a plain space.
pub(super) fn needs_encryption(space: &str) -> Status {
    Status::failed_precondition(format!(
        "users and roles need an encrypted space; first run `difato space encrypt {space} --client 0`"
    ))
}

fn check_encrypted(context: &Context) -> Result<()> {
    match context.front.is_encrypted().map_err(failed)? {
        true => Ok(()),
        false => Err(needs_encryption(&context.front.options.space)),
    }
}

/// Logs a change when it is dropped, because a caller that hangs up does not undo its request.
struct SentChange<'a> {
    context: &'a Context,
    what: &'a str,
    /// `None` while the cluster has not answered.
    is_made: Option<bool>,
}

impl Drop for SentChange<'_> {
    fn drop(&mut self) {
        let has = match self.is_made {
            Some(true) => "has",
            Some(false) => return,
            None => "may have",
        };
        let line = || format!("{} {has} {}", self.context.permit().caller(), self.what);
        self.context.front.access_log.note(Kind::UserChange, line);
    }
}

/// The keys of a permission, for the log.
fn keys_in_words(key: &[u8], range_end: &[u8]) -> String {
    match range_end {
        [] => format!("the key {}", quoted(key)),
        _ => format!("the keys from {} to {}", quoted(key), quoted(range_end)),
    }
}

/// Applies a change to the present policy, again if another front end was quicker. In the log,
/// `what` follows the caller and "has".
async fn change(
    context: &Context,
    what: &str,
    edit: impl Fn(&mut Policy) -> Result<()>,
) -> Result<HeaderResponse> {
    check_encrypted(context)?;
    // Strangers do not get into the queue.
    context.grant().await?;
    let turn = context.while_answered(async {
        let turn = context.front.auth.changing.lock().await;
        context.unchecked_space().await_policy_freezes().await.map(|()| turn)
    });
    let _turn = Box::pin(context.wait_on_purpose(turn)).await.map_err(failed)?;
    let sent = Instant::now();
    let mut freeze = Freeze::none();
    loop {
        let (loaded, revision) = context.confirm().await?;
        let mut policy = loaded.policy.clone();
        edit(&mut policy)?;
        if policy == loaded.policy {
            return Ok(context.front.done(revision));
        }
        let stored = policy.into_stored(&loaded.policy)?;
        let replace = pin!(context.unchecked_space().replace_policy(loaded.stamp, &stored));
        context.front.auth.expect(&stored);
        let mut logged = SentChange { context, what, is_made: None };
        let answer = context.await_answer(sent, replace).await;
        logged.is_made = match answer {
            Ok(_) => Some(true),
            Err(Error::OldPolicy | Error::Refused(_)) => Some(false),
            Err(_) => None,
        };
        drop(logged);
        match answer {
            Err(Error::OldPolicy) => context.reload(&loaded, sent, &mut freeze).await?,
            Err(error) => return Err(failed(error)),
            Ok(_) => {
                drop(freeze);
                // If this fails, the next request loads it.
                let _ = context.load_own_change(&loaded).await;
                return Ok(context.front.done(revision));
            }
        }
    }
}

/// The hash for a new password. A caller may bring the hash instead, in base64.
async fn new_hash(context: &Context, password: &str, hashed: &str) -> Result<Bytes> {
    check_encrypted(context)?;
    context.grant().await?;
    if !password.is_empty() || hashed.is_empty() {
        let hash = context.front.auth.passwords.hash(context.permit().caller().source(), password);
        return context.wait_on_purpose(hash).await;
    }
    let hash = STANDARD.decode(hashed).map_err(|_| NO_PASSWORD)?;
    check_cost(&hash).map(|()| hash.into())
}

pub(crate) async fn status(context: &Context, _: Empty) -> Result<AuthStatusResponse> {
    let (loaded, revision) = context.confirm().await?;
    let enabled = loaded.policy.is_enabled;
    let auth_revision = loaded.policy.auth_revision();
    Ok(AuthStatusResponse { header: context.front.header(revision), enabled, auth_revision })
}

pub(crate) async fn enable(context: &Context, _: Empty) -> Result<HeaderResponse> {
    change(context, "switched authentication on", Policy::enable).await
}

pub(crate) async fn disable(context: &Context, _: Empty) -> Result<HeaderResponse> {
    if context.front.is_encrypted().map_err(failed)? {
        return change(context, "switched authentication off", Policy::disable).await;
    }
    Ok(context.front.done(context.confirm().await?.1))
}

pub(crate) async fn add_user(context: &Context, request: UserAddRequest) -> Result<HeaderResponse> {
    let hash = match request.options {
        Some(UserOptions { no_password: true }) => None,
        _ => Some(new_hash(context, &request.password, &request.hashed_password).await?),
    };
    let what = format!("added the user {}", quoted(&request.name));
    change(context, &what, |policy| policy.add_user(&request.name, hash.clone())).await
}

pub(crate) async fn get_user(context: &Context, request: Name) -> Result<RolesResponse> {
    let (loaded, revision) = context.confirm().await?;
    let roles = loaded.policy.users.get(&request.name).ok_or(USER_NOT_FOUND)?.roles.clone();
    Ok(RolesResponse { header: context.front.header(revision), roles })
}

pub(crate) async fn list_users(context: &Context, _: Empty) -> Result<UsersResponse> {
    let (loaded, revision) = context.confirm().await?;
    let users = loaded.policy.users.keys().cloned().collect();
    Ok(UsersResponse { header: context.front.header(revision), users })
}

pub(crate) async fn delete_user(context: &Context, request: Name) -> Result<HeaderResponse> {
    let what = format!("deleted the user {}", quoted(&request.name));
    change(context, &what, |policy| policy.delete_user(&request.name)).await
}

/// As in etcd, no password fits after a change to the empty one.
pub(crate) async fn change_password(
    context: &Context,
    request: NewPassword,
) -> Result<HeaderResponse> {
    let hash = match (&request.password[..], &request.hashed_password[..]) {
        ("", "") => Bytes::new(),
        (password, hashed) => new_hash(context, password, hashed).await?,
    };
    let what = format!("changed the password of {}", quoted(&request.name));
    change(context, &what, |policy| policy.change_password(&request.name, hash.clone())).await
}

pub(crate) async fn grant_role(
    context: &Context,
    request: GrantRoleRequest,
) -> Result<HeaderResponse> {
    let what = format!("granted the role {} to {}", quoted(&request.role), quoted(&request.user));
    change(context, &what, |policy| policy.grant_role(&request.user, &request.role)).await
}

pub(crate) async fn revoke_role(
    context: &Context,
    it: RevokeRoleRequest,
) -> Result<HeaderResponse> {
    let what = format!("revoked the role {} from {}", quoted(&it.role), quoted(&it.name));
    change(context, &what, |policy| policy.revoke_role(&it.name, &it.role)).await
}

pub(crate) async fn add_role(context: &Context, request: Name) -> Result<HeaderResponse> {
    let what = format!("added the role {}", quoted(&request.name));
    change(context, &what, |policy| policy.add_role(&request.name)).await
}

pub(crate) async fn get_role(context: &Context, request: RoleName) -> Result<PermissionsResponse> {
    let (loaded, revision) = context.confirm().await?;
    let role = loaded.policy.roles.get(&request.role).ok_or(ROLE_NOT_FOUND)?;
    let shown = |etcd_snapshot::Permission { kind, key, range_end }| Permission {
        perm_type: kind,
        key,
        range_end,
    };
    let perm = if request.role == ROOT {
        let perm_type = permission_type::READWRITE;
        let range_end = Bytes::from_static(&[0]);
        vec![Permission { perm_type, key: Bytes::new(), range_end }]
    } else {
        role.permissions.iter().cloned().map(shown).collect()
    };
    Ok(PermissionsResponse { header: context.front.header(revision), perm })
}

pub(crate) async fn list_roles(context: &Context, _: Empty) -> Result<RolesResponse> {
    let (loaded, revision) = context.confirm().await?;
    let roles = loaded.policy.roles.keys().cloned().collect();
    Ok(RolesResponse { header: context.front.header(revision), roles })
}

pub(crate) async fn delete_role(context: &Context, request: RoleName) -> Result<HeaderResponse> {
    let what = format!("deleted the role {}", quoted(&request.role));
    change(context, &what, |policy| policy.delete_role(&request.role)).await
}

pub(crate) async fn grant_permission(
    context: &Context,
    it: GrantRequest,
) -> Result<HeaderResponse> {
    let asked = it.perm.clone().unwrap_or_default();
    let right = ["read", "write", "readwrite"].get(asked.perm_type as usize).unwrap_or(&"no right");
    let keys = keys_in_words(&asked.key, &asked.range_end);
    let what = format!("granted {right} on {keys} to the role {}", quoted(&it.name));
    change(context, &what, |policy| {
        let Permission { perm_type: kind, key, range_end } =
            it.perm.clone().ok_or(NO_PERMISSION)?;
        policy.grant_permission(&it.name, etcd_snapshot::Permission { kind, key, range_end })
    })
    .await
}

pub(crate) async fn revoke_permission(
    context: &Context,
    it: RevokeRequest,
) -> Result<HeaderResponse> {
    let keys = keys_in_words(&it.key, &it.range_end);
    let what = format!("revoked {keys} from the role {}", quoted(&it.role));
    change(context, &what, |policy| policy.revoke_permission(&it.role, &it.key, &it.range_end))
        .await
}
