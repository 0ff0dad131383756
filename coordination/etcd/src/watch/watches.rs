//! The watches of one stream. Events from the hub or from scans go in, and answers come out.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use coordination_client::Revision;
use tokio::task::coop::consume_budget;
use tonic::Status;

use super::hub::{self, Interest};
use super::live::Place;
use super::mailbox::{Address, Delivery, Mailbox, Pause, WatchUpdate};
use super::memory::{Charge, SharedEvent};
use super::scans::{self, Reader};
use crate::auth::{Loaded, Permit};
use crate::context::Context;
use crate::errors::{Result, TOO_MANY_REQUESTS};
use crate::limits::{
    COMPACTED_WATCHES, FRAGMENT_BYTES, GROUPED_BEHIND, SEARCHED_EVENTS, WATCH_COST_BYTES,
};
use crate::messages::{Event, WatchCreateRequest, WatchResponse, filter};
use crate::refusals::Limit;

struct Watch {
    /// Everything before its `from` has become answers.
    interest: Interest,
    /// The hub's name for it while it is attached.
    serial: Option<u64>,
    /// The revision that the client has named, or 0.
    start: Revision,
    /// The revision of the space when the watch was created.
    created: Revision,
    /// Events up to this revision have no `prev_kv`.
    compacted: Revision,
    permit: Arc<Permit>,
    /// See [`Delivery::ticket`].
    ticket: Arc<i64>,
    fragment: bool,
    progress_notify: bool,
    /// It has had no event since the last round of notifications.
    idle: bool,
    _place: Place,
    _memory: Charge,
}

impl Watch {
    fn address(&self, mailbox: &Arc<Mailbox>) -> Address {
        Address { ticket: Arc::downgrade(&self.ticket), mailbox: mailbox.clone() }
    }
}

pub(crate) struct Watches {
    /// Each watch has a permit of its own.
    context: Context,
    all: BTreeMap<i64, Watch>,
    /// How many of them are attached.
    attached: usize,
    /// Those that are neither attached nor in a scan.
    paused: BTreeMap<i64, Pause>,
    /// As in etcd, these keep their ids until they are cancelled. At most [`COMPACTED_WATCHES`].
    compacted: VecDeque<i64>,
    /// Each watch is allowed by this policy, or by a later one.
    checked: Arc<Loaded>,
    mailbox: Arc<Mailbox>,
    /// The highest revision that the stream has seen.
    pub(super) newest: Revision,
    /// Once [`Self::pop`] returns nothing, the attached watches have everything up to here.
    delivered: Revision,
    /// The unsent answers: to one bundle of requests, for one delivery, or one for each watch.
    answers: VecDeque<WatchResponse>,
    /// The memory of the fragments among them.
    fragments: Option<Charge>,
}

impl Drop for Watches {
    fn drop(&mut self) {
        self.context.front.hub.mailboxes.close(&self.mailbox);
        self.all
            .values()
            .filter_map(|watch| watch.serial)
            .for_each(|it| self.context.front.hub.detach(it));
    }
}

impl Watches {
    pub(crate) fn new(context: Context) -> Watches {
        Watches {
            all: BTreeMap::new(),
            attached: 0,
            paused: BTreeMap::new(),
            compacted: VecDeque::new(),
            checked: context.front.auth.current(),
            mailbox: context.front.hub.mailboxes.open(),
            newest: 0,
            delivered: 0,
            answers: VecDeque::new(),
            fragments: None,
            context,
        }
    }

