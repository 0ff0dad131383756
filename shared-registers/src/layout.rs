//! The layout of the two *register files*, the shared memory between a trusted host and its guest,
//! which runs the replica and may be compromised. Processes of different releases map the same
//! files, so a word must keep its position and its meaning. A [`Geometry`] computes the sizes and
//! offsets that depend on the cluster.
//!
//! * **Read file** (the host writes, the guest reads): a header page, one ring per server, and a
//!   page with the synced record counts and the tickets.
//! * **Write file** (the guest writes, the host reads): a header page and one ring of frames.
//!
//! A server's ring holds its *stream*, the append-only log of its records. The guest cannot change
//! the read file, and the host trusts nothing in the write file. The header has no checksum as a
//! whole, so the words that decide about recovery are encoded such that a flipped bit cannot make a
//! host skip a recovery.
//!
//! Both files are padded to a power of two, because a virtual machine sees them as devices. Each
//! side's doorbell word is in the file that it writes.
//!
//! `docs/internals/protocol` has the rules that labels such as Y9 name, and a glossary.

use std::ops::Range;
use std::sync::atomic::Ordering;

use crate::crypto::ClusterId;
use crate::ids::ServerId;
use crate::limits::{MAX_RING_BYTES, MAX_SERVERS, MIN_RING_BYTES, RegisterLimits};
use crate::ticket;
use crate::words::{Ring, Words, WordsMut};

/// Bytes of either file's header.
pub const HEADER_BYTES: u64 = 4096;
/// `DifATo_R`: the first word of a read file.
pub(crate) const READ_MAGIC: u64 = u64::from_le_bytes(*b"DifATo_R");
/// `DifATo_W`: the first word of a write file.
pub const WRITE_MAGIC: u64 = u64::from_le_bytes(*b"DifATo_W");
/// Version of both layouts and of the record format.
pub const VERSION: u64 = 9;
/// The version of a read file that may hold [marked](crate::record::is_marked) records. Earlier
/// releases refuse it, instead of taking those records for damage (Y9).
pub const MARKED_VERSION: u64 = 10;

/// The value of [`read::RECOVERING`] after a failed sync. Memory and disk may differ, and later
/// syncs would not report it.
pub const SYNC_FAILED: u64 = u64::from_le_bytes(*b"syncfail");
/// The value of [`read::RECOVERING`] after a sync has failed only because the disk was full. The
/// next host writes the file anew, and then recovers (R11).
pub const DISK_FULL: u64 = u64::from_le_bytes(*b"diskfull");
/// The value of [`read::RECOVERING`] in a file that the peers have shown to be outdated, and that
/// must not be continued (R13).
pub const OUTDATED: u64 = u64::from_le_bytes(*b"outdated");

/// The value of [`read::UNCONFIRMED`] after a start without a reboot (R13).
pub(crate) const STARTED: u64 = u64::from_le_bytes(*b"started.");

/// The value of [`read::RECOVERING`] after a sync has failed with this error.
pub fn sync_failure_mark(error: &std::io::Error) -> u64 {
    if crate::disk_space::is_out_of_space(error) { DISK_FULL } else { SYNC_FAILED }
}

