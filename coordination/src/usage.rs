//! How full the spaces are, for the operator. A server turns each space's [`Usage`] into gauges of
//! its status. The operator's tools turn them back, and trust none of them.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::{MAX_SPACES, REPORTED_SPACES};
use crate::validation::name;
use crate::{KeyId, MoveDirection, MoveInfo};

/// The gauge with the bytes that count against [`TOTAL_BYTES`](crate::limits::TOTAL_BYTES), or
/// against [`LARGE_TOTAL_BYTES`](crate::limits::LARGE_TOTAL_BYTES).
pub const STORED_BYTES: &str = "stored_bytes";
/// The gauge that is 1 in a cluster with large limits, and otherwise 0.
pub const LARGE_LIMITS: &str = "large_limits";
/// The gauge with the highest [level](crate::level) that the server knows.
pub const KNOWN_LEVEL: &str = "known_level";
/// The gauge with [`LevelInfo::level`](crate::LevelInfo::level).
pub const LEVEL: &str = "level";
/// The gauge with [`LevelInfo::capacity`](crate::LevelInfo::capacity).
pub const CAPACITY_BYTES: &str = "capacity_bytes";
/// The gauge with [`LevelInfo::footprint`](crate::LevelInfo::footprint).
pub const FOOTPRINT_BYTES: &str = "footprint_bytes";
/// The gauge with [`LevelInfo::data_bytes`](crate::LevelInfo::data_bytes).
pub const DATA_BYTES: &str = "data_bytes";

/// The gauges of a space are named `space:FIGURE:NAME`.
const FIGURES: [&str; 5] = ["used", "limit", "share_used", "share_limit", "drops_oldest"];

/// Each encrypted space has a gauge `space_key:ID:NAME`, which is 1.
const KEY_PREFIX: &str = "space_key:";

pub(crate) fn keys_to_gauges(keys: Vec<(String, KeyId)>) -> impl Iterator<Item = (String, u64)> {
    keys.into_iter().map(|(space, id)| (format!("{KEY_PREFIX}{id}:{space}"), 1))
}

/// The key of each encrypted space in one server's gauges. Skips invalid names, and returns at most
/// [`MAX_SPACES`].
pub fn keys_from_gauges<'a>(
    gauges: impl Iterator<Item = (&'a str, u64)>,
) -> BTreeMap<&'a str, KeyId> {
    let parse = |(gauge, _): (&'a str, u64)| {
        let (id, space) = gauge.strip_prefix(KEY_PREFIX)?.split_once(':')?;
        name(space).ok()?;
        Some((space, id.parse().ok()?))
    };
    gauges.filter_map(parse).take(MAX_SPACES).collect()
}

/// A move with steps left. Its gauge is `move:DIRECTION:STAGE:NAME`, which is 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Unfinished {
    /// Whether the data goes into the space.
    pub is_inward: bool,
    /// What it waits for.
    pub awaits: Awaited,
}

/// What an unfinished move waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Awaited {
    /// It is undecided.
    Decision,
    /// Some members have not followed the outcome.
    Members,
    /// Only the operator's last steps are left.
    Operator,
}

impl Unfinished {
    const DIRECTIONS: [&str; 2] = ["outward", "inward"];
    const STAGES: [(&str, Awaited); 3] = [
        ("decision", Awaited::Decision),
        ("members", Awaited::Members),
        ("operator", Awaited::Operator),
    ];

    pub(crate) fn of(info: &MoveInfo) -> Option<Unfinished> {
        let awaits = match (info.outcome, info.unsettled.last()) {
            (None, _) => Awaited::Decision,
            (_, Some(0)) => Awaited::Operator,
            (_, Some(_)) => Awaited::Members,
            (_, None) => return None,
        };
        Some(Unfinished { is_inward: info.direction == MoveDirection::Inward, awaits })
    }

    /// The gauge for the space with this name.
    pub fn to_gauge(self, space: &str) -> (String, u64) {
        let direction = Self::DIRECTIONS[usize::from(self.is_inward)];
        let (stage, _) = Self::STAGES[self.awaits as usize];
        (format!("move:{direction}:{stage}:{space}"), 1)
    }

    /// The moves in one server's gauges, by their spaces. Skips invalid names, and returns at most
    /// [`REPORTED_SPACES`].
    pub fn from_gauges<'a>(
        gauges: impl Iterator<Item = (&'a str, u64)>,
    ) -> BTreeMap<&'a str, Unfinished> {
        let parse = |(gauge, _): (&'a str, u64)| {
            let (direction, rest) = gauge.strip_prefix("move:")?.split_once(':')?;
            let (stage, space) = rest.split_once(':')?;
            name(space).ok()?;
            let is_inward = Self::DIRECTIONS.iter().position(|it| *it == direction)? == 1;
            let (_, awaits) = Self::STAGES.into_iter().find(|(it, _)| *it == stage)?;
            Some((space, Unfinished { is_inward, awaits }))
        };
        gauges.filter_map(parse).take(REPORTED_SPACES).collect()
    }
}

