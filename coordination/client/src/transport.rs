//! Requests go in, and decoded replies come out. The caller's own task talks to the client.

mod level_gate;
mod recovery;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::{Client, ClientConfig, ClientError, Freshness, News, NoLane, Read};
use coordination::{CopyPage, Envelope, ImportStep, LargeRequest, MoveInfo, Protection};
use protocol::limits::MAX_IN_FLIGHT;
use shared_registers::ids::OrderNumber;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

use self::level_gate::LevelGate;
use self::recovery::Recovery;
use crate::bundles::writes::Writes;
use crate::comparing::queues::Queues;
use crate::identity::Claim;
use crate::limits::{
    BUNDLED_WRITE_BYTES, BYTES_PER_PLACE, LARGE_MESSAGE_BYTES, MAX_MESSAGE_BYTES,
    PLACES_PER_RESERVED, RECALLS_IN_FLIGHT, RENEWAL_LANE_REQUESTS,
};
use crate::plain_spaces::has_value;
use crate::renewal_lane::RenewalLane;
use crate::turns::Turns;
use crate::{
    Error, LevelInfo, LimitsInfo, Measure, QueryReply, Refusal, Reply, Request, Result,
    SpaceIdentity, SpaceRequest, locked,
};

/// Where a request goes among the others of its connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// After the program's earlier requests. A read need not be ordered.
    InTurn,
    /// The same, but a read is ordered too.
    OrderedInTurn,
    /// Like `InTurn`, for a request of the batch that holds up the others.
    InOwnTurn,
    /// It is ordered, and waits for no batch that compares values.
    Any,
    /// It is ordered, and passes all that wait. The first poll submits it.
    Ahead,
}

impl Place {
    pub(crate) fn is_in_turn(self) -> bool {
        matches!(self, Place::InTurn | Place::OrderedInTurn)
    }

    /// The place of a request whose sender has taken the turn.
    pub(crate) fn within_turn(self) -> Place {
        if self == Place::InTurn { Place::InOwnTurn } else { Place::Any }
    }
}

/// A request's bytes.
#[derive(Clone)]
pub(crate) struct Payload {
    pub(crate) bytes: Vec<u8>,
    /// The request begins here, after its envelope.
    start: usize,
    pub(crate) place: Place,
    /// It writes a value or compares with one. Without an envelope, that value is plain.
    pub(crate) has_value: bool,
    /// It needs no ordering.
    only_reads: bool,
    /// It renews a lease.
    pub(crate) renews: bool,
    /// See [`Batch::fits_bundle`](crate::Batch::fits_bundle).
    fits_bundle: bool,
    /// It reads or raises the level, so it does not wait for the [`LevelGate`].
    pub(crate) at_any_level: bool,
    recovery: Recovery,
}

impl Payload {
    /// The bytes of a valid request.
    pub(crate) fn of(request: &Request, place: Place) -> Result<Payload> {
        let bytes = request.encode();
        if bytes.len() > MAX_MESSAGE_BYTES {
            Err(Refusal::TooLarge(Measure::Request, MAX_MESSAGE_BYTES as u64))?;
        }
        let only_reads = matches!(place, Place::InTurn | Place::InOwnTurn) && request.only_reads();
        let renews = matches!(request, Request::Space(_, SpaceRequest::Keep(_)));
        let fits_bundle =
            matches!(request, Request::Space(_, SpaceRequest::Batch(it)) if it.fits_bundle());
        let has_value = matches!(request, Request::Space(_, it) if has_value(it));
        let recovery = Recovery::of(request, place);
        Ok(Payload {
            bytes,
            start: 0,
            place,
            has_value,
            only_reads,
            renews,
            fits_bundle,
            at_any_level: false,
            recovery,
        })
    }

    pub(crate) fn large(request: &LargeRequest, place: Place) -> Payload {
        let only_reads = matches!(request, LargeRequest::Limits(_, None));
        Payload {
            bytes: request.encode(),
            start: 0,
            place,
            has_value: matches!(request, LargeRequest::Import { step: ImportStep::Changes(_), .. }),
            only_reads,
            renews: false,
            fits_bundle: false,
            at_any_level: false,
            recovery: Recovery::of_large(request),
        }
    }

    /// An encoded write that has its places in flight already.
    pub(crate) fn ahead(write: &[u8]) -> Payload {
        Payload {
            bytes: write.to_vec(),
            start: write.len() - Envelope::split(write).1.len(),
            place: Place::Ahead,
            has_value: false,
            only_reads: false,
            renews: false,
            fits_bundle: false,
            at_any_level: false,
            recovery: Recovery::Recall,
        }
    }

