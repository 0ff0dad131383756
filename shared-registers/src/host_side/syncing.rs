//! What of a read file outlives the memory of its machine (R6, R9).
//!
//! With durability `process` the file is synced now and then, in the background. With `disk` nothing may be
//! answered for that is not synced, and there are two ways to see to it:
//!
//! * The guest [heeds](HostRegisters::heed) what the host says is synced: then records count at once, the
//!   guest says when it wants a sync, and it keeps its answers until that is over.
//! * It does not, as guests of older releases: then a record counts only once it is synced
//!   ([`HostRegisters::commit`]). So it is also while a host recovers.
//!
//! A host goes from one to the other for each guest that comes ([`HostRegisters::greet`]).

use std::io;
use std::sync::atomic::Ordering;

use super::HostRegisters;
use crate::canary::{Canary, broken};
use crate::ids::ServerId;
use crate::layout::{SET, SYNC_FAILED, read, write};
use crate::limits::SYNC_AHEAD;
use crate::words::{Words, WordsMut};

/// What a sync covers that has begun.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sync {
    /// Per stream, the place of the first record.
    first: Box<[u64]>,
    /// Per stream, how many records are exposed.
    exposed: Box<[u64]>,
}

impl<R: WordsMut, W: Words> HostRegisters<R, W> {
    /// R6: from now on with durability `disk`, or not. What is in the file is synced already. Until this
    /// is said nothing has to outlive the machine's memory.
    pub fn durable(self, durable: bool) -> Self {
        let mut this = HostRegisters { durable, disk: durable, lasts: true, ..self };
        this.set_header(read::DURABLE, if durable { SET } else { 0 });
        this.say_exposed_synced();
        this.greet();
        this
    }

    /// R9: a guest comes. Until it says that it heeds what is synced, it is shown nothing else.
    pub fn greet(&mut self) {
        if self.disk {
            if !self.durable {
                self.must_sync();
                self.durable = true;
                self.set_header(read::DURABLE, SET);
            }
            let all = ServerId::all(self.geometry.n);
            all.for_each(|writer| self.say_synced(writer, SET));
        }
        let greeting =
            (self.header(read::SAYS_SYNCED) | 1).wrapping_add(if self.disk { 2 } else { 1 });
        self.read.store(read::SAYS_SYNCED, greeting, Ordering::Release);
    }

    /// R9: looks whether the guest heeds what is synced. Returns whether it does so from now on: then
    /// records count that did not.
    pub fn heed(&mut self) -> bool {
        let heeds =
            || self.write.load(write::HEEDS, Ordering::Acquire) == self.header(read::SAYS_SYNCED);
        if !self.disk || !self.durable || self.recovering() || !heeds() {
            return false;
        }
        // Without this mark, a file that was in use when the machine went down is recovered.
        self.set_header(read::DURABLE, 0);
        self.unsynced.set(true);
        self.commit();
        self.say_exposed_synced();
        self.durable = false;
        true
    }

    fn say_exposed_synced(&self) {
        for writer in ServerId::all(self.geometry.n) {
            self.say_synced(writer, self.streams[writer.index()].exposed);
        }
    }

    fn say_synced(&self, writer: ServerId, records: u64) {
        self.read.store(self.geometry.synced_word(writer), records, Ordering::Release);
    }

    /// Whether a record counts only once it is synced.
    pub fn syncs_first(&self) -> bool {
        self.durable
    }

    /// Whether records count at once and reach the disk with a later background sync.
    pub fn syncs_later(&self) -> bool {
        self.lasts && !self.durable
    }

    /// R6, durability `disk`: syncs what waits for it to count, and what was promised, if there is any.
    /// Returns whether there was.
    ///
    /// # Panics
    ///
    /// As [`Self::fail`], if the file cannot be synced.
    pub fn commit(&mut self) -> bool {
        if !self.disk || !self.unsynced.replace(false) {
            return false;
        }
        if !self.recovering() || !broken(Canary::R6Unsynced) {
            self.must_sync();
        }
        ServerId::all(self.geometry.n).for_each(|writer| self.count_appended(writer));
        true
    }

    pub(super) fn must_sync(&self) {
        if let Err(error) = self.read.sync() {
            self.fail(&error);
        }
    }

    /// R6: a sync failed. With durability `disk` that is the end of this host.
    ///
    /// # Panics
    ///
    /// Then: what others would rely on from now on may be lost.
    pub fn fail(&self, error: &io::Error) {
        if self.disk {
            // What is in memory is not what the disk has, and no later sync would say so.
            self.read.store(read::RECOVERING, SYNC_FAILED, Ordering::Release);
            panic!(
                "the read file cannot be synced to its disk ({error}), so nothing counts from here \
                 on. Mend the disk, remove the folder that the file is in and start the host agent: \
                 it recovers from the others. Do so with at most f servers at a time, while all \
                 others are at work: else messages are lost"
            );
        }
    }

    /// Whether a background sync should begin at once: the guest waits for it, or a stream is about to.
    pub fn wants_sync(&self) -> bool {
        let soon = |writer: ServerId| {
            let (stream, bytes) = (&self.streams[writer.index()], self.ring_bytes());
            let used = stream.end() - stream.safe;
            used + bytes / SYNC_AHEAD > bytes && stream.safe < stream.place(stream.stable + 1)
        };
        let any = || ServerId::all(self.geometry.n).any(soon);
        !self.durable && (self.starved || self.guest_wants().is_some() || any())
    }

    /// R9: the sync that the guest wants and that has not begun, if all is here that it is to cover.
    fn guest_wants(&self) -> Option<u64> {
        let wants = self.write.load(write::WANTS_SYNC, Ordering::Acquire);
        let own = self.streams[self.geometry.server.index()].exposed;
        (self.disk && wants != self.begun && own >= wants >> 16).then_some(wants)
    }

    fn ring_bytes(&self) -> u64 {
        self.geometry.limits.ring_bytes
    }

    /// Whoever calls this syncs the file, and then says so with what it was given: [`Self::end_sync`].
    /// Room is made ahead, so that nobody has to wait for the next sync.
    pub fn begin_sync(&mut self) -> Sync {
        self.starved = false;
        self.begun = self.guest_wants().unwrap_or(self.begun);
        let ahead = 2 * self.ring_bytes() / SYNC_AHEAD;
        ServerId::all(self.geometry.n).for_each(|writer| self.reclaim(writer, ahead));
        let first = self.streams.iter().map(|stream| stream.places[0]).collect();
        let exposed = match broken(Canary::R9Unexposed) {
            false => self.exposed_all(),
            true => {
                let all = ServerId::all(self.geometry.n);
                all.map(|writer| self.copied(writer).0).collect()
            }
        };
        Sync { first, exposed }
    }

    /// The file was synced after [`Self::begin_sync`] had returned this.
    pub fn end_sync(&mut self, sync: &Sync) {
        for (stream, first) in self.streams.iter_mut().zip(&sync.first) {
            stream.safe = stream.safe.max(*first);
        }
        if self.durable {
            return;
        }
        for (writer, exposed) in ServerId::all(self.geometry.n).zip(&sync.exposed) {
            let said = self.read.load(self.geometry.synced_word(writer), Ordering::Relaxed);
            self.say_synced(writer, said.max(*exposed));
        }
    }
}
