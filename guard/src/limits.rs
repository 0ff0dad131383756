//! The guard's times, and the bounds that it puts on a guest.
//!
//! The *guest* is the process of a server that an attacker may control. The trusted *guard* starts
//! it, and replaces it when it hangs and in its server's *turn* of a schedule. Whatever a guest can
//! make its host spend needs a bound, and each bound must leave room for a correct guest: all
//! guests do the same work, so a bound that is too tight would stop them all at once.
//!
//! `docs/internals/protocol` has the rules that labels such as E3 name, and a glossary.

use std::time::Duration;

/// How often the guard checks its processes and the read file.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often the guard checks whether the read file has been created or replaced.
pub(crate) const FILES_INTERVAL: Duration = Duration::from_millis(200);
/// The minimum length of a turn. A guest needs part of its turn to restart.
pub(crate) const MIN_TURN: Duration = Duration::from_secs(1);
/// A turn shorter than this gets a warning. Two replacements may be only half a turn apart, and
/// keys stolen from the first guest must expire in between (E3).
pub(crate) const SAFE_TURN: Duration =
    Duration::from_micros(2 * protocol::limits::TICKET_LIFETIME.0);
/// The period in which a server's guest is replaced, unless its settings name another.
pub(crate) const DEFAULT_PERIOD: Duration = Duration::from_secs(12 * 60 * 60);
/// A guard skips at most this many turns in a row while other guests are down. Otherwise one dead
/// machine would stop all replacements (U18).
pub const SKIPPED_TURNS: u64 = 2;
/// The delay before restarting a process that exited. It doubles if the process soon exits again.
pub(crate) const PAUSE: Duration = Duration::from_millis(250);
/// The maximum restart delay.
pub(crate) const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// The restart delay is reset after a process has run this long.
pub(crate) const SETTLED: Duration = Duration::from_secs(60);
/// A guest that asks to be replaced is restarted at once, unless its restart delay has grown beyond
/// this. The margin is needed because a recovery of its host makes two guests in a row ask.
pub(crate) const EXCUSED_PAUSE: Duration = Duration::from_secs(2);
/// A process counts as hanging if it shows no life for this long (U6).
pub const SILENCE: Duration = Duration::from_secs(30);
/// Takes the place of [`SILENCE`] during a step in which a process cannot show life, such as a
/// restore or a sync (U6).
pub(crate) const LONG_STEP: Duration = Duration::from_secs(10 * 60);
/// Each hang doubles [`SILENCE`] and [`LONG_STEP`]. They return to their first values once
/// processes have worked for this long (U6).
pub(crate) const SILENCE_FORGOTTEN: Duration = Duration::from_secs(60 * 60);
/// The most silence that is counted between two checks. A longer gap means that the guard itself
/// was paused, as on a suspended machine (U6).
pub(crate) const LONGEST_GAP: Duration = Duration::from_secs(1);
/// The time between SIGTERM and SIGKILL for a guest.
pub(crate) const GUEST_STOP: Duration = Duration::from_secs(5);
/// The time between SIGTERM and SIGKILL for a host agent, which first syncs its files, and may have
/// to write all its rings.
pub const HOST_STOP: Duration = Duration::from_secs(60);

/// How long a guest's program may take to start its preparation, and to finish it once locked.
pub(crate) const PREPARE_TIMEOUT: Duration = Duration::from_secs(20);
/// The most requests that are read from a guest in a second. A correct guest with 30 dead peers
/// makes 700.
pub(crate) const REQUESTS_PER_SECOND: usize = 2_000;
/// The most log bytes that are read from a guest in a second.
pub(crate) const LOG_BYTES_PER_SECOND: usize = 1 << 20;
/// A guest is replaced if it reaches [`REQUESTS_PER_SECOND`] or [`LOG_BYTES_PER_SECOND`] in this
/// many seconds in a row.
pub(crate) const FLOOD_SECONDS: u32 = 5;
/// The largest burst of a guest's log that is kept. Lines beyond the allowance are dropped.
pub(crate) const LOG_BURST_BYTES: usize = 256 << 10;
/// The allowance for a guest's log grows by this much each second. An unlimited log could fill a
/// disk, or silence the host's journal.
pub(crate) const LOG_BYTES_KEPT: usize = 4 << 10;
/// A line of a guest's log counts as at least this many bytes, which bounds the number of lines.
pub(crate) const SHORTEST_LINE: usize = 64;
/// A longer line of a guest's log is split.
pub(crate) const LINE_BYTES: usize = 4 << 10;
/// The most descriptors that a sandboxed guest may have: more than twice its connections.
pub(crate) const OPEN_FILES: u64 = 16 << 10;

/// A guest's address space without any state: program, stacks, the allocator's arenas, buffers.
pub const BASE_MEMORY: u64 = 256 << 20;
/// The variables that keep a guest's C library from wasting its limited address space (U15). Each
/// further arena would take 64 MiB. Large chunks get their own mappings, because gaps between them
/// can waste a third of the heap.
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
/// By default, the guests of a host share this percentage of its memory and of its free space
/// (U15).
pub const GUEST_PERCENT: u64 = 75;
/// The memory that a guest always leaves to its host agent and its guard.
pub const HOST_MEMORY: u64 = 64 << 20;

/// The fixed memory that a virtual machine costs its host: kernel, boot files, QEMU and relay. A
/// twentieth of the guest's memory comes on top (X11).
pub const MACHINE_MEMORY: u64 = KERNEL_MEMORY + (192 << 20);
/// The fixed memory that a virtual machine gets for its kernel. A twentieth of the guest's memory
/// comes on top (X11).
pub const KERNEL_MEMORY: u64 = 128 << 20;
/// QEMU's own address space: its libraries, and the stacks of up to 64 threads for the disk.
pub(crate) const QEMU_MEMORY: u64 = 1280 << 20;
/// The address space of the relay that carries a virtual machine's connections: its program, and
/// three times the bytes that it may buffer.
pub(crate) const RELAY_MEMORY: u64 = 768 << 20;
