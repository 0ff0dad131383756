//! Moves of a space's data from another system, or back to it (O8). They exist from level 4 on.
//!
//! The service keeps the latest move of each space, and decides its outcome once. So machines that
//! have lost their operator can agree on it, and an operator who was overtaken can change nothing.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Revision, SpaceChange, SpaceLimits, SpaceOptions};

/// Which way the data goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MoveDirection {
    /// Into the space.
    Inward,
    /// Out of the space.
    Outward,
}

/// How a move has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MoveOutcome {
    /// The other side has the data now.
    Committed,
    /// The data stays where it was.
    Undone,
}

/// The latest move of a space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MoveInfo {
    /// The random number that names it.
    pub id: u64,
    /// Which way the data goes.
    pub direction: MoveDirection,
    /// `None` while it is undecided. It never changes afterwards.
    pub outcome: Option<MoveOutcome>,
    /// The clients that may undo it.
    pub members: BTreeSet<u32>,
    /// The members that have not followed the outcome yet, and client 0 after a commit.
    pub unsettled: BTreeSet<u32>,
}

/// One step of a move. Variants and fields keep their order.
///
/// A step has no effect unless its request names the latest move, and that is undecided. `Show`,
/// `Begin`, `Settled` and `Dissent` say how they differ. Members may send only `Show`, `Undo`,
/// `Settled` and `Dissent`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MoveStep {
    /// Changes nothing, whichever move it names.
    Show,
    /// Begins the named move, if the latest one is still `after`, and is decided.
    Begin {
        /// `None` if the space has had no move.
        after: Option<u64>,
        /// Which way the data goes.
        direction: MoveDirection,
        /// The clients that may undo it.
        members: BTreeSet<u32>,
        /// The space gets the four rights of these options if the move is undone. From level 5 on,
        /// a right that somebody has changed outside of the move stays as it was set.
        if_undone: SpaceOptions,
    },
    /// Replaces the options of the space.
    Change(SpaceOptions),
    /// Replaces its limits.
    Limit(SpaceLimits),
    /// Replaces it by an empty one with the same options, limits and key. Undoing does so again.
    Clear,
    /// Begins an import, as [`ImportStep::Begin`](crate::ImportStep::Begin) does.
    Import {
        /// The number that its further steps have.
        run: u64,
        /// The changes before this revision do not enter the history.
        oldest: Revision,
    },
    /// Decides that the data has moved, and gives the space the four rights of these options.
    Commit(SpaceOptions),
    /// Decides that the data stays.
    Undo,
    /// Notes that the sender has followed the outcome. Client 0 says so for everybody.
    Settled,
    /// From level 5 on: notes that an operator has made the sender, a member, serve the side that
    /// the outcome has not chosen. Its next `Settled` takes that back.
    Dissent,
    /// From level 6 on: sets the named options and limits of the space, and keeps the others.
    ChangeFields(Box<SpaceChange>),
}
