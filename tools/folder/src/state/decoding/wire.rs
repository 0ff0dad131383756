//! What a command and its decoder tell each other. A question is JSON. An answer has only numbers
//! and bytes, so that the command runs no parser on it.

use std::fmt;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use guest_replica::decoder::Channel;
use protocol::application::Bytes;
use protocol::generation::Plan;
use protocol::limits::{MAX_PART_BYTES, MAX_PARTS};
use protocol::snapshot::{Content, Entry, Kind, Part, Snapshot};
use serde::{Deserialize, Serialize};
use shared_registers::crypto::Digest;
use shared_registers::ids::{Micros, OrderNumber, ServerId};

const KINDS: [Kind; 4] = [Kind::History, Kind::Clients, Kind::Application, Kind::Backlog];

/// Large arguments follow the question on the channel.
#[derive(Serialize, Deserialize)]
pub(super) enum Question {
    /// Reads the disk's index as it is now.
    OpenDisk {
        bytes: u64,
    },
    ManifestOnDisk {
        digest: [u8; 32],
    },
    PartOnDisk,
    Outline {
        n: usize,
    },
    Verify {
        cluster: [u8; 32],
    },
    Successor,
    Continue(Plan),
    Restore {
        cluster: [u8; 32],
        now: Micros,
    },
    Carry {
        cluster: [u8; 32],
    },
    Cut {
        cluster: [u8; 32],
        before: OrderNumber,
    },
    Replay {
        cluster: String,
        id: ServerId,
        file_bytes: u64,
    },
    Service {
        settings: Vec<u8>,
        now: Micros,
    },
    Space {
        settings: Vec<u8>,
        now: Micros,
        name: String,
    },
}

impl Question {
    pub(super) fn send(&self, channel: &mut Channel) -> io::Result<()> {
        channel.send_bytes(&serde_json::to_vec(self)?)
    }
}

/// Why a read file gives no state.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum NotReplayed {
    Damaged,
    Overtaken,
    OtherSettings,
    NoSnapshot,
}

impl NotReplayed {
    pub(super) const ALL: [Self; 4] =
        [Self::Damaged, Self::Overtaken, Self::OtherSettings, Self::NoSnapshot];
}

impl fmt::Display for NotReplayed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Damaged => "a record in it is damaged; run the command on another host",
            Self::Overtaken => "its records are replaced faster than they can be read; try again",
            Self::OtherSettings => {
                "its snapshot does not fit cluster.toml; undo your changes to that file"
            }
            Self::NoSnapshot => {
                return write!(
                    f,
                    "no snapshot on this machine matches its stable checkpoint; if this server's \
                     guest is behind or wrong, restart it so that it fetches one, or run the \
                     command on another host; {}",
                    guest_replica::OR_MAJORITY_LIES
                );
            }
        })
    }
}

pub(super) fn send_one_of<T: PartialEq>(to: &mut Channel, all: &[T], one: &T) -> io::Result<()> {
    to.send_number(all.iter().position(|it| it == one).expect("the list is whole") as u64)
}

pub(super) fn one_of<T: Copy>(from: &mut Channel, all: &[T]) -> io::Result<T> {
    Ok(all[from.count(all.len() - 1)?])
}

pub(super) fn send_optional(to: &mut Channel, number: Option<u64>) -> io::Result<()> {
    to.send_flag(number.is_some())?;
    number.map_or(Ok(()), |number| to.send_number(number))
}

pub(super) fn optional(from: &mut Channel) -> io::Result<Option<u64>> {
    from.flag()?.then(|| from.number()).transpose()
}

pub(super) fn send_entry(to: &mut Channel, entry: &Entry) -> io::Result<()> {
    send_one_of(to, &KINDS, &entry.kind)?;
    to.send_number(entry.size)?;
    to.send_bytes(&entry.digest.0)
}

pub(super) fn entry(from: &mut Channel) -> io::Result<Entry> {
    let kind = one_of(from, &KINDS)?;
    let size = from.count(MAX_PART_BYTES as usize)? as u64;
    Ok(Entry { kind, size, digest: Digest(from.array()?) })
}

/// Sends all of the content but its parts.
pub(super) fn send_numbers(to: &mut Channel, of: &Content) -> io::Result<()> {
    let numbers = [of.delivered.0, of.time.0, of.skipped, of.first.0];
    numbers.into_iter().try_for_each(|number| to.send_number(number))
}

pub(super) fn numbers(from: &mut Channel) -> io::Result<Content> {
    Ok(Content {
        delivered: OrderNumber(from.number()?),
        time: Micros(from.number()?),
        skipped: from.number()?,
        first: OrderNumber(from.number()?),
        parts: Vec::new(),
    })
}

/// Sends where the head and the bodies of a part end.
pub(super) fn send_lengths(to: &mut Channel, part: &Part) -> io::Result<()> {
    to.send_number(part.head().len() as u64)?;
    to.send_number(part.bodies().len() as u64)?;
    part.bodies().iter().try_for_each(|body| to.send_number(body.len() as u64))
}

/// Cuts `bytes` at the lengths that come, and computes the part's digest.
pub(super) fn split(from: &mut Channel, kind: Kind, mut bytes: Bytes) -> io::Result<Part> {
    let head = bytes.split_to(from.count(bytes.len())?);
    let mut bodies = Vec::new();
    // The head has the digest of each body.
    for _ in 0..from.count(head.len() / size_of::<Digest>())? {
        bodies.push(bytes.split_to(from.count(bytes.len())?));
    }
    if !bytes.is_empty() {
        return Err(ErrorKind::InvalidData.into());
    }
    Ok(Part::new(kind, head, bodies))
}

pub(super) fn send_part(to: &mut Channel, part: &Part) -> io::Result<()> {
    send_one_of(to, &KINDS, &part.entry().kind)?;
    match part.bodies() {
        [] => to.send_bytes(part.head())?,
        _ => to.send_bytes(&part.read_at(0, usize::MAX))?,
    }
    send_lengths(to, part)
}

pub(super) fn part(from: &mut Channel) -> io::Result<Part> {
    let kind = one_of(from, &KINDS)?;
    let bytes = from.bytes(MAX_PART_BYTES)?;
    split(from, kind, bytes.into())
}

pub(super) fn parts(from: &mut Channel) -> io::Result<Vec<Arc<Part>>> {
    (0..from.count(MAX_PARTS)?).map(|_| part(from).map(Arc::new)).collect()
}

/// The decoder puts placeholders where parts are not `needed`.
pub(super) fn send_snapshot(
    to: &mut Channel,
    snapshot: &Snapshot,
    needed: fn(Kind) -> bool,
) -> io::Result<()> {
    to.send_number(snapshot.checkpoint().cut.len() as u64)?;
    to.send_bytes(snapshot.manifest())?;
    for part in snapshot.parts() {
        let is_needed = needed(part.entry().kind);
        to.send_flag(is_needed)?;
        if is_needed {
            send_part(to, part)?;
        }
    }
    Ok(())
}