/// Words of the read file's header.
pub mod read {
    /// `super::READ_MAGIC`.
    pub const MAGIC: usize = 0;
    /// [`super::VERSION`] or [`super::MARKED_VERSION`].
    pub const VERSION: usize = 1;
    /// `server id | n << 16`.
    pub const SERVER: usize = 2;
    /// Bytes of each stream's ring.
    pub const RING_BYTES: usize = 3;
    /// The cluster's id: four words.
    pub const CLUSTER: usize = 4;
    /// First eight bytes of the digest of the machine's boot id under which the file was written.
    pub const BOOT: usize = 8;
    /// The host's incarnation (R6). When it changes, the guest rereads the streams.
    pub const INCARNATION: usize = 9;
    /// [`super::SET`] after a clean shutdown.
    pub const CLEAN: usize = 10;
    /// Nonzero during recovery (R6). The host then admits no frames, and streams may shrink.
    pub const RECOVERING: usize = 11;
    /// One bit per host that the recovery waits for.
    pub const WAITS: usize = 12;
    /// [`super::SET`] while records leave this host only once they are synced (R10).
    pub const DURABLE: usize = 13;
    /// Nonzero if the host publishes [synced counts](super::Geometry::synced_word) (R9). The value
    /// changes with each guest connection, and is odd with durability `disk`. A guest that
    /// [echoes](super::write::HEEDS) an odd value promises to reply only for synced records.
    pub const SAYS_SYNCED: usize = 14;
    /// The time of the last recovery that involved enough hosts for unsynced records to be lost
    /// (R6, durability `process`). Microseconds since 1970, or 0 for never.
    pub const LOST_AT: usize = 15;
    /// The host's bell word.
    pub const HOST_NAP: usize = 16;
    /// Bytes of the write file's ring that the host has consumed, since the beginning.
    pub const CONSUMED: usize = 17;
    /// 1 while the guest's own stream's ring is full (R7): no frame is taken.
    pub const STREAM_FULL: usize = 18;
    /// One bit for each [slot](super::Geometry::client_slot) that is written (K2). The upper half
    /// counts the writes.
    pub const CLIENT_SLOTS: usize = 19;
    /// Always 1. Otherwise a guest of release 0.7.0 drops requests that share a signature.
    pub const TAKES_PATHS: usize = 20;
    /// Always 1. Otherwise a guest of release 0.7.0 proposes no ticks (L3).
    pub const TAKES_TICKS: usize = 21;
    /// The CRCs of the previous and the present value of [`CONSUMED`], in one sector with it (T4).
    pub const CONSUMED_CRCS: usize = 22;
    /// A copy of [`SAYS_SYNCED`]. The copy is lower if release 0.2 has used the file since. That
    /// release keeps neither tags nor [`CONSUMED_CRCS`], so the next start must not check them.
    pub const CHECKS_KEPT: usize = 23;
    /// The number of drops so far that the guest must acknowledge. Each overwrites the last notice.
    pub const DROPS: usize = 24;
    /// Drop notice: the stream position that the dropped frame would have had.
    pub const DROP_SEQ: usize = 25;
    /// Drop notice: a [`super::DropReason`].
    pub const DROP_REASON: usize = 26;
    /// [`super::SET`] from a reboot until the peers have confirmed the own stream, and
    /// `STARTED` from any other start until then (R13).
    pub const UNCONFIRMED: usize = 27;
    /// Drop notice: one bit per request of the frame that failed; 16 words.
    pub const DROP_ORDERS: usize = 28;
    /// Nonzero while the host drops PROPOSEs, until it has admitted a CHANGE (Y2).
    pub const FENCED: usize = 44;
    /// How many microseconds a sync of records usually takes (Y1).
    pub const USUAL_SYNC: usize = 45;
    /// Two words: for syncs that the host waits for, and for those in the background. Each is odd
    /// while a sync runs, and new for each sync.
    pub const SYNCING: [usize; 2] = [48, 49];
    /// How many microseconds the last [slow](crate::limits::SLOW_SYNC_MS) sync took.
    pub const SLOW_SYNC: usize = 50;
    /// Always 1. It tells a guest of release 0.7.0 to accept only tickets (E6).
    pub const ONLY_TICKETS: usize = 51;
    /// The `max_payload_bytes` with which the host was started.
    pub const MAX_PAYLOAD: usize = 52;
    /// How often a start has found this file damaged. An ordinary power failure does not count.
    pub const MENDED: usize = 56;
    /// When a start last found this file damaged: microseconds since 1970, or 0 for never.
    pub const MENDED_AT: usize = 57;
    /// One bit per peer that has another history (R12). It is encoded like one of `FLOORS`.
    pub const DIFFERING: usize = 58;
    /// The host's counters: see [`crate::host_side::Counter`].
    pub const COUNTERS: usize = 64;
    /// Room for this many counters.
    pub const COUNTERS_LEN: usize = 32;
    /// Per server: the lowest accepted incarnation (R6). The upper half holds its complement, to
    /// detect damage.
    pub(crate) const FLOORS: usize = 96;
    /// Per server: hints for the guest about the link to that server (R8), and about how far that
    /// server's stream may be reclaimed.
    pub(crate) const HINTS: usize = 128;
    /// Words per server in [`HINTS`].
    pub(crate) const HINT_WORDS: usize = 4;
    /// Hint: a [`super::LinkState`].
    pub const STATE: usize = 0;
    /// Hint: microseconds in which nothing was heard.
    pub const SILENCE: usize = 1;
    /// Hint: how many records of its stream the last stable checkpoint covers (section 6).
    pub const STABLE_SEQ: usize = 2;
    /// Hint: the offset after the records of [`STABLE_SEQ`]. Later records use up the ring's room
    /// (R7). The offset is lowered by the trailers that those later records lack (T3), so that all
    /// guests see the same room (U1).
    pub const STABLE_AT: usize = 3;
    /// Per stream: its state. The summaries of reclaimed records (R12) fill the rest of the header.
    pub const STREAMS: usize = 256;
    /// Words per stream in [`STREAMS`].
    pub(crate) const STREAM_WORDS: usize = 8;
    /// Stream state: records reclaimed.
    pub const FIRST_SEQ: usize = 0;
    /// Stream state: the offset of the first retained record. After a kill it may point to a
    /// reclaimed record; that record's own number shows this.
    pub const FIRST_AT: usize = 1;
    /// Stream state: records that the host has. With [`DURABLE`], only the synced ones.
    pub const COPIED_SEQ: usize = 2;
    /// Stream state: the offset after the records that the host has.
    pub const COPIED_AT: usize = 3;
    /// Stream state: records exposed to the guest (R4).
    pub const EXPOSED_SEQ: usize = 4;
    /// Stream state: the offset after the exposed records.
    pub const EXPOSED_AT: usize = 5;
    /// Stream state: the last CHANGE among the records reclaimed: its term + 1, or 0 for none (R1).
    pub const CHANGED: usize = 6;
    /// Stream state: during a jump, the new [`CHANGED`] plus 1; otherwise 0 (section 6).
    pub const ARRIVING: usize = 7;
}

