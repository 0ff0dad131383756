//! Requests to the space go in, each under a context. Replies or etcd's errors come out.

use std::pin::{Pin, pin};

use coordination_client::admin::{LevelInfo, LimitsInfo, SpaceInfo};
use coordination_client::batch::{BatchOutcome, Found, Get, Operation, Outcome, Subject};
use coordination_client::failure::{Capacity, ClientError};
use coordination_client::limits::{CHANGE_COST_BYTES, QUERY_IDLE_US};
use coordination_client::raw::{Answer, Pages, QueryReply, Reply, SpaceIdentity, SpaceRequest};
use coordination_client::{Batch, Entry, Error, Range, Refusal, Revision, Space};
use futures_util::future::try_join;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Usage, batch_outcome, single_outcome};
use crate::admission::{Slot, SlotPermit};
use crate::auth::Freeze;
use crate::auth::needs::Need;
use crate::context::Context;
use crate::errors::{OVERTAKEN, Result, TIMED_OUT, UNEXPECTED, failed, refused, require};
use crate::limits::{
    BULK_BYTES, PAGE_PATIENCE, PAGE_PAUSE, PROBE_INTERVAL, QUERY_TIMEOUT, REQUEST_TIMEOUT,
    RETRY_PAUSE, SLOW_ORDER_TIME, SMALL_WRITE_BYTES, WAKE_PAUSES, WRITE_COST_BYTES,
};
use crate::stages::Stage;

impl Context {
    /// Runs a request. The service's refusal is in the reply.
    pub(crate) async fn request(&self, request: SpaceRequest) -> Result<Reply> {
        let mut sent = Instant::now();
        if request.only_reads() {
            let loaded = self.grant().await?.loaded;
            let query = async {
                let turn = self.front.admission.take(self.queues(), Slot::Query, 1);
                let _permit = self.wait_in_queue(turn).await;
                loaded.space.query(&request).await
            };
            if let Some(result) = self.in_time(&mut sent, query).await {
                return Ok(result.reply);
            }
        }
        self.order(request, sent).await
    }

    /// Runs a batch that only reads. Also returns its space, unless it had to be ordered.
    pub(crate) async fn read(
        &self,
        batch: Batch,
        is_serializable: bool,
    ) -> Result<(Reply, Option<SpaceIdentity>)> {
        let mut sent = Instant::now();
        match self.query_batch(&batch, is_serializable, &mut sent).await? {
            Some(result) => Ok((result.reply, result.space)),
            None => Ok((self.order(SpaceRequest::Batch(batch), sent).await?, None)),
        }
    }

    /// Like [`Self::read`], for the first page of a list whose call `began` then. `short` reads
    /// only the first few entries of the same range.
    ///
    /// Q15: a batch takes only one or two full pages of a client, so a slow cluster would order many
    /// lists one after another. It gets a short page instead, and answers the rest as queries.
    pub(crate) async fn read_list(
        &self,
        (batch, short): (Batch, Get),
        is_serializable: bool,
        began: Instant,
    ) -> Result<(Reply, Option<SpaceIdentity>)> {
        let mut sent = Instant::now();
        if let Some(result) = self.query_batch(&batch, is_serializable, &mut sent).await? {
            return Ok((result.reply, result.space));
        }
        if !self.front.admission.is_ordering_slow() && began.elapsed() < SLOW_ORDER_TIME {
            return Ok((self.order(SpaceRequest::Batch(batch), sent).await?, None));
        }
        let short = Batch::default().then(short);
        let both = try_join(self.order(SpaceRequest::Batch(short), sent), self.check_quorum());
        let (reply, info) = Box::pin(both).await?;
        Ok((reply, Some(info.identity())))
    }

    /// Returns nothing if the batch must be ordered. Its time-out then counts from `sent`.
    async fn query_batch(
        &self,
        batch: &Batch,
        is_serializable: bool,
        sent: &mut Instant,
    ) -> Result<Option<QueryReply>> {
        let is_list =
            matches!(&batch.then[..], [Operation::Get(get)] if !matches!(get.range, Range::Key(_)));
        let is_idle = self.front.quorum.silence().as_micros() > (QUERY_IDLE_US / 2).into();
        let loaded = self.grant().await?.loaded;
        let query = || self.front.bundles.query(self, &loaded, batch, is_serializable);
        let mut result = self.in_time(sent, query()).await;
        // A query tells the length of its result, so only one server sends that. The first long
        // reply to an ordered read comes from several (Z3).
        if result.is_none() && is_idle && is_list && Box::pin(self.wake_servers(*sent)).await? {
            result = self.in_time(sent, query()).await;
        }
        Ok(result)
    }

