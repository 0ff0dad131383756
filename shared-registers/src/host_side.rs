//! The trusted host's side of the shared memory between a host and its guest.
//!
//! The guest runs the replica, and may be compromised. It passes frames to its host through the
//! *write file*, a ring buffer. The host answers through the *read file*, which the guest can only
//! read. That file holds every server's *stream* (its append-only log of records), and also notices
//! of dropped frames, hints and counters. The `host-agent` crate decides what may enter a stream.
//!
//! These must always hold:
//!
//! * The write file may contain anything, and may change at any time. So a frame is copied once,
//!   and only the copy is checked and used (R1).
//! * The host may be killed between any two stores. Their order lets the next start tell a kill
//!   from damage.
//! * A host that may have lost records admits nothing until it has *recovered*, that is, fetched
//!   them from its peers. Otherwise it could put a second record at a used position, and a vote
//!   could vanish (R6).
//!
//! `docs/internals/protocol` has the rules that labels such as R1 name, and a glossary.

mod counters;
mod fingerprints;
mod marking;
mod streams;
mod syncing;
mod tags;
mod tickets;

use std::cell::Cell;
use std::sync::atomic::Ordering;

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::ids::{Micros, Seq, ServerId};
use crate::layout::{
    DropReason, FRAME_HEADER_BYTES, FRAME_MAGIC, Geometry, HEADER_BYTES, LayoutError, LinkState,
    SET, STARTED, floor_from_word, floor_to_word, floor_word, hint_word, is_retired, read, write,
};
use crate::limits::MAX_ORDERS_PER_BATCH;
use crate::words::{Doorbell, News, Words, WordsMut, padded};
pub use counters::Counter;
pub use fingerprints::Fingerprint;
use streams::Stream;
pub use syncing::Sync;
pub use tags::{TRAILER_BYTES, Tags, Trailer};
use tickets::Asked;

/// A frame that was copied out of the write file.
pub struct Frame<'a> {
    /// The record number that the guest intends for this frame.
    pub seq: Seq,
    /// How many drops the guest knows of.
    pub drops: u64,
    /// The body, not yet validated.
    pub body: &'a [u8],
}

/// What the write file holds next.
pub enum Taken<'a> {
    /// Nothing.
    Nothing,
    /// A frame. It counts as consumed after [`HostRegisters::consume`].
    Frame(Frame<'a>),
    /// Malformed bytes. Everything that the guest has published so far is skipped.
    Garbage,
}

/// A stream's ring is full of records that may not be reclaimed yet (R7): wait for a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the ring of stream {0} is full")]
pub struct StreamFull(pub ServerId);

/// Why a read file from an earlier run cannot be reused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReopenError {
    /// Not this server's file.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// A record in it is damaged.
    #[error("holds a damaged record: number {seq} of stream {writer}")]
    Damaged {
        /// Whose stream.
        writer: ServerId,
        /// Which record.
        seq: u64,
    },
    /// A record that this host once held is missing.
    #[error("lacks record {seq} of stream {writer}, which this server's last record depends on")]
    Missing {
        /// Whose stream.
        writer: ServerId,
        /// Which record.
        seq: u64,
    },
    /// A word of its header is damaged.
    #[error("holds a damaged header")]
    Header,
    /// An earlier recovery of the file did not finish.
    #[error("was only partly recovered")]
    Recovering,
}