/// Words of the write file's header. Host, guard, guest and backup all take their positions here.
pub mod write {
    #[cfg(test)]
    use std::ops::Range;

    #[cfg(test)]
    use crate::ticket;

    /// [`super::WRITE_MAGIC`].
    pub const MAGIC: usize = 0;
    /// [`super::VERSION`].
    pub const VERSION: usize = 1;
    /// The disk that a new guest would get by the free space (U15). The guard, which is the trusted
    /// process that starts and replaces the guest, writes this one word.
    pub const DISK_OFFER: usize = 15;
    /// The guest's bell word.
    pub const GUEST_NAP: usize = 16;
    /// The offset after the last complete frame.
    pub const HEAD: usize = 17;
    /// The guest's request for a sync (R9). The upper 48 bits say how many records its own stream
    /// must have first. The low 16 bits count its requests, so that a repeated one looks new.
    pub const WANTS_SYNC: usize = 18;
    /// A copy of [`super::read::SAYS_SYNCED`], if the guest replies only for synced records (R9).
    pub const HEEDS: usize = 19;
    /// The guest raises this after it has written a [question](super::question_word) (E2).
    pub const ASKED: usize = 20;
    /// The guest's wait word, which only its guard reads (U5).
    pub const WAITS: usize = 21;
    /// The number of snapshot files that this server's guests have mended.
    pub const MENDED: usize = 22;
    /// When a snapshot file was last mended, in milliseconds since 1970.
    pub const MENDED_AT: usize = 23;
    /// The application's call that is running, or 0. It is in no cache line that the host polls.
    pub const EXECUTING: usize = 24;
    /// The call in which a guest last ended, or 0 once one has got past it.
    pub const ENDED_IN: usize = 25;
    /// What the guard writes for the guest's status.
    pub const GUARD_NOTICE: usize = 26;
    /// The words of [`GUARD_NOTICE`].
    pub const GUARD_NOTICE_WORDS: usize = 6;
    /// What the daily backup writes for the guest's status.
    pub const BACKUP_NOTICE: usize = 32;
    /// The words of [`BACKUP_NOTICE`].
    pub const BACKUP_NOTICE_WORDS: usize = 4;
    /// A copy of [`HEEDS`], if the guest allows marked records (Y9).
    pub const ALLOWS_MARKS: usize = 36;
    /// What `difato server catalog` writes for the guest's status (F4).
    pub const CATALOG_NOTICE: usize = 37;
    /// The words of [`CATALOG_NOTICE`].
    pub const CATALOG_NOTICE_WORDS: usize = 2;
    /// The time between two backups. It belongs to the [backup's notice](BACKUP_NOTICE).
    pub const BACKUP_PERIOD: usize = 39;
    /// The highest order number that this server's guests have executed (U10).
    pub const EXECUTED: usize = 40;
    /// The slots for the guest's [questions](super::question_word) (E2).
    pub(crate) const QUESTIONS: usize = 64;
    /// Where a host lists its open items for the guest's status (F9). In a stored file, the 64
    /// words before may hold bits that no longer mean anything.
    pub const OPEN_ITEMS: usize = 320;
    /// The words of [`OPEN_ITEMS`]. An unused word is 0.
    pub const OPEN_ITEM_WORDS: usize = 128;

