//! The guard's times, and the bounds that it puts on a guest.

use std::time::Duration;

/// How often the guard checks its processes and the read file.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often it checks whether the read file has been created or replaced.
pub(crate) const FILES_INTERVAL: Duration = Duration::from_millis(200);
/// The minimum length of a turn. A guest needs part of its turn to restart.
pub(crate) const MIN_TURN: Duration = Duration::from_secs(1);
/// A shorter turn gets a warning. Two replacements may be only half a turn apart, and the first
/// guest's keys must expire in between (E3).
pub(crate) const SAFE_TURN: Duration =
    Duration::from_micros(2 * protocol::limits::TICKET_LIFETIME.0);
/// The period in which a server's guest is replaced, unless its settings name another.
pub(crate) const DEFAULT_PERIOD: Duration = Duration::from_secs(12 * 60 * 60);
/// U18: a guard skips at most this many turns in a row.
pub const SKIPPED_TURNS: u64 = 2;
/// The delay before restarting a process that exited. It doubles if the process soon exits again.
pub(crate) const PAUSE: Duration = Duration::from_millis(250);
/// The maximum restart delay.
pub(crate) const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// The restart delay is reset after a process has run this long.
pub(crate) const SETTLED: Duration = Duration::from_secs(60);
/// A guest that asks to be replaced is spared a delay up to this. A recovery of its host makes two
/// guests in a row ask.
pub(crate) const EXCUSED_PAUSE: Duration = Duration::from_secs(2);
/// U6: a process hangs if it shows no life for this long.
pub const SILENCE: Duration = Duration::from_secs(30);
/// U6: the same during a long step, such as a restore or a sync.
pub const LONG_STEP: Duration = Duration::from_secs(10 * 60);
/// U6: both times start again after a process has worked for this long.
pub(crate) const SILENCE_FORGOTTEN: Duration = Duration::from_secs(60 * 60);
/// U6: more time between two checks is the guard's own pause, and does not count.
pub(crate) const LONGEST_GAP: Duration = Duration::from_secs(1);
/// The time between SIGTERM and SIGKILL for a guest.
pub(crate) const GUEST_STOP: Duration = Duration::from_secs(5);
/// The same for a host agent. It first syncs its files, and may have to write all its rings.
pub const HOST_STOP: Duration = Duration::from_secs(60);

/// How long a guest's program may take to start its preparation, and to finish it once locked.
pub(crate) const PREPARE_TIMEOUT: Duration = Duration::from_secs(20);
/// Requests that are read from a guest in a second. A correct one with 30 dead peers makes 700.
pub(crate) const REQUESTS_PER_SECOND: usize = 2_000;
/// Log bytes that are read from a guest in a second.
pub(crate) const LOG_BYTES_PER_SECOND: usize = 1 << 20;
/// A guest is replaced if it reaches one of these rates in so many seconds in a row.
pub(crate) const FLOOD_SECONDS: u32 = 5;
/// Of a guest's log, so many bytes are kept at once. A line counts as at least [`SHORTEST_LINE`].
pub(crate) const LOG_BURST_BYTES: usize = 256 << 10;
/// So many more are kept in each second. The rest would fill a disk, or silence the host's journal.
pub(crate) const LOG_BYTES_KEPT: usize = 4 << 10;
/// See [`LOG_BURST_BYTES`].
pub(crate) const SHORTEST_LINE: usize = 64;
/// A longer line of a guest's log is split.
pub(crate) const LINE_BYTES: usize = 4 << 10;
/// The descriptors of a sandboxed guest: more than twice its connections.
pub(crate) const OPEN_FILES: u64 = 16 << 10;

/// A guest's address space without any state: program, stacks, the allocator's arenas, buffers.
pub const BASE_MEMORY: u64 = 256 << 20;
/// U15: how a guest's C library allocates. Each further arena would take 64 MiB of address space.
/// Large chunks get their own mappings, because gaps between them can waste a third of the heap.
pub(crate) const ALLOCATOR: [(&str, &str); 3] = [
    ("MALLOC_ARENA_MAX", "1"),
    ("MALLOC_MMAP_THRESHOLD_", "524288"),
    ("MALLOC_TRIM_THRESHOLD_", "16777216"),
];
/// A disk without any snapshot: its two indexes, and room for the manifests.
pub const BASE_DISK: u64 = 64 << 20;
/// A guest needs this multiple of its state: in memory for the application's own form and the
/// snapshots, and on disk for the stable snapshot and those that follow it.
pub const STATE_FACTOR: u64 = 4;
/// U15: by default, the guests of a host share this much of its memory and of its free space.
pub const GUEST_PERCENT: u64 = 75;
/// The memory that a guest always leaves to its host agent and its guard.
pub const HOST_MEMORY: u64 = 64 << 20;

/// X11: what the wall `vm` takes, besides a twentieth: kernel, boot files, QEMU and relay.
pub const MACHINE_MEMORY: u64 = KERNEL_MEMORY + (192 << 20);
/// X11: what a machine gets for its kernel, besides a twentieth of its guest's memory.
pub const KERNEL_MEMORY: u64 = 128 << 20;
/// QEMU's own address space: its libraries, and the stacks of up to 64 threads for the disk.
pub(crate) const QEMU_MEMORY: u64 = 1280 << 20;
/// The address space of a relay: its program, and three times the bytes that it may buffer.
pub(crate) const RELAY_MEMORY: u64 = 768 << 20;
