//! Decides when the read file is synced to disk. The guest's sync requests and completed syncs come
//! in. The number of synced records per stream goes out to the guest (R6, R9).
//!
//! With durability `process` the file is synced periodically, and for each checkpoint. With `disk`
//! a reply must never depend on unsynced records. There are two modes that ensure this:
//!
//! * The guest [opts in](HostRegisters::poll_opt_in) to tracking what is synced. Records then count
//!   at once. The guest requests a sync and holds its replies until the sync completes.
//! * In sync-first mode a record leaves the host only after it is synced
//!   ([`HostRegisters::commit`], R10). A guest that has opted in sees copies of other hosts'
//!   records at once, and holds its replies as above. Any other guest sees only synced records.
//!
//! The mode is negotiated again with each new guest ([`HostRegisters::reset_sync_mode`]).

use std::io;
use std::sync::atomic::Ordering;

use super::HostRegisters;
use crate::advice::FREE_SPACE;
use crate::canary::{Canary, broken};
use crate::disk_space::is_out_of_space;
use crate::ids::ServerId;
use crate::layout::{HEADER_BYTES, SET, read, sync_failure_mark, write};
use crate::limits::{SYNC_AHEAD, SYNCS_PER_HEADER};
use crate::words::{Words, WordsMut};

/// What a sync in progress covers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sync {
    /// The byte of the read file at which the sync must begin: 0, or the first after the header.
    pub from: u64,
    /// Per stream, the offset of the first record.
    first: Box<[u64]>,
    /// Per stream, how many records are exposed.
    exposed: Box<[u64]>,
}

impl<R: WordsMut, W: Words> HostRegisters<R, W> {
    /// Selects durability `disk` (`true`) or `process` (R6). The file must already be synced, and
    /// must be synced again afterwards. Before this call, it need not survive a power failure.
    pub fn durable(self, durable: bool) -> Self {
        let mut this = HostRegisters { durable, disk: durable, lasts: true, ..self };
        this.set_header(read::DURABLE, if durable { SET } else { 0 });
        ServerId::all(this.geometry.n).for_each(|writer| this.mark_end(writer, &[]));
        this.mark_exposed_synced();
        this.reset_sync_mode();
        this
    }

    /// Call when a guest connects. With durability `disk`, the guest sees only synced records until
    /// it opts in (R9).
    pub fn reset_sync_mode(&mut self) {
        if self.disk {
            self.sync_first();
        }
        let greeting =
            (self.header(read::SAYS_SYNCED) | 1).wrapping_add(if self.disk { 2 } else { 1 });
        self.read.store(read::CHECKS_KEPT, greeting, Ordering::Relaxed);
        self.read.store(read::SAYS_SYNCED, greeting, Ordering::Release);
        // Otherwise a later boot could repeat a number that an earlier guest has echoed.
        self.unsynced.set(true);
    }

    /// R10: enters sync-first mode, and tells the guest that all is synced. Only for durability
    /// `disk`.
    pub fn sync_first(&mut self) {
        if std::mem::take(&mut self.shows_copies) && self.unsynced_copies {
            self.must_sync();
        }
        if !self.durable {
            if broken(Canary::R10MarkEarly) {
                self.set_header(read::DURABLE, SET);
            }
            // The mark must not reach the disk before the records.
            self.must_sync();
            self.durable = true;
            self.set_header(read::DURABLE, SET);
            // An idle host would never sync it.
            if !broken(Canary::R10MarkUnsynced) {
                self.must_sync();
            }
        }
        ServerId::all(self.geometry.n).for_each(|writer| self.publish_synced(writer, SET));
    }

    /// Whether the durability is `disk`.
    pub fn answers_wait(&self) -> bool {
        self.disk
    }

    /// Whether the host syncs first, although its guest could be shown unsynced records.
    fn may_show_unsynced(&self) -> bool {
        let opted_in =
            || self.write.load(write::HEEDS, Ordering::Acquire) == self.header(read::SAYS_SYNCED);
        self.disk && self.durable && !self.recovering() && opted_in()
    }

    /// R10: stays in sync-first mode, and shows copies at once if the guest has opted in (R9).
    pub fn show_copies(&mut self) {
        if !self.shows_copies && self.may_show_unsynced() {
            self.mark_exposed_synced();
            self.shows_copies = true;
        }
    }

    /// R10: after a commit and [`Self::expose`], tells the guest what is synced.
    pub fn publish_commit(&self) {
        if self.shows_copies && !self.unsynced_copies {
            self.mark_exposed_synced();
        }
    }

    /// R10: whether more than the copies that the guest is shown waits for a commit.
    pub fn must_commit(&self) -> bool {
        self.uncounted || self.unsynced.get()
    }

    /// R10: whether the guest is shown copies that are not on the disk.
    pub fn has_unsynced_copies(&self) -> bool {
        self.unsynced_copies
    }

    /// R10: takes the guest's sync request, if the next commit fulfils it.
    pub fn take_sync_request(&mut self) -> bool {
        let request = self.requested_sync().filter(|_| self.shows_copies);
        request.inspect(|request| self.begun = *request).is_some()
    }

    /// Leaves sync-first mode if the guest has opted in (R9). Returns whether the mode changed, in
    /// which case pending records now count.
    pub fn poll_opt_in(&mut self) -> bool {
        if !self.may_show_unsynced() {
            return false;
        }
        // Without the mark, an exposed copy beyond the count would be taken for damage.
        if self.unsynced_copies {
            self.commit();
        }
        // Without this mark, a file that was in use when the machine went down is recovered.
        self.set_header(read::DURABLE, 0);
        if !broken(Canary::R10LeavesEarly) {
            self.unsynced.set(true);
        }
        self.commit();
        self.mark_exposed_synced();
        self.durable = false;
        self.shows_copies = false;
        true
    }

