//! Requests go in, and decoded replies come out. The caller's own task talks to the client.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::{Client, ClientConfig, ClientError, News, NoLane};
use protocol::limits::MAX_IN_FLIGHT;
use shared_registers::ids::OrderNumber;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use crate::identity::Claim;
use crate::limits::{BYTES_PER_PLACE, MAX_MESSAGE_BYTES};
use crate::{Error, Measure, Refusal, Reply, Request, Result, locked};

pub(crate) struct Transport {
    /// `None` once it is closed.
    open: Mutex<Option<(Arc<Client>, Claim)>>,
    /// The program's requests queue here instead of in the client, so that renewals pass them.
    places: Semaphore,
    all_places: usize,
    /// The session of the last reply, and 0 before the first.
    session: AtomicU64,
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
        let client = Client::connect(config);
        let news = client.news();
        let open = Mutex::new(Some((Arc::new(client), claim)));
        let (places, session) = (Semaphore::new(all_places), AtomicU64::new(0));
        (Transport { open, places, all_places, session, deadline }, news)
    }

    pub(crate) fn client(&self) -> Result<Arc<Client>> {
        locked(&self.open).as_ref().map(|(client, _)| client.clone()).ok_or(Error::Closed)
    }

    /// Sends an [encoded](encode) request of the program, after those that wait already.
    pub(crate) async fn request(&self, payload: Vec<u8>) -> Result<Reply> {
        let wanted = (1 + payload.len() / BYTES_PER_PLACE).min(self.all_places) as u32;
        let _places = match self.places.try_acquire_many(wanted) {
            Ok(places) => places,
            // Boxed, so that the timer does not enlarge the future of every request.
            Err(_) => Box::pin(timeout(self.deadline, self.places.acquire_many(wanted)))
                .await
                .map_err(|_| Error::Busy(self.deadline))?
                .map_err(|_| Error::Closed)?,
        };
        Ok(self.invoke(payload).await?.1)
    }

    /// Sends a request of the library. The first poll submits it.
    pub(crate) async fn urgent(&self, request: Request) -> Result<(OrderNumber, Reply)> {
        self.invoke(encode(&request)?).await
    }

    async fn invoke(&self, payload: Vec<u8>) -> Result<(OrderNumber, Reply)> {
        let reply = self.client()?.invoke(payload).await.map_err(|error| self.explain(error))?;
        self.session.store(reply.id.session, Ordering::Relaxed);
        Ok((reply.order, Reply::decode(&reply.bytes).map_err(|_| Error::WrongApplication)?))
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