/// The host's side of its two files.
pub struct HostRegisters<R: WordsMut, W: Words> {
    geometry: Geometry,
    read: R,
    write: W,
    streams: Vec<Stream>,
    /// The offset in the write file's ring up to which frames are dealt with.
    consumed: u64,
    /// The bytes of the frame that [`Self::take`] returned and that is not consumed yet.
    taking: u64,
    /// The last invalid head that was counted, so that polling does not count it again.
    bad_head: Option<u64>,
    drops: u64,
    bell: Doorbell,
    /// The private copy of the last frame taken, which the guest cannot change.
    copy: Vec<u8>,
    /// Whether the durability setting is `disk` (R6).
    disk: bool,
    /// Whether the host *syncs first*: a record reaches the disk before any peer learns of it. The
    /// file then has the mark [`read::DURABLE`], and needs no recovery after a reboot (R10).
    syncs_first: bool,
    /// Whether *copies*, the records of other servers, count before their sync although the host
    /// syncs first. That needs a guest which holds back its replies until the sync (R9, R10).
    shows_copies: bool,
    /// Whether a copy that counts at once was appended since the last commit (R10).
    unsynced_copies: bool,
    /// Whether a record was appended that counts only after the next commit (R10).
    uncounted: bool,
    /// Since the last sync, a word of the header that peers rely on has changed.
    unsynced: Cell<bool>,
    /// The number of calls of [`Self::commit`] that have synced the file.
    commits: u64,
    /// Whether this start found fewer records than the guest had been shown (R10).
    lost_copies: bool,
    /// Whether the file must survive a power failure (R6).
    lasts: bool,
    /// An append failed because the reclaiming of the space that it needs is not yet synced (R6).
    starved: bool,
    /// The guest's latest sync request for which a sync has begun (R9).
    begun: u64,
    /// Whether the start of a stream may have moved since the last background sync began. The next
    /// one must then include the header (R6).
    header_changed: bool,
    tags: Option<Tags>,
    asked: Asked,
}

impl<R: WordsMut, W: Words> HostRegisters<R, W> {
    /// Formats an empty read file. Both files must have the sizes given by `geometry`.
    pub fn create(geometry: Geometry, read: R, write: W) -> Result<Self, LayoutError> {
        geometry.format_read(&read);
        geometry.check_read(&read)?;
        geometry.check_write(&write)?;
        let mut this = Self::empty(geometry, read, write, None);
        this.set_consumed(0);
        Ok(this)
    }

    /// Reopens the read file of an earlier run in the same boot. Checks every record and ignores
    /// unpublished data. The caller restores the stable cut with [`Self::set_stable`].
    /// Also checks the records against the `tags` of that run, if it had any (T2).
    pub fn reopen(
        geometry: Geometry,
        read: R,
        write: W,
        tags: Option<Tags>,
    ) -> Result<Self, ReopenError> {
        geometry.check_read(&read)?;
        geometry.check_write(&write)?;
        let mut this = Self::empty(geometry, read, write, tags);
        this.syncs_first = this.header(read::DURABLE) == SET;
        this.drops = this.read.load(read::DROPS, Ordering::Relaxed);
        if this.syncs_first && broken(Canary::R10EndsRecovery) {
            this.set_header(read::RECOVERING, 0);
        }
        if this.recovering() {
            return Err(ReopenError::Recovering);
        }
        let crc = crc_of(this.consumed);
        let crcs = this.header(read::CONSUMED_CRCS);
        // A kill in `set_consumed` may leave the old value beside the new CRCs, so either CRC may
        // fit (T4).
        let (old_crc, new_crc) = (crcs >> 32, crcs & 0xffff_ffff);
        let fits = crc == old_crc || crc == new_crc;
        if this.kept_checks() && !(fits || broken(Canary::T4Unchecked)) {
            return Err(ReopenError::Header);
        }
        // Frames begin at whole words. Store the rounded offset, because the guest reads it too.
        this.set_consumed(this.consumed & !7);
        let floors = ServerId::all(geometry.n).map(|server| this.valid_floor(server));
        let floors = floors.collect::<Option<Vec<u32>>>().ok_or(ReopenError::Header)?;
        // A host's own floor is its incarnation. Only the floor's word can show damage by itself.
        if u64::from(floors[geometry.server.index()]) != this.header(read::INCARNATION) {
            return Err(ReopenError::Header);
        }
        for writer in ServerId::all(geometry.n) {
            this.scan(writer)?;
        }
        if this.syncs_first {
            this.expose_anew();
        }
        this.check_own_past()?;
        Ok(this)
    }