    /// Every range that is in use, in ascending order.
    #[cfg(test)]
    const RANGES: &[Range<usize>] = &[
        words(MAGIC, 1),
        words(VERSION, 1),
        words(DISK_OFFER, 1),
        words(GUEST_NAP, 1),
        words(HEAD, 1),
        words(WANTS_SYNC, 1),
        words(HEEDS, 1),
        words(ASKED, 1),
        words(WAITS, 1),
        words(MENDED, 1),
        words(MENDED_AT, 1),
        words(EXECUTING, 1),
        words(ENDED_IN, 1),
        words(GUARD_NOTICE, GUARD_NOTICE_WORDS),
        words(BACKUP_NOTICE, BACKUP_NOTICE_WORDS),
        words(ALLOWS_MARKS, 1),
        words(CATALOG_NOTICE, CATALOG_NOTICE_WORDS),
        words(BACKUP_PERIOD, 1),
        words(EXECUTED, 1),
        words(QUESTIONS, ticket::SLOTS * ticket::QUESTION_BYTES / 8),
        words(OPEN_ITEMS, OPEN_ITEM_WORDS),
    ];

    #[cfg(test)]
    const fn words(first: usize, count: usize) -> Range<usize> {
        first..first + count
    }

    #[cfg(test)]
    mod tests {
        use super::RANGES;

        #[test]
        fn the_ranges_do_not_overlap_and_fit_the_header() {
            for pair in RANGES.windows(2) {
                assert!(pair[0].end <= pair[1].start, "{pair:?}");
            }
            assert!(RANGES.iter().all(|it| 8 * it.end as u64 <= crate::layout::HEADER_BYTES));
        }

        #[test]
        fn each_position_has_a_range() {
            let module = include_str!("layout.rs").split("pub mod write {").nth(1).unwrap();
            let constants = module.split("const RANGES").next().unwrap();
            let is_position = |line: &&str| line.contains(" const ") && !line.contains("_WORDS:");
            assert_eq!(constants.lines().filter(is_position).count(), RANGES.len());
        }
    }
}

/// First word of a frame: this in the upper half, the length of what follows in the lower.
pub const FRAME_MAGIC: u64 = 0x4472_4146 << 32;
/// Bytes of a frame before its body: its first word, `seq`, `drops`.
pub const FRAME_HEADER_BYTES: usize = 24;

