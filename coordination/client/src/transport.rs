//! Requests go in, and decoded replies come out. The caller's own task talks to the client.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::{Client, ClientConfig, ClientError, Freshness, News, NoLane, Read};
use protocol::limits::MAX_IN_FLIGHT;
use shared_registers::ids::OrderNumber;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use crate::identity::Claim;
use crate::large::UNKNOWN;
use crate::limits::{BYTES_PER_PLACE, LARGE_MESSAGE_BYTES, MAX_MESSAGE_BYTES, REPEATED_BYTES};
use crate::renewal_lane::RenewalLane;
use crate::{
    Answer, Error, LevelInfo, LimitsInfo, Measure, QueryReply, Refusal, Reply, Request, Result,
    SpaceIdentity, SpaceRequest, locked,
};

/// A request's bytes.
pub(crate) struct Payload {
    pub(crate) bytes: Vec<u8>,
    /// It needs no ordering.
    pub(crate) only_reads: bool,
    /// It renews a lease.
    pub(crate) renews: bool,
}

/// A reply, and what came with it.
pub(crate) struct Replied {
    order: OrderNumber,
    pub(crate) reply: Reply,
    pub(crate) limits: Option<LimitsInfo>,
    pub(crate) level: Option<LevelInfo>,
    /// Known only if the request was not ordered.
    pub(crate) space: Option<SpaceIdentity>,
}

pub(crate) struct Transport {
    /// `None` once it is closed.
    open: Mutex<Option<(Arc<Client>, Claim)>>,
    /// The program's requests queue here instead of in the client, so that renewals pass them.
    places: Semaphore,
    all_places: usize,
    /// The session of the last reply, and 0 before the first.
    session: AtomicU64,
    /// Whether this client's `cluster.toml` allows large replies.
    takes_large: bool,
    /// Whether requests are marked for them. Set once the cluster has shown that it knows marks.
    marks: AtomicBool,
    renewals: Arc<RenewalLane>,
    pub(crate) deadline: Duration,
}

impl Transport {
    pub(crate) fn connect(
        config: ClientConfig,
        rate: u64,
        claim: Claim,
    ) -> (Transport, watch::Receiver<News>) {
        // At a limited rate, a renewal waits half a second at most.
        let by_rate = if rate == 0 { usize::MAX } else { (rate / 2) as usize };
        let all_places = config.max_in_flight.min(by_rate).clamp(1, MAX_IN_FLIGHT);
        let deadline = config.deadline;
        let (takes_large, marks) =
            (config.max_payload_bytes() >= LARGE_MESSAGE_BYTES, false.into());
        let client = Client::connect(config);
        let news = client.news();
        let open = Mutex::new(Some((Arc::new(client), claim)));
        let (places, session) = (Semaphore::new(all_places), AtomicU64::new(0));
        let renewals = Arc::default();
        (
            Transport { open, places, all_places, session, takes_large, marks, renewals, deadline },
            news,
        )
    }

    pub(crate) fn client(&self) -> Result<Arc<Client>> {
        locked(&self.open).as_ref().map(|(client, _)| client.clone()).ok_or(Error::Closed)
    }

    /// The cluster's present `f`, and 0 once this is closed.
    pub(crate) fn f(&self) -> usize {
        self.client().map_or(0, |client| client.f())
    }

    /// Sends an [encoded](encode) request of the program, after those that wait already.
    pub(crate) async fn request(&self, payload: Payload) -> Result<Replied> {
        if payload.renews { Box::pin(self.renew(payload)).await } else { self.queue(payload).await }
    }

    async fn renew(&self, payload: Payload) -> Result<Replied> {
        let copy = self.overtake(payload.bytes.clone());
        tokio::select! {
            biased;
            replied = self.queue(payload) => replied,
            Some((order, reply)) = copy => {
                Ok(Replied { order, reply, limits: None, level: None, space: None })
            }
        }
    }

    /// Z6: sends a copy of a renewal through a second lane, unless the future is dropped soon.
    pub(crate) async fn overtake(&self, renewal: Vec<u8>) -> Option<(OrderNumber, Reply)> {
        self.renewals.due().await;
        self.renewals.renew(self.client().ok()?, renewal).await
    }

    async fn queue(&self, payload: Payload) -> Result<Replied> {
        let wanted = (1 + payload.bytes.len() / BYTES_PER_PLACE).min(self.all_places) as u32;
        let _places = match self.places.try_acquire_many(wanted) {
            Ok(places) => places,
            // Boxed, so that the timer does not enlarge the future of every request.
            Err(_) => Box::pin(timeout(self.deadline, self.places.acquire_many(wanted)))
                .await
                .map_err(|_| Error::Busy(self.deadline))?
                .map_err(|_| Error::Closed)?,
        };
        self.invoke(payload).await
    }

    /// Sends a request of the library. The first poll submits it.
    pub(crate) async fn urgent(&self, request: Request) -> Result<(OrderNumber, Reply)> {
        let payload = Payload { only_reads: false, ..encode(&request)? };
        self.invoke(payload).await.map(|replied| (replied.order, replied.reply))
    }

