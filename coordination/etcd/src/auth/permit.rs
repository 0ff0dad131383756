//! Who calls and what the call needs go in. Each of its requests is allowed or denied (A2, A6 to
//! A8).

use std::borrow::Cow;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use coordination_client::batch::{LeaseChange, Operation};
use coordination_client::limits::MAX_ENVELOPE_BYTES;
use coordination_client::raw::{Guard, SpaceRequest};
use coordination_client::{Batch, Revision, Space};

use super::loaded::{Account, Loaded};
use super::needs::{Need, Use};
use super::sources::Source;
use super::tokens::{self, Time, Token};
use crate::access_log::Denial;
use crate::context::Context;
use crate::errors::{
    AUTHENTICATION_REQUIRED, DENIED, INVALID_TOKEN, NO_USER_NAME, Result, TOO_MANY_RANGES,
    UNGUARDED_PORT, USER_NOT_FOUND, USERS_ARE_GONE, failed, require,
};
use crate::front::Front;
use crate::keys::Keys;
use crate::refusals::quoted;
use crate::server::PeerAddress;

/// The bytes of an envelope without its ranges, at most.
const ENVELOPE_HEAD_BYTES: usize = 64;
/// The bytes that a range takes there besides its keys, at most.
const RANGE_HEAD_BYTES: usize = 8;

/// Who a caller claims to be.
#[derive(Clone, Default)]
pub(crate) struct Caller {
    claim: Claim,
    address: Option<PeerAddress>,
    /// Whether only users keep strangers out of the port at which it calls (A14).
    needs_user: bool,
}

#[derive(Clone, Default)]
enum Claim {
    #[default]
    Nobody,
    /// The common name in a verified certificate.
    Certificate(Arc<str>),
    Token(Arc<Shown>),
    MalformedToken,
}

/// A token in one call.
struct Shown {
    token: Token,
    call_began: Time,
    /// A stream cannot change its token, so the age counts only once.
    was_good: AtomicBool,
    /// The user's salt in a confirmed policy that has accepted the token. While the user has this
    /// salt, the call outlasts new keys of the space (A5).
    proven_salt: OnceLock<Bytes>,
}

impl Caller {
    /// A bad token never falls back to the certificate.
    pub(crate) fn new(token: Option<&[u8]>, common_name: Option<&Arc<str>>) -> Caller {
        let Some(text) = token else {
            let claim = common_name.cloned().map_or(Claim::Nobody, Claim::Certificate);
            return Caller { claim, ..Caller::default() };
        };
        let token = Token::parse(text.strip_prefix(b"Bearer ").unwrap_or(text));
        let claim = token.map_or(Claim::MalformedToken, |token| {
            Claim::Token(Arc::new(Shown {
                token,
                call_began: tokens::now(),
                was_good: AtomicBool::new(false),
                proven_salt: OnceLock::new(),
            }))
        });
        Caller { claim, ..Caller::default() }
    }

    pub(crate) fn at(self, address: PeerAddress) -> Caller {
        Caller { address: Some(address), ..self }
    }

    pub(crate) fn needing_user(self, needs_user: bool) -> Caller {
        Caller { needs_user, ..self }
    }

    pub(super) fn source(&self) -> Source {
        match self.address {
            Some(PeerAddress::Tcp(address)) => address.ip().into(),
            Some(PeerAddress::Socket { .. }) | None => Source::default(),
        }
    }

    /// The name that it has proved. Anybody can write a name into a token.
    pub(crate) fn name(&self) -> Option<&str> {
        match &self.claim {
            Claim::Certificate(name) => Some(name),
            Claim::Token(it) if it.was_good.load(Ordering::Relaxed) => Some(&it.token.name),
            _ => None,
        }
    }