    fn mark_exposed_synced(&self) {
        for writer in ServerId::all(self.geometry.n) {
            self.publish_synced(writer, self.streams[writer.index()].exposed);
        }
    }

    fn publish_synced(&self, writer: ServerId, records: u64) {
        self.read.store(self.geometry.synced_word(writer), records, Ordering::Release);
    }

    /// Whether a record leaves this host only once it is synced.
    pub fn syncs_first(&self) -> bool {
        self.durable
    }

    /// Whether records count at once and reach the disk with a later background sync.
    pub fn syncs_later(&self) -> bool {
        self.lasts && !self.durable
    }

    /// With durability `disk`, syncs pending records and state that peers rely on (R6). Returns
    /// whether anything was pending.
    ///
    /// # Panics
    ///
    /// As [`Self::fail`], if the file cannot be synced.
    pub fn commit(&mut self) -> bool {
        if !self.disk || !(self.must_commit() || self.unsynced_copies) {
            return false;
        }
        // Each page makes a sync slower. The counts on disk only serve to notice damage.
        self.commits += 1;
        let header = self.unsynced.replace(false) || self.commits.is_multiple_of(SYNCS_PER_HEADER);
        let from = if header { 0 } else { HEADER_BYTES };
        let to = self.geometry.kept_bytes();
        if !self.recovering() || !broken(Canary::R6Unsynced) {
            self.read.sync_part(from, to).unwrap_or_else(|error| self.fail(&error));
        }
        ServerId::all(self.geometry.n).for_each(|writer| self.count_appended(writer));
        self.uncounted = false;
        self.unsynced_copies = false;
        true
    }

    pub(super) fn must_sync(&self) {
        if let Err(error) = self.read.sync() {
            self.fail(&error);
        }
    }

    /// Handles a failed sync (R6).
    ///
    /// # Panics
    ///
    /// With durability `disk`, because records that others rely on could be lost from now on.
    pub fn fail(&self, error: &io::Error) {
        if self.disk {
            // Memory and disk now differ, and a later sync would not report that.
            self.set_header(read::RECOVERING, sync_failure_mark(error));
            if is_out_of_space(error) {
                panic!("the read file cannot be synced, because its disk is full; {FREE_SPACE}");
            }
            panic!(
                "the read file cannot be synced to its disk ({error}), so this host agent stops. \
                 Repair the disk, remove the folder that the file is in and start the host agent; \
                 it recovers from the others. Do so with at most f servers at a time, while all \
                 others are serving, or messages are lost"
            );
        }
    }

    /// Whether to start a background sync now, because the guest waits for one or a stream will
    /// soon need one to free space.
    pub fn wants_sync(&self) -> bool {
        !self.durable && (self.requested_sync().is_some() || self.needs_room())
    }

    /// R10: whether the guest waits for a commit.
    pub fn wants_commit(&self) -> bool {
        self.shows_copies && self.requested_sync().is_some()
    }

    fn needs_room(&self) -> bool {
        let soon = |writer: ServerId| {
            let stream = &self.streams[writer.index()];
            let bytes = self.geometry.limits.ring_bytes;
            let used = stream.end() - stream.safe;
            used + bytes / SYNC_AHEAD > bytes && stream.safe < stream.place(stream.stable + 1)
        };
        self.starved || ServerId::all(self.geometry.n).any(soon)
    }

    /// The guest's pending sync request, once all records that it must cover are here (R9).
    fn requested_sync(&self) -> Option<u64> {
        let wants = self.write.load(write::WANTS_SYNC, Ordering::Acquire);
        let me = self.geometry.server;
        let own = if self.durable { self.appended(me) } else { self.exposed(me) }.0;
        (wants != self.begun && own >= wants >> 16).then_some(wants)
    }

    /// Prepares a background sync. The caller syncs the file and passes the returned value to
    /// [`Self::end_sync`]. Reclaims space in advance, so that appends need not wait for the next
    /// sync.
    pub fn begin_sync(&mut self) -> Sync {
        self.begun = self.requested_sync().unwrap_or(self.begun);
        if !self.disk || self.needs_room() {
            let ahead = 2 * self.geometry.limits.ring_bytes / SYNC_AHEAD;
            ServerId::all(self.geometry.n).for_each(|writer| self.reclaim(writer, ahead));
        }
        // Each page makes a sync slower, and answers wait for it. So the sync skips the header,
        // unless the start of a stream may have moved.
        let from = if self.header_changed { 0 } else { HEADER_BYTES };
        self.starved = false;
        self.header_changed = false;
        let first = self.streams.iter().map(|stream| stream.places[0]).collect();
        let exposed = match broken(Canary::R9Unexposed) {
            false => self.exposed_all(),
            true => ServerId::all(self.geometry.n).map(|writer| self.copied(writer).0).collect(),
        };
        Sync { from, first, exposed }
    }

    /// Records that the sync prepared by [`Self::begin_sync`] has completed.
    pub fn end_sync(&mut self, sync: &Sync) {
        for (stream, first) in self.streams.iter_mut().zip(&sync.first) {
            stream.safe = stream.safe.max(*first);
        }
        if self.durable {
            return;
        }
        for (writer, exposed) in ServerId::all(self.geometry.n).zip(&sync.exposed) {
            let said = self.read.load(self.geometry.synced_word(writer), Ordering::Relaxed);
            self.publish_synced(writer, said.max(*exposed));
        }
    }
}
