//! Runs the writes that share one request (L6). Their payloads go in. A result comes out for each,
//! or nothing if it must be sent alone.

use bytes::Bytes;

use crate::limits::{BUNDLE_REPLY_BYTES, BUNDLED_WRITE_BYTES, WRITES_PER_BUNDLE};
use crate::service::Service;
use crate::service::large::Room;
use crate::service::protection::Caller;
use crate::validation::at_most;
use crate::wire::{self, Appendix, BundledResult, Command, Delivery, Response};
use crate::{Answer, Envelope, Error, Measure, Request, SpaceRequest, codec};

/// Ways to break L6, which the unit tests must notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BundleCanary {
    /// The envelope of the first write counts for all.
    OneStamp,
    /// Any request runs.
    AnyRequest,
    /// The reply has no bound.
    LongReply,
    /// Further writes run before a woken wait is served.
    PassesWaits,
}

#[cfg(not(test))]
const fn is_broken(_: BundleCanary) -> bool {
    false
}

#[cfg(test)]
use tests::is_broken;

struct Write {
    envelope: Option<Envelope>,
    request: Request,
}

impl Service {
    pub(super) fn run_bundle(&mut self, client: u32, all: &[Bytes]) -> Result<Response, Error> {
        let writes = self.decode_bundle(client, all)?;
        let work = self.work_of_writes(writes.iter().flatten().map(|write| &write.request));
        let mut room = BUNDLE_REPLY_BYTES;
        let mut results = Vec::with_capacity(writes.len());
        for write in writes {
            // Waits are served once after each request, and must see the state that woke them.
            let is_over = self.queues.has_woken() && !is_broken(BundleCanary::PassesWaits);
            let result = write.filter(|_| !is_over).and_then(|it| self.run_write(client, it, room));
            if !is_broken(BundleCanary::LongReply) {
                room = room.saturating_sub(codec::size(&result));
            }
            results.push(result);
        }
        self.last_work = work;
        Ok(Response {
            appendix: Some(Appendix::Bundle(results)),
            ..Response::new(Ok(Answer::Done))
        })
    }

    pub(in crate::service) fn estimate_bundle(&self, client: u32, all: &[Bytes]) -> u64 {
        let writes = self.decode_bundle(client, all).unwrap_or_default();
        self.work_of_writes(writes.iter().flatten().map(|write| &write.request))
    }

    fn decode_bundle(&self, client: u32, all: &[Bytes]) -> Result<Vec<Option<Write>>, Error> {
        at_most(all.len() as u64, WRITES_PER_BUNDLE as u64, Measure::Operations)?;
        let decode = |payload: &Bytes| {
            if payload.len() > BUNDLED_WRITE_BYTES {
                return None;
            }
            let (mut envelope, command) =
                wire::decode(payload, client, Delivery::Ordered, self.rules);
            if is_broken(BundleCanary::OneStamp) {
                envelope = Envelope::split(&all[0]).0;
            }
            let Command::Basic { request, .. } = command else { return None };
            let fits =
                matches!(&request, Request::Space(_, SpaceRequest::Batch(it)) if it.fits_bundle());
            (fits || is_broken(BundleCanary::AnyRequest)).then_some(Write { envelope, request })
        };
        Ok(all.iter().map(decode).collect())
    }

    /// A write without a result has changed nothing.
    fn run_write(&mut self, client: u32, write: Write, reply_bytes: usize) -> BundledResult {
        if reply_bytes == 0 {
            return None;
        }
        let caller = Caller { client, envelope: write.envelope.as_ref() };
        let room = Room { reply_bytes, ..self.room(false) };
        let done = self.answer_basic(caller, write.request, room).unwrap_or_else(Response::refusal);
        match done.answer {
            Err(Error::TooLarge(Measure::Reply, _)) => None,
            Err(error) if codec::size(&error) > reply_bytes => None,
            answer => Some((done.revision, answer)),
        }
    }
}

#[cfg(test)]
mod tests;