/// Why a host dropped a frame. The numbers are stored in the read file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum DropReason {
    /// The ring's contents are not frames.
    Framing = 1,
    /// Not a well-formed PROPOSE, ACCEPT or CHANGE, which are the paper's three kinds of record.
    /// Nor an ECHO, the fourth kind, in a cluster that uses those in place of ACCEPTs (Y3).
    Malformed = 2,
    /// Not the next number of the stream.
    Number = 3,
    /// A request larger than the limit.
    TooLarge = 4,
    /// A request of a client that does not exist.
    UnknownClient = 5,
    /// A request whose MAC does not verify, or whose digest is not its own.
    OrderMac = 6,
    /// A CHANGE of a term that the guest has already left, or that has not begun (R1). Also a
    /// PROPOSE while the host is [fenced](read::FENCED) (Y2).
    Change = 7,
}

impl DropReason {
    /// All reasons.
    pub const ALL: [DropReason; 7] = [
        DropReason::Framing,
        DropReason::Malformed,
        DropReason::Number,
        DropReason::TooLarge,
        DropReason::UnknownClient,
        DropReason::OrderMac,
        DropReason::Change,
    ];
}

/// State of the trusted link between the own host and another (R8).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum LinkState {
    /// Not connected since the own host started.
    Never = 0,
    /// Connected.
    Up = 1,
    /// The link was up earlier, and is down now.
    Lost = 2,
}

/// Shape of the two files of one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Geometry {
    /// Servers of the cluster.
    pub n: usize,
    /// The server that owns the files.
    pub server: ServerId,
    /// The cluster.
    pub cluster: ClusterId,
    /// Ring sizes and the payload bound.
    pub limits: RegisterLimits,
}

/// Why a file is not the one that was expected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    /// The file's size does not fit the configured rings.
    #[error("is {actual} bytes long where the configuration needs {expected}")]
    Size {
        /// The actual size in bytes.
        actual: u64,
        /// The expected size in bytes.
        expected: u64,
    },
    /// The magic number is wrong.
    #[error("has no valid register file header")]
    Magic,
    /// The file was written by another version of this program.
    #[error("has layout version {0}, but this program needs version {VERSION} or {MARKED_VERSION}")]
    Version(u64),
    /// The file belongs to another server or cluster, or has other ring sizes.
    #[error("belongs to another server, cluster or configuration")]
    Other,
}

impl Geometry {
    /// Bytes of the read file that are used.
    pub fn read_bytes(&self) -> u64 {
        self.kept_bytes() + HEADER_BYTES
    }

    /// Bytes of the read file that must be synced: all used pages except the last.
    pub fn kept_bytes(&self) -> u64 {
        HEADER_BYTES + self.n as u64 * self.limits.ring_bytes
    }

    /// The word of the read file that says how many records of `writer` are synced. It holds
    /// [`SET`] if every record that was ever exposed is synced (R9).
    pub fn synced_word(&self, writer: ServerId) -> usize {
        (self.kept_bytes() / 8) as usize + writer.index()
    }

    /// The word of the read file that says how many of this server's records `peer` holds (R8). The
    /// upper 48 bits have that number plus 1. The low 16 bits repeat those of
    /// [`read::SAYS_SYNCED`], so that the word is void once a host of an earlier release, which
    /// does not update it, has taken over.
    pub fn held_word(&self, peer: ServerId) -> usize {
        self.synced_word(peer) + MAX_SERVERS
    }

    /// The words of the read file's header that summarise a stream's reclaimed records (R12).
    pub(crate) fn summary_words(&self, writer: ServerId) -> Range<usize> {
        let free = read::STREAMS + self.n * read::STREAM_WORDS..(HEADER_BYTES / 8) as usize;
        let each = free.len() / self.n;
        let start = free.start + writer.index() * each;
        start..start + each
    }

    /// The first word of a slot for an answer, in the read file's page that is never synced (E2).
    pub fn answer_word(&self, slot: usize) -> usize {
        (self.kept_bytes() / 8) as usize + 64 + slot * ticket::ANSWER_BYTES / 8
    }

    /// The word with the [offer](crate::record::offer) of a peer's proposal, or 0 (Y3).
    pub fn offer_word(&self, peer: ServerId) -> usize {
        self.answer_word(ticket::SLOTS) + peer.index()
    }

