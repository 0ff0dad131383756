//! Reads the body of a call that has one request. A long write first waits for its memory.
//!
//! It takes all that memory at once, so half-read writes cannot block each other. While it waits,
//! flow control keeps the rest in the program, and the other calls of its connection pass.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body as _, Frame, Incoming};
use tokio::time::{Instant, timeout_at};
use tonic::body::Body;

use super::admitted::{Admitted, Record};
use super::intake::unreadable;
use super::unsent::time_for;
use crate::admission::{ConnectionQueues, Slot};
use crate::auth::needs::Need;
use crate::auth::{Caller, Permit};
use crate::context::Context;
use crate::deadline::Deadline;
use crate::encoding::{Format, PREFIX_BYTES};
use crate::errors::{Result, SLOW_BODY, TOO_MANY_REQUESTS};
use crate::limits::{
    BODY_TIMEOUT, BULK_BYTES, MAX_JSON_BYTES, MAX_REQUEST_BYTES, REQUEST_COPIES, SENDER_STALL,
    SMALL_BYTES, STALL_CHECK_INTERVAL,
};
use crate::locked;
use crate::refusals::Limit;
use crate::stages::Stage;

struct Upload {
    body: Incoming,
    record: Arc<Record>,
    is_urgent: bool,
    /// How a write waits, until it has done so.
    waiting: Option<(ConnectionQueues, Deadline)>,
    /// The length of the body, as the program states it.
    announced: Option<usize>,
    arrived: usize,
    /// When all of it must have arrived.
    end: Instant,
    /// When the next piece must arrive, if others wait for the memory that this write has.
    due: Option<Instant>,
}

pub(super) fn read(body: Incoming, admitted: &Admitted) -> Body {
    let call = &admitted.call;
    let upload = Upload {
        announced: body.size_hint().exact().and_then(|length| length.try_into().ok()),
        body,
        record: admitted.record.clone(),
        is_urgent: admitted.is_urgent,
        waiting: admitted.is_write.then(|| (call.queues.clone(), call.deadline)),
        arrived: 0,
        end: Instant::now() + BODY_TIMEOUT,
        due: None,
    };
    // It goes on after an error, so that the rest can be discarded.
    let next = |mut upload: Upload| async { Some((upload.next().await.transpose()?, upload)) };
    Body::new(StreamBody::new(stream::unfold(upload, next).fuse().map_ok(Frame::data)))
}

impl Upload {
    async fn next(&mut self) -> Result<Option<Bytes>> {
        let Some(piece) = self.receive().await? else {
            locked(&self.record.received).finish();
            return Ok(None);
        };
        if self.arrived == 0
            && self.record.format == Format::Protobuf
            && let Some(&[_, length @ ..]) = piece.first_chunk::<PREFIX_BYTES>()
        {
            self.announced = PREFIX_BYTES.checked_add(u32::from_be_bytes(length) as usize);
        }
        self.arrived = self.arrived.saturating_add(piece.len());
        let is_long = self.arrived.max(self.announced.unwrap_or(0)) >= SMALL_BYTES;
        if let Some((queues, deadline)) = self.waiting.take_if(|_| is_long) {
            let waited = Box::pin(self.await_memory(queues, deadline)).await;
            waited.inspect_err(|_| locked(&self.record.received).refuse())?;
        }
        self.due = self.due.map(|due| due + time_for(&piece));
        let share = &self.record.front.budget.requests;
        locked(&self.record.received).add(piece.len(), share, self.is_urgent)?;
        Ok(Some(piece))
    }

    async fn receive(&mut self) -> Result<Option<Bytes>> {
        let mut check = self.due.unwrap_or(self.end);
        loop {
            if let Ok(frame) = timeout_at(check.min(self.end), self.body.frame()).await {
                let frame = frame.transpose().map_err(|why| unreadable(why, self.record.format))?;
                return Ok(frame.and_then(|frame| frame.into_data().ok()));
            }
            if check >= self.end || self.record.front.budget.writes.is_awaited() {
                return Err(Limit::BodyTime.causes(SLOW_BODY));
            }
            check = Instant::now() + STALL_CHECK_INTERVAL;
        }
    }

    async fn await_memory(&mut self, queues: ConnectionQueues, deadline: Deadline) -> Result<()> {
        let front = &self.record.front;
        let budget = &front.budget;
        let most = match self.record.format {
            Format::Protobuf => PREFIX_BYTES + MAX_REQUEST_BYTES,
            Format::Json => MAX_JSON_BYTES,
        };
        let bytes = self.announced.filter(|it| (self.arrived..most).contains(it)).unwrap_or(most);
        // The program can fill its window meanwhile, whatever it has announced.
        let ahead = if self.body.is_end_stream() { 0 } else { budget.stream_window };
        let _beginning = budget.requests.charge(self.arrived + ahead);
        if budget.requests.is_nearly_full() {
            return Err(Limit::Memory.causes(TOO_MANY_REQUESTS));
        }
        // This context only waits, and sends no request.
        let permit = Permit::new(Caller::default(), Need::Nothing);
        let context = Context::new(front.clone(), permit, deadline).waiting_in(queues);
        let _wait = self.record.stages().enter(Stage::Queue);
        let line = if bytes < BULK_BYTES { Slot::Upload } else { Slot::LargeUpload };
        let _first = context.slot(line).await?;
        let room = context.reserve(&budget.writes, bytes * REQUEST_COPIES).await?;
        locked(&self.record.received).cover(bytes, room);
        self.end = Instant::now() + BODY_TIMEOUT;
        self.due = Some(Instant::now() + SENDER_STALL);
        Ok(())
    }
}
