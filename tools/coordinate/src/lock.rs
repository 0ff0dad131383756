//! `difato lock`: waits for a lock, and runs a command for as long as the lock is held.
//!
//! A name and a command go in, and an exit code comes out. Each renewal of the lease extends the
//! deadline of the command's [`Watchdog`].

pub mod args;

use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use anyhow::Result;
use client::Reach;
use cluster_tools::error::{Exit, bad_input};
use cluster_tools::units::seconds;
use cluster_tools::{environment, output};
use coordination_client::batch::{Compare, Subject, Test};
use coordination_client::calls::{LeaseId, LockBuilder, boot_time};
use coordination_client::escape::escape;
use coordination_client::failure::Loss;
use coordination_client::{Entry, Error, Lock, Range, Space, lock_key};
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::lock::args::LockArgs;
use crate::watchdog::signals::{Signals, exit_code};
use crate::watchdog::{Ending, Instruction, KILL_MARGIN, Rules, Watchdog};
use crate::{UNAVAILABLE, keys, leases, persist, print};

/// The variable with the fencing token.
const TOKEN_VARIABLE: &str = "DIFATO_TOKEN";
/// The variable with the key of the lock's entry.
const KEY_VARIABLE: &str = "DIFATO_LOCK";
/// The variable with the name of the lock's space.
const SPACE_VARIABLE: &str = "DIFATO_LOCK_SPACE";

/// The longest time from SIGTERM to SIGKILL without `--grace`.
const MAX_DEFAULT_GRACE: Duration = Duration::from_secs(10);
/// A shorter wait is not reported.
const REPORT_AFTER: Duration = Duration::from_millis(50);
/// How many holders of a semaphore are named.
const NAMED_HOLDERS: usize = 3;
/// How many bytes of a holder's value are shown.
const SHOWN_VALUE_BYTES: usize = 120;

/// Runs `difato lock`.
pub(super) async fn run(args: &LockArgs) -> Result<()> {
    let mut signals = Signals::catch()?;
    let work = async |space: &Space| {
        let contender = Contender::new(space, args)?;
        let lock = tokio::select! {
            biased;
            caught = signals.next() => return Ok(exit_code(caught.signal as i32)),
            lock = contender.acquire() => lock?,
            never = args.place.report_outages(space) => never,
        };
        let code = contender.hold(&lock, &mut signals).await?;
        tokio::select! {
            () = contender.release(lock) => {}
            _ = signals.next() => {}
        }
        Ok(code)
    };
    let code = args.place.connected(work).await?;
    signals.die_if_interrupted(code);
    Exit::silently(code)
}

/// The test of `--fenced` for a write in this space, and the sentence for its failure.
pub(super) fn fence(space: &str) -> Result<(Test, String)> {
    let key = env::var(KEY_VARIABLE).ok().and_then(|key| keys::parse(&key).ok());
    let token = env::var(TOKEN_VARIABLE).ok().and_then(|token| token.parse().ok());
    let (Some(key), Some(token @ 1..), Ok(home)) = (key, token, env::var(SPACE_VARIABLE)) else {
        return Err(bad_input("--fenced works only in a command that `difato lock` runs"));
    };
    if home != space {
        return Err(bad_input(format!(
            "--fenced cannot guard a write in space {space:?} with a lock in space {home:?}; give \
             both commands the same --space"
        )));
    }
    let why = format!("{} is not held with token {token} in this space", keys::to_text(&key));
    Ok((Test::new(key, Compare::Equal, Subject::Created(token)), why))
}

struct Contender<'a> {
    space: &'a Space,
    args: &'a LockArgs,
    request: LockBuilder,
    /// Signalled when the cluster has answered, and the lock was not free.
    queued: Notify,
    ttl: Duration,
    /// The time from SIGTERM to SIGKILL.
    grace: Duration,
}

