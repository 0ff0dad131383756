//! The keys and the `cluster.toml` of a new generation of a cluster.
//!
//! A cluster's servers and their keys never change within a *generation*. To replace them, the
//! operator signs a *plan*, which lists the next generation's servers and their public keys. Each
//! party derives its new keys (G1) and its new `cluster.toml` from that plan. So no secret of a
//! host has to travel, and a client can follow the cluster with the key file that it has (G8).
//!
//! `docs/internals/protocol` has the rules that labels such as G1 name, and a glossary.

mod keys;
mod settings;

pub(crate) use keys::request_keys_in;
pub use keys::{HostSecret, request_keys};
#[doc(inline)]
pub use protocol::generation::{Origin, Plan, PlannedServer, SignedPlan};
pub(crate) use settings::save;
pub use settings::{advance, has_only_clients};
