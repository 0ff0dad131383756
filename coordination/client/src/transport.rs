//! Requests go in, and decoded replies come out. The caller's own task talks to the client.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::{Client, ClientConfig, ClientError, News, NoLane};
use protocol::limits::MAX_IN_FLIGHT;
use shared_registers::ids::OrderNumber;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use crate::identity::Claim;
use crate::large::UNKNOWN;
use crate::limits::{BYTES_PER_PLACE, LARGE_MESSAGE_BYTES, MAX_MESSAGE_BYTES, REPEATED_BYTES};
use crate::{
    Answer, Error, LimitsInfo, Measure, Operation, Refusal, Reply, Request, Result, SpaceRequest,
    locked,
};

type Replied = (OrderNumber, Reply, Option<LimitsInfo>);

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
        (Transport { open, places, all_places, session, takes_large, marks, deadline }, news)
    }

    pub(crate) fn client(&self) -> Result<Arc<Client>> {
        locked(&self.open).as_ref().map(|(client, _)| client.clone()).ok_or(Error::Closed)
    }

    /// Sends an [encoded](encode) request of the program, after those that wait already.
    pub(crate) async fn request(&self, payload: Vec<u8>) -> Result<(Reply, Option<LimitsInfo>)> {
        let wanted = (1 + payload.len() / BYTES_PER_PLACE).min(self.all_places) as u32;
        let _places = match self.places.try_acquire_many(wanted) {
            Ok(places) => places,
            // Boxed, so that the timer does not enlarge the future of every request.
            Err(_) => Box::pin(timeout(self.deadline, self.places.acquire_many(wanted)))
                .await
                .map_err(|_| Error::Busy(self.deadline))?
                .map_err(|_| Error::Closed)?,
        };
        self.invoke(payload).await.map(|(_, reply, limits)| (reply, limits))
    }

    /// Sends a request of the library. The first poll submits it.
    pub(crate) async fn urgent(&self, request: Request) -> Result<(OrderNumber, Reply)> {
        self.invoke(encode(&request)?).await.map(|(order, reply, _)| (order, reply))
    }

    pub(crate) fn marks(&self) -> bool {
        self.marks.load(Ordering::Relaxed)
    }

    /// A read whose reply does not fit is tried again with a mark. A write is not, because it would
    /// then pass later ones.
    async fn invoke(&self, mut payload: Vec<u8>) -> Result<Replied> {
        let is_marked = self.marks();
        if is_marked {
            Request::mark(&mut payload);
        }
        let may_repeat = self.takes_large && !is_marked && payload.len() <= REPEATED_BYTES;
        let copy = may_repeat.then(|| payload.clone());
        let first = self.invoke_once(payload).await?;
        if first.2.is_some() {
            self.marks.store(self.takes_large, Ordering::Relaxed);
        }
        let Some(mut again) = copy.filter(|copy| lacks_room(&first.1) && only_reads(copy)) else {
            return Ok(first);
        };
        Request::mark(&mut again);
        let second = Box::pin(self.invoke_once(again)).await?;
        if second.1.answer == Err(UNKNOWN) {
            return Ok(first);
        }
        self.marks.store(true, Ordering::Relaxed);
        Ok(second)
    }

    async fn invoke_once(&self, payload: Vec<u8>) -> Result<Replied> {
        let reply = self.client()?.invoke(payload).await.map_err(|error| self.explain(error))?;
        self.session.store(reply.id.session, Ordering::Relaxed);
        let decoded = Reply::decode_with_limits(&reply.bytes);
        let (decoded, limits) = decoded.map_err(|_| Error::WrongApplication)?;
        Ok((reply.order, decoded, limits))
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
        if let Some(client) = Arc::into_inner(client) {
            client.close().await;
        }
    }
}

/// Checks a request, and returns its bytes.
pub(crate) fn encode(request: &Request) -> Result<Vec<u8>> {
    request.validate()?;
    let payload = request.encode();
    if payload.len() > MAX_MESSAGE_BYTES {
        Err(Refusal::TooLarge(Measure::Request, MAX_MESSAGE_BYTES as u64))?;
    }
    Ok(payload)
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

fn only_reads(payload: &[u8]) -> bool {
    match Request::decode(payload) {
        Ok(Request::Collect { .. } | Request::Space(_, SpaceRequest::Changes { .. })) => true,
        Ok(Request::Space(_, SpaceRequest::Batch(batch))) => {
            batch.then.iter().chain(&batch.otherwise).all(|it| matches!(it, Operation::Get(_)))
        }
        _ => false,
    }
}
