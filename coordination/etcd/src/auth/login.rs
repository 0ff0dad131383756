//! The method `Authenticate` (A9, A13). A name and a password go in, and a token comes out.

use tonic::Status;

use super::loaded::Loaded;
use super::passwords::{Attempt, Verdict};
use super::tokens;
use crate::access_log::Kind;
use crate::context::Context;
use crate::errors::{
    NO_AUTHENTICATION, NO_PASSWORD, Result, TOO_MANY_REQUESTS, WRONG_PASSWORD, failed, require,
};
use crate::limits::CHECKS_PER_LOGIN;
use crate::messages::{AuthenticateResponse, Login};
use crate::refusals::quoted;

/// etcd's text, at which its Go client tries again.
const KEEPS_CHANGING: &str = "etcdserver: revision of auth store is old";

/// Logs a failed login when it is dropped, so that a guesser cannot hide by hanging up.
struct Failure<'a> {
    context: &'a Context,
    name: &'a str,
    /// `None` if there is nothing to log.
    why: Option<&'static str>,
}

impl Drop for Failure<'_> {
    fn drop(&mut self) {
        let Failure { context, name, why: Some(why) } = self else { return };
        let line =
            || format!("failed login as {} by {}: {why}", quoted(*name), context.permit().caller());
        context.front.access_log.note(Kind::FailedLogin, line);
    }
}

pub(crate) async fn authenticate(
    context: &Context,
    request: Login,
) -> Result<AuthenticateResponse> {
    require(context.front.is_encrypted().map_err(failed)?, NO_AUTHENTICATION)?;
    let (mut loaded, mut revision) = context.confirm().await?;
    for _ in 0..CHECKS_PER_LOGIN {
        require(loaded.policy.is_enabled, NO_AUTHENTICATION)?;
        let checked = loaded.clone();
        if check_password(context, &checked, &request).await? == Verdict::Hashed {
            // The password may have changed while the check has waited.
            (loaded, revision) = context.confirm().await?;
        }
        let [then, now] = [&checked, &loaded].map(|it| it.policy.users.get(&request.name));
        if let Some((then, now)) = then.zip(now)
            && (&then.hash, &then.salt) == (&now.hash, &now.salt)
            && loaded.policy.is_enabled
        {
            let token = loaded.token_key.issue(&request.name, &now.salt, tokens::now());
            context.front.access_log.note(Kind::Login, || {
                format!("login as {} by {}", quoted(&request.name), context.permit().caller())
            });
            return Ok(AuthenticateResponse { header: context.front.header(revision), token });
        }
    }
    Err(Status::invalid_argument(KEEPS_CHANGING))
}

/// Succeeds only if the password fits under this policy. Logs every other end.
async fn check_password(context: &Context, loaded: &Loaded, login: &Login) -> Result<Verdict> {
    let why = Some("the caller has not waited for the check");
    let mut failure = Failure { context, name: &login.name, why };
    // A hash is slow on purpose, and a stranger must not raise an alert by guessing.
    let result = context.wait_on_purpose(verify(context, loaded, login)).await;
    failure.why = match &result {
        Err(error) if WRONG_PASSWORD.is(error) => Some("the name or the password is wrong"),
        Err(error) if NO_PASSWORD.is(error) => Some("the user has no password"),
        Err(error) if TOO_MANY_REQUESTS.is(error) => Some("too many logins wait for their check"),
        _ => None,
    };
    result
}

async fn verify(context: &Context, loaded: &Loaded, login: &Login) -> Result<Verdict> {
    let Login { name, password } = login;
    // An unknown user has no hash that fits, and costs the same work.
    let (stored, salt, remembered) = match loaded.accounts.get(name) {
        Some(account) => {
            let hash = account.stored.hash.clone().ok_or(NO_PASSWORD)?;
            (hash, &account.stored.salt[..], account.good_password.clone())
        }
        None => Default::default(),
    };
    let mac = loaded.token_key.login_mac(name, salt, &stored, password);
    let source = context.permit().caller().source();
    context.front.auth.passwords.verify(source, Attempt { mac, password, stored, remembered }).await
}
