//! The watches of one stream. Events from the hub or the history go in, and answers come out.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use coordination_client::{Refusal, Revision};
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;

use super::history::History;
use super::hub::{self, Delivery, Interest, Mailbox};
use crate::auth::{Loaded, Permit};
use crate::context::Context;
use crate::errors::{Result, TOO_MANY_REQUESTS, refused};
use crate::limits::{COMPACTED_WATCHES, WATCH_ANSWER_BYTES};
use crate::locked;
use crate::messages::{Event, WatchCreateRequest, WatchResponse, filter};
use crate::refusals::Limit;

struct Watch {
    /// Everything before its `from` has become answers.
    interest: Interest,
    /// The hub's name for it while it is attached.
    serial: Option<u64>,
    /// The revision that the client has named, or 0.
    start: Revision,
    /// Events up to this revision have no `prev_kv`.
    compacted: Revision,
    permit: Arc<Permit>,
    /// [`History::stride`] of its last read.
    stride: u64,
    /// The hub has let it go. Only the history shows whether it can go on.
    was_detached: bool,
    fragment: bool,
    progress_notify: bool,
    /// It has had no event since the last round of notifications.
    idle: bool,
    _place: OwnedSemaphorePermit,
}

pub(crate) struct Watches {
    /// For reads of the history. Each watch has a permit of its own.
    context: Context,
    all: BTreeMap<i64, Watch>,
    /// Those that are not attached. They take turns.
    behind: VecDeque<i64>,
    /// As in etcd, these keep their ids until they are cancelled. At most [`COMPACTED_WATCHES`].
    compacted: VecDeque<i64>,
    /// Each watch is allowed by this policy, or by a later one.
    checked: Arc<Loaded>,
    mailbox: Arc<Mailbox>,
    /// The highest revision that the stream has seen.
    pub(super) newest: Revision,
    /// The owner empties this before it asks for more.
    pub(super) answers: VecDeque<WatchResponse>,
}

impl Drop for Watches {
    fn drop(&mut self) {
        self.context.front.hub.streams.dec();
        self.all
            .values()
            .filter_map(|watch| watch.serial)
            .for_each(|it| self.context.front.hub.detach(it));
    }
}