    /// Starts recovery and keeps the intact part of the read file (R6). Formats the file if nothing
    /// is intact. Also formats it if this server is still retired, because the other hosts then
    /// ignore its records. Skips the frames in the write file, because they were written for a
    /// stream that may be lost. Both files must have the sizes given by `geometry`.
    /// With `tags`, a record is intact only if it also fits them (T2).
    pub fn recover(
        geometry: Geometry,
        read: R,
        write: W,
        tags: Option<Tags>,
    ) -> Result<Self, LayoutError> {
        let floor = read.load(floor_word(geometry.server), Ordering::Relaxed);
        let retired = floor_from_word(floor).is_some_and(is_retired);
        if geometry.check_read(&read).is_err() || retired {
            // Set the recovery flag first, so that the header is never valid without it.
            read.clear(0, (HEADER_BYTES / 8) as usize);
            read.store(read::RECOVERING, SET, Ordering::Relaxed);
            // The rings may still hold records, which `salvage` must not find.
            ServerId::all(geometry.n).for_each(|k| geometry.stream_ring(k).put(&read, 0, &[0; 8]));
            geometry.format_read(&read);
        }
        geometry.check_read(&read)?;
        geometry.check_write(&write)?;
        let mut this = Self::empty(geometry, read, write, tags);
        this.syncs_first = this.header(read::DURABLE) == SET;
        this.begin_recovery();
        this.drops = this.read.load(read::DROPS, Ordering::Relaxed);
        for server in ServerId::all(geometry.n) {
            // A damaged floor is learned again from the other hosts.
            this.set_floor(server, this.floor(server));
            this.salvage(server);
        }
        // An unexposed record may depend on a record that every host has lost.
        this.expose();
        this.forget_unexposed();
        Ok(this)
    }

    /// Marks the file as recovering, and skips the guest's frames. Do this before any other change:
    /// the mark warns the guest, and it restarts the recovery if this process is killed.
    pub fn begin_recovery(&mut self) {
        self.read.store(read::CLEAN, 0, Ordering::Relaxed);
        self.read.store(read::RECOVERING, SET, Ordering::Relaxed);
        // A recovery asks all peers, so no confirmation is needed after it.
        self.confirm();
        let all_hosts = (1 << self.geometry.n) - 1;
        self.set_waits(all_hosts ^ (1 << self.geometry.server.0));
        self.read.fence();
        self.skip_frames();
    }

    /// Notes that the file is in use in this `boot` of the machine. Unless the host recovers, its
    /// stream is then [unconfirmed](Self::is_unconfirmed).
    pub fn begin_use(&mut self, boot: u64) {
        // A disk can be rolled back without a reboot, so every start needs confirmation (R13). An
        // existing mark stays, because it may say that the machine has rebooted.
        let needs_mark = !self.recovering() && !self.is_unconfirmed();
        if needs_mark && !broken(Canary::R13OnlyAfterReboot) {
            self.set_header(read::UNCONFIRMED, STARTED);
        }
        if self.header(read::BOOT) != boot && !self.recovering() {
            self.set_header(read::UNCONFIRMED, SET);
            if self.syncs_first {
                // The write file is never synced, so its frames may be torn.
                self.skip_frames();
            }
        }
        self.set_header(read::CLEAN, 0);
        self.set_header(read::BOOT, boot);
    }

    /// Whether the file may have been rolled back, as far as this host knows. Only its peers can
    /// tell, so meanwhile the host neither admits a record nor vouches for its lengths (R13).
    pub fn is_unconfirmed(&self) -> bool {
        self.header(read::UNCONFIRMED) != 0
    }

    /// Ends the wait for the peers to confirm that this host's stream was not rolled back (R13).
    pub fn confirm(&mut self) {
        self.set_header(read::UNCONFIRMED, 0);
    }

    /// Consumes all frames unread. The guest chooses the head, so it is rounded to a whole word.
    fn skip_frames(&mut self) {
        self.set_consumed(self.write.load(write::HEAD, Ordering::Acquire) & !7);
    }

    /// Publishes how much of the write file is consumed. The CRCs of the old and the new value are
    /// stored first, so that a kill between the two stores does not look like damage (T4).
    fn set_consumed(&mut self, consumed: u64) {
        let old = std::mem::replace(&mut self.consumed, consumed);
        let old = if broken(Canary::T4OnlyNew) { consumed } else { old };
        if broken(Canary::T4StoredLast) {
            self.read.store(read::CONSUMED, consumed, Ordering::Release);
        }
        let crcs = crc_of(old) << 32 | crc_of(consumed);
        self.read.store(read::CONSUMED_CRCS, crcs, Ordering::Relaxed);
        self.read.store(read::CONSUMED, consumed, Ordering::Release);
    }

