//! The policy that a front end knows, and how it stays current (A2, A3, A11, A12).

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use blake3::Hash;
use bytes::Bytes;
use coordination_client::admin::{SpaceInfo, Who};
use coordination_client::limits::FREEZE_LEASES;
use coordination_client::raw::{Guard, PolicyFreeze, Stamp};
use coordination_client::{Error, Space};
use futures_util::future::BoxFuture;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::ROOT;
use super::passwords::{Passwords, Remembered};
use super::policy::{Policy, User};
use super::rights::{Rights, RoleRights};
use super::tokens::{TokenKey, Uses};
use crate::access_log::Kind;
use crate::context::Context;
use crate::errors::{OLDER_POLICY, Result, TIMED_OUT, failed};
use crate::leases::OWN_LEASES;
use crate::limits::RETRY_PAUSE;
use crate::stages::Stage;
use crate::{Settings, locked};

// No caller can see or name a freeze.
const _: () =
    assert!(OWN_LEASES.start < FREEZE_LEASES.start && FREEZE_LEASES.end <= OWN_LEASES.end);

/// A request's share in freezes of the policy (A12). The request keeps it until it is answered.
pub(crate) struct Freeze {
    first_attempt: Instant,
    /// Empty until the request is refused. It gets a further one whenever the last is near its end.
    shared: Vec<Arc<PolicyFreeze>>,
}

impl Freeze {
    /// For a request that is about to be sent for the first time.
    pub(crate) fn none() -> Freeze {
        Freeze { first_attempt: Instant::now(), shared: Vec::new() }
    }
}

/// A user, ready to be checked.
pub(super) struct Account {
    pub(super) name: String,
    pub(super) stored: User,
    pub(super) is_root: bool,
    pub(super) rights: Rights,
    pub(super) good_password: Remembered,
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
    /// A user keeps its place for a good password from the `old` policy, so a check that still runs
    /// fills that of this one too.
    fn new(
        space: &Space,
        stamp: Stamp,
        policy: Policy,
        token_key: TokenKey,
        old: &HashMap<String, Arc<Account>>,
    ) -> Loaded {
        let roles = policy.roles.iter();
        let roles = roles.map(|(name, role)| (name, Arc::new(RoleRights::new(&role.permissions))));
        let roles = HashMap::<_, _>::from_iter(roles);
        let account = |(name, user): (&String, &User)| {
            let same = old.get(name).filter(|old| old.stored.salt == user.salt);
            let account = Account {
                name: name.clone(),
                stored: user.clone(),
                is_root: user.has_role(ROOT),
                rights: Rights(user.roles.iter().filter_map(|it| roles.get(it).cloned()).collect()),
                good_password: same.map(|it| it.good_password.clone()).unwrap_or_default(),
            };
            (name.clone(), Arc::new(account))
        };
        let accounts = policy.users.iter().map(account).collect();
        let (space, has_warned) = (space.guarded(Guard::new(stamp, None)), AtomicBool::new(false));
        Loaded { space, stamp, policy, accounts, token_key, has_warned }
    }
}

/// When a confirmation began, and its result.
type Confirmation = (Instant, Result<SpaceInfo>);

pub(crate) struct Auth {
    /// At first that of a space without a policy. If there is one, the first request finds out.
    current: Mutex<Arc<Loaded>>,
    /// Notified when `current` is replaced.
    pub(crate) replaced: Notify,
    /// Locked while the policy is loaded. It has the freeze that refused requests share.
    loading: tokio::sync::Mutex<Weak<PolicyFreeze>>,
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
        let (policy, key) = Default::default();
        let none = Loaded::new(space, Stamp::of(&[]), policy, key, &HashMap::new());
        Auth {
            current: Mutex::new(Arc::new(none)),
            replaced: Notify::new(),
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
    /// Replaces a policy whose stamp the service has refused, and holds up further changes for as
    /// long as the caller keeps `freeze`. The time-out counts from `sent`.
    pub(crate) async fn reload(
        &self,
        refused: &Arc<Loaded>,
        sent: Instant,
        freeze: &mut Freeze,
    ) -> Result<()> {
        // The first policy that it loads is no sign of a change.
        let attempts = (refused.policy.counter > 0).then(|| freeze.first_attempt.elapsed());
        freeze.shared.extend(self.load(refused, attempts, sent).await?);
        freeze.shared.dedup_by(|a, b| Arc::ptr_eq(a, b));
        Ok(())
    }

    /// Replaces a policy that this front end has changed.
    pub(super) async fn load_own_change(&self, old: &Arc<Loaded>) -> Result<()> {
        self.load(old, None, Instant::now()).await.map(drop)
    }

    /// Other requests wait for this. In a task, it goes on if the caller stops reading its stream.
    async fn load(
        &self,
        old: &Arc<Loaded>,
        attempts: Option<Duration>,
        sent: Instant,
    ) -> Result<Option<Arc<PolicyFreeze>>> {
        let (context, old) = (self.clone(), old.clone());
        let mut task = JoinSet::new();
        task.spawn(async move { context.load_in_turn(&old, attempts).await });
        let done = async { task.join_next().await.and_then(Result::ok).ok_or(Error::Closed)? };
        self.await_answer(sent, pin!(done)).await.map_err(failed)?
    }

    /// With `attempts`, the policy is one that was loaded under the returned freeze. The inner
    /// error is that of a policy that this front end does not accept.
    async fn load_in_turn(
        &self,
        old: &Arc<Loaded>,
        attempts: Option<Duration>,
    ) -> Result<Result<Option<Arc<PolicyFreeze>>>, Error> {
        let (auth, space) = (&self.front.auth, self.unchecked_space());
        let mut shared = auth.loading.lock().await;
        let known = auth.current();
        let mut is_due = Arc::ptr_eq(old, &known);
        let mut freeze = None;
        if let Some(attempts) = attempts {
            freeze = shared.upgrade().filter(|it| it.suffices_for(attempts));
            if freeze.is_none() {
                let sent = Instant::now();
                freeze = Some(Arc::new(space.freeze_policy(attempts).await?));
                self.front.note_reply(sent);
                is_due = true;
            }
        }
        if is_due
            && let Some((stored, stamp)) = space.policy().await?
            && stamp != known.stamp
            && let Err(error) = self.install(&known, &stored, stamp)
        {
            return Ok(Err(error));
        }
        freeze.iter().for_each(|it| *shared = Arc::downgrade(it));
        Ok(Ok(freeze))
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
        let new = Loaded::new(space, stamp, policy, key, &old.accounts);
        let is_own = *locked(&self.front.auth.own_change) == Some(blake3::hash(stored));
        // The first policy that it loads is no change.
        if !is_own && (1..new.policy.counter).contains(&old.policy.counter) {
            self.front.access_log.note(Kind::UserChangeElsewhere, || {
                let state = if new.policy.is_enabled { "on" } else { "off" };
                format!("users or roles were changed elsewhere; authentication is {state}")
            });
        }
        *locked(&self.front.auth.current) = Arc::new(new);
        self.front.auth.replaced.notify_one();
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
        let _wait = self.enter(Stage::Reading);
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
