//! Declares the counters of a [`Status`]. One table goes in: `counters/table.rs`. Out come the
//! fields that a guest increments, a method that reads each counter, and the list from which
//! `/metrics`, the dashboard and `docs/internals/counters.md` are made.

use crate::messages::Status;

/// Makes a struct of each group but the last, and declares the rows of all groups.
macro_rules! counters {
    ($($(#[$doc:meta])* struct $group:ident { $($rows:tt)* })* by_name { $($others:tt)* }) => {
        $(counter_struct! { $(#[$doc])* $group { $($rows)* } })*
        declarations! { $($($rows)*)* $($others)* }
    };
}

macro_rules! counter_struct {
    ($(#[$doc:meta])* $group:ident { $($name:ident: $($column:expr),+;)* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default)]
        #[non_exhaustive]
        #[allow(missing_docs, reason = "the rows have the meanings")]
        pub struct $group {
            $(pub $name: u64,)*
        }

        impl $group {
            /// Appends the name and the value of each, in the order of the table.
            pub fn list(&self, out: &mut Vec<(String, u64)>) {
                $(out.push((stringify!($name).to_owned(), self.$name));)*
            }
        }
    };
}

macro_rules! declarations {
    ($(
        $name:ident: $kind:ident $(($argument:literal))?, $section:ident, $since:literal,
        $meaning:literal $(, $details:literal)?;
    )*) => {
        /// All rows of the table.
        pub const DECLARED: &[Declaration] = &[$(Declaration {
            name: stringify!($name),
            kind: Kind::$kind $(($argument))?,
            section: Section::$section,
            since: $since,
            meaning: $meaning,
            details: concat!($($details)?),
        }),*];

        /// One method for each counter, so that a misspelt name does not compile. A number is
        /// `None`, and a flag is off, in the status of a release that lacks it.
        #[allow(missing_docs, reason = "the rows have the meanings")]
        pub trait StatusCounters: std::borrow::Borrow<Status> {
            $(getter!($kind $name);)*
        }

        impl StatusCounters for Status {}
    };
}

macro_rules! getter {
    (Flag $name:ident) => {
        fn $name(&self) -> bool {
            by_name(self.borrow(), stringify!($name)) == Some(1)
        }
    };
    (StatusFlag $name:ident) => {
        getter!(Flag $name);
    };
    ($kind:ident $name:ident) => {
        fn $name(&self) -> Option<u64> {
            by_name(self.borrow(), stringify!($name))
        }
    };
}

#[cfg(test)]
mod page;
mod table;

pub use table::{DECLARED, ProcessCounters, ReplicaCounters, StatusCounters};

/// With the name of the guest's application, a status counter that is always 1. A status has no
/// field for text, so the counter's name carries it.
pub const RUNS_APPLICATION: &str = "runs_application:";
/// Begins the name of a counter that ends with the digest of the guest's program, if its cluster
/// names one. The library has compared that digest with its own file (J2).
pub const RUNS_PROGRAM: &str = "runs_program:";

/// One row of the table.
#[derive(Debug)]
pub struct Declaration {
    /// The name in a status. The name of the metric follows from it.
    pub name: &'static str,
    /// What the value is, and how it is exported.
    pub kind: Kind,
    /// Where the manual lists it.
    pub section: Section,
    /// The first release that reports it.
    pub since: &'static str,
    /// The text in `/metrics`, on the dashboard and in the manual, without a full stop.
    pub meaning: &'static str,
    /// Further sentences for the manual, in Markdown. May be empty.
    pub details: &'static str,
}

/// What a counter's value is, and how it is exported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Counts input that points to an attack or a wrong key. No crash, pause or overload causes it.
    /// The number is its place among the refusals, on the dashboard and in `/metrics`.
    Refusal(u8),
    /// Counts input that was refused too, but that ordinary faults also cause. The number is its
    /// place among the drops.
    Drop(u8),
    /// Counts the records of one kind in a server's stream. The text is their label in `/metrics`.
    Record(&'static str),
    /// Counts any other event.
    Event,
    /// A current value.
    Gauge,
    /// A current value that is read as a `bool`.
    Flag,
    /// A gauge without a metric of its own.
    StatusGauge,
    /// A flag without a metric of its own.
    StatusFlag,
}

/// A section of `docs/internals/counters.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    /// Ordering.
    Ordering,
    /// Votes, disks, limits and the application.
    Resources,
    /// Self-repair.
    Repair,
    /// Clients and connections.
    Clients,
    /// Forwarding between guests.
    Forwarding,
    /// Snapshots.
    Snapshots,
    /// From guest to host.
    Frames,
    /// Host state.
    Host,
    /// Trusted network.
    Links,
}

/// The value of a counter whose name is computed, or that is only shown.
pub fn by_name(status: &Status, name: &str) -> Option<u64> {
    status.counters.iter().find(|(found, _)| found == name).map(|(_, value)| *value)
}