    /// The offset of a slot in the read file's padding, which is nearly a ring long (K2). Slot `i`
    /// holds host `i`'s notice about clients. Slot `n` is longer, and holds the guest's table.
    pub fn client_slot(&self, slot: usize) -> u64 {
        self.read_bytes() + slot as u64 * (32 << 10)
    }

    /// Bytes of the write file that are used.
    pub fn write_bytes(&self) -> u64 {
        HEADER_BYTES + self.limits.write_ring_bytes
    }

    /// The size of the read file. A shared memory device needs a power of two.
    pub fn read_file_bytes(&self) -> u64 {
        self.read_bytes().next_power_of_two()
    }

    /// The size of the write file. A shared memory device needs a power of two.
    pub fn write_file_bytes(&self) -> u64 {
        self.write_bytes().next_power_of_two()
    }

    /// The ring of stream `writer` in the read file.
    pub fn stream_ring(&self, writer: ServerId) -> Ring {
        let bytes = self.limits.ring_bytes;
        let base = (HEADER_BYTES + writer.index() as u64 * bytes) / 8;
        Ring { base: base as usize, bytes }
    }

    /// The ring of the write file.
    pub fn frame_ring(&self) -> Ring {
        Ring { base: (HEADER_BYTES / 8) as usize, bytes: self.limits.write_ring_bytes }
    }

    /// Most records that a stream's ring holds: none is smaller than its stamp.
    pub fn max_records(&self) -> usize {
        self.limits.ring_bytes as usize / (crate::record::HEADER_BYTES + 8 * self.n)
    }

    /// The largest record, in bytes.
    pub fn max_record_bytes(&self) -> usize {
        crate::record::HEADER_BYTES + 8 * self.n + self.limits.max_body_bytes()
    }

    /// Checks that the formats support the limits. The error is a message for the operator.
    pub fn check(&self) -> Result<(), String> {
        let ring = |name: &str, bytes: u64, records: u64| {
            let room = self.max_record_bytes() as u64 * records;
            if !bytes.is_power_of_two() || !(MIN_RING_BYTES..=MAX_RING_BYTES).contains(&bytes) {
                Err(format!(
                    "{name} = {bytes} is not a power of two from {MIN_RING_BYTES} to {MAX_RING_BYTES}"
                ))
            } else if bytes < room {
                Err(format!(
                    "{name} = {bytes} is too small for {records} records of the largest payload ({room} bytes)"
                ))
            } else {
                Ok(())
            }
        };
        if self.n > MAX_SERVERS || self.n.is_multiple_of(2) {
            return Err(format!("n = {} must be odd and at most {MAX_SERVERS}", self.n));
        }
        // All batches since the last stable checkpoint have to fit, and what is in flight besides.
        ring("ring_bytes", self.limits.ring_bytes, 8)?;
        ring("write_ring_bytes", self.limits.write_ring_bytes, 2)
    }

    /// Writes the header of an empty read file.
    pub(crate) fn format_read<W: WordsMut>(&self, words: &W) {
        words.store(read::VERSION, VERSION, Ordering::Relaxed);
        words.store(read::SERVER, self.server_word(), Ordering::Relaxed);
        words.store(read::RING_BYTES, self.limits.ring_bytes, Ordering::Relaxed);
        for (i, word) in self.cluster_words().enumerate() {
            words.store(read::CLUSTER + i, word, Ordering::Relaxed);
        }
        for server in ServerId::all(self.n) {
            words.store(floor_word(server), floor_to_word(0), Ordering::Relaxed);
        }
        // The magic comes last, so that a half-written header is never valid.
        words.store(read::MAGIC, READ_MAGIC, Ordering::Release);
    }

    /// Writes the header of an empty write file.
    pub fn format_write<W: WordsMut>(&self, words: &W) {
        words.store(write::VERSION, VERSION, Ordering::Relaxed);
        words.store(write::MAGIC, WRITE_MAGIC, Ordering::Release);
    }

    /// Whether `words` is this server's read file.
    pub fn check_read<W: Words>(&self, words: &W) -> Result<(), LayoutError> {
        check_size(words, self.read_file_bytes())?;
        self.check_header(words)
    }

