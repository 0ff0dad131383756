//! What goes into a [`Guest`](super::Guest), and what comes out.

use std::sync::Arc;

use bytes::Bytes;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, ClientId, OrderNumber, Seq, ServerId, Term};
use shared_registers::record::{Checkpoint, Reason, Record};

use super::registers::{DropNotice, HostHint};
use super::{Connection, NotRestored, Read};
use crate::messages::{OrderMessage, ToClient, ToGuest, ToServer};
use crate::roster::slots::Standing;
use crate::snapshot::Snapshot;
use crate::transfer::Progress;

/// An input to a guest. The [port](super::port) supplies those from [`Event::Writable`] on.
#[derive(Clone)]
pub enum Event<'a> {
    /// A message from an authenticated client.
    Client(Connection, ClientId, ToServer),
    /// A forwarded request or a snapshot fetch from an authenticated guest.
    Guest(Connection, ServerId, ToGuest),
    /// This connection is gone.
    Closed(Connection),
    /// A client has authenticated a new connection. Only connected clients get news (N1). Here and
    /// in the other events and actions for news, the id may be a [lane's](crate::lanes::recipient).
    Connected(ClientId),
    /// A client's last connection is gone.
    Disconnected(ClientId),
    /// Clients were added, revoked or rotated. Holds the standings of all, by id (K3, K4).
    Clients(Arc<[Standing]>),
    /// A connection had no room for an [`Action::News`]. The guest tries again later.
    NewsDropped(ClientId),
    /// Another guest's answer to [`Action::Ask`].
    Answer(ServerId, ToGuest),
    /// The connection to a snapshot source was lost. Its outstanding answers will not arrive.
    SourceLost(ServerId),
    /// [`Action::Store`] is done.
    Stored(Checkpoint),
    /// The result of [`Action::Load`]; `None` if the store lacks this digest.
    Loaded(Digest, Option<Bytes>),
    /// A subscriber's connection has room for one delivery, with at most so many bytes of payload.
    Writable(Connection, usize),
    /// The next record of a stream. The guest must be [ready](super::Guest::can_read) for it.
    Record(Record<'a>),
    /// The host has reclaimed the next record of this stream.
    Reclaimed(ServerId),
    /// Every stream is at its end or [paused](super::Guest::is_paused).
    Exhausted,
    /// Ends a series of records for a guest that had a replica.
    Read {
        /// How the series ended.
        read: Read,
        /// The host had consumed all frames before the series began.
        drained: bool,
    },
    /// Ends a series of records for a guest that needs a snapshot.
    Scanned {
        /// More records may be ready.
        more: bool,
        /// How many records of each stream are reclaimed.
        reclaimed: &'a [Seq],
    },
    /// What the host's disk has (R9).
    Synced {
        /// The synced records of each stream; empty if the host reports none.
        counts: &'a [u64],
        /// Whether answers must wait for the disk.
        answers_wait: bool,
    },
    /// The host dropped a frame (R1).
    Dropped(DropNotice),
    /// What the host knows of all hosts (R8).
    Hints(&'a [HostHint]),
    /// The free bytes in the ring of this guest's stream (R7).
    Room(u64),
    /// No more input is ready, or the guest's deadline has passed.
    Idle,
    /// The pending frames are about to be written, and a [`Command::Sync`] can go with them.
    MaySync,
    /// The oldest unwritten frame, which is for this position, is now in the write file.
    Written(Seq),
    /// The frame of an [`Action::Write`] cannot be written yet. The guest keeps it.
    Unwritten(Seq, Vec<u8>),
    /// The host was told of the written frames.
    Rung {
        /// Whether the votes among them are certain to become records (P8).
        votes_count: bool,
    },
}

/// What became of the request in an event. A driver limits rates by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Receipt {
    /// The replica holds a client's request that it did not have.
    Taken,
    /// An active guest had no use for a client's request: it is known, or over a limit.
    Useless,
    /// A direct or forwarded request has an invalid signature.
    Forged,
    /// Any other event, or a request that the guest was not ready for.
    Other,
}

/// An output of the guest, for the driver to carry out.
#[derive(Debug)]
pub enum Action {
    /// Write this record to the own stream, with [`Port::write`](super::port::Port::write).
    Write {
        /// The position.
        seq: Seq,
        /// The encoded body.
        body: Vec<u8>,
    },
    /// Send this to a client. The driver chooses the connection.
    ToClient(ClientId, ToClient),
    /// Answer on the connection of the question.
    Reply(Connection, ToClient),
    /// Send this on every connection of the client (N1).
    News(ClientId, crate::news::News),
    /// Answer with [`ServerFrame::Private`](crate::messages::ServerFrame::Private) (N3).
    Private(Connection),
    /// Forward this request to another guest.
    Forward(ServerId, OrderMessage),
    /// Answer another guest on the connection of its question.
    Piece(Connection, ToGuest),
    /// Answer another guest from the store, given a digest and a byte offset. See
    /// [`transfer::answer`](crate::transfer::answer).
    StoredPiece(Connection, Digest, u64),
    /// Ask another guest. It is answered with [`Event::Answer`] or [`Event::SourceLost`], or never.
    Ask(ServerId, ToGuest),
    /// Store this snapshot and confirm with [`Event::Stored`]. An older snapshot that is still
    /// queued may be discarded.
    Store(Arc<Snapshot>),
    /// The store may delete snapshots before this checkpoint, once it holds a newer one.
    Settle((Term, Batch)),
    /// Load a manifest or part from the store. The driver must answer with [`Event::Loaded`].
    Load {
        /// The digest of the manifest or part.
        digest: Digest,
        /// The size in bytes, if known.
        size: Option<u64>,
    },
    /// The result of verifying loaded data against its digest.
    Checked {
        /// The digest of the manifest or part.
        digest: Digest,
        /// The number of bytes loaded.
        bytes: u64,
        /// Whether the data is intact.
        whole: bool,
    },
    /// Log this event.
    Note(Note),
    /// The [port](super::port) carries this out before the driver sees it.
    Port(Command),
}

/// An action for the [port](super::port).
#[derive(Debug)]
pub enum Command {
    /// Continue this stream at its oldest remaining record.
    Rewind(ServerId),
    /// Continue this stream after this record.
    Seek(ServerId, Seq),
    /// Ask the host to sync its disk once the own stream has this record (R9).
    Sync(Seq),
    /// Stop reading: the guest cannot go on.
    Stop(NotRestored),
}

/// An event for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// The guest has read all exposed records and may act (P6).
    Active {
        /// The last delivery.
        delivered: OrderNumber,
        /// Nothing was ever delivered.
        fresh: bool,
    },
    /// The host reclaimed an unread record, so the guest needs a snapshot.
    FellBehind {
        /// The record's stream.
        writer: ServerId,
        /// The last delivery.
        delivered: OrderNumber,
    },
    /// The guest starts to fetch this checkpoint's snapshot.
    Wants(Box<Checkpoint>),
    /// The snapshot is complete. Holds the transfer's totals and the last source.
    Got(Progress, Option<ServerId>),
    /// The guest restored a snapshot.
    Restored {
        /// The snapshot's checkpoint.
        checkpoint: Box<Checkpoint>,
        /// The last delivery.
        delivered: OrderNumber,
    },
    /// The guest left a term, for this reason.
    Left(Term, Reason),
}
