//! The poll for the next changes of some ranges, and its result (N6).

use serde::{Deserialize, Serialize};

use crate::{Changes, Position, Range, Revision, Stamp};

/// Asks for the next page of a feed. Every server that answers gives the same page, however far
/// ahead it is. It is never ordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedPoll {
    /// The space's name.
    pub space: String,
    /// Its [id](crate::SpaceInfo::id).
    pub space_id: u64,
    /// Whether the client takes large replies, as with [`Request::mark`](crate::Request::mark).
    pub is_marked: bool,
    /// At most [`FEED_RANGES`](crate::limits::FEED_RANGES). They may overlap.
    pub ranges: Vec<Range>,
    /// Whether each change has the previous entry.
    pub old: bool,
    /// Where the page begins.
    pub from: Position,
    /// The page reaches this revision, unless it is full before.
    pub until: Revision,
    /// Whether an empty page goes on beyond that, up to the first revision with an event. It also
    /// ends once it has passed many changes of other keys.
    pub waits: bool,
}

/// The result of a [`FeedPoll`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedPage {
    /// The id of the space.
    pub space_id: u64,
    /// The stamp of its policy, if it is encrypted.
    pub stamp: Option<Stamp>,
    /// Where the page begins.
    pub from: Position,
    /// Its events and its end. `more` says that it is full.
    pub changes: Changes,
}
