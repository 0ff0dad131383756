//! What all calls share: the connection to the cluster, and whether it answers.

mod client_key;
mod quorum;
mod requests;
mod space_key;

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use coordination_client::admin::{LevelInfo, LimitsInfo, SpaceInfo};
use coordination_client::batch::{BatchOutcome, Outcome};
use coordination_client::failure::Measure;
use coordination_client::raw::{Answer, Reply};
use coordination_client::{Coordination, Error, Refusal, Revision, Space};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::Status;

use self::quorum::Quorum;
use crate::access_log::AccessLog;
use crate::admission::{Admission, ConnectionQueues};
use crate::ages::Ages;
use crate::alarms::{Alarms, service_room};
use crate::auth::Auth;
use crate::budget::Budget;
use crate::bundles::Bundles;
use crate::context::Context;
use crate::errors::{NO_QUORUM, Result, STOPPED, TIMED_OUT, UNEXPECTED, refused};
use crate::kv::ReadSizes;
use crate::limits::{PROBE_INTERVAL, RETRY_PAUSE, USAGE_TIMEOUT};
use crate::messages::{Header, HeaderResponse};
use crate::metrics::Metrics;
use crate::refusals::Refusals;
use crate::slow_calls::SlowCalls;
use crate::watch::Hub;
use crate::{Options, Settings, locked};

/// Clients only need a term that never falls, at any front end.
pub(crate) const RAFT_TERM: u64 = 1;

/// How full the space is.
#[derive(Clone)]
pub(crate) struct Usage {
    pub(crate) info: SpaceInfo,
    pub(crate) limits: LimitsInfo,
    pub(crate) level: LevelInfo,
}

impl Usage {
    /// What the entries can take, until the space or the service is full.
    pub(crate) fn quota(&self) -> u64 {
        let in_service = self.info.used_bytes + service_room(&self.level);
        self.info.options.bytes.min(in_service).max(1)
    }

    /// The entries with their history.
    pub(crate) fn db_size(&self) -> u64 {
        (self.info.used_bytes + self.limits.history_used_bytes).max(1)
    }
}

pub(crate) struct Front {
    pub(crate) options: Options,
    pub(crate) settings: Settings,
    pub(crate) auth: Auth,
    pub(crate) ages: Ages,
    pub(crate) budget: Budget,
    pub(crate) admission: Admission,
    pub(crate) own_queues: ConnectionQueues,
    pub(crate) read_sizes: ReadSizes,
    pub(crate) renewals: crate::leases::Renewals,
    pub(crate) hub: Hub,
    pub(crate) alarms: Alarms,
    pub(crate) metrics: Metrics,
    pub(crate) refusals: Refusals,
    pub(crate) access_log: AccessLog,
    pub(crate) slow_calls: SlowCalls,
    pub(crate) member_id: u64,
    /// The name in the member list, if the operator has chosen one.
    pub(crate) member_name: OnceLock<String>,
    /// Set when the front end stops. It then waits for all who hold a receiver.
    pub(crate) stopping: watch::Sender<bool>,
    /// Private, so that a request needs a [`Context`].
    space: Space,
    cluster_id: u64,
    bundles: Bundles,
    /// Whether the log says that the cluster's upgrade is unfinished.
    has_logged_upgrade: AtomicBool,
    quorum: Quorum,
    /// Whether the servers refuse the client key of this front end.
    key_refused: watch::Sender<bool>,
    /// Why it cannot use its space, while it lacks the key.
    key_problem: Mutex<Option<String>>,
    /// What [`Self::recent_usage`] has read last. `None` if that failed.
    last_usage: Mutex<Option<Usage>>,
    /// Held while it reads.
    usage_turn: Semaphore,
}

impl Front {
    pub(crate) fn new(service: &Coordination, options: Options, settings: Settings) -> Front {
        let id = |of: &[u8]| {
            let hash = blake3::hash(&[&options.cluster_id, options.space.as_bytes(), of].concat());
            // Some clients keep ids in signed integers.
            (u64::from_le_bytes(std::array::from_fn(|i| hash.as_bytes()[i])) >> 1).max(1)
        };
        let space = service.space_unchecked(&options.space);
        let budget = Budget::new(settings.memory_budget);
        Front {
            cluster_id: id(&[]),
            member_id: id(&service.client_id().to_be_bytes()),
            member_name: OnceLock::new(),
            auth: Auth::new(&space, &settings),
            admission: Admission::new(),
            own_queues: ConnectionQueues::default(),
            read_sizes: ReadSizes::new(),
            ages: Ages::default(),
            bundles: Bundles::default(),
            renewals: crate::leases::Renewals::default(),
            hub: Hub::new(&budget.streams),
            budget,
            alarms: Alarms::default(),
            metrics: Metrics::new(),
            refusals: Refusals::new(&options),
            access_log: AccessLog::new(options.warn),
            slow_calls: SlowCalls::default(),
            last_usage: Mutex::default(),
            usage_turn: Semaphore::new(1),
            stopping: watch::Sender::new(false),
            has_logged_upgrade: AtomicBool::new(false),
            quorum: Quorum::new(Instant::now()),
            key_refused: watch::Sender::new(false),
            key_problem: Mutex::default(),
            space,
            options,
            settings,
        }
    }

    pub(crate) fn coordination(&self) -> &Coordination {
        self.space.coordination()
    }

    pub(crate) fn is_encrypted(&self) -> Result<bool, Error> {
        self.space.is_encrypted()
    }

