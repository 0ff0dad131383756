//! Hashes and checks passwords with bcrypt, on threads that do nothing else (A9, A13).
//!
//! A remembered password is accepted at once, so the memory also tells which guesses are wrong. A
//! login therefore needs room in the queue *before* it is compared, and a miss then takes that room
//! until its hash has run. So guesses are decided no faster than bcrypt runs.

use std::collections::HashMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;

use bcrypt::{HashParts, Version};
use blake3::Hash;
use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::{oneshot, watch};
use tonic::Status;
use zeroize::Zeroizing;

use super::policy::new_salt;
use super::sources::{FairQueue, Source};
use crate::errors::{
    COSTLY_HASH, LONG_PASSWORD, Result, STOPPED, TOO_MANY_REQUESTS, WRONG_PASSWORD, require,
};
use crate::limits::{BCRYPT_COSTS, BCRYPT_THREADS, MAX_PASSWORD_BYTES};
use crate::locked;
use crate::refusals::Limit;

type Job = Box<dyn FnOnce() + Send>;

/// The MAC of a user's last good login. Go's client logs in for each stream.
pub(super) type Remembered = Arc<Mutex<Option<Hash>>>;

/// The cost of a hash. `None` if it is not one of bcrypt.
pub(super) fn cost(hash: &[u8]) -> Option<u32> {
    Some(str::from_utf8(hash).ok()?.parse::<HashParts>().ok()?.get_cost())
}

/// Each login with a costlier hash would occupy a thread for seconds.
pub(super) fn check_cost(hash: &[u8]) -> Result<()> {
    require(cost(hash).is_none_or(|cost| cost <= *BCRYPT_COSTS.end()), COSTLY_HASH)
}

/// This blocks.
pub(super) fn hash(password: &[u8], cost: u32) -> Result<Bytes> {
    require(password.len() <= MAX_PASSWORD_BYTES, LONG_PASSWORD)?;
    let salt = new_salt()?;
    let parts = bcrypt::hash_with_salt(password, cost, std::array::from_fn(|index| salt[index]));
    let parts = parts.map_err(|_| Status::internal("bcrypt has refused its cost"))?;
    Ok(parts.format_for_version(Version::TwoA).into())
}

/// One login.
pub(super) struct Attempt<'a> {
    /// Equal for the logins that may share a check.
    pub(super) mac: Hash,
    pub(super) password: &'a str,
    /// The user's hash.
    pub(super) stored: Bytes,
    pub(super) remembered: Remembered,
}

/// How a password was found to be right.
#[derive(Debug, PartialEq)]
pub(super) enum Verdict {
    Remembered,
    Hashed,
}

/// A check that waits or runs.
#[derive(Default)]
struct Check {
    fits: watch::Sender<bool>,
    /// Its password has missed a remembered one. So it runs even if nobody waits for it.
    is_owed: bool,
}

#[derive(Default)]
struct State {
    jobs: FairQueue<Job>,
    /// By the MAC of their login. Each has a job.
    checks: HashMap<Hash, Check>,
    /// They start with the first job.
    threads: usize,
    is_closed: bool,
}

/// What the calls share with the threads.
#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

/// The room for one job of a source. It keeps the state locked.
struct Room<'a> {
    state: MutexGuard<'a, State>,
    changed: &'a Condvar,
    source: Source,
}

impl Room<'_> {
    fn push(mut self, job: Job) {
        self.state.jobs.push(self.source, job);
        self.changed.notify_one();
    }
}

pub(super) struct Passwords {
    cost: u32,
    shared: Arc<Shared>,
    pub(super) hashes: Counter,
    canary: Option<Canary>,
}

/// A way to break A13. Only tests set one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Canary {
    ComparesWithoutRoom,
    SkipsAbandonedGuesses,
}

impl Drop for Passwords {
    fn drop(&mut self) {
        // Jobs refer to what is shared, so they must not stay there.
        *locked(&self.shared.state) = State { is_closed: true, ..State::default() };
        self.shared.changed.notify_all();
    }
}

impl Passwords {
    pub(super) fn new(cost: u32) -> Passwords {
        let cost = cost.clamp(*BCRYPT_COSTS.start(), *BCRYPT_COSTS.end());
        Passwords { cost, shared: Arc::default(), hashes: Counter::default(), canary: None }
    }

