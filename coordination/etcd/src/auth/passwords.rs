//! Hashes and checks passwords with bcrypt, on threads that do nothing else (A9).

use std::collections::HashMap;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;

use bcrypt::{HashParts, Version};
use blake3::Hash;
use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::{oneshot, watch};
use tonic::Status;
use zeroize::Zeroizing;

use super::policy::new_salt;
use crate::errors::{COSTLY_HASH, LONG_PASSWORD, Result, STOPPED, TOO_MANY_REQUESTS, require};
use crate::limits::{BCRYPT_COSTS, BCRYPT_THREADS, MAX_PASSWORD_BYTES, WAITING_PASSWORDS};
use crate::locked;
use crate::refusals::Limit;

type Job = Box<dyn FnOnce() + Send>;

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

pub(super) struct Passwords {
    cost: u32,
    /// The threads start with the first job, and end with this.
    jobs: OnceLock<SyncSender<Job>>,
    /// The checks that wait or run, by the MAC of their login. Each has a job.
    checks: Arc<Mutex<HashMap<Hash, watch::Sender<bool>>>>,
    pub(super) hashes: Counter,
}

impl Passwords {
    pub(super) fn new(cost: u32) -> Passwords {
        let cost = cost.clamp(*BCRYPT_COSTS.start(), *BCRYPT_COSTS.end());
        Passwords {
            cost,
            jobs: OnceLock::new(),
            checks: Arc::default(),
            hashes: Counter::default(),
        }
    }

    pub(super) async fn hash(&self, password: &str) -> Result<Bytes> {
        require(password.len() <= MAX_PASSWORD_BYTES, LONG_PASSWORD)?;
        let (password, cost) = (used_part(password), self.cost);
        self.run(move || hash(&password, cost)).await?
    }

    /// Calls with the same `login` share a check while it waits or runs. If the password fits,
    /// `remember` runs before that ends. A failure is not remembered.
    pub(super) async fn verify(
        &self,
        login: Hash,
        password: &str,
        stored: Bytes,
        remember: impl FnOnce() + Send + 'static,
    ) -> Result<bool> {
        let password = used_part(password);
        let own_cost = self.cost;
        let mut verdict = self.share(login, move || {
            let fits = fits(&password, &stored, own_cost);
            if fits {
                remember();
            }
            fits
        })?;
        verdict.changed().await.map_err(|_| STOPPED)?;
        Ok(*verdict.borrow())
    }

    fn share(
        &self,
        login: Hash,
        check: impl FnOnce() -> bool + Send + 'static,
    ) -> Result<watch::Receiver<bool>> {
        let mut open = locked(&self.checks);
        if let Some(verdict) = open.get(&login) {
            return Ok(verdict.subscribe());
        }
        let checks = self.checks.clone();
        let hashes = self.hashes.clone();
        self.enqueue(Box::new(move || {
            let mut open = locked(&checks);
            if open.get(&login).is_none_or(watch::Sender::is_closed) {
                open.remove(&login);
                return;
            }
            drop(open);
            hashes.inc();
            let fits = check();
            if let Some(verdict) = locked(&checks).remove(&login) {
                verdict.send_replace(fits);
            }
        }))?;
        Ok(open.entry(login).or_default().subscribe())
    }

    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
        let (answer, answered) = oneshot::channel();
        let hashes = self.hashes.clone();
        self.enqueue(Box::new(move || {
            if !answer.is_closed() {
                hashes.inc();
                drop(answer.send(work()));
            }
        }))?;
        Ok(answered.await.map_err(|_| STOPPED)?)
    }

    fn enqueue(&self, job: Job) -> Result<()> {
        let sent = self.jobs.get_or_init(start_threads).try_send(job);
        sent.map_err(|_| Limit::Logins.causes(TOO_MANY_REQUESTS))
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

fn start_threads() -> SyncSender<Job> {
    let (sender, receiver) = sync_channel(WAITING_PASSWORDS);
    let receiver = Arc::new(Mutex::new(receiver));
    for _ in 0..BCRYPT_THREADS {
        let receiver = receiver.clone();
        // If the system refuses all threads, each job is refused.
        drop(thread::Builder::new().name("etcd-bcrypt".into()).spawn(move || work(&receiver)));
    }
    sender
}

fn work(jobs: &Mutex<Receiver<Job>>) {
    let next = || locked(jobs).recv();
    while let Ok(job) = next() {
        job();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use futures_util::FutureExt;

    use super::*;

    async fn verify(passwords: &Passwords, password: &str, stored: Bytes) -> Result<bool> {
        passwords.verify(blake3::hash(password.as_bytes()), password, stored, || ()).await
    }

    #[tokio::test]
    async fn a9_equal_logins_share_a_check_and_each_guess_has_its_own() {
        let passwords = Passwords::new(4);
        let stored = hash(b"good", 4).unwrap();
        let released = Arc::new(Barrier::new(BCRYPT_THREADS + 1));
        for released in vec![released.clone(); BCRYPT_THREADS] {
            passwords.enqueue(Box::new(move || _ = released.wait())).unwrap();
        }
        let begin = |password| {
            let mut login = Box::pin(verify(&passwords, password, stored.clone()));
            assert!(login.as_mut().now_or_never().is_none());
            (password, login)
        };
        // The first caller of a check may give up. If all do, it does not run.
        drop(["good", "abandoned"].map(begin));
        let logins = Vec::from_iter(["good", "bad", "worse"].repeat(4000).into_iter().map(begin));
        released.wait();
        for (password, login) in logins {
            assert_eq!(login.await.unwrap(), password == "good");
        }
        assert_eq!(passwords.hashes.get(), 3);
        assert!(!verify(&passwords, "bad", stored.clone()).await.unwrap());
        assert_eq!(passwords.hashes.get(), 4);
    }

    #[tokio::test]
    async fn only_the_right_password_passes() {
        let passwords = Passwords::new(4);
        let hash = passwords.hash("pä\0ss").await.unwrap();
        assert!(hash.starts_with(b"$2a$04$"));
        assert!(verify(&passwords, "pä\0ss", hash.clone()).await.unwrap());
        assert!(!verify(&passwords, "pä", hash).await.unwrap());
        for unusable in ["", "$2a$", &format!("$2a$31${}", ".".repeat(53))] {
            assert!(!verify(&passwords, "", unusable.to_owned().into()).await.unwrap());
        }
        assert!(passwords.hash(&"x".repeat(72)).await.is_ok());
        assert!(LONG_PASSWORD.is(&passwords.hash(&"x".repeat(73)).await.unwrap_err()));
    }

    #[tokio::test]
    async fn beyond_the_bound_no_job_waits() {
        let passwords = Passwords::new(4);
        let [started, released] = [(); 2].map(|()| Arc::new(Barrier::new(BCRYPT_THREADS + 1)));
        let block = |_| {
            let barriers = [started.clone(), released.clone()];
            Box::pin(passwords.run(move || barriers.iter().for_each(|it| _ = it.wait())))
        };
        let mut running = Vec::from_iter((0..BCRYPT_THREADS).map(block));
        running.iter_mut().for_each(|job| assert!(job.now_or_never().is_none()));
        started.wait();
        for _ in 0..WAITING_PASSWORDS {
            assert!(passwords.run(|| ()).now_or_never().is_none());
        }
        assert!(TOO_MANY_REQUESTS.is(&passwords.run(|| ()).await.unwrap_err()));
        released.wait();
    }
}