    /// Q5: idle servers decline queries until a request is ordered. Returns whether all answer now.
    async fn wake_servers(&self, mut sent: Instant) -> Result<bool> {
        let reach = self.front.coordination().reach().await.map_err(failed)?;
        if reach.servers.iter().any(Option::is_some) || sent.elapsed() >= QUERY_TIMEOUT {
            return Ok(false);
        }
        self.order(SpaceRequest::Show, sent).await?;
        let _wait = self.enter(Stage::Reading);
        for pause in WAKE_PAUSES {
            sleep(pause).await;
            if self.in_time(&mut sent, self.front.space.query(&SpaceRequest::Show)).await.is_some()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Prepares the further pages of a long read, after its `first` entries.
    pub(crate) fn pages(&self, space: Option<SpaceIdentity>, first: &[Entry]) -> Pages {
        Pages::new(self.front.space.clone(), space, first)
    }

    /// Reads a further page of a long read. Fails as overtaken if the space was replaced.
    pub(crate) async fn page(&self, pages: &mut Pages, get: &Get) -> Result<Found> {
        // It has only the library's time-out, because ordering a late page would add to the load.
        let query = self.while_answered(async { Ok(self.query_page(pages, get).await) });
        if let Some(page) = Box::pin(query).await.map_err(failed)? {
            return Ok(page);
        }
        // The caller had the right at the revision of the first page.
        let unchecked = self.with_need(Need::Nothing);
        let (reply, space) = unchecked.read(Batch::default().then(get.clone()), false).await?;
        require(!pages.are_of_another(space), OVERTAKEN)?;
        let (_, Outcome::Get(page)) = single_outcome(reply)? else { Err(UNEXPECTED)? };
        Ok(page)
    }

    /// Q7: busy servers decline a query, and take it again soon. So this asks again for up to half
    /// the time that ordering takes, which on slow disks is several syncs.
    async fn query_page(&self, pages: &mut Pages, get: &Get) -> Option<Found> {
        let _wait = self.enter(Stage::Reading);
        let end = Instant::now() + PAGE_PATIENCE.min(self.front.admission.order_time() / 2);
        let mut pause = PAGE_PAUSE;
        loop {
            let page = pages.query(get).await;
            if page.is_some() || Instant::now() + pause >= end {
                return page;
            }
            sleep(pause).await;
            pause *= 2;
        }
    }

    /// Only an ordered request shows that there is a quorum for writes. Its time-out counts from
    /// `sent`.
    async fn order(&self, request: SpaceRequest, sent: Instant) -> Result<Reply> {
        let asked = Instant::now();
        let mut permits = self.permits_to_order(&request).await?;
        let mut sent = if self.front.has_quorum() { sent + asked.elapsed() } else { sent };
        let (ordered, mut freeze) = (Instant::now(), Freeze::none());
        let comparing_end = self.deadline().end_of_comparing(asked).into_std();
        let pending = self.front.metrics.proposals.begin();
        let reply = loop {
            let grant = self.grant().await?;
            let space = grant.space(&request)?.comparing_until(comparing_end);
            match self.await_answer(sent, pin!(space.request(request.clone()))).await {
                Err(Error::OldPolicy) => {
                    self.front.quorum.on_reply(sent, Instant::now());
                    Box::pin(self.reload(&grant.loaded, sent, &mut freeze)).await?;
                }
                Err(error) if is_safe_to_repeat(&request, &error) => {
                    self.front.quorum.on_reply(sent, Instant::now());
                    require(Instant::now() < self.deadline().end_if_slow(asked), TIMED_OUT)?;
                    // It has turned out to be bulk, so it makes way for small calls.
                    drop(permits);
                    permits = [Some(self.slot(Slot::RepeatedRead).await?), None];
                    sent = Instant::now();
                }
                reply => break reply.inspect_err(|error| pending.fail(error)).map_err(failed)?,
            }
        };
        drop(pending);
        self.front.quorum.on_reply(sent, Instant::now());
        drop(permits);
        self.front.admission.note_order_time(ordered.elapsed());
        self.front.slow_calls.note_order_time(ordered.elapsed());
        if ordered.elapsed() >= SLOW_ORDER_TIME {
            self.front.coordination().note_slow_order(ordered.elapsed());
        }
        if matches!(reply.answer, Err(Refusal::Full(Capacity::Share, _))) {
            self.note_full_share().await;
        }
        self.front.renewals.note_expiry(&reply);
        Ok(reply)
    }

    /// Renewals, probes and the reads of watches need none.
    async fn permits_to_order(
        &self,
        request: &SpaceRequest,
    ) -> Result<[Option<SlotPermit<'_>>; 2]> {
        let large = match request {
            SpaceRequest::Batch(batch) if written_bytes(batch) >= BULK_BYTES => {
                Some(self.slots(Slot::LargeWrite, written_bytes(batch)).await?)
            }
            SpaceRequest::Batch(batch) if batch.fits_bundle() && is_small(batch) => {
                return Ok([None, Some(self.slot(Slot::BundledWrite).await?)]);
            }
            SpaceRequest::Batch(_)
            | SpaceRequest::Lease { .. }
            | SpaceRequest::Leases { .. }
            | SpaceRequest::ShowLease { .. }
            | SpaceRequest::End(_) => None,
            _ => return Ok([None, None]),
        };
        Ok([large, Some(self.slot(Slot::Ordered).await?)])
    }

    /// Boxed, because it makes a request itself.
    fn note_full_share(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(async {
            if let Ok(info) = self.info().await {
                self.front.alarms.raise_for_share(&info);
            }
        })
    }

    /// Gives up a query after [`QUERY_TIMEOUT`]. Time in a queue that moves does not count and is
    /// added to `sent`, because ordering the read would add to the load.
    async fn in_time<T>(
        &self,
        sent: &mut Instant,
        query: impl Future<Output = Option<T>>,
    ) -> Option<T> {
        let admission = &self.front.admission;
        let _wait = self.enter(Stage::Reading);
        let mut query = pin!(query);
        loop {
            match self.front.before(*sent + QUERY_TIMEOUT, query.as_mut()).await {
                Some(result) => return result.inspect(|_| admission.note_answered_query()),
                None => *sent = admission.queries_moved_after(*sent)?,
            }
        }
    }

    /// Waits for [`REQUEST_TIMEOUT`]. After that it waits while the cluster is only slow, and
    /// otherwise until the caller's deadline.
    pub(crate) async fn await_answer<T>(
        &self,
        sent: Instant,
        answer: Pin<&mut impl Future<Output = Result<T, Error>>>,
    ) -> Result<T, Error> {
        let _wait = self.enter(Stage::Ordering);
        let mut answer = pin!(self.trail().follow(answer));
        if let Some(answer) = self.front.before(sent + REQUEST_TIMEOUT, answer.as_mut()).await {
            return answer.inspect_err(|error| self.front.note_failure(error));
        }
        self.front.quorum.on_overdue(sent, Instant::now());
        // Boxed, so that this does not enlarge the future of every request.
        Box::pin(async {
            tokio::select! {
                biased;
                answer = answer => answer,
                () = sleep_until(self.deadline().end_if_slow(sent)) => Err(Error::Unknown),
                () = self.given_up(sent) => Err(Error::Unknown),
            }
        })
        .await
    }

    /// Runs work of several requests, until the quorum is lost and the caller's deadline is over.
    pub(crate) async fn while_answered<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let began = Instant::now();
        let given_up = async {
            sleep(REQUEST_TIMEOUT).await;
            self.given_up(began).await;
        };
        tokio::select! {
            biased;
            result = work => result,
            () = given_up => Err(Error::Unknown),
        }
    }

    async fn given_up(&self, began: Instant) {
        let deadline = self.deadline();
        tokio::select! {
            _ = self.front.interruption(deadline.needs_quorum) => {}
            () = sleep_until(deadline.end(began)) => drop(self.front.interruption(true).await),
        }
    }

    pub(crate) async fn usage(&self) -> Result<Usage> {
        let (info, limits, level) = tokio::try_join!(self.info(), self.limits(), self.capacity())?;
        Ok(Usage { info, limits, level })
    }

    /// How full the whole service is.
    pub(crate) async fn capacity(&self) -> Result<LevelInfo> {
        let capacity = pin!(self.front.coordination().capacity());
        self.await_answer(Instant::now(), capacity).await.map_err(failed)
    }

    pub(crate) async fn ask(&self, request: SpaceRequest) -> Result<(Revision, Answer)> {
        let reply = self.request(request).await?;
        Ok((reply.revision, reply.answer.map_err(refused)?))
    }

    pub(crate) async fn batch(&self, batch: Batch) -> Result<(Revision, BatchOutcome)> {
        batch_outcome(self.request(SpaceRequest::Batch(batch)).await?)
    }

    /// Runs a batch of one operation.
    pub(crate) async fn single(&self, batch: Batch) -> Result<(Revision, Outcome)> {
        single_outcome(self.request(SpaceRequest::Batch(batch)).await?)
    }

    pub(crate) async fn info(&self) -> Result<SpaceInfo> {
        space_info(self.request(SpaceRequest::Show).await?)
    }

    /// Like [`Self::info`], but [ordered](Self::order).
    pub(crate) async fn check_quorum(&self) -> Result<SpaceInfo> {
        space_info(self.order(SpaceRequest::Show, Instant::now()).await?)
    }

    async fn limits(&self) -> Result<LimitsInfo> {
        self.await_answer(Instant::now(), pin!(self.front.space.limits())).await.map_err(failed)
    }

    /// Whether the history has room for all entries, so that a write's old values can be read
    /// after it.
    pub(crate) async fn keeps_old_values(&self) -> Result<bool> {
        let (info, limits) = tokio::try_join!(self.info(), self.limits())?;
        // A change holds its key twice, and costs more than its entry.
        Ok(limits.history_bytes >= 2 * info.used_bytes + CHANGE_COST_BYTES * info.entries)
    }

    /// Orders a request whenever the quorum or the key is in doubt. Never returns.
    pub(crate) async fn probe(self) {
        loop {
            sleep(if self.front.has_quorum() { PROBE_INTERVAL } else { RETRY_PAUSE }).await;
            if self.front.quorum.needs_probe(Instant::now()) {
                // `order` takes note of the result.
                let _ = self.check_quorum().await;
            }
            self.check_key().await;
        }
    }

    /// Its requests are not checked against the permit, and carry no stamp.
    pub(crate) fn unchecked_space(&self) -> &Space {
        &self.front.space
    }
}

/// Whether the servers have dropped a long reply, and the request has changed nothing.
fn is_safe_to_repeat(request: &SpaceRequest, error: &Error) -> bool {
    let only_reads = request.only_reads()
        || matches!(request, SpaceRequest::ShowLease { .. } | SpaceRequest::Leases { .. });
    match error {
        Error::Unanswered(ClientError::Gone(_)) => only_reads,
        error => matches!(error, Error::Overtaken),
    }
}

/// A test of a value may be long, and may need a read of its own.
fn is_small(batch: &Batch) -> bool {
    let tests_a_value = batch.tests.iter().any(|test| matches!(test.subject, Subject::Value(_)));
    !tests_a_value && written_bytes(batch) <= SMALL_WRITE_BYTES
}

/// Estimates what a batch adds to the history.
fn written_bytes(batch: &Batch) -> usize {
    let bytes = |operation: &Operation| match operation {
        Operation::Get(_) => 0,
        Operation::Delete(_) => WRITE_COST_BYTES,
        Operation::Put(put) => {
            let value = put.content.as_ref().map_or(0, |content| content.value.len());
            WRITE_COST_BYTES + put.key.as_bytes().len() + value
        }
        Operation::Batch(inner) => written_bytes(inner),
    };
    batch.then.iter().chain(&batch.otherwise).map(bytes).sum()
}

fn space_info(reply: Reply) -> Result<SpaceInfo> {
    match reply.answer.map_err(refused)? {
        Answer::Space(info) => Ok(info),
        _ => Err(UNEXPECTED.into()),
    }
}