    /// Whether it may share a request with other writes.
    pub(crate) fn may_be_bundled(&self) -> bool {
        self.fits_bundle && self.place == Place::Any && self.bytes.len() <= BUNDLED_WRITE_BYTES
    }

    /// Puts it into an envelope.
    pub(crate) fn within(self, envelope: Vec<u8>) -> Payload {
        Payload { start: envelope.len(), bytes: [envelope, self.bytes].concat(), ..self }
    }

    pub(crate) fn has_envelope(&self) -> bool {
        self.start > 0
    }

    fn mark(&mut self) {
        Request::mark(&mut self.bytes[self.start..]);
    }
}

/// A reply, and what came with it.
pub(crate) struct Replied {
    pub(crate) order: OrderNumber,
    pub(crate) reply: Reply,
    pub(crate) limits: Option<LimitsInfo>,
    pub(crate) level: Option<LevelInfo>,
    /// Known only if the request was not ordered.
    pub(crate) space: Option<SpaceIdentity>,
    pub(crate) protection: Option<Protection>,
    pub(crate) copy: Option<Box<CopyPage>>,
    pub(crate) latest_move: Option<Box<MoveInfo>>,
    /// The replies to the writes of a bundle.
    pub(crate) bundled: Vec<Option<Reply>>,
}

impl Replied {
    pub(crate) fn new(order: OrderNumber, reply: Reply) -> Replied {
        Replied {
            order,
            reply,
            limits: None,
            level: None,
            space: None,
            protection: None,
            copy: None,
            latest_move: None,
            bundled: Vec::new(),
        }
    }
}

pub(crate) struct Transport {
    /// `None` once it is closed.
    open: Mutex<Option<(Arc<Client>, Claim)>>,
    /// The program's requests queue here instead of in the client, so that renewals pass them.
    places: Arc<Semaphore>,
    all_places: usize,
    /// The session of the last reply, and 0 before the first.
    session: AtomicU64,
    /// Whether this client's `cluster.toml` allows large replies. Its requests are then marked.
    pub(crate) takes_large_replies: bool,
    gate: LevelGate,
    renewals: Arc<RenewalLane>,
    recalls: Semaphore,
    pub(crate) turns: Turns,
    pub(crate) comparisons: Queues,
    pub(crate) writes: Writes,
    pub(crate) deadline: Duration,
}

