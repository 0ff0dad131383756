//! The DifATo protocol as pure state machines: no sockets, files, threads, clocks or randomness.
//!
//! Programs use the crate `client`. All modules here but [`application`] are internal.
//!
//! A driver (the guest process, the client library or a simulator) passes in the time, messages and
//! records. It gets back actions to carry out. Start reading at `guest`.
//!
//! On a server, the reader turns records into committed batches, and the ledger turns those into
//! deliveries. The replica contains both and decides what to write. On a client, a session sends
//! requests and a listener receives deliveries in order.
//!
//! Rule and section numbers refer to `docs/internals/protocol.md`. In identifiers such as `OrderId`
//! and `OrderMessage`, "order" means a request. An `OrderNumber` is its position in the total
//! order.
//!
//! | module | purpose | rules |
//! |---|---|---|
//! | `guest` | connects a replica to registers, network and store | P6, R9 |
//! | `replica` | proposes, votes, changes terms, executes | P1-P8 |
//! | `reader` | finds committed batches in the streams | V0-V3, B1, C1 |
//! | `ledger` | delivers requests and caches replies | C2 |
//! | `lanes` | lets processes share a key | M1-M8 |
//! | `routes` | chooses the connections for answers and news | M8, N1 |
//! | `pool` | holds requests until delivery | P1, P3 |
//! | `history` | retains deliveries for listeners | P5 |
//! | [`application`] | defines the replicated state machine | |
//! | `snapshot` | encodes and verifies snapshots | section 6 |
//! | `transfer` | fetches a snapshot from other guests | section 6 |
//! | `oracle` | compares a restored replica with a full replay | section 6 |
//! | `client_session` | sends requests and collects replies | section 3, P1, P5 |
//! | `queries` | reads without ordering | Q1-Q9 |
//! | `listener` | subscribes to deliveries | section 3, P5 |
//! | `log_end` | finds the last message of the log | P10 |
//! | `news` | compares the servers' news | N2 |
//! | `ignored` | counts messages that a client ignored | P5 |
//! | `messages` | encodes the payload network's messages | section 3 |
//! | `brief_status` | shortens a status for roll calls | Z10 |
//! | `bodies` | encodes the bodies of records | section 3 |
//! | `beat` | encodes a guest's sign of life | U4, U7 |
//! | `leftovers` | decides whether earlier guests still count | U17 |
//! | `roster` | lists added, revoked and rotated clients | K1-K3 |
//! | `tickets` | opens connections with keys that expire | E1-E6 |
//! | `generation` | gives a cluster new keys or another size | G1-G10 |
//! | `erasure` | encodes the requests that erase old data | S16 |
//! | `signing` | signs and verifies requests | section 7 |
//! | `counters` | declares the counters of a status | |
//! | `trace` | defines timestamps for latency measurements | |
//! | `percentile` | finds percentiles of measured times | |
//! | `canary` | breaks rules on purpose, in the simulator alone | |
//! | `limits` | names every fixed bound | |

#![forbid(unsafe_code)]

pub mod application;
pub mod beat;
pub mod bodies;
pub mod brief_status;
pub mod canary;
pub mod client_session;
pub mod counters;
pub mod erasure;
pub mod generation;
pub mod guest;
pub mod history;
pub mod ignored;
pub mod lanes;
pub mod ledger;
pub mod leftovers;
pub mod limits;
pub mod listener;
pub mod log_end;
pub mod messages;
pub mod news;
pub mod oracle;
pub mod percentile;
pub mod polls;
mod pool;
pub mod queries;
pub mod reader;
pub mod replica;
pub mod roster;
pub mod routes;
pub mod signing;
mod slow_servers;
pub mod snapshot;
pub mod tickets;
pub mod trace;
pub mod transfer;

#[cfg(test)]
#[path = "../../tests/support/corruption.rs"]
mod corruption;