    pub(super) fn are_attached(&self) -> bool {
        self.attached == self.all.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn has(&self, id: i64) -> bool {
        self.all.contains_key(&id) || self.compacted.contains(&id)
    }

    /// Adds a watch whose id is free. Without a `start_revision`, it begins after `current`. It
    /// lasts for as long as the policy allows `watcher`. The request that has read `current` must
    /// have confirmed the policy.
    pub(crate) fn add(
        &mut self,
        watcher: &Context,
        request: WatchCreateRequest,
        current: Revision,
    ) -> Result<()> {
        let WatchCreateRequest { key, range_end, prev_kv, fragment, progress_notify, .. } = request;
        let grant = watcher.check_known_policy()?;
        watcher.permit().outlast_key(&grant.loaded);
        let bytes = WATCH_COST_BYTES + 2 * (key.len() + range_end.len());
        let memory = self.context.front.hub.watches.try_charge(bytes);
        let _memory = memory.ok_or_else(|| Limit::Watches.causes(TOO_MANY_REQUESTS))?;
        let kinds = [filter::NOPUT, filter::NODELETE].map(|it| !request.filters.contains(&it));
        let start = request.start_revision.max(0) as Revision;
        let from = if start > 0 { start } else { current + 1 };
        let interest = Interest { key, range_end, kinds, from, prev_kv };
        let _place = self.context.front.hub.live.add(&interest);
        self.newest = if self.is_empty() { current } else { self.newest.max(current) };
        self.all.insert(
            request.watch_id,
            Watch {
                interest,
                serial: None,
                start,
                created: current,
                compacted: 0,
                permit: watcher.permit().clone(),
                ticket: Arc::new(request.watch_id),
                fragment,
                progress_notify,
                idle: true,
                _place,
                _memory,
            },
        );
        self.attach_or_scan(request.watch_id, if start > 0 { SEARCHED_EVENTS } else { usize::MAX });
        Ok(())
    }

    /// etcd no longer has the values that the compacted revision has replaced.
    pub(super) fn hide_values_before(&mut self, id: i64, compacted: Revision) {
        self.all.entry(id).and_modify(|watch| watch.compacted = compacted);
    }

    /// Ends the watches that have lost their right (A4).
    ///
    /// Each request for events carries a stamp. So no event is newer than the known policy, and
    /// this runs between fetching events and sending them.
    fn end_forbidden(&mut self) {
        let current = self.context.front.auth.current();
        if Arc::ptr_eq(&std::mem::replace(&mut self.checked, current.clone()), &current) {
            return;
        }
        let denial = |(id, watch): (&i64, &Watch)| {
            Some((*id, watch.permit.check(&self.context.front, current.clone()).err()?))
        };
        let denied = Vec::from_iter(self.all.iter().filter_map(denial));
        for (id, why) in denied {
            self.cancel(id, &deny(&self.context, &why));
        }
    }

    fn attach_or_scan(&mut self, id: i64, searched: usize) {
        let Some(watch) = self.all.get_mut(&id) else { return };
        let front = &self.context.front;
        let address = watch.address(&self.mailbox);
        watch.serial = hub::attach(front, &watch.interest, address, self.newest, searched);
        match watch.serial {
            Some(_) => self.attached += 1,
            None => scans::join_next_wave(front, self.reader(id)),
        }
    }

    fn reader(&self, id: i64) -> Reader {
        let watch = &self.all[&id];
        let address = watch.address(&self.mailbox);
        Reader { interest: watch.interest.clone(), address, newest: self.newest }
    }

    /// Takes a watch from the hub or from its scan, and voids what they have delivered.
    fn detach(&mut self, id: i64) {
        let Some(watch) = self.all.get_mut(&id) else { return };
        watch.ticket = Arc::new(id);
        if let Some(serial) = watch.serial.take() {
            self.context.front.hub.detach(serial);
            self.attached -= 1;
        }
    }

    /// Appends an answer without events.
    pub(super) fn answer(&mut self, watch_id: i64, revision: Revision) -> &mut WatchResponse {
        let header = self.context.front.header(revision);
        self.answers.push_back(WatchResponse { header, watch_id, ..WatchResponse::default() });
        self.answers.back_mut().expect("it was just added")
    }

    fn remove(&mut self, id: i64) -> bool {
        self.detach(id);
        self.paused.remove(&id);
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
            if let Some(answer) = self.pop() {
                return answer;
            }
            self.ready().await;
            self.advance().await;
            self.collect();
        }
    }

    /// Waits until [`Self::advance`] may have work. Dropping the future loses nothing.
    pub(super) async fn ready(&self) {
        if self.paused.is_empty() {
            self.mailbox.filled.notified().await;
        }
    }

    /// Lets the watches go on that have paused.
    pub(super) async fn advance(&mut self) {
        let mut busy = Vec::new();
        let mut stride = u64::MAX;
        while let Some((id, pause)) = self.paused.pop_first() {
            match pause {
                Pause::CaughtUp => self.attach_or_scan(id, usize::MAX),
                Pause::Released => scans::join_next_wave(&self.context.front, self.reader(id)),
                Pause::Overflow(last) => {
                    busy.push(self.reader(id));
                    stride = stride.min(last);
                }
            }
            consume_budget().await;
        }
        // A full mailbox is worth a scan, so these wait for no wave.
        scans::start(&self.context.front, busy, stride, None);
    }

    /// Lets [`Self::pop`] return what has arrived. This follows each change of the watches.
    pub(super) fn collect(&mut self) {
        self.delivered = self.context.front.hub.make_due(&self.mailbox);
        self.newest = self.newest.max(self.delivered);
    }

