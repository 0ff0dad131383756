//! Streamlet and BFT2F, for comparison with DifATo. Both order batches of requests for an
//! [`Application`](protocol::application::Application).
//!
//! Servers and clients are state machines without I/O. The simulator, the tests and real processes
//! drive the same ones. Start reading at [`server`].
//!
//! | module | purpose |
//! |---|---|
//! | [`streamlet`], [`bft2f`] | the two protocols, and where they differ from the papers |
//! | [`server`], [`client`] | what a driver calls |
//! | `replica`, `ledger` | what both protocols share: waiting requests, execution, replies |
//! | [`config`], [`message`], [`crypto`], [`limits`] | settings, encoding, signatures, bounds |
//! | [`erratic`], [`canary`] | a faulty server, and rules that are broken on purpose |
//! | [`processes`] | servers as processes over TCP |
//! | [`demo`], [`mod@bench`] | `difato rival` and the rivals' part of `difato bench rivals` |

#![forbid(unsafe_code)]

pub mod bench;
pub mod bft2f;
pub mod canary;
pub mod client;
pub mod config;
pub mod crypto;
pub mod demo;
pub mod erratic;
mod ledger;
pub mod limits;
pub mod message;
pub mod processes;
mod replica;
pub mod server;
pub mod streamlet;