impl Watches {
    pub(crate) fn new(context: Context) -> Watches {
        context.front.hub.streams.inc();
        let (all, behind, compacted, mailbox, answers) = Default::default();
        let checked = context.front.auth.current();
        Watches { context, all, behind, compacted, checked, mailbox, newest: 0, answers }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn has(&self, id: i64) -> bool {
        self.all.contains_key(&id) || self.compacted.contains(&id)
    }

    /// Adds a watch whose id is free. Without a `start_revision`, it begins after `current`. It
    /// lasts for as long as the policy allows `watcher`.
    pub(crate) fn add(
        &mut self,
        watcher: &Context,
        request: WatchCreateRequest,
        current: Revision,
    ) -> Result<()> {
        let WatchCreateRequest { key, range_end, prev_kv, fragment, progress_notify, .. } = request;
        watcher.check_known_policy()?;
        let place = self.context.front.hub.places.clone().try_acquire_owned();
        let _place = place.map_err(|_| Limit::Watches.causes(TOO_MANY_REQUESTS))?;
        let kinds = [filter::NOPUT, filter::NODELETE].map(|it| !request.filters.contains(&it));
        let start = request.start_revision.max(0) as Revision;
        let from = if start > 0 { start } else { current + 1 };
        let interest = Interest { key, range_end, kinds, from, prev_kv };
        self.newest = if self.is_empty() { current } else { self.newest.max(current) };
        self.all.insert(
            request.watch_id,
            Watch {
                interest,
                serial: None,
                start,
                compacted: 0,
                permit: watcher.permit().clone(),
                stride: 0,
                was_detached: false,
                fragment,
                progress_notify,
                idle: true,
                _place,
            },
        );
        if from <= current || !self.attach(request.watch_id) {
            self.behind.push_back(request.watch_id);
        }
        Ok(())
    }

    /// etcd no longer has the values that the compacted revision has replaced.
    pub(super) fn hide_values_before(&mut self, id: i64, compacted: Revision) {
        self.all.entry(id).and_modify(|watch| watch.compacted = compacted);
    }

    /// Ends the watches that have lost their right, and returns whether there were any (A4).
    ///
    /// Each request for events carries a stamp. So no event is newer than the known policy, and
    /// this runs between fetching events and sending them.
    fn end_forbidden(&mut self) -> bool {
        let current = self.context.front.auth.current();
        if Arc::ptr_eq(&std::mem::replace(&mut self.checked, current.clone()), &current) {
            return false;
        }
        let denial = |(id, watch): (&i64, &Watch)| {
            Some((*id, watch.permit.check(&self.context.front, current.clone()).err()?))
        };
        let denied = Vec::from_iter(self.all.iter().filter_map(denial));
        for (id, why) in &denied {
            let serial = self.all.remove(id).and_then(|watch| watch.serial);
            serial.into_iter().for_each(|serial| self.context.front.hub.detach(serial));
            let answer = self.answer(*id, self.newest);
            (answer.canceled, answer.cancel_reason) = (true, denial_reason(why));
        }
        self.behind.retain(|id| self.all.contains_key(id));
        !denied.is_empty()
    }

    fn attach(&mut self, id: i64) -> bool {
        self.all.get_mut(&id).is_none_or(|watch| {
            watch.serial =
                hub::attach(&self.context.front, (id, &watch.interest), &self.mailbox, self.newest);
            watch.was_detached &= watch.serial.is_none();
            watch.serial.is_some()
        })
    }

    /// Appends an answer without events.
    pub(super) fn answer(&mut self, watch_id: i64, revision: Revision) -> &mut WatchResponse {
        let header = self.context.front.header(revision);
        self.answers.push_back(WatchResponse { header, watch_id, ..WatchResponse::default() });
        self.answers.back_mut().expect("it was just added")
    }

    fn remove(&mut self, id: i64) -> bool {
        let Some(watch) = self.all.get(&id) else { return false };
        watch.serial.into_iter().for_each(|serial| self.context.front.hub.detach(serial));
        // Nothing stays in the mailbox for a later watch with the same id.
        self.collect();
        self.behind.retain(|other| *other != id);
        self.all.remove(&id).is_some()
    }

    pub(super) fn cancel(&mut self, id: i64, reason: &str) {
        let compacted = self.compacted.iter().position(|other| *other == id);
        if self.remove(id) || compacted.and_then(|index| self.compacted.remove(index)).is_some() {
            let answer = self.answer(id, self.newest);
            (answer.canceled, answer.cancel_reason) = (true, reason.into());
        }
    }

    pub(super) fn end_compacted(&mut self, id: i64, oldest: Revision) {
        // Clients take 0 for "not compacted".
        let oldest = oldest.max(1) as i64;
        if self.remove(id) {
            if self.compacted.len() == COMPACTED_WATCHES {
                self.compacted.pop_front();
            }
            self.compacted.push_back(id);
            let answer = self.answer(id, 0);
            (answer.canceled, answer.compact_revision) = (true, oldest);
        }
    }

    /// The next answer with events, or the end of a watch.
    pub(crate) async fn next(&mut self) -> WatchResponse {
        loop {
            if let Some(answer) = self.answers.pop_front() {
                return answer;
            }
            self.ready().await;
            self.advance().await;
        }
    }

    /// Waits until [`Self::advance`] may have work. Dropping the future loses nothing.
    pub(super) async fn ready(&self) {
        if self.behind.is_empty() {
            self.mailbox.filled.notified().await;
        }
    }

    /// Lets one watch catch up by a page, and empties the mailbox.
    pub(super) async fn advance(&mut self) {
        let failure = locked(&self.mailbox.failure).take();
        while let Some((why, (&id, _))) = failure.as_ref().zip(self.all.first_key_value()) {
            self.cancel(id, why);
        }
        if let Some(id) = self.behind.pop_front()
            && !(self.may_attach_at_once(id) && self.attach(id))
            && let Err(error) = Box::pin(self.catch_up(id)).await
        {
            let key = || self.all.get(&id).map(|watch| watch.interest.key.to_vec());
            self.context.front.log_refusal(&error, "Watch", key);
            self.cancel(id, error.message());
        }
        self.collect();
    }

    fn may_attach_at_once(&self, id: i64) -> bool {
        self.context.front.hub.follows()
            && self.all.get(&id).is_none_or(|watch| !watch.was_detached)
    }

    /// Returns the revision up to which the attached watches have everything.
    fn collect(&mut self) -> Revision {
        let (mut deliveries, mut complete) = self.context.front.hub.take(&self.mailbox);
        // Nothing stays in the mailbox for a later watch with the same id.
        while self.end_forbidden() {
            let later;
            (later, complete) = self.context.front.hub.take(&self.mailbox);
            deliveries.extend(later);
        }
        for Delivery { id, events, complete } in deliveries {
            if let Some(watch) = self.all.get_mut(&id).filter(|_| events.is_none()) {
                (watch.serial, watch.was_detached) = (None, true);
                self.behind.push_back(id);
            }
            let events = events.into_iter().flatten().map(Arc::unwrap_or_clone);
            self.send(id, events.collect(), complete);
        }
        self.newest = self.newest.max(complete);
        complete
    }

    /// Reads the history up to the end of a revision.
    async fn catch_up(&mut self, id: i64) -> Result<()> {
        let Watch { interest, stride, .. } = &self.all[&id];
        let range = interest.keys().exact();
        let after = interest.from - 1;
        let mut history = History::new(range, interest.prev_kv, after, self.newest);
        history.stride = *stride;
        loop {
            let read = history.read(&self.context).await?;
            self.newest = history.newest;
            match read {
                Ok(()) if history.complete() > after || history.complete() >= self.newest => break,
                Ok(()) => {}
                // The watch starts in the future. Otherwise the space has lost revisions.
                Err(Refusal::FutureRevision { current, .. }) if current == self.newest => break,
                Err(Refusal::TooOld { oldest }) => {
                    self.end_compacted(id, oldest);
                    return Ok(());
                }
                Err(refusal) => return Err(refused(refusal)),
            }
        }
        let mut events = history.take();
        events.retain(|event| interest.wants(event));
        self.end_forbidden();
        self.all.entry(id).and_modify(|watch| watch.stride = history.stride);
        self.send(id, events, self.newest.min(history.complete()));
        if !self.attach(id) {
            self.behind.push_back(id);
        }
        Ok(())
    }

    /// Turns the events of whole revisions into answers.
    fn send(&mut self, id: i64, mut events: Vec<Event>, complete: Revision) {
        let Some(watch) = self.all.get_mut(&id) else { return };
        watch.interest.from = watch.interest.from.max(complete + 1);
        self.context.front.metrics.events.inc_by(events.len() as u64);
        watch.idle &= events.is_empty();
        self.newest = self.newest.max(complete);
        let is_shown = |event: &Event| watch.interest.prev_kv && event.revision() > watch.compacted;
        events.iter_mut().filter(|event| !is_shown(event)).for_each(|event| event.prev_kv = None);
        let fragment = watch.fragment;
        while !events.is_empty() {
            let rest = events.split_off(fitting(&events, fragment));
            let next = rest.first().map(Event::revision);
            let last = events[events.len() - 1].revision();
            let answer = self.answer(id, if next.is_some() { last } else { complete });
            answer.fragment = next == Some(last);
            answer.events = std::mem::replace(&mut events, rest);
        }
    }

    /// The revision up to which all watches have everything, unless it is before `wanted` or before
    /// what the stream has already told.
    pub(super) fn complete(&mut self, wanted: Revision) -> Option<Revision> {
        let complete = self.collect();
        let wanted = wanted.max(self.newest);
        (self.is_empty() || (self.behind.is_empty() && complete >= wanted)).then_some(wanted)
    }

    pub(super) fn have_started(&self, revision: Revision) -> bool {
        self.all.values().all(|watch| watch.start <= revision)
    }

    /// Tells the idle watches with `progress_notify` how far they have come.
    pub(super) fn notify_idle(&mut self) {
        let (complete, mut due) = (self.collect(), Vec::new());
        for (id, watch) in &mut self.all {
            let started = watch.start <= complete && watch.interest.from <= complete + 1;
            let current = watch.serial.is_some() && started;
            if std::mem::replace(&mut watch.idle, true) && watch.progress_notify && current {
                due.push(*id);
            }
        }
        due.into_iter().for_each(|id| _ = self.answer(id, complete));
    }
}

/// Go's text of the error, which clients compare.
pub(super) fn denial_reason(why: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", why.code(), why.message())
}

/// How many of these events go into one answer. Only `fragment` allows splitting a revision.
fn fitting(events: &[Event], fragment: bool) -> usize {
    let mut bytes = 0;
    let overflows = |event: &Event| {
        bytes += event.size();
        bytes > WATCH_ANSWER_BYTES
    };
    let Some(fit) = events.iter().position(overflows) else { return events.len() };
    let revision = events[fit].revision();
    match events.partition_point(|event| event.revision() < revision) {
        0 if fragment => fit.max(1),
        0 => events.partition_point(|event| event.revision() == revision),
        earlier => earlier,
    }
}

#[cfg(test)]
mod tests;
