//! The host agent: the trusted process of a DifATo server.
//!
//! A server is a host and one guest. The guest runs the ordering protocol and may be compromised.
//! `2f + 1` servers are enough only if such a guest can neither tell two stories nor take back a
//! vote. So each guest speaks through one append-only log, its *stream*, and the hosts replicate
//! all streams. Together, the streams are the paper's shared *registers*.
//!
//! The host may crash but never lies, and all its code is in this crate and `shared-registers`. It
//! takes frames from its guest's *write file* and records from the other hosts, its *peers*. It
//! publishes all streams in the *read file*, which the guest can only read. The host:
//!
//! * **admits** what its guest writes, if it is well-formed and authentic (R1);
//! * **stamps** each record with its writer, sequence number and causal past (R2, R4);
//! * **exposes** a record to its guest once the record's causal past is exposed (R4);
//! * **spreads** records, so that every live host gets what one live host has (R5);
//! * **reclaims** records once a stable checkpoint covers them (section 6).
//!
//! A record is one of the paper's three (PROPOSE, ACCEPT, CHANGE), or an ECHO: a vote like ACCEPT,
//! which also holds a copy of the proposal (Y3). The guests decide what the records mean. Labels
//! such as R1 name the rules in `docs/internals/protocol.md`.
//!
//! | module | one job |
//! |---|---|
//! | `host` | the host itself, without I/O or a clock; what a simulator drives |
//! | `admission` | R1 in one function: a frame becomes an admitted record, or is dropped |
//! | `checkpoints` | section 6: finds the stable checkpoint, for reclaiming |
//! | `clients` | K2: follows changes of the clients' keys |
//! | `comparison` | R12: what hosts tell each other to compare their histories |
//! | `peers` | R5 and R8: what each peer has, and what it is owed |
//! | `recovery` | R6: finds the end of the host's stream after data loss |
//! | `silence` | R8: how long a peer may be silent |
//! | `sync_first` | R10: when each record is synced before it leaves |
//! | `agent` | the process: one thread, one epoll loop around [`Host`] |
//! | `net` | its links on the trusted network |
//! | `probes` | R13: which peers run, while a starting host waits for them |
//! | `files` | creates, reopens or recovers the register files |
//! | `room` | R11: keeps these files usable on a full disk |
//! | `syncs`, `timed` | syncs the read file in the background; reports slow syncs |
//! | `tags` | T2: the file with the key of the record tags |
//! | `details` | the debug log of records, refusals and syncs |
//! | `limits` | the named bounds |
//!
//! Input from the guest or the network is untrusted. Bad input is counted and dropped. It never
//! makes this process panic, exceed a bound, or delay others.

#![forbid(unsafe_code)]

mod admission;
mod agent;
mod checkpoints;
mod clients;
mod comparison;
mod details;
mod files;
mod host;
mod limits;
mod net;
mod peers;
mod probes;
mod recovery;
mod room;
mod silence;
mod sync_first;
mod syncs;
mod tags;
mod timed;

pub use agent::{AgentError, Options, run};
pub use host::{Host, HostConfig, Input, Now, PeerFault, Turn};
pub use limits::MAX_STRANGERS;
pub use net::Level;
pub use shared_registers::{canary, lines};
