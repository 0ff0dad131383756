//! Timestamps that a guest records along a request's path, for latency measurements.
//!
//! The operator asks a guest for its [`Points`], which also enables tracing for a while. Otherwise
//! the guest records nothing. No protocol rule uses the points. Host times come from the
//! [stamps](shared_registers::record::Stamp) on records.
//!
//! The times are wall-clock times. Points of different servers are comparable only if the servers
//! run on one machine.

use serde::{Deserialize, Serialize};
use shared_registers::ids::{Micros, OrderId, Seq, ServerId};

/// One page of a guest's trace: see `ToServer::Trace`.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Points {
    /// The number of the first point in this page. Points are numbered from 0. Points older than
    /// the oldest retained one are lost.
    pub first: u64,
    /// The number of the next point to be recorded. If this page ends before it, more pages follow.
    pub end: u64,
    /// At most `TRACE_PAGE_POINTS`, in the order in which they
    /// were noted.
    pub points: Vec<Point>,
}

/// An event and its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// When the guest woke up for the turn of its loop in which it happened, in nanoseconds since
    /// 1970.
    pub woke_ns: u64,
    /// When it happened.
    pub at_ns: u64,
    /// The event.
    pub moment: Moment,
}

/// What happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Moment {
    /// A request arrived from its client and was decrypted.
    Received(OrderId),
    /// The frame for this position of the own stream is in the write file; the host is not rung
    /// yet.
    Written(Seq),
    /// A record was found, and is read now.
    Read {
        /// The record's stream.
        writer: ServerId,
        /// The record's position in the stream.
        seq: Seq,
        /// The host's stamp: the start of the loop turn in which it admitted the record.
        time: Micros,
        /// If it is a PROPOSE with requests, the first of them.
        order: Option<OrderId>,
    },
    /// The record that was read last committed this request, which was delivered and executed.
    Delivered(OrderId),
    /// The reply is sealed, and is given to the socket now.
    Replied(OrderId),
}