impl Transport {
    pub(crate) fn connect(
        config: ClientConfig,
        rate: u64,
        claim: Claim,
        is_level_known: bool,
    ) -> (Transport, watch::Receiver<News>) {
        // At a limited rate, a renewal waits half a second at most.
        let by_rate = if rate == 0 { usize::MAX } else { (rate / 2) as usize };
        let window = config.max_in_flight.min(MAX_IN_FLIGHT);
        let all_places = (window - window / PLACES_PER_RESERVED).min(by_rate).max(1);
        let deadline = config.deadline;
        let takes_large_replies = config.max_payload_bytes() >= LARGE_MESSAGE_BYTES;
        let client = Client::connect(config);
        let news = client.news();
        let open = Mutex::new(Some((Arc::new(client), claim)));
        let (places, session) = (Semaphore::new(all_places), AtomicU64::new(0));
        let (renewals, turns) = Default::default();
        (
            Transport {
                open,
                places: Arc::new(places),
                all_places,
                session,
                takes_large_replies,
                gate: LevelGate::new(is_level_known),
                renewals,
                recalls: Semaphore::new(RECALLS_IN_FLIGHT),
                turns,
                comparisons: Queues::default(),
                writes: Writes::new(),
                deadline,
            },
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

    /// Sends a request from its place.
    pub(crate) async fn request(&self, payload: Payload) -> Result<Replied> {
        // The rare ways are boxed, so that they do not enlarge the future of every request.
        match payload.place {
            Place::Ahead => Box::pin(self.invoke(payload)).await,
            _ if payload.renews => Box::pin(self.renew(payload)).await,
            place if place.is_in_turn() && !self.turns.is_free() => {
                Box::pin(self.turns.in_turn(self.deadline, self.queue(payload))).await
            }
            _ => self.queue(payload).await,
        }
    }

    async fn renew(&self, payload: Payload) -> Result<Replied> {
        let copy = self.overtake(payload.bytes.clone());
        tokio::select! {
            biased;
            replied = self.queue(payload) => replied,
            Some((order, reply)) = copy => Ok(Replied::new(order, reply)),
        }
    }

    /// Z6: sends a copy of a renewal through a second lane, unless the future is dropped soon.
    pub(crate) async fn overtake(&self, renewal: Vec<u8>) -> Option<(OrderNumber, Reply)> {
        let in_flight = self.all_places - self.places.available_permits();
        self.renewals.due(in_flight > RENEWAL_LANE_REQUESTS).await;
        let client = self.client().ok().filter(|_| self.is_level_checked())?;
        self.renewals.renew(client, renewal).await
    }

    async fn queue(&self, payload: Payload) -> Result<Replied> {
        let _places = self.take_places(payload.bytes.len()).await?;
        self.invoke(payload).await
    }

    /// Whether a request would have to wait for another one, at the gate or for a place in flight.
    pub(crate) fn is_blocked(&self) -> bool {
        !self.turns.is_free() || self.places.available_permits() == 0
    }

    /// Whether at least half of the places in flight are taken.
    pub(crate) fn is_crowded(&self) -> bool {
        self.places.available_permits() <= self.all_places / 2
    }

    /// Waits for the places in flight of a request with so many bytes.
    pub(crate) async fn take_places(&self, bytes: usize) -> Result<OwnedSemaphorePermit> {
        let wanted = (1 + bytes / BYTES_PER_PLACE).min(self.all_places) as u32;
        match self.places.clone().try_acquire_many_owned(wanted) {
            Ok(places) => Ok(places),
            // Boxed, so that the timer does not enlarge the future of every request.
            Err(_) => {
                Box::pin(timeout(self.deadline, self.places.clone().acquire_many_owned(wanted)))
                    .await
                    .map_err(|_| Error::Busy(self.deadline))?
                    .map_err(|_| Error::Closed)
            }
        }
    }

    /// Sends a query now, ahead of all requests. There is no result if it must be ordered, or if
    /// the level is not checked yet. The request that follows then checks it.
    pub(crate) fn query(
        &self,
        payload: Vec<u8>,
        freshness: Freshness,
    ) -> impl Future<Output = Option<Vec<u8>>> + Send + Sync + use<> {
        let client = self.client().ok().filter(|_| self.is_level_checked());
        let result = client.map(|client| client.query(payload, freshness));
        let renewals = self.renewals.clone();
        async move {
            let bytes = result?.await?;
            renewals.note_message(bytes.len());
            Some(bytes)
        }
    }

    async fn invoke(&self, mut payload: Payload) -> Result<Replied> {
        if self.takes_large_replies {
            payload.mark();
        }
        let Payload { bytes, only_reads, at_any_level, recovery, .. } = payload;
        self.renewals.note_message(bytes.len());
        let copy = (recovery == Recovery::Repeat).then(|| bytes.clone());
        let read = if at_any_level || self.is_level_checked() {
            submit(&*self.client()?, bytes, only_reads).await
        } else {
            Box::pin(self.pass_gate(bytes, only_reads)).await?.await
        };
        let Read { order, id, bytes, .. } = match (read, copy) {
            (Err(ClientError::Gone(write)), _) if recovery == Recovery::Recall => {
                return Box::pin(self.recall(write)).await;
            }
            (Err(ClientError::Gone(_)), Some(copy)) => Box::pin(self.repeat(copy)).await?,
            (read, _) => read.map_err(|error| self.explain(error))?,
        };
        self.renewals.note_message(bytes.len());
        let Some(id) = id else {
            let QueryReply { reply, limits, space } =
                QueryReply::decode(&bytes).ok_or(Error::WrongApplication)?;
            return Ok(Replied { limits, space, ..Replied::new(order, reply) });
        };
        self.session.store(id.session, Ordering::Relaxed);
        if let Ok((reply, limits)) = Reply::decode_with_limits(&bytes) {
            return Ok(Replied { limits, ..Replied::new(order, reply) });
        }
        if let Ok((reply, bundled)) = Reply::decode_with_bundle(&bytes) {
            return Ok(Replied { bundled, ..Replied::new(order, reply) });
        }
        if let Ok((reply, protection)) = Reply::decode_with_protection(&bytes) {
            return Ok(Replied { protection: Some(protection), ..Replied::new(order, reply) });
        }
        if let Ok((reply, page)) = Reply::decode_with_copy(&bytes) {
            return Ok(Replied { copy: Some(Box::new(page)), ..Replied::new(order, reply) });
        }
        if let Ok((reply, info)) = Reply::decode_with_move(&bytes) {
            return Ok(Replied { latest_move: Some(Box::new(info)), ..Replied::new(order, reply) });
        }
        let (reply, level) =
            Reply::decode_with_level(&bytes).map_err(|_| Error::WrongApplication)?;
        Ok(Replied { level: Some(level), ..Replied::new(order, reply) })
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

async fn submit(client: &Client, bytes: Vec<u8>, only_reads: bool) -> Result<Read, ClientError> {
    if only_reads { client.read(bytes).await } else { client.invoke(bytes).await.map(Read::from) }
}
