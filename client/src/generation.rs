//! What a plan changes in a folder (G1, G8): the keys that derive from it, and `cluster.toml`.

mod keys;
mod settings;

pub(crate) use keys::request_keys_in;
pub use keys::{HostSecret, request_keys};
#[doc(inline)]
pub use protocol::generation::{Origin, Plan, PlannedServer, SignedPlan};
pub(crate) use settings::save;
pub use settings::{advance, has_only_clients};