    /// Whether the last host that used the file kept up the CRCs, and the tags if they were on.
    ///
    /// Every host raises `SAYS_SYNCED` when a guest connects, and a host that keeps the checks
    /// copies it to `CHECKS_KEPT`. Release 0.2 keeps neither check and makes no copy, so a lower
    /// copy shows that it has used the file. A copy of 0 was never written.
    fn kept_checks(&self) -> bool {
        self.header(read::CHECKS_KEPT) >= self.header(read::SAYS_SYNCED).max(1)
    }

    /// Whether this host is recovering (R6).
    pub fn recovering(&self) -> bool {
        self.header(read::RECOVERING) != 0
    }

    /// Publishes the hosts that recovery waits for, one bit each, for status reports (R6).
    pub fn set_waits(&self, hosts: u64) {
        self.read.store(read::WAITS, hosts, Ordering::Release);
    }

    /// Ends recovery: this server's stream is complete and continues under `incarnation` (R6). If
    /// more than `f` hosts lost their unsynced records, `lost_at` is the time of that loss.
    pub fn recovered(&self, incarnation: u32, lost_at: Option<Micros>) {
        self.set_waits(0);
        // With durability `disk`, no reply has depended on an unsynced record, so no loss is
        // reported.
        if let Some(at) = lost_at.filter(|_| !self.disk) {
            self.read.store(read::LOST_AT, at.0, Ordering::Relaxed);
        }
        self.read.store(read::INCARNATION, u64::from(incarnation), Ordering::Relaxed);
        self.read.store(read::RECOVERING, 0, Ordering::Release);
        // The fetched records may exist on only one other disk.
        self.persist();
    }

    /// Makes the current contents survive a power failure, because peers will rely on them (R6).
    /// With durability `disk` the next commit syncs them. Otherwise they are synced now.
    fn persist(&self) {
        self.unsynced.set(true);
        if !self.disk {
            self.must_sync();
        }
    }

    /// The *floor* of `server`: the lowest of its incarnations whose records are accepted. Each
    /// recovery begins a new incarnation, so the floor shuts out records that were still in transit
    /// (R6). This server's own floor is its current incarnation. A damaged floor reads as 0.
    pub fn floor(&self, server: ServerId) -> u32 {
        self.valid_floor(server).unwrap_or(0)
    }

    /// The [floors](Self::floor) of all servers.
    pub fn floors(&self) -> Box<[u32]> {
        ServerId::all(self.geometry.n).map(|server| self.floor(server)).collect()
    }

    fn valid_floor(&self, server: ServerId) -> Option<u32> {
        floor_from_word(self.read.load(floor_word(server), Ordering::Relaxed))
    }

    /// Stores the floor of `server` (R6). A floor never decreases.
    pub fn set_floor(&self, server: ServerId, floor: u32) {
        let rises = floor > self.floor(server);
        self.read.store(floor_word(server), floor_to_word(floor), Ordering::Relaxed);
        self.unsynced.set(true);
        if rises {
            self.persist();
        }
    }

    fn empty(geometry: Geometry, read: R, write: W, tags: Option<Tags>) -> Self {
        let bell = Doorbell::resume(&read, read::HOST_NAP);
        let consumed = read.load(read::CONSUMED, Ordering::Relaxed);
        let this = HostRegisters {
            streams: (0..geometry.n).map(|_| Stream::empty(0, 0, None)).collect(),
            geometry,
            read,
            write,
            consumed,
            taking: 0,
            bad_head: None,
            drops: 0,
            bell,
            copy: Vec::new(),
            disk: false,
            syncs_first: false,
            shows_copies: false,
            unsynced_copies: false,
            uncounted: false,
            commits: 0,
            lost_copies: false,
            unsynced: Cell::new(false),
            lasts: false,
            starved: false,
            begun: 0,
            header_changed: false,
            tags: None,
            asked: Asked::NOTHING,
        };
        // If a release without tags has used the file since, its records would all look damaged.
        HostRegisters { tags: tags.filter(|_| this.kept_checks()), ..this }
    }

