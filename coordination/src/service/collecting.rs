//! Hands grants and changes to their client: in the reply to a collect, or as a preview with news.

use protocol::application::MAX_PREVIEW_BYTES;

use super::Service;
use super::budget::Budget;
use super::large::Room;
use super::tickets::{Handle, Pending, State};
use super::watches::Watch;
use crate::limits::{EXAMINED_PER_PREVIEW, EXAMINED_PER_REQUEST};
use crate::{Collected, Measure, Position, Preview, Update, codec};

/// A preview's format byte and the lengths of its two lists fit into this.
const PREVIEW_FRAMING_BYTES: usize = 8;

impl Service {
    pub(super) fn collect(&mut self, client: u32, run: u64, after: u64, room: Room) -> Collected {
        let own = self.tickets.of_run((client, run));
        let mut own: Vec<_> = own.map(|(handle, pending)| (pending.sent_at, handle)).collect();
        let open = own.iter().map(|(_, handle)| handle.ticket.number).collect();
        // Only the very reply that held something acknowledges it. Earlier ones may have been lost.
        own.retain(|&(sent_at, handle)| after == 0 || sent_at != after || self.acknowledge(handle));
        // What was left out last time goes first, so that a busy watch cannot starve the others.
        own.sort_unstable();
        // An acknowledgement can let a batch go on. The reply covers this order number, so it must
        // include that grant and its changes.
        self.serve_waits();
        let (grants, updates) = (Vec::new(), Vec::new());
        let mut reply = Collected { covers: self.order, more: false, open, grants, updates };
        let (mut work, mut bytes) = (Budget::of(Measure::Examined, EXAMINED_PER_REQUEST), 0);
        let most = room.reply_bytes;
        let mut fits = |size: usize| {
            bytes += size;
            bytes == size || bytes <= most
        };
        for (_, handle) in own {
            let pending = self.tickets.get(handle);
            let update = self.update(handle, pending, &mut work, room);
            match (&pending.state, update) {
                (State::Granted(grant), _) if fits(grant.size()) => {
                    reply.grants.push(grant.decode());
                    self.mark_sent(handle, None);
                }
                (_, Some(update)) if fits(codec::size(&update)) => {
                    reply.more |= update.changes.as_ref().is_ok_and(|changes| changes.more);
                    self.mark_sent(handle, Some(&update));
                    reply.updates.push(update);
                }
                (State::Granted(_), _) | (_, Some(_)) => return Collected { more: true, ..reply },
                _ => {}
            }
        }
        reply
    }

    /// Forgets what was last sent of a grant or watch. Returns whether the ticket remains.
    fn acknowledge(&mut self, handle: Handle) -> bool {
        if matches!(self.tickets.get(handle).state, State::Granted(_)) {
            self.close(handle);
            return false;
        }
        self.tickets.update(&mut self.store, handle, |pending| {
            if let State::Watching(watch) = &mut pending.state {
                watch.unacknowledged = None;
            }
        });
        true
    }

    fn mark_sent(&mut self, handle: Handle, update: Option<&Update>) {
        self.tickets.update(&mut self.store, handle, |pending| {
            pending.sent_at = self.order;
            if let (State::Watching(watch), Some(update)) = (&mut pending.state, update) {
                watch.on_sent();
                (watch.unacknowledged, watch.unsent) = match &update.changes {
                    Ok(page) => (page.events.first().map(|e| e.at), page.more.then_some(page.next)),
                    Err(_) => (None, watch.start()),
                };
            }
        });
    }

    /// The next page for a watch that has something to report.
    fn update(
        &self,
        handle: Handle,
        pending: &Pending,
        work: &mut Budget,
        room: Room,
    ) -> Option<Update> {
        let State::Watching(watch) = &pending.state else { return None };
        let from = watch.start()?;
        let mut view = self.view(pending.space, handle.client, work);
        let changes = match watch.ending() {
            Some(ending) => ending.map_err(|objection| objection.to_error(handle.client)),
            None => view.changes(&watch.range, from, watch.wants_old(), room),
        };
        Some(Update { ticket: handle.ticket, changes })
    }

    /// Servers may call this after different batches, and a client needs equal copies. So the
    /// preview avoids whatever changes without news for the client, such as the space's revision.
    pub(super) fn preview<'a>(
        &self,
        tickets: impl Iterator<Item = (Handle, &'a Pending)>,
    ) -> Preview {
        let mut preview = Preview::default();
        let mut work = Budget::of(Measure::Examined, EXAMINED_PER_PREVIEW);
        let mut room = Budget::of(Measure::Reply, MAX_PREVIEW_BYTES - PREVIEW_FRAMING_BYTES);
        let mut page = Room { page_bytes: MAX_PREVIEW_BYTES, ..self.room(false) };
        if self.rules.bounds_change_bytes {
            // A larger change would be copied in vain.
            page.change_bytes = MAX_PREVIEW_BYTES;
        }
        for (handle, pending) in tickets {
            match &pending.state {
                State::Granted(grant) if pending.sent_at == 0 => {
                    if room.spend(grant.size()).is_err() {
                        break;
                    }
                    preview.grants.push(grant.decode());
                }
                State::Watching(Watch { unsent: Some(_), range, .. }) => {
                    if work.scan(codec::size(range)).is_err() {
                        continue;
                    }
                    let update = self.update(handle, pending, &mut work, page);
                    let Some(update) = update.and_then(up_to_last_event) else { continue };
                    if room.spend(codec::size(&update)).is_err() {
                        break;
                    }
                    preview.updates.push(update);
                }
                _ => {}
            }
        }
        preview
    }
}

fn up_to_last_event(mut update: Update) -> Option<Update> {
    let page = update.changes.as_mut().ok()?;
    page.next = page.next.min(Position::after(page.events.last()?.at.revision));
    Some(update)
}
