//! Hashes and checks passwords with bcrypt, on threads that do nothing else (A9).

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;

use bcrypt::{HashParts, Version};
use bytes::Bytes;
use tokio::sync::oneshot;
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
}

impl Passwords {
    pub(super) fn new(cost: u32) -> Passwords {
        let cost = cost.clamp(*BCRYPT_COSTS.start(), *BCRYPT_COSTS.end());
        Passwords { cost, jobs: OnceLock::new() }
    }

    pub(super) async fn hash(&self, password: &str) -> Result<Bytes> {
        require(password.len() <= MAX_PASSWORD_BYTES, LONG_PASSWORD)?;
        let (password, cost) = (used_part(password), self.cost);
        self.run(move || hash(&password, cost)).await?
    }

    /// Without a usable hash, it fails after the same work.
    pub(super) async fn verify(&self, password: &str, stored: Bytes) -> Result<bool> {
        let (password, own_cost) = (used_part(password), self.cost);
        self.run(move || match str::from_utf8(&stored) {
            Ok(text) if cost(&stored).is_some_and(|cost| BCRYPT_COSTS.contains(&cost)) => {
                bcrypt::verify(&password, text).unwrap_or(false)
            }
            _ => {
                drop(std::hint::black_box(hash(&password, own_cost)));
                false
            }
        })
        .await
    }

    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
        let (answer, answered) = oneshot::channel();
        let job = Box::new(move || {
            if !answer.is_closed() {
                drop(answer.send(work()));
            }
        });
        let sent = self.jobs.get_or_init(start_threads).try_send(job);
        sent.map_err(|_| Limit::Logins.causes(TOO_MANY_REQUESTS))?;
        Ok(answered.await.map_err(|_| STOPPED)?)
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

    #[tokio::test]
    async fn only_the_right_password_passes() {
        let passwords = Passwords::new(4);
        let hash = passwords.hash("pä\0ss").await.unwrap();
        assert!(hash.starts_with(b"$2a$04$"));
        assert!(passwords.verify("pä\0ss", hash.clone()).await.unwrap());
        assert!(!passwords.verify("pä", hash).await.unwrap());
        for unusable in ["", "$2a$", &format!("$2a$31${}", ".".repeat(53))] {
            assert!(!passwords.verify("", unusable.to_owned().into()).await.unwrap());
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