    /// `None` for a certificate whose name no user has.
    fn account<'a>(&self, front: &Front, loaded: &'a Loaded) -> Result<Option<&'a Arc<Account>>> {
        let Shown { token, call_began, was_good, proven_salt } = match &self.claim {
            Claim::Nobody => Err(NO_USER_NAME)?,
            Claim::MalformedToken => Err(INVALID_TOKEN)?,
            Claim::Certificate(name) => return Ok(loaded.accounts.get(&**name)),
            Claim::Token(shown) => &**shown,
        };
        let account = loaded.accounts.get(&token.name);
        // The MAC is computed for an unknown name too, so that the time tells nothing.
        let salt = account.map_or(&[][..], |account| &account.stored.salt);
        let is_genuine = loaded.token_key.has_issued(token, salt)
            || proven_salt.get().is_some_and(|proven| proven[..] == *salt);
        require(is_genuine && account.is_some(), INVALID_TOKEN)?;
        if was_good.load(Ordering::Relaxed) {
            front.auth.uses.prolong(token, tokens::now());
        } else {
            require(front.auth.uses.prolong(token, *call_began), INVALID_TOKEN)?;
            was_good.store(true, Ordering::Relaxed);
        }
        Ok(account)
    }
}

/// As the log names it.
impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name() {
            Some(name) => write!(f, "user {}", quoted(name))?,
            None => f.write_str("a caller")?,
        }
        self.address.iter().try_for_each(|address| write!(f, " at {address}"))
    }
}

/// Who calls, and what the call needs.
pub(crate) struct Permit {
    caller: Caller,
    need: Need,
    was_checked: AtomicBool,
}

/// The policy that allows a request.
pub(crate) struct Grant {
    pub(crate) loaded: Arc<Loaded>,
    /// The user, unless it may use all keys.
    limited: Option<Arc<Account>>,
}

impl Permit {
    pub(crate) fn new(caller: Caller, need: Need) -> Arc<Permit> {
        Arc::new(Permit { caller, need, was_checked: AtomicBool::new(false) })
    }

    pub(crate) fn caller(&self) -> &Caller {
        &self.caller
    }

    /// One for another need of the same caller.
    pub(crate) fn with_need(&self, need: Need) -> Arc<Permit> {
        Permit::new(self.caller.clone(), need)
    }

    /// Lets the call go on under later keys of the space (A5). `confirmed` must have been current
    /// after the call began, or a token that has ended could open a stream.
    pub(crate) fn outlast_key(&self, confirmed: &Loaded) {
        if let Claim::Token(shown) = &self.caller.claim
            && shown.proven_salt.get().is_none()
            && let Some(account) = confirmed.accounts.get(&shown.token.name)
            && confirmed.token_key.has_issued(&shown.token, &account.stored.salt)
        {
            // A copy, so that the call does not keep the buffer of the whole policy.
            shown.proven_salt.get_or_init(|| Bytes::copy_from_slice(&account.stored.salt));
        }
    }

    /// Judges it by this policy, which may be old.
    pub(crate) fn check(&self, front: &Front, loaded: Arc<Loaded>) -> Result<Grant> {
        match self.limited_account(front, &loaded) {
            Ok(limited) => {
                self.was_checked.store(true, Ordering::Relaxed);
                Ok(Grant { loaded, limited })
            }
            Err(error) => Err(Denial { key: self.forbidden_key(&loaded) }.causes(error)),
        }
    }

    fn forbidden_key(&self, loaded: &Loaded) -> Option<Bytes> {
        let Need::Keys(uses) = &self.need else { return None };
        let account = loaded.accounts.get(self.caller.name()?)?;
        uses.iter().find(|it| !account.may(it)).map(|it| it.key.clone())
    }

    /// The user of an allowed call, unless it may use all keys.
    fn limited_account(&self, front: &Front, loaded: &Loaded) -> Result<Option<Arc<Account>>> {
        Ok(match &self.need {
            Need::Nothing => None,
            need if loaded.policy.is_enabled => {
                let account = self.caller.account(front, loaded)?;
                let is_about_keys = matches!(need, Need::User | Need::Keys(_));
                let account = account.ok_or(if is_about_keys { DENIED } else { USER_NOT_FOUND })?;
                require(account.is_root || account.has(need), DENIED)?;
                (!account.is_root).then(|| account.clone())
            }
            _ => self.check_without_users(front, loaded).map(|()| None)?,
        })
    }

