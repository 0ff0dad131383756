//! Decides when the read file, which holds the host's copy of every server's records, is synced to
//! disk, and tells the guest (the replica) how much is synced. Syncing each record alone would be
//! slow, so one sync covers many (group commit). Syncing too late would let a power failure undo a
//! request that was answered (R6, R9).
//!
//! The counts that the guest is told must never exceed what is on the disk. The file's mark
//! `DURABLE` lets a host skip recovery after a reboot. So the mark may be on the disk only while
//! every record that peers know of is there too.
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
//!
//! `docs/internals/protocol` has the rules that labels such as R9 name, and a glossary.

use std::io;
use std::sync::atomic::Ordering;

use super::HostRegisters;
use crate::advice::FREE_SPACE;
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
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
    /// must be synced again afterwards. Before this call, the file need not survive a power
    /// failure.
    pub fn durable(self, durable: bool) -> Self {
        let mut this = HostRegisters { syncs_first: durable, disk: durable, lasts: true, ..self };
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
        // Each guest gets a new number, so that its predecessor's opt-in does not count. The number
        // is odd with durability `disk`, and even otherwise.
        let odd = self.header(read::SAYS_SYNCED) | 1;
        let greeting = odd.wrapping_add(if self.disk { 2 } else { 1 });
        self.read.store(read::CHECKS_KEPT, greeting, Ordering::Relaxed);
        self.read.store(read::SAYS_SYNCED, greeting, Ordering::Release);
        // Otherwise a later boot could repeat a number that an earlier guest has echoed.
        self.unsynced.set(true);
    }

    /// Enters sync-first mode, and tells the guest that all is synced (R10). Only for durability
    /// `disk`.
    pub fn sync_first(&mut self) {
        // The guest is about to be told that all it sees is synced, which must hold for copies too.
        if std::mem::take(&mut self.shows_copies) && self.unsynced_copies {
            self.must_sync();
        }
        if !self.syncs_first {
            if broken(Canary::R10MarkEarly) {
                self.set_header(read::DURABLE, SET);
            }
            // The mark must not reach the disk before the records.
            self.must_sync();
            self.syncs_first = true;
            self.set_header(read::DURABLE, SET);
            // Sync the mark now, because an idle host would never do so.
            if !broken(Canary::R10MarkUnsynced) {
                self.must_sync();
            }
        }
        ServerId::all(self.geometry.n).for_each(|writer| self.publish_synced(writer, SET));
    }

    /// Whether replies must wait for a sync, which is the case with durability `disk` (R9).
    pub fn answers_wait(&self) -> bool {
        self.disk
    }

    /// Whether the host syncs first, although its guest could be shown unsynced records.
    fn may_show_unsynced(&self) -> bool {
        let opted_in =
            || self.write.load(write::HEEDS, Ordering::Acquire) == self.header(read::SAYS_SYNCED);
        self.disk && self.syncs_first && !self.recovering() && opted_in()
    }

    /// Stays in sync-first mode, and shows copies at once if the guest has opted in (R9, R10).
    pub fn show_copies(&mut self) {
        if !self.shows_copies && self.may_show_unsynced() {
            self.mark_exposed_synced();
            self.shows_copies = true;
        }
    }

    /// Tells the guest that all exposed records are synced, if they are. Call this after a commit
    /// and [`Self::expose`] (R10).
    pub fn publish_commit(&self) {
        if self.shows_copies && !self.unsynced_copies {
            self.mark_exposed_synced();
        }
    }

    /// Whether a record or a header word waits for a commit. Copies that the guest is already shown
    /// are left out, because they can share a later sync (R10).
    pub fn must_commit(&self) -> bool {
        self.uncounted || self.unsynced.get()
    }

    /// Whether the guest is shown copies that are not on the disk (R10).
    pub fn has_unsynced_copies(&self) -> bool {
        self.unsynced_copies
    }

    /// Takes the guest's sync request, if the next commit fulfils it. Returns whether it did (R10).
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
        // Count the copies first. Once the mark `DURABLE` is cleared, a restart would take an
        // exposed copy beyond the header's count for damage.
        if self.unsynced_copies {
            self.commit();
        }
        // From now on a reboot needs a recovery. The cleared mark must be on the disk before an
        // unsynced record leaves, or the host could skip that recovery.
        self.set_header(read::DURABLE, 0);
        if !broken(Canary::R10LeavesEarly) {
            self.unsynced.set(true);
        }
        self.commit();
        self.mark_exposed_synced();
        self.syncs_first = false;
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
        self.syncs_first
    }

    /// Whether records count at once and reach the disk with a later background sync.
    pub fn syncs_later(&self) -> bool {
        self.lasts && !self.syncs_first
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
        // Each page makes a sync slower, so most syncs skip the header. Its record counts may lag,
        // because they only serve to notice damage.
        self.commits += 1;
        let with_header =
            self.unsynced.replace(false) || self.commits.is_multiple_of(SYNCS_PER_HEADER);
        let from = if with_header { 0 } else { HEADER_BYTES };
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
            // Memory and disk now differ, and Linux reports a write error only once. So leave a
            // mark for the next start.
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
        !self.syncs_first && (self.requested_sync().is_some() || self.needs_room())
    }

    /// Whether the guest waits for a commit (R10).
    pub fn wants_commit(&self) -> bool {
        self.shows_copies && self.requested_sync().is_some()
    }

    /// Whether an append waits for a sync to free space, or a ring is nearly full and has records
    /// that can be reclaimed.
    fn needs_room(&self) -> bool {
        let needs_room_soon = |writer: ServerId| {
            let stream = &self.streams[writer.index()];
            let bytes = self.geometry.limits.ring_bytes;
            let used = stream.end() - stream.safe;
            used + bytes / SYNC_AHEAD > bytes && stream.safe < stream.place(stream.stable + 1)
        };
        self.starved || ServerId::all(self.geometry.n).any(needs_room_soon)
    }

    /// The guest's pending sync request, once all records that it must cover are here (R9).
    fn requested_sync(&self) -> Option<u64> {
        let wants = self.write.load(write::WANTS_SYNC, Ordering::Acquire);
        let me = self.geometry.server;
        let own = if self.syncs_first { self.appended(me) } else { self.exposed(me) }.0;
        // The low 16 bits count the guest's requests, so that a repeated one looks new.
        let wanted_records = wants >> 16;
        (wants != self.begun && own >= wanted_records).then_some(wants)
    }

    /// Prepares a background sync. The caller syncs the file and passes the returned value to
    /// [`Self::end_sync`]. Reclaims space in advance, so that appends need not wait for the next
    /// sync.
    pub fn begin_sync(&mut self) -> Sync {
        self.begun = self.requested_sync().unwrap_or(self.begun);
        // Reclaiming changes the header. With `disk`, replies would wait for that page, so the host
        // reclaims only when it must.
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
        // Only exposed records are reported as synced, because a recovery may drop the others (R9).
        let exposed = if broken(Canary::R9Unexposed) {
            ServerId::all(self.geometry.n).map(|writer| self.copied(writer).0).collect()
        } else {
            self.exposed_all()
        };
        Sync { from, first, exposed }
    }

    /// Records that the sync prepared by [`Self::begin_sync`] has completed.
    pub fn end_sync(&mut self, sync: &Sync) {
        for (stream, first) in self.streams.iter_mut().zip(&sync.first) {
            stream.safe = stream.safe.max(*first);
        }
        // The host has begun to sync first meanwhile, and has published newer counts.
        if self.syncs_first {
            return;
        }
        for (writer, exposed) in ServerId::all(self.geometry.n).zip(&sync.exposed) {
            let said = self.read.load(self.geometry.synced_word(writer), Ordering::Relaxed);
            self.publish_synced(writer, said.max(*exposed));
        }
    }
}
