//! Runs a call, counts it, and logs it: at the debug level always, and otherwise if it is slow, or if
//! a limit or the policy refuses it.

use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use coordination_client::raw::Trail;
use futures_util::{StreamExt, TryStreamExt, stream};
use tonic::{Code, Status};
use tracing::Level;

use super::intake::Received;
use crate::auth::Caller;
use crate::encoding::{Encoded, Format};
use crate::errors::{Messages, Result};
use crate::front::Front;
use crate::locked;
use crate::methods::{Answers, Call, Method};
use crate::metrics::calls::Tally;
use crate::refusals::key;
use crate::stages::Stages;

/// What is known of a call, from its first header to its end.
pub(super) struct Record {
    pub(super) front: Arc<Front>,
    pub(super) format: Format,
    pub(super) received: Mutex<Received>,
    pub(super) trail: Trail,
    /// Set once the call's headers are read.
    pub(super) caller: OnceLock<Caller>,
    tally: Tally,
    /// The only request, or the beginning of one that was too large to read.
    request: OnceLock<Bytes>,
}

impl Record {
    /// `None` if the path names no method.
    pub(super) fn start(front: &Arc<Front>, format: Format, path: &str) -> Option<Arc<Record>> {
        let tally = front.metrics.calls.start(path)?;
        let received = Mutex::new(Received::new(&front.budget.requests));
        Some(Arc::new(Record {
            front: front.clone(),
            format,
            received,
            trail: if tracing::enabled!(Level::DEBUG) { Trail::begin() } else { Trail::default() },
            caller: OnceLock::new(),
            tally,
            request: OnceLock::new(),
        }))
    }

    pub(super) fn stages(&self) -> &Stages {
        &self.tally.stages
    }

    /// The method, the caller, the result and the ids. An error's text could quote the request.
    fn describe(&self) -> String {
        let (method, result) = (self.tally.counts.name, self.tally.result());
        let caller = self.caller.get().cloned().unwrap_or_default();
        let tags = self.trail.tags().join(" ");
        let requests = if tags.is_empty() { tags } else { format!(", ordered as {tags}") };
        format!("{method} by {caller} ({result}{requests})")
    }

    pub(super) fn keep_request(&self, request: &Bytes) {
        self.request.get_or_init(|| request.clone());
    }

    pub(super) fn fail(&self, error: &Status) {
        self.tally.end(error.code());
        let method = self.tally.counts.name;
        // No part of a request that may have a password goes into the log.
        let request = self.request.get().filter(|_| !self.tally.counts.is_about_users());
        self.front.log_refusal(error, method, || key::find(self.format, method, request?));
    }

    fn fail_for(&self, caller: &Caller, error: &Status) {
        self.fail(error);
        self.front.access_log.note_denial(error, self.tally.counts.name, caller);
    }

    fn count_answer(&self, answer: &Encoded) {
        self.tally.counts.sent.count(match answer {
            Encoded::Whole(bytes) => bytes.len() - self.format.prefix_bytes(),
            Encoded::Long(length, _) => *length,
        });
    }
}

/// The last clone is dropped when the call ends, also if its caller has hung up.
impl Drop for Record {
    fn drop(&mut self) {
        let spent = self.stages().spent();
        tracing::debug!("{} took {:.3?}", self.describe(), spent.total());
        if self.tally.counts.is_unary() && spent.latency() > self.front.settings.slow_call {
            self.front.slow_calls.note(spent, || self.describe());
        }
    }
}

pub(super) struct Admitted {
    pub(super) call: Call,
    pub(super) method: Method,
    pub(super) record: Arc<Record>,
    /// It is a renewal or a probe.
    pub(super) is_urgent: bool,
    /// It is a put or a transaction.
    pub(super) is_write: bool,
}

impl Admitted {
    pub(super) async fn run(self, requests: Messages<Bytes>) -> Result<Answers> {
        let Admitted { call, method, record, .. } = self;
        let caller = call.caller.clone();
        let reader = record.clone();
        let requests = requests.inspect_ok(move |request| {
            reader.tally.counts.received.count(request.len());
            if matches!(method, Method::Single(_)) {
                reader.keep_request(request);
            } else {
                locked(&reader.received).remove(reader.format.prefix_bytes() + request.len());
            }
        });
        let answers = call.run(method, requests.boxed()).await;
        let mut answers = match answers.inspect_err(|error| record.fail_for(&caller, error))? {
            Answers::Stream(answers) => answers,
            Answers::One(answer) => {
                record.count_answer(&answer);
                record.tally.end(Code::Ok);
                return Ok(Answers::One(answer));
            }
        };
        let next = move |context: &mut Context<'_>| {
            let next = ready!(answers.poll_next_unpin(context));
            match &next {
                Some(Ok(answer)) => record.count_answer(answer),
                Some(Err(error)) => record.fail_for(&caller, error),
                None => record.tally.end(Code::Ok),
            }
            Poll::Ready(next)
        };
        Ok(Answers::Stream(stream::poll_fn(next).boxed()))
    }
}