    /// The owner and the sizes of the files.
    pub fn geometry(&self) -> &Geometry {
        &self.geometry
    }

    /// Copies the next frame out of the write file. The frame stays there until [`Self::consume`].
    /// Garbage is skipped at once.
    pub fn take(&mut self) -> Taken<'_> {
        let head = self.write.load(write::HEAD, Ordering::Acquire);
        let ring = self.geometry.frame_ring();
        let waiting = head.wrapping_sub(self.consumed);
        if waiting == 0 {
            return Taken::Nothing;
        }
        if !self.valid_head(head) {
            // Count an invalid head once, and wait for a valid one.
            if self.bad_head != Some(head) {
                self.bad_head = Some(head);
                self.count(Counter::BadHead, 1);
            }
            return Taken::Nothing;
        }
        let first = ring.get_word(&self.write, self.consumed);
        let len = (first & 0xffff_ffff) as usize;
        let max = FRAME_HEADER_BYTES - 8 + self.geometry.limits.max_body_bytes();
        let fits = (FRAME_HEADER_BYTES - 8..=max).contains(&len) && 8 + padded(len) <= waiting;
        let has_magic = first >> 32 == FRAME_MAGIC >> 32;
        if !has_magic || !fits {
            // Without a valid length, the start of the next frame cannot be found.
            self.set_consumed(head);
            return Taken::Garbage;
        }
        // Read the frame once and use only the copy, because the guest can change the file.
        self.copy.clear();
        ring.get(&self.write, self.consumed + 8, len, &mut self.copy);
        self.taking = 8 + padded(len);
        let (header, body) = self.copy.split_at(FRAME_HEADER_BYTES - 8);
        let word = |i: usize| u64::from_le_bytes(header.as_chunks().0[i]);
        Taken::Frame(Frame { seq: Seq(word(0)), drops: word(1), body })
    }

    /// Rereads the body of the last [`Self::take`] from the write file. Only for
    /// [`Canary::R1DoubleFetch`].
    pub fn fetch_again(&self) -> Option<Vec<u8>> {
        broken(Canary::R1DoubleFetch).then(|| {
            let ring = self.geometry.frame_ring();
            let mut again = Vec::new();
            ring.get(&self.write, self.consumed + 8, self.copy.len(), &mut again);
            again.split_off(FRAME_HEADER_BYTES - 8)
        })
    }

    /// Whether `head` could be the end of a complete frame.
    fn valid_head(&self, head: u64) -> bool {
        let waiting = head.wrapping_sub(self.consumed);
        waiting <= self.geometry.limits.write_ring_bytes && waiting.is_multiple_of(8)
    }

    /// Removes the frame that [`Self::take`] returned from the write file.
    pub fn consume(&mut self) {
        let taken = std::mem::take(&mut self.taking);
        self.set_consumed(self.consumed.wrapping_add(taken));
    }

    /// Notifies the guest that its frame for record `seq` was dropped. `orders` holds the indexes
    /// of the failed requests, each below [`MAX_ORDERS_PER_BATCH`]. Returns the new drop count.
    pub fn notify_drop(&mut self, seq: Seq, reason: DropReason, orders: &[usize]) -> u64 {
        self.add(Counter::dropped(reason), 1);
        self.notify_without_blame(seq, reason, orders)
    }

    /// Like [`Self::notify_drop`], but counts nothing against the guest. This is for a frame that a
    /// correct guest may have written, such as a PROPOSE just after its host has restarted (Y2).
    pub fn notify_without_blame(&mut self, seq: Seq, reason: DropReason, orders: &[usize]) -> u64 {
        let mut bits = [0u64; MAX_ORDERS_PER_BATCH / 64];
        for order in orders {
            bits[order / 64] |= 1 << (order % 64);
        }
        for (i, word) in bits.iter().enumerate() {
            self.read.store(read::DROP_ORDERS + i, *word, Ordering::Relaxed);
        }
        self.read.store(read::DROP_SEQ, seq.0, Ordering::Relaxed);
        self.read.store(read::DROP_REASON, reason as u64, Ordering::Relaxed);
        self.drops = self.drops.wrapping_add(1);
        // The count is stored last: a guest that sees it rise finds the whole notice.
        self.read.store(read::DROPS, self.drops, Ordering::Release);
        self.drops
    }

    /// Drops notified so far.
    pub fn drops(&self) -> u64 {
        self.drops
    }

    /// Tells the guest the state of the link to a peer's host, so that it can suspect a crashed
    /// sequencer before its time-out (R8).
    pub fn hint(&self, peer: ServerId, state: LinkState, silence: Micros) {
        self.read.store(hint_word(peer, read::SILENCE), silence.0, Ordering::Relaxed);
        self.read.store(hint_word(peer, read::STATE), state as u64, Ordering::Release);
    }

    /// Publishes how many records of this server's stream a peer's host holds (R8).
    pub fn hint_held(&self, peer: ServerId, records: Seq) {
        // The word names the guest's connection, so that it is void under a host of an earlier
        // release, which would not update it. See `Geometry::held_word`.
        let connection = self.header(read::SAYS_SYNCED) & 0xffff;
        let word = (records.0.wrapping_add(1) << 16) | connection;
        self.read.store(self.geometry.held_word(peer), word, Ordering::Relaxed);
    }

    /// Publishes whether this server's stream is full, so that the guest can report it.
    pub fn set_stream_full(&self, full: bool) {
        self.read.store(read::STREAM_FULL, u64::from(full), Ordering::Relaxed);
    }

    /// Loads a header word of the read file, such as the boot id, incarnation or clean flag.
    pub fn header(&self, which: usize) -> u64 {
        self.read.load(which, Ordering::Relaxed)
    }

    /// Stores one of the header words that the host agent manages. Panics for any other word.
    pub fn set_header(&self, which: usize, value: u64) {
        let marks = [read::BOOT, read::CLEAN, read::DURABLE, read::RECOVERING, read::UNCONFIRMED];
        let offers = [read::CLIENT_SLOTS, read::TAKES_PATHS, read::TAKES_TICKS, read::ONLY_TICKETS];
        let open = marks.contains(&which) || offers.contains(&which) || which == read::MAX_PAYLOAD;
        assert!(open, "callers may not set this header word");
        self.read.store(which, value, Ordering::Release);
    }

    /// Whether the latest records may be lost (R6). That is the case if the file is from another
    /// `boot` and could hold unsynced records when the machine went down. It is also the case if
    /// copies are gone without a reboot, because the guest may have read them (R10).
    pub fn may_lack_records(&self, boot: u64) -> bool {
        if self.header(read::BOOT) == boot {
            return self.lost_copies;
        }
        let kept = self.header(read::DURABLE) == SET || self.header(read::CLEAN) == SET;
        !kept && !broken(Canary::R6OtherBoot)
    }

    /// Notes for the guest's status that the file was found damaged, at this time since 1970.
    pub fn note_damage(&self, at: Micros) {
        let count = self.header(read::MENDED).saturating_add(1);
        self.read.store(read::MENDED, count, Ordering::Relaxed);
        self.read.store(read::MENDED_AT, at.0, Ordering::Relaxed);
        self.unsynced.set(true);
    }

    /// Announces that the host is about to sleep. The caller must then check for frames once more.
    pub fn doze(&mut self) {
        self.bell.doze(&self.read, read::HOST_NAP, News::ELSE);
    }

    /// Announces that the host is awake.
    pub fn wake(&mut self) {
        self.bell.wake(&self.read, read::HOST_NAP);
    }

    /// Whether the write file holds anything new.
    pub fn has_frames(&self) -> bool {
        let head = self.write.load(write::HEAD, Ordering::Acquire);
        // Report an invalid head once, so that it is counted.
        head != self.consumed && (self.valid_head(head) || self.bad_head != Some(head))
    }

    /// Whether the guest is asleep and needs the doorbell to notice `news`.
    pub fn must_ring(&mut self, news: News) -> bool {
        self.bell.must_ring(&self.write, write::GUEST_NAP, news)
    }
}

