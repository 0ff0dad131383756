//! The bounds and times of the chat. What a client holds of a space is bounded by that space.

use std::time::Duration;

/// Bytes of a message's text. With its key and encryption, it fills an entry of 64 KiB.
pub(crate) const TEXT_BYTES: usize = 65_000;
/// Bytes of a stored message. Readers ignore a longer one, which `move` could not copy.
pub(crate) const SEALED_BYTES: usize = TEXT_BYTES + 49;
/// Bytes of an input line, with room for a command.
pub(crate) const LINE_BYTES: usize = TEXT_BYTES + 16;
/// Characters in the name of a person, a topic or a cluster.
pub(crate) const NAME_CHARS: usize = 48;
/// People, with the removed ones. A new key for all of them fits in one batch.
pub(crate) const PEOPLE: usize = 1000;
/// Clusters of a chat.
pub(crate) const CLUSTERS: usize = 16;
/// What a cluster holds of the logs that were moved to it.
pub(crate) const MOVED_BYTES: u64 = 1 << 30;
/// How often client 0 deletes a member's entry that is in the way of one write, before it gives up.
pub(crate) const OBSTACLES: usize = 8;

/// Messages in the outbox.
pub(crate) const WAITING: usize = 1000;
/// The outbox file is rewritten after this many records.
pub(crate) const JOURNAL_RECORDS: usize = 4 * WAITING;
/// Messages in one request. So many of the largest fit.
pub(crate) const BATCH: usize = 24;
/// Topics for which the client remembers where you stopped.
pub(crate) const MARKS: usize = 10_000;
/// Events that wait for a slow display.
pub(crate) const QUEUED: usize = 16;
/// Messages in one event.
pub(crate) const CHUNK: usize = 200;
/// Earlier messages that are shown when you enter a topic.
pub(crate) const CONTEXT: usize = 20;
/// Lines in the editor's history.
pub(crate) const HISTORY: usize = 500;
/// Rows that the line editor takes on the screen.
pub(crate) const EDITOR_ROWS: usize = 8;
/// Open pages. Each holds one of a browser's six connections to a host, and sending needs one.
pub(crate) const TABS: usize = 5;
/// Topics that the page lists.
pub(crate) const LISTED_TOPICS: usize = 500;
/// Characters that are shown of a waiting message.
pub(crate) const PREVIEW_CHARS: usize = 200;

/// A shorter delay is not mentioned.
pub(crate) const QUIET: Duration = Duration::from_secs(1);
/// The pause before the client tries again what has failed.
pub(crate) const RETRY: Duration = Duration::from_millis(500);
/// The pause before it offers a message to a full log again. Servers store each attempt.
pub(crate) const RETRY_WHEN_FULL: Duration = Duration::from_secs(3);
/// How often the reader of a silent topic checks that its cluster answers.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(5);
/// How often a display looks for changes other than messages.
pub(crate) const REFRESH: Duration = Duration::from_millis(200);
/// How long a script waits without progress after its input has ended.
pub(crate) const SCRIPT_PATIENCE: Duration = Duration::from_secs(30);