    pub(super) async fn hash(&self, source: Source, password: &str) -> Result<Bytes> {
        require(password.len() <= MAX_PASSWORD_BYTES, LONG_PASSWORD)?;
        let (password, cost, hashes) = (used_part(password), self.cost, self.hashes.clone());
        let (answer, answered) = oneshot::channel();
        self.admit(source)?.push(Box::new(move || {
            if !answer.is_closed() {
                hashes.inc();
                drop(answer.send(hash(&password, cost)));
            }
        }));
        answered.await.map_err(|_| STOPPED)?
    }

    /// Fails unless the password fits. Equal logins share a check while it waits or runs.
    pub(super) async fn verify(&self, source: Source, attempt: Attempt<'_>) -> Result<Verdict> {
        let Some(mut fits) = self.begin_check(source, attempt)? else {
            return Ok(Verdict::Remembered);
        };
        fits.changed().await.map_err(|_| STOPPED)?;
        require(*fits.borrow(), WRONG_PASSWORD).map(|()| Verdict::Hashed)
    }

    /// `None` if the password is the remembered one.
    fn begin_check(
        &self,
        source: Source,
        attempt: Attempt<'_>,
    ) -> Result<Option<watch::Receiver<bool>>> {
        if self.canary == Some(Canary::ComparesWithoutRoom)
            && *locked(&attempt.remembered) == Some(attempt.mac)
        {
            return Ok(None);
        }
        let mut room = self.admit(source)?;
        let remembered = *locked(&attempt.remembered);
        if remembered == Some(attempt.mac) {
            return Ok(None);
        }
        let is_new = !room.state.checks.contains_key(&attempt.mac);
        let check = room.state.checks.entry(attempt.mac).or_default();
        check.is_owed |= remembered.is_some() && self.canary != Some(Canary::SkipsAbandonedGuesses);
        let fits = check.fits.subscribe();
        if is_new {
            room.push(self.check_job(attempt));
        }
        Ok(Some(fits))
    }

    fn check_job(&self, Attempt { mac, password, stored, remembered }: Attempt<'_>) -> Job {
        let (password, own_cost) = (used_part(password), self.cost);
        let (shared, hashes) = (self.shared.clone(), self.hashes.clone());
        Box::new(move || {
            let mut state = locked(&shared.state);
            if state.checks.get(&mac).is_none_or(|it| !it.is_owed && it.fits.is_closed()) {
                state.checks.remove(&mac);
                return;
            }
            drop(state);
            hashes.inc();
            let fits = fits(&password, &stored, own_cost);
            if fits {
                *locked(&remembered) = Some(mac);
            }
            if let Some(check) = locked(&shared.state).checks.remove(&mac) {
                check.fits.send_replace(fits);
            }
        })
    }

    /// The refusal does not depend on the password, so it tells a guesser nothing.
    fn admit(&self, source: Source) -> Result<Room<'_>> {
        let mut state = locked(&self.shared.state);
        for _ in state.threads..BCRYPT_THREADS {
            let shared = self.shared.clone();
            let thread = thread::Builder::new().name("etcd-bcrypt".into());
            state.threads += usize::from(thread.spawn(move || shared.work()).is_ok());
        }
        if state.threads == 0 || !state.jobs.has_room_for(source) {
            return Err(Limit::Logins.causes(TOO_MANY_REQUESTS));
        }
        Ok(Room { state, changed: &self.shared.changed, source })
    }
}

impl Shared {
    fn work(&self) {
        while let Some(job) = self.next_job() {
            job();
        }
    }

    fn next_job(&self) -> Option<Job> {
        let mut state = locked(&self.state);
        while !state.is_closed {
            if let Some(job) = state.jobs.pop() {
                return Some(job);
            }
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        None
    }
}

/// This blocks. Without a usable hash, it fails after the same work.
fn fits(password: &[u8], stored: &[u8], own_cost: u32) -> bool {
    match str::from_utf8(stored) {
        Ok(text) if cost(stored).is_some_and(|cost| BCRYPT_COSTS.contains(&cost)) => {
            bcrypt::verify(password, text).unwrap_or(false)
        }
        _ => {
            drop(std::hint::black_box(hash(password, own_cost)));
            false
        }
    }
}

/// bcrypt ignores the rest. Earlier releases of etcd have taken longer passwords.
fn used_part(password: &str) -> Zeroizing<Vec<u8>> {
    password.as_bytes()[..password.len().min(MAX_PASSWORD_BYTES)].to_vec().into()
}

#[cfg(test)]
mod tests;