    /// The next answer that is due. The owner takes all before it does anything else.
    pub(super) fn pop(&mut self) -> Option<WatchResponse> {
        self.end_forbidden();
        loop {
            if let Some(answer) = self.answers.pop_front() {
                return Some(answer);
            }
            self.answers.shrink_to(4);
            self.fragments = None;
            let delivery = self.mailbox.pop()?;
            self.receive(delivery);
        }
    }

    fn receive(&mut self, Delivery { ticket, update, complete, .. }: Delivery) {
        let Some(id) = ticket.upgrade().map(|id| *id) else { return };
        let Some(watch) = self.all.get_mut(&id) else { return };
        watch.interest.from = watch.interest.from.max(complete + 1);
        self.newest = self.newest.max(complete);
        match update {
            WatchUpdate::Events(mut events) => {
                self.send_all(id, events.make_contiguous(), complete)
            }
            WatchUpdate::Paused(pause) => {
                self.detach(id);
                self.paused.insert(id, pause);
            }
            WatchUpdate::Compacted(oldest) => self.end_compacted(id, oldest),
            WatchUpdate::Failed(error) => {
                let key = || Some(watch.interest.key.to_vec());
                self.context.front.log_refusal(&error, "Watch", key);
                self.cancel(id, error.message());
            }
            WatchUpdate::SpaceReplaced(why) => {
                while let Some((&id, _)) = self.all.first_key_value() {
                    self.cancel(id, &why);
                }
            }
        }
    }

    /// Turns whole revisions into answers. As in etcd, a watch that keeps up gets one answer for
    /// each revision, because some programs read only the first event of an answer. Revisions from
    /// before the watch was created share an answer, and so do those far behind the space.
    fn send_all(&mut self, id: i64, events: &[SharedEvent], complete: Revision) {
        let Some(watch) = self.all.get(&id) else { return };
        let newest = self.newest.max(self.context.front.hub.complete());
        let last_old = watch.created.max(newest.saturating_sub(GROUPED_BEHIND + 1));
        let (old, live) =
            events.split_at(events.partition_point(|event| event.revision() <= last_old));
        if let Some(last) = old.last() {
            self.send(id, old, if live.is_empty() { complete } else { last.revision() });
        }
        for revision in live.chunk_by(|a, b| a.revision() == b.revision()) {
            self.send(id, revision, revision[0].revision());
        }
    }

    /// Makes one answer of these events. Only a single revision is long enough for fragments.
    fn send(&mut self, id: i64, events: &[SharedEvent], complete: Revision) {
        let Some(watch) = self.all.get_mut(&id) else { return };
        self.context.front.metrics.events.inc_by(events.len() as u64);
        watch.idle = false;
        let hidden = if watch.interest.prev_kv { watch.compacted } else { Revision::MAX };
        let limit = if watch.fragment { FRAGMENT_BYTES } else { usize::MAX };
        let mut part = Vec::new();
        let mut bytes = 0;
        for event in events {
            let prev_kv = event.prev_kv.as_ref().filter(|_| event.revision() > hidden).cloned();
            let event = Event { kind: event.kind, kv: event.kv.clone(), prev_kv };
            if !part.is_empty() && bytes + event.size() > limit {
                let answer = self.answer(id, event.revision());
                answer.fragment = true;
                answer.events = std::mem::take(&mut part);
                bytes = 0;
            }
            bytes += event.size();
            part.push(event);
        }
        if part.len() < events.len() {
            let bytes = events.iter().map(SharedEvent::cost).sum();
            self.fragments = Some(self.context.front.hub.events.charge(bytes));
        }
        self.answer(id, complete).events = part;
    }

    /// The revision up to which all watches have everything, unless it is before `wanted` or before
    /// what the stream has already told.
    pub(super) fn complete(&self, wanted: Revision) -> Option<Revision> {
        let wanted = wanted.max(self.newest);
        (self.is_empty() || (self.are_attached() && self.delivered >= wanted)).then_some(wanted)
    }

    pub(super) fn have_started(&self, revision: Revision) -> bool {
        self.all.values().all(|watch| watch.start <= revision)
    }

    /// Tells the idle watches with `progress_notify` how far they have come.
    pub(super) fn notify_idle(&mut self) {
        let complete = self.delivered;
        let mut due = Vec::new();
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
/// The denial is logged too.
pub(super) fn deny(context: &Context, why: &Status) -> String {
    context.front.access_log.note_denial(why, "Watch", context.permit().caller());
    format!("rpc error: code = {:?} desc = {}", why.code(), why.message())
}

#[cfg(test)]
mod tests;
