//! The text protocol. A line goes in, and a checked message comes out, or the other way round.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::limits::{MAX_ID_BYTES, MAX_LINE_BYTES};

/// Names one copy of the data. It is one printable word, and cannot be taken for a flag.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaId(Arc<str>);

impl ReplicaId {
    /// The id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for ReplicaId {
    type Err = BadLine;

    fn from_str(text: &str) -> Result<ReplicaId, BadLine> {
        let fits = (1..=MAX_ID_BYTES).contains(&text.len())
            && !text.starts_with('-')
            && !text.contains(|c: char| c.is_whitespace() || c.is_control());
        if fits { Ok(ReplicaId(text.into())) } else { Err(BadLine::Id(excerpt(text))) }
    }
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// What a replica has sent instead of a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadLine {
    /// The line is too long.
    #[error("a line of more than {MAX_LINE_BYTES} bytes; end each message with a line break")]
    TooLong,
    /// The line has another encoding.
    #[error("a line that is not UTF-8; send `BOOTED id` or `ACK` as UTF-8")]
    Encoding,
    /// The line is no message.
    #[error("{0:?}; send only `BOOTED id` and `ACK`, and write logs to standard error")]
    Unknown(String),
    /// The id is not allowed.
    #[error("the id {0:?}; use one printable word of up to {MAX_ID_BYTES} bytes, with no - first")]
    Id(String),
}

fn excerpt(text: &str) -> String {
    text.trim().chars().take(60).collect()
}

/// What a replica says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FromReplica {
    /// `BOOTED id`: it has started.
    Booted(ReplicaId),
    /// `ACK` answers the oldest open `BOOTED`, and `ACK id` the oldest one for that replica.
    Ack(Option<ReplicaId>),
}

impl FromReplica {
    /// Parses a line, with or without its line break. A blank line is `None`.
    pub fn parse(line: &[u8]) -> Result<Option<FromReplica>, BadLine> {
        if line.len() > MAX_LINE_BYTES {
            return Err(BadLine::TooLong);
        }
        let line = str::from_utf8(line).map_err(|_| BadLine::Encoding)?;
        let mut words = line.trim_start_matches('\u{feff}').split_whitespace();
        let Some(keyword) = words.next() else { return Ok(None) };
        match (keyword.to_ascii_uppercase().as_str(), words.next(), words.next()) {
            ("BOOTED", Some(id), None) => Ok(Some(FromReplica::Booted(id.parse()?))),
            ("ACK", id, None) => Ok(Some(FromReplica::Ack(id.map(str::parse).transpose()?))),
            _ => Err(BadLine::Unknown(excerpt(line))),
        }
    }
}

/// What a replica is told. It is displayed as its line, without the line break.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ToReplica {
    /// It is a copier.
    MakeCopier,
    /// It is the writer, and has these copiers.
    MakeWriter(Vec<ReplicaId>),
    /// This replica asks the writer to become a copier.
    Booted(ReplicaId),
    /// The writer no longer waits for this replica.
    Failed(ReplicaId),
}

impl fmt::Display for ToReplica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ToReplica::MakeCopier => f.write_str("MAKECOPIER"),
            ToReplica::MakeWriter(copiers) => {
                f.write_str("MAKEWRITER")?;
                copiers.iter().try_for_each(|id| write!(f, " {id}"))
            }
            ToReplica::Booted(id) => write!(f, "BOOTED {id}"),
            ToReplica::Failed(id) => write!(f, "FAILED {id}"),
        }
    }
}