    /// Like [`Self::check_read`], but accepts any size. `words` must hold at least a header.
    pub fn check_header<W: Words>(&self, words: &W) -> Result<(), LayoutError> {
        if words.load(read::MAGIC, Ordering::Acquire) != READ_MAGIC {
            return Err(LayoutError::Magic);
        }
        match words.load(read::VERSION, Ordering::Relaxed) {
            VERSION | MARKED_VERSION => {}
            other => return Err(LayoutError::Version(other)),
        }
        let cluster = self
            .cluster_words()
            .enumerate()
            .all(|(i, word)| words.load(read::CLUSTER + i, Ordering::Relaxed) == word);
        let server = words.load(read::SERVER, Ordering::Relaxed) == self.server_word();
        let ring = words.load(read::RING_BYTES, Ordering::Relaxed) == self.limits.ring_bytes;
        if cluster && server && ring { Ok(()) } else { Err(LayoutError::Other) }
    }

    /// Whether `words` has the size of this server's write file. Its contents may be anything.
    pub fn check_write<W: Words>(&self, words: &W) -> Result<(), LayoutError> {
        check_size(words, self.write_file_bytes())
    }

    fn server_word(&self) -> u64 {
        u64::from(self.server.0) | (self.n as u64) << 16
    }

    fn cluster_words(&self) -> impl Iterator<Item = u64> {
        let (words, _) = self.cluster.0.as_chunks::<8>();
        words.iter().map(|word| u64::from_le_bytes(*word))
    }
}

fn check_size<W: Words>(words: &W, expected: u64) -> Result<(), LayoutError> {
    let actual = words.len() as u64 * 8;
    if actual == expected { Ok(()) } else { Err(LayoutError::Size { actual, expected }) }
}

/// The value of a set header flag. A single flipped bit cannot produce it (R6).
pub const SET: u64 = u64::MAX;

/// The word of a stream's state.
pub fn stream_word(writer: ServerId, which: usize) -> usize {
    read::STREAMS + writer.index() * read::STREAM_WORDS + which
}

/// The first word of a slot for a question, in the write file's header (E2).
pub fn question_word(slot: usize) -> usize {
    write::QUESTIONS + slot * ticket::QUESTION_BYTES / 8
}

/// The word of a server's floor.
pub fn floor_word(server: ServerId) -> usize {
    read::FLOORS + server.index()
}

/// Encodes a floor for `read::FLOORS`. The upper half is its complement, which reveals damage.
pub fn floor_to_word(floor: u32) -> u64 {
    u64::from(!floor) << 32 | u64::from(floor)
}

/// Decodes a floor, or returns `None` if the word is damaged.
pub fn floor_from_word(word: u64) -> Option<u32> {
    Some(word as u32).filter(|floor| floor_to_word(*floor) == word)
}

/// Whether the host with this floor was retired. Incarnations are even, so an odd floor can stand
/// for a retirement (R6).
pub fn is_retired(floor: u32) -> bool {
    floor % 2 == 1
}

/// Describes [`read::WAITS`] in words: the hosts or records that a recovery waits for.
pub fn waits_in_words(hosts: u64) -> String {
    let named = (0..u64::BITS).filter(|host| hosts >> host & 1 == 1);
    let named: Vec<String> = named.map(|host| host.to_string()).collect();
    match &named[..] {
        [] => "records that its own stream depends on".to_owned(),
        [one] => format!("host {one}"),
        _ => format!("hosts {}", named.join(", ")),
    }
}

/// The word of a server's hint.
pub fn hint_word(server: ServerId, which: usize) -> usize {
    read::HINTS + server.index() * read::HINT_WORDS + which
}

const _: () = assert!(read::HINTS + MAX_SERVERS * read::HINT_WORDS <= read::STREAMS);
const _: () = assert!(read::STREAMS + MAX_SERVERS * read::STREAM_WORDS <= 512);
const _: () = assert!(read::COUNTERS + read::COUNTERS_LEN <= read::FLOORS);
const _: () = assert!(read::FLOORS + MAX_SERVERS <= read::HINTS);
