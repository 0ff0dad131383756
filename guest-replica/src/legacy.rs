//! What only clusters with fixed keys, or the scripts in `vm/`, need. It gets no new features.
//!
//! | module | job |
//! |---|---|
//! | `fixed_keys` | checks and holds the keys that never expire |
//! | `networked_vm` | boots a machine that has a network device |
//! | `network` | configures that device |

pub(crate) mod fixed_keys;
mod network;
pub(crate) mod networked_vm;