    /// Sends a query now, ahead of all requests. There is no result if it must be ordered.
    pub(crate) fn query(
        &self,
        payload: Vec<u8>,
        freshness: Freshness,
    ) -> impl Future<Output = Option<QueryReply>> + Send + Sync + use<> {
        let result = self.client().ok().map(|client| client.query(payload, freshness));
        let renewals = self.renewals.clone();
        async move {
            let bytes = result?.await?;
            renewals.note_message(bytes.len());
            QueryReply::decode(&bytes)
        }
    }

    /// Whether the request may succeed with a mark, which this connection does not set yet.
    pub(crate) fn might_fit_marked(&self, reply: &Reply) -> bool {
        self.takes_large && !self.marks() && lacks_room(reply)
    }

    pub(crate) fn marks(&self) -> bool {
        self.marks.load(Ordering::Relaxed)
    }

    /// A read whose reply does not fit is tried again with a mark. A write is not, because it would
    /// then pass later ones.
    async fn invoke(&self, mut payload: Payload) -> Result<Replied> {
        let is_marked = self.marks();
        if is_marked {
            Request::mark(&mut payload.bytes);
        }
        let may_repeat = self.takes_large && !is_marked && payload.bytes.len() <= REPEATED_BYTES;
        let copy = may_repeat.then(|| Payload { bytes: payload.bytes.clone(), ..payload });
        let first = self.invoke_once(payload).await?;
        if first.limits.is_some() {
            self.marks.store(self.takes_large, Ordering::Relaxed);
        }
        let Some(mut again) = copy.filter(|it| lacks_room(&first.reply) && can_repeat(&it.bytes))
        else {
            return Ok(first);
        };
        Request::mark(&mut again.bytes);
        let second = Box::pin(self.invoke_once(again)).await?;
        if second.reply.answer == Err(UNKNOWN) {
            return Ok(first);
        }
        self.marks.store(true, Ordering::Relaxed);
        Ok(second)
    }

    async fn invoke_once(&self, Payload { bytes, only_reads, .. }: Payload) -> Result<Replied> {
        self.renewals.note_message(bytes.len());
        let read = match only_reads {
            true => self.client()?.read(bytes).await,
            false => self.client()?.invoke(bytes).await.map(Read::from),
        };
        let Read { order, id, bytes, .. } = read.map_err(|error| self.explain(error))?;
        self.renewals.note_message(bytes.len());
        let Some(id) = id else {
            let QueryReply { reply, limits, space } =
                QueryReply::decode(&bytes).ok_or(Error::WrongApplication)?;
            return Ok(Replied { order, reply, limits, level: None, space });
        };
        self.session.store(id.session, Ordering::Relaxed);
        if let Ok((reply, limits)) = Reply::decode_with_limits(&bytes) {
            return Ok(Replied { order, reply, limits, level: None, space: None });
        }
        let (reply, level) =
            Reply::decode_with_level(&bytes).map_err(|_| Error::WrongApplication)?;
        Ok(Replied { order, reply, limits: None, level: Some(level), space: None })
    }

    /// The session of the last reply, and 0 before the first.
    pub(crate) fn session(&self) -> u64 {
        self.session.load(Ordering::Relaxed)
    }

    /// Names the process that has the key, if this cluster does not let others share it.
    fn explain(&self, error: ClientError) -> Error {
        match (&error, &*locked(&self.open)) {
            (ClientError::Deadline(why), Some((_, claim)))
                if why.no_lane == Some(NoLane::NotShared) =>
            {
                claim.in_use()
            }
            _ => error.into(),
        }
    }

    /// Fails all requests, and frees the client id.
    pub(crate) async fn close(&self) {
        self.places.close();
        let Some((client, _claim)) = locked(&self.open).take() else { return };
        // An error means that the client has stopped already.
        let _ = client.give_up().await;
        self.renewals.close().await;
        if let Some(client) = Arc::into_inner(client) {
            client.close().await;
        }
    }
}

/// Checks a request, and returns its bytes.
pub(crate) fn encode(request: &Request) -> Result<Payload> {
    request.validate()?;
    let payload = request.encode();
    if payload.len() > MAX_MESSAGE_BYTES {
        Err(Refusal::TooLarge(Measure::Request, MAX_MESSAGE_BYTES as u64))?;
    }
    Ok(Payload { bytes: payload, only_reads: request.only_reads(), renews: renews(request) })
}

pub(crate) fn renews(request: &Request) -> bool {
    matches!(request, Request::Space(_, SpaceRequest::Keep(_)))
}

fn lacks_room(reply: &Reply) -> bool {
    let is_cause = |refusal: &Refusal| matches!(refusal, Refusal::TooLarge(Measure::Reply, _));
    match &reply.answer {
        Ok(Answer::Collected(collected)) => {
            collected.updates.iter().any(|update| update.changes.as_ref().is_err_and(is_cause))
        }
        // Only a marked read counts a long history in pages.
        Err(Refusal::TooLarge(Measure::Examined, _)) => true,
        answer => answer.as_ref().is_err_and(is_cause),
    }
}

fn can_repeat(payload: &[u8]) -> bool {
    Request::decode(payload)
        .is_ok_and(|it| it.only_reads() || matches!(it, Request::Collect { .. }))
}
