//! The policy that a front end knows, and how it stays current (A2, A3, A11).

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use blake3::Hash;
use bytes::Bytes;
use coordination_client::{Guard, Space, SpaceInfo, Stamp, Who};
use futures_util::future::BoxFuture;
use prometheus_client::metrics::counter::Counter;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::ROOT;
use super::passwords::Passwords;
use super::policy::{Policy, User};
use super::rights::{Rights, RoleRights};
use super::tokens::{TokenKey, Uses};
use crate::access_log::Kind;
use crate::context::Context;
use crate::errors::{OLDER_POLICY, Result, TIMED_OUT, failed};
use crate::limits::RETRY_PAUSE;
use crate::{Settings, locked};

/// A user, ready to be checked.
pub(super) struct Account {
    pub(super) name: String,
    pub(super) stored: User,
    pub(super) is_root: bool,
    pub(super) rights: Rights,
    /// The MAC of its password, once that was given. Go's client logs in for each stream.
    pub(super) good_password: Mutex<Option<Hash>>,
}

/// One policy.
pub(crate) struct Loaded {
    /// Its requests carry the stamp.
    pub(crate) space: Space,
    pub(super) stamp: Stamp,
    pub(super) policy: Policy,
    pub(super) accounts: HashMap<String, Arc<Account>>,
    pub(super) token_key: TokenKey,
    /// Whether the log says that the space has gone back to an older one.
    has_warned: AtomicBool,
}

impl Loaded {
    fn new(space: &Space, stamp: Stamp, policy: Policy, token_key: TokenKey) -> Loaded {
        let roles = policy.roles.iter();
        let roles = roles.map(|(name, role)| (name, Arc::new(RoleRights::new(&role.permissions))));
        let roles = HashMap::<_, _>::from_iter(roles);
        let account = |(name, user): (&String, &User)| {
            let account = Account {
                name: name.clone(),
                stored: user.clone(),
                is_root: user.has_role(ROOT),
                rights: Rights(user.roles.iter().filter_map(|it| roles.get(it).cloned()).collect()),
                good_password: Mutex::default(),
            };
            (name.clone(), Arc::new(account))
        };
        let accounts = policy.users.iter().map(account).collect();
        let (space, has_warned) = (space.guarded(Guard::new(stamp, None)), AtomicBool::new(false));
        Loaded { space, stamp, policy, accounts, token_key, has_warned }
    }

    /// The MACs cover the salt and the hash, so those of changed users no longer match.
    fn keep_good_passwords(&self, old: &Loaded) {
        for (name, account) in &self.accounts {
            let known = old.accounts.get(name).and_then(|old| *locked(&old.good_password));
            *locked(&account.good_password) = known;
        }
    }
}

/// When a confirmation began, and its result.
type Confirmation = (Instant, Result<SpaceInfo>);

pub(crate) struct Auth {
    /// At first that of a space without a policy. If there is one, the first request finds out.
    current: Mutex<Arc<Loaded>>,
    loading: tokio::sync::Mutex<()>,
    last_confirmation: tokio::sync::Mutex<Option<Confirmation>>,
    /// Held during a change, so that the changes of one front end do not make each other repeat.
    pub(super) changing: tokio::sync::Mutex<()>,
    /// The digest of the policy that this front end has sent last.
    own_change: Mutex<Option<Hash>>,
    pub(super) uses: Uses,
    pub(super) passwords: Passwords,
    /// Whether the log says that every client can go past the users.
    has_warned_of_rights: AtomicBool,
}

impl Auth {
    pub(crate) fn new(space: &Space, settings: &Settings) -> Auth {
        let none = Loaded::new(space, Stamp::of(&[]), Policy::default(), TokenKey::default());
        Auth {
            current: Mutex::new(Arc::new(none)),
            loading: Default::default(),
            last_confirmation: Default::default(),
            changing: Default::default(),
            own_change: Mutex::default(),
            uses: Uses::new(settings.token_ttl),
            passwords: Passwords::new(settings.bcrypt_cost),
            has_warned_of_rights: AtomicBool::new(false),
        }
    }

    /// Notes a change of this front end, so that the log does not take it for another's.
    pub(super) fn expect(&self, stored: &[u8]) {
        *locked(&self.own_change) = Some(blake3::hash(stored));
    }

    /// How often bcrypt has run.
    pub(crate) fn hashes(&self) -> &Counter {
        &self.passwords.hashes
    }