    pub(crate) fn header(&self, revision: Revision) -> Option<Header> {
        self.ages.note(revision);
        let Front { cluster_id, member_id, .. } = *self;
        Some(Header { cluster_id, member_id, revision: revision as i64, raft_term: RAFT_TERM })
    }

    pub(crate) fn done(&self, revision: Revision) -> HeaderResponse {
        HeaderResponse { header: self.header(revision) }
    }

    /// Waits until `end`, and beyond it while a slow link is busy with long messages.
    pub(crate) async fn before<F: Future>(
        &self,
        end: Instant,
        mut answer: Pin<&mut F>,
    ) -> Option<F::Output> {
        if let Ok(answer) = timeout_at(end, &mut answer).await {
            return Some(answer);
        }
        tokio::select! {
            biased;
            answer = answer => Some(answer),
            () = Box::pin(self.space.coordination().await_transfers()) => None,
        }
    }

    /// Asks the servers whether they are there, while no request is answered. Never returns.
    pub(crate) async fn call_the_roll(self: Arc<Self>) {
        let service = self.coordination();
        loop {
            sleep(PROBE_INTERVAL / 2).await;
            self.refusals.end_intervals(Instant::now());
            self.access_log.end_intervals(Instant::now());
            if self.quorum.silence() < PROBE_INTERVAL {
                continue;
            }
            let mut sync_time = service.roll_call().await;
            if sync_time.is_none() {
                // On a slow link, their answers may be behind long messages.
                service.await_transfers().await;
                sync_time = service.roll_call().await;
            }
            self.quorum.on_roll_call(sync_time, Instant::now());
        }
    }

    /// Whether the servers are there, but too many processes use this client's key.
    pub(crate) async fn waits_for_a_lane(&self) -> bool {
        self.space.coordination().reach().await.is_ok_and(|reach| reach.key_trouble().is_some())
    }

    /// Logs an error if a limit has caused it.
    pub(crate) fn log_refusal(
        &self,
        error: &Status,
        method: &str,
        key: impl FnOnce() -> Option<Vec<u8>>,
    ) {
        self.refusals.note(error, method, key);
    }

    /// Like [`Context::usage`], but waits only briefly. `None` while there is no quorum.
    pub(crate) async fn recent_usage(self: &Arc<Self>) -> Option<Usage> {
        let front = self.clone();
        // It goes on after the wait, and so finds out if the quorum is lost.
        let reading = tokio::spawn(async move {
            if let Ok(Ok(_turn)) = timeout(USAGE_TIMEOUT, front.usage_turn.acquire()).await {
                let usage = Context::own_work(front.clone()).usage().await.ok();
                *locked(&front.last_usage) = usage;
            }
        });
        if self.has_quorum() {
            let _ = timeout(USAGE_TIMEOUT, reading).await;
        }
        locked(&self.last_usage).clone().filter(|_| self.has_quorum())
    }

    /// Logs an error that makes all calls fail, when it first occurs. A front end meets an
    /// unfinished upgrade here only if the cluster was down at its start.
    fn note_failure(&self, error: &Error) {
        self.note_key_problem(error);
        if matches!(error, Error::UnfinishedUpgrade)
            && !self.has_logged_upgrade.swap(true, Ordering::Relaxed)
        {
            (self.options.warn)(&format!("all calls fail, because {error}"));
        }
    }

    /// Takes note of the reply to an ordered request, which shows that there is a quorum.
    pub(crate) fn note_reply(&self, sent: Instant) {
        self.quorum.on_reply(sent, Instant::now());
    }

    /// Takes note of the reply to a renewal, which shows that there is a quorum.
    pub(crate) fn note_renewal(&self, sent: Instant, reply: &Reply) {
        self.quorum.on_reply(sent, Instant::now());
        self.renewals.note_expiry(reply);
    }

    pub(crate) fn has_quorum(&self) -> bool {
        self.quorum.exists()
    }

    /// Waits until a stream or a waiting call has to end, and returns its error.
    pub(crate) async fn interrupted(self: Arc<Self>, needs_quorum: bool) -> Status {
        self.interruption(needs_quorum).await
    }

    async fn interruption(&self, needs_quorum: bool) -> Status {
        tokio::select! {
            // A front end whose key is refused soon has no quorum either.
            biased;
            () = self.key_refusal() => STOPPED.into(),
            () = self.stop() => STOPPED.into(),
            () = self.quorum.lost(), if needs_quorum => NO_QUORUM.into(),
        }
    }

    /// Returns when the front end begins to stop.
    pub(crate) async fn stop(&self) {
        let _ = self.stopping.subscribe().wait_for(|stops| *stops).await;
    }
}

pub(crate) fn is_too_long(reply: &Reply) -> bool {
    matches!(reply.answer, Err(Refusal::TooLarge(Measure::Reply, _)))
}

pub(crate) fn batch_outcome(reply: Reply) -> Result<(Revision, BatchOutcome)> {
    match reply.answer.map_err(refused)? {
        Answer::Batch(outcome) => Ok((reply.revision, outcome)),
        _ => Err(UNEXPECTED.into()),
    }
}

pub(crate) fn single_outcome(reply: Reply) -> Result<(Revision, Outcome)> {
    let (revision, mut outcome) = batch_outcome(reply)?;
    Ok((revision, outcome.outcomes.pop().ok_or(UNEXPECTED)?))
}

/// Repeats a call for as long as it times out. It must be safe to repeat.
pub(crate) async fn persist<T, F: Future<Output = Result<T>>>(call: impl Fn() -> F) -> Result<T> {
    loop {
        match call().await {
            Err(error) if TIMED_OUT.is(&error) => sleep(RETRY_PAUSE).await,
            result => return result,
        }
    }
}