/// Members of a move serve the side that its outcome has not chosen (O13). The gauge is
/// `dissent:KIND:NAME`, which is 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Dissent {
    /// No member has reported that it follows the outcome.
    Unopposed,
    /// Other members follow the outcome, so both sides serve.
    Split,
}

impl Dissent {
    const KINDS: [(&str, Dissent); 2] =
        [("unopposed", Dissent::Unopposed), ("split", Dissent::Split)];

    pub(crate) fn of(info: &MoveInfo, dissenters: &BTreeSet<u32>) -> Option<Dissent> {
        if dissenters.is_empty() {
            return None;
        }
        let none_follows = info.members.is_subset(&info.unsettled);
        Some(if none_follows { Dissent::Unopposed } else { Dissent::Split })
    }

    /// The gauge for the space with this name.
    pub fn to_gauge(self, space: &str) -> (String, u64) {
        let (kind, _) = Self::KINDS[self as usize];
        (format!("dissent:{kind}:{space}"), 1)
    }

    /// The dissents in one server's gauges, by their spaces. Skips invalid names, and returns at
    /// most [`REPORTED_SPACES`].
    pub fn from_gauges<'a>(
        gauges: impl Iterator<Item = (&'a str, u64)>,
    ) -> BTreeMap<&'a str, Dissent> {
        let parse = |(gauge, _): (&'a str, u64)| {
            let (kind, space) = gauge.strip_prefix("dissent:")?.split_once(':')?;
            name(space).ok()?;
            let (_, dissent) = Self::KINDS.into_iter().find(|(word, _)| *word == kind)?;
            Some((space, dissent))
        };
        gauges.filter_map(parse).take(REPORTED_SPACES).collect()
    }
}

/// Bytes in use, and their limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fill {
    /// The bytes in use.
    pub used: u64,
    /// The limit.
    pub limit: u64,
}

impl Fill {
    /// The use in percent of the limit, rounded down. It exceeds 100 after a limit was lowered.
    pub fn percent(self) -> u64 {
        self.used.saturating_mul(100) / self.limit.max(1)
    }
}

/// How full one space is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The entries of all clients.
    pub space: Fill,
    /// The entries of the client that stores most.
    pub share: Fill,
    /// Whether the space makes room by itself.
    pub drops_oldest: bool,
}

impl Usage {
    /// The percentage of the nearer limit, or 0 if the space makes room by itself.
    pub fn urgency(&self) -> u64 {
        if self.drops_oldest { 0 } else { self.space.percent().max(self.share.percent()) }
    }

    /// The gauges of the space with this name.
    pub fn to_gauges(self, name: &str) -> impl Iterator<Item = (String, u64)> {
        let Usage { space, share, drops_oldest } = self;
        let values = [space.used, space.limit, share.used, share.limit, drops_oldest.into()];
        FIGURES.into_iter().map(move |figure| format!("space:{figure}:{name}")).zip(values)
    }

    /// The spaces in one server's gauges, by name. Skips invalid names and incomplete spaces, and
    /// returns at most [`REPORTED_SPACES`].
    pub fn from_gauges<'a>(
        gauges: impl Iterator<Item = (&'a str, u64)>,
    ) -> BTreeMap<&'a str, Usage> {
        let parse = |(gauge, value): (&'a str, u64)| {
            let (figure, space) = gauge.strip_prefix("space:")?.split_once(':')?;
            name(space).ok()?;
            Some((space, FIGURES.iter().position(|known| *known == figure)?, value))
        };
        let mut spaces = BTreeMap::<_, [Option<u64>; 5]>::new();
        for (space, figure, value) in gauges.filter_map(parse).take(REPORTED_SPACES * FIGURES.len())
        {
            spaces.entry(space).or_default()[figure] = Some(value);
        }
        let whole =
            |(name, [used, limit, share_used, share_limit, drops]): (_, [Option<u64>; 5])| {
                let space = Fill { used: used?, limit: limit? };
                let share = Fill { used: share_used?, limit: share_limit? };
                Some((name, Usage { space, share, drops_oldest: drops? != 0 }))
            };
        spaces.into_iter().filter_map(whole).collect()
    }
}