    /// Judges a call under a policy that has authentication off. Changes of users are refused like
    /// all other calls, because a stranger could otherwise make itself root (A11, A14).
    fn check_without_users(&self, front: &Front, loaded: &Loaded) -> Result<()> {
        require(!front.settings.requires_auth, AUTHENTICATION_REQUIRED)?;
        let enabled_until = front.settings.auth_enabled_until;
        require(enabled_until.is_none_or(|seen| loaded.policy.counter > seen), USERS_ARE_GONE)?;
        require(!self.caller.needs_user, UNGUARDED_PORT)
    }
}

impl Context {
    /// Judges the permit by the policy that the front end knows, which may be old.
    pub(crate) fn check_known_policy(&self) -> Result<Grant> {
        self.permit().check(&self.front, self.front.auth.current())
    }

    /// Checks the call before one of its requests. Only the present policy denies (A3).
    pub(crate) async fn grant(&self) -> Result<Grant> {
        if let Ok(grant) = self.check_known_policy() {
            return Ok(grant);
        }
        self.confirm_policy().await?;
        self.check_known_policy()
    }

    /// Checks the call before an answer from memory (A3). Also returns the revision.
    pub(super) async fn confirm(&self) -> Result<(Arc<Loaded>, Revision)> {
        let revision = self.confirm_policy().await?.revision;
        Ok((self.check_known_policy()?.loaded, revision))
    }

    /// Checks a call that has made no request, before it is answered.
    pub(crate) async fn check_at_least_once(&self) -> Result<()> {
        let permit = self.permit();
        if permit.was_checked.load(Ordering::Relaxed) || matches!(permit.need, Need::Nothing) {
            return Ok(());
        }
        if self.front.is_encrypted().map_err(failed)? {
            self.confirm_policy().await?;
        }
        self.check_known_policy().map(drop)
    }
}

impl Account {
    fn may(&self, it: &Use) -> bool {
        self.rights.allow(it.access, Keys::new(&it.key, &it.range_end))
    }

    fn has(&self, need: &Need) -> bool {
        match need {
            Need::Nothing | Need::User => true,
            Need::Root => false,
            Need::Named(name) => self.name == *name,
            Need::Role(role) => self.stored.has_role(role),
            Need::Keys(uses) => uses.iter().all(|it| self.may(it)),
        }
    }
}

impl Grant {
    /// Equal for the grants with the same rights under one policy, while that policy exists.
    pub(crate) fn identity(&self) -> [usize; 2] {
        let account = self.limited.as_ref().map_or(0, |account| Arc::as_ptr(account).addr());
        [Arc::as_ptr(&self.loaded).addr(), account]
    }

    /// The space for a request. If that names a lease, the service checks the lease's keys (A8).
    pub(crate) fn space(&self, request: &SpaceRequest) -> Result<Cow<'_, Space>> {
        let Loaded { space, stamp, .. } = &*self.loaded;
        let Some(account) = self.limited.as_ref().filter(|_| names_a_lease(request)) else {
            return Ok(Cow::Borrowed(space));
        };
        let writable = account.rights.writable();
        let keys = writable.iter().flat_map(|(start, end)| [start].into_iter().chain(end));
        let bytes = keys.map(|key| key.as_bytes().len()).sum::<usize>();
        let heads = ENVELOPE_HEAD_BYTES + RANGE_HEAD_BYTES * writable.len();
        require(heads + bytes <= MAX_ENVELOPE_BYTES, TOO_MANY_RANGES)?;
        Ok(Cow::Owned(space.guarded(Guard::new(*stamp, Some(writable)))))
    }
}

fn names_a_lease(request: &SpaceRequest) -> bool {
    match request {
        SpaceRequest::Keep(_) | SpaceRequest::End(_) => true,
        SpaceRequest::Batch(batch) => binds_a_key(batch),
        _ => false,
    }
}

fn binds_a_key(batch: &Batch) -> bool {
    batch.then.iter().chain(&batch.otherwise).any(|operation| match operation {
        Operation::Put(put) => matches!(put.lease, LeaseChange::Set(_)),
        Operation::Batch(inner) => binds_a_key(inner),
        Operation::Get(_) | Operation::Delete(_) => false,
    })
}