    /// The counter of the known policy, and whether it has authentication on.
    pub(crate) fn state(&self) -> (u64, bool) {
        let loaded = self.current();
        (loaded.policy.counter, loaded.policy.is_enabled)
    }

    pub(crate) fn current(&self) -> Arc<Loaded> {
        locked(&self.current).clone()
    }
}

impl Context {
    /// Replaces a policy whose stamp the service has refused. The time-out counts from `sent`.
    pub(crate) async fn reload(&self, refused: &Arc<Loaded>, sent: Instant) -> Result<()> {
        let read = async {
            let turn = self.front.auth.loading.lock().await;
            let is_replaced = !Arc::ptr_eq(refused, &self.front.auth.current());
            Ok((turn, if is_replaced { None } else { self.unchecked_space().policy().await? }))
        };
        let (_turn, stored) = self.await_answer(sent, pin!(read)).await.map_err(failed)?;
        stored.map_or(Ok(()), |(stored, stamp)| self.install(refused, &stored, stamp))
    }

    fn install(&self, old: &Loaded, stored: &Bytes, stamp: Stamp) -> Result<()> {
        let policy = Policy::from_stored(stored)?;
        // A new key of the space changes only the stamp.
        if policy.counter <= old.policy.counter && policy != old.policy {
            let error = Status::from(OLDER_POLICY);
            if !old.has_warned.swap(true, Ordering::Relaxed) {
                (self.front.options.warn)(error.message());
            }
            return Err(error);
        }
        let space = self.unchecked_space();
        let key = space.token_key().map_err(failed)?;
        let key = key.map_or_else(TokenKey::default, |key| TokenKey((*key.bytes()).into()));
        let new = Loaded::new(space, stamp, policy, key);
        new.keep_good_passwords(old);
        let is_own = *locked(&self.front.auth.own_change) == Some(blake3::hash(stored));
        // The first policy that it loads is no change.
        if !is_own && (1..new.policy.counter).contains(&old.policy.counter) {
            self.front.access_log.note(Kind::UserChangeElsewhere, || {
                let state = if new.policy.is_enabled { "on" } else { "off" };
                format!("users or roles were changed elsewhere; authentication is {state}")
            });
        }
        *locked(&self.front.auth.current) = Arc::new(new);
        self.front.hub.wake_all();
        Ok(())
    }

    /// Makes the known policy one that was current after this call began, and returns the space
    /// as it was then. Boxed, because the requests that it makes are checked too.
    pub(crate) fn confirm_policy(&self) -> BoxFuture<'_, Result<SpaceInfo>> {
        Box::pin(async {
            let deadline = self.deadline();
            let end = deadline.end(Instant::now());
            let waits =
                || !deadline.needs_quorum && !*self.front.stopping.borrow() && Instant::now() < end;
            loop {
                match self.share_confirmation().await {
                    Err(error) if TIMED_OUT.is(&error) && waits() => sleep(RETRY_PAUSE).await,
                    result => return result,
                }
            }
        })
    }

    /// The result of a request that begins after now.
    async fn share_confirmation(&self) -> Result<SpaceInfo> {
        let asked = Instant::now();
        let mut last = self.front.auth.last_confirmation.lock().await;
        if let Some((_, result)) = last.as_ref().filter(|(began, _)| *began > asked) {
            return result.clone();
        }
        let began = Instant::now();
        // Other calls wait for it, so it runs without this caller's deadline.
        let info = Context::own_work(self.front.clone()).info().await;
        let info = info.inspect(|info| self.front.hub.check_space(info));
        let info = info.inspect(|info| self.warn_if_open(info));
        last.insert((began, info)).1.clone()
    }

    /// Users bind only a front end's callers. The space's rights must keep other clients out.
    fn warn_if_open(&self, SpaceInfo { name, options, .. }: &SpaceInfo) {
        let auth = &self.front.auth;
        if [&options.read, &options.add, &options.take].contains(&&Who::All)
            && auth.current().policy.is_enabled
            && !auth.has_warned_of_rights.swap(true, Ordering::Relaxed)
        {
            (self.front.options.warn)(&format!(
                "the space {name} has users, but is open to all clients of the cluster, and those \
                 with its key need no password; admit only the front ends, as \
                 docs/tasks/etcd-users.md shows"
            ));
        }
    }
}