fn crc_of(word: u64) -> u64 {
    crc32fast::hash(&word.to_le_bytes()).into()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::crypto::ClusterId;
    use crate::layout::stream_word;
    use crate::limits::RegisterLimits;
    use crate::record::{Record, Stamp};
    use crate::words::VecWords;

    fn geometry(ring_bytes: u64) -> Geometry {
        let write_ring_bytes = ring_bytes;
        let limits = RegisterLimits { max_payload_bytes: 64, ring_bytes, write_ring_bytes };
        Geometry { n: 3, server: ServerId(0), cluster: ClusterId([1; 32]), limits }
    }

    /// New files: the read file and the write file.
    fn files(geometry: Geometry) -> (Arc<VecWords>, Arc<VecWords>) {
        let words = |bytes: u64| Arc::new(VecWords::new((bytes / 8) as usize));
        (words(geometry.read_file_bytes()), words(geometry.write_file_bytes()))
    }

    #[test]
    fn a_read_file_whose_counts_do_not_fit_its_records_is_refused() {
        let geometry = geometry(1 << 9);
        let reopened = |pokes: &[(u16, usize, u64)]| {
            let (read, write) = files(geometry);
            let mut host = HostRegisters::create(geometry, read.clone(), write.clone()).unwrap();
            // This server's record depends on one of server 1.
            for (writer, seen) in [(1, [0, 0, 0]), (0, [0, 1, 0])] {
                let writer = ServerId(writer);
                let seen = Box::from(seen);
                let stamp = Stamp {
                    writer,
                    seq: Seq(1),
                    time: Micros(0),
                    elapsed: 0,
                    incarnation: 0,
                    seen,
                };
                let mut bytes = Vec::new();
                Record::encode(&stamp, &[], &mut bytes);
                host.append(&Record { stamp, body: &[] }, &bytes).unwrap();
            }
            host.expose();
            for (writer, which, value) in pokes {
                read.store(stream_word(ServerId(*writer), *which), *value, Ordering::Relaxed);
            }
            HostRegisters::reopen(geometry, read, write, None).map(|_| ())
        };
        let damaged = |writer, seq| Err(ReopenError::Damaged { writer: ServerId(writer), seq });
        assert_eq!(reopened(&[]), Ok(()));
        for (which, value) in [
            (read::FIRST_SEQ, 2),
            (read::FIRST_AT, 8),
            (read::COPIED_AT, 1 << 20),
            (read::COPIED_AT, u64::MAX),
            (read::EXPOSED_SEQ, 2),
            (read::EXPOSED_SEQ, u64::MAX),
        ] {
            assert_eq!(reopened(&[(1, which, value)]), damaged(1, 1));
        }
        assert_eq!(reopened(&[(1, read::COPIED_SEQ, 2)]), damaged(1, 2));
        // A record that this server's stream depends on is missing.
        let vanished = [(1, read::COPIED_SEQ, 0), (1, read::EXPOSED_SEQ, 0)];
        let missing = ReopenError::Missing { writer: ServerId(1), seq: 1 };
        assert_eq!(reopened(&vanished), Err(missing));
    }

    /// Otherwise one flipped bit could make a host skip recovery after a power failure (R6).
    #[test]
    fn no_flipped_bit_sets_a_mark_or_ends_a_recovery() {
        let geometry = geometry(1 << 9);
        let (read, write) = files(geometry);
        let host = HostRegisters::create(geometry, read.clone(), write.clone()).unwrap();
        host.set_header(read::BOOT, 7);
        let flip = |word: usize, bit: u32| {
            read.store(word, read.load(word, Ordering::Relaxed) ^ 1 << bit, Ordering::Relaxed);
        };
        for (word, bit) in
            [read::CLEAN, read::DURABLE].map(|w| (0..64).map(move |b| (w, b))).into_iter().flatten()
        {
            flip(word, bit);
            assert!(host.may_lack_records(8), "bit {bit} of word {word}");
            flip(word, bit);
        }
        host.set_header(read::CLEAN, SET);
        assert!(!host.may_lack_records(8));
        drop(host);
        let host = HostRegisters::recover(geometry, read.clone(), write, None).unwrap();
        for bit in 0..64 {
            flip(read::RECOVERING, bit);
            assert!(host.recovering(), "bit {bit}");
            flip(read::RECOVERING, bit);
        }
    }
}