impl<'a> Contender<'a> {
    fn new(space: &'a Space, args: &'a LockArgs) -> Result<Contender<'a>> {
        let ttl = leases::raise(space, args.ttl.unwrap_or(space.coordination().default_lease()));
        let grace = args.grace.unwrap_or(MAX_DEFAULT_GRACE.min(ttl / 10));
        if grace > ttl / 4 {
            let [grace, ttl, needed] = [grace, ttl, grace * 4].map(seconds);
            return Err(bad_input(format!(
                "--grace {grace} leaves too little time to renew a lease of {ttl}; give --ttl \
                 {needed} or more"
            )));
        }
        let value = args.value.clone().unwrap_or_else(|| {
            let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
            format!("process {} on {}", std::process::id(), host.trim())
        });
        let request = space.lock(&args.name).ttl(ttl).value(value);
        let request = if let Some(most) = args.shared { request.shared(most) } else { request };
        Ok(Contender { space, args, request, queued: Notify::new(), ttl, grace })
    }

    async fn acquire(&self) -> Result<Lock> {
        let limit = self.args.patience.limit();
        if limit == Some(Duration::ZERO) {
            return match self.request.clone().try_now().await? {
                Some(lock) => Ok(self.with_time_left(lock).await?),
                None => Err(self.conflict(&self.holders().await?, "")),
            };
        }
        tokio::select! {
            biased;
            lock = persist(|| self.queue()) => Ok(lock?),
            Some(error) = async { Some(self.give_up_after(limit?).await) } => Err(error),
        }
    }

    /// Waits under a new lease. Closing the connection ends it.
    async fn queue(&self) -> Result<Lock, Error> {
        let lease = self.space.lease(self.ttl).await?;
        let sent = Arc::new(Notify::new());
        let signal = sent.clone();
        let request = self.request.clone().lease(&lease).on_sent(move || signal.notify_one());
        let lock = tokio::select! {
            biased;
            lock = request => lock?,
            never = self.report_wait(lease.id(), &sent) => never,
        };
        self.with_time_left(lock).await
    }

    /// After an outage, a grant can come so late that the command would be stopped at once.
    async fn with_time_left(&self, lock: Lock) -> Result<Lock, Error> {
        let needed = boot_time() + self.grace + self.ttl / 4;
        lock.lease().renewed_beyond(needed).await?;
        Ok(lock)
    }

    async fn give_up_after(&self, limit: Duration) -> anyhow::Error {
        let (began, service) = (Instant::now(), self.space.coordination());
        let patience = limit.max(service.answer_time());
        let answered = timeout(patience, self.queued.notified()).await.is_ok();
        sleep_until(began + limit).await;
        let failed = format!("did not get the lock {:?}", self.args.name);
        let obstacle = |reach: Reach| match reach.is_enough() {
            true => reach.key_trouble().filter(|_| !answered),
            false => Some(reach.to_string()),
        };
        if let Some(why) = service.reach().await.ok().and_then(obstacle) {
            return Exit::with(UNAVAILABLE, format!("{failed}: {why}"));
        }
        let end = began + limit + service.answer_time();
        if answered && let Ok(Ok(holders)) = timeout_at(end, self.holders()).await {
            return self.conflict(&holders, &format!(" within {}", seconds(limit)));
        }
        let waited = if answered { service.answer_time() } else { patience };
        anyhow::Error::new(Error::Unavailable(waited)).context(failed)
    }

    /// Says who holds the lock. Never returns. Its read follows the wait, so a command that
    /// starts after the report is behind this one in the queue.
    async fn report_wait<T>(&self, own: LeaseId, sent: &Notify) -> T {
        // In a plain space, the wait leaves only after the servers have confirmed that space.
        sent.notified().await;
        sleep(REPORT_AFTER).await;
        if let Ok(holders) = persist(|| self.holders()).await
            && !self.args.quiet
            // The read can show the grant before the wait does.
            && holders.iter().all(|holder| holder.lease != Some(own))
        {
            let (name, holders) = (&self.args.name, name_holders(&holders));
            output::eprint(&format!("waiting for the lock {name:?}, which is held by {holders}"));
        }
        self.queued.notify_one();
        std::future::pending().await
    }

    async fn holders(&self) -> Result<Vec<Entry>, Error> {
        let list = self.space.list(Range::Under(lock_key(&self.args.name)));
        match list.limit(NAMED_HOLDERS as u64 + 1).await {
            // Locking does not need the right to read.
            Err(Error::Refused(_)) => Ok(Vec::new()),
            listing => Ok(listing?.entries),
        }
    }

    fn conflict(&self, holders: &[Entry], within: &str) -> anyhow::Error {
        let LockArgs { name, conflict_exit_code: code, quiet, .. } = self.args;
        let holders = name_holders(holders);
        let why = format!("did not get the lock {name:?}{within}: it is held by {holders}");
        Exit::with(*code, if *quiet { String::new() } else { why })
    }

    /// Runs the command. When this returns, the lock may be released.
    async fn hold(&self, lock: &Lock, signals: &mut Signals) -> Result<u8> {
        let LockArgs { name, command, keep_children, lost_exit_code, .. } = self.args;
        let (key, token, lease) = (keys::to_text(lock.key()), lock.token(), lock.lease().id());
        if self.args.place.target.json {
            let object = json!({ "key": key, "token": token, "lease": lease });
            // A closed stdout must not look like the command's success.
            output::print(&print::json_line(&object))
                .map_err(|error| Exit::with(126, format!("did not run the command: {error:#}")))?;
        }
        let mut variables = vec![
            (TOKEN_VARIABLE, token.to_string()),
            (KEY_VARIABLE, key),
            (SPACE_VARIABLE, self.space.name().into()),
            ("DIFATO_LEASE", lease.to_string()),
        ];
        // If this process occupies its client id, the command has to take another.
        let service = self.space.coordination();
        let inherited = env::var(environment::CLIENT).ok().and_then(|id| id.parse::<u32>().ok());
        if inherited == Some(service.client_id()) && !service.shares_key() {
            variables.push((environment::CLIENT, String::new()));
        }
        if !environment::has_default_dir() {
            let dir = std::path::absolute(self.args.place.target.dir()?)?;
            variables.extend(dir.to_str().map(|dir| (environment::DIR, dir.to_owned())));
        }
        let until = lock.lease().valid_until().unwrap_or_default();
        let deadline = until.saturating_sub(KILL_MARGIN);
        let rules = Rules { deadline, grace: self.grace, keep_children: *keep_children };
        let mut watchdog = Watchdog::start(command, &variables, rules)
            .map_err(|error| Exit::with(126, format!("{error:#}")))?;
        let (ending, why) = self.supervise(lock, until, &mut watchdog, signals).await;
        let Ending { code, leftovers, survivors, first_survivor } = ending;
        if leftovers > 0 && !self.args.quiet && code.is_some_and(|code| code <= 128) {
            output::eprint(&format!(
                "stopped the processes that the command left behind ({leftovers}); \
                 --keep-children lets them run without the lock"
            ));
        }
        if let Some(first) = first_survivor {
            output::eprint(&format!(
                "processes of the command go on without the lock ({survivors}), because they \
                 belong to another user; stop process {first} and its descendants, and run \
                 `difato lock` as that user"
            ));
        }
        code.ok_or_else(|| {
            let stopped = if first_survivor.is_some() { "could not stop" } else { "stopped" };
            let text = format!("lost the lock {name:?} and {stopped} the command: {why}");
            Exit::with(*lost_exit_code, text)
        })
    }

    /// Passes renewals and signals on. Also returns why the command was stopped, in case it was.
    async fn supervise(
        &self,
        lock: &Lock,
        mut until: Duration,
        watchdog: &mut Watchdog,
        signals: &mut Signals,
    ) -> (Ending, String) {
        let lost = loop {
            tokio::select! {
                biased;
                caught = signals.next() => watchdog.tell(match caught.typed {
                    true => Instruction::Typed(caught.signal as i32),
                    false => Instruction::Signal(caught.signal as i32),
                }),
                ending = watchdog.ended() => return match ending {
                    Some(ending) => (ending, self.why_not_renewed().await),
                    None => (watchdog.kill(), "its watchdog process has died".into()),
                },
                lost = lock.lost() => break lost,
                Ok(later) = lock.lease().renewed_beyond(until) => {
                    until = later;
                    watchdog.tell(Instruction::Extend(until.saturating_sub(KILL_MARGIN)));
                }
            }
        };
        watchdog.tell(Instruction::Stop);
        let left = until.saturating_sub(boot_time()).min(self.grace + KILL_MARGIN);
        let ending = timeout(left, watchdog.ended()).await.ok().flatten();
        (ending.unwrap_or_else(|| watchdog.kill()), self.why_lost(&lost).await)
    }

    async fn why_lost(&self, lost: &Error) -> String {
        match lost {
            Error::LeaseLost(Loss::NotRenewed) => self.why_not_renewed().await,
            Error::LockLost(_) | Error::LeaseLost(Loss::Gone) => {
                "a client deleted its entry or ended its lease, or wrote it without --keep-lease"
                    .into()
            }
            other => other.to_string(),
        }
    }

    async fn why_not_renewed(&self) -> String {
        let failed = "the lease was not renewed in time";
        match self.space.coordination().reach().await {
            Ok(reach) if !reach.is_enough() => format!("{failed}: {reach}"),
            _ => format!("{failed}; see `difato status`, or raise --ttl"),
        }
    }

    /// Waits through a short outage, because the next holder would otherwise wait for the lease.
    async fn release(&self, lock: Lock) {
        let lease = lock.lease().clone();
        // Both requests are sent at once, and either frees the lock.
        let both = async { tokio::join!(lock.release(), lease.end()) };
        // After the time-out, the lease has run out anyway.
        if let Ok((Err(error), Err(_))) = timeout(self.ttl, both).await {
            let (name, ttl) = (&self.args.name, seconds(self.ttl));
            output::eprint(&format!("the lock {name:?} may stay held for up to {ttl}: {error}"));
        }
    }
}

fn name_holders(entries: &[Entry]) -> String {
    let named = Vec::from_iter(entries.iter().take(NAMED_HOLDERS).map(holder)).join(", ");
    match entries.len() {
        0 => "another client".into(),
        1..=NAMED_HOLDERS => named,
        _ => format!("{named} and others"),
    }
}

fn holder(entry: &Entry) -> String {
    let Entry { owner, value, created, .. } = entry;
    if value.is_empty() || entry.secret {
        return format!("client {owner} (token {created})");
    }
    let value = escape(&value[..value.len().min(SHOWN_VALUE_BYTES)]);
    format!("client {owner} ({value}, token {created})")
}
