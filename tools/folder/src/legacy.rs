//! What only clusters with fixed keys need. It gets no new features.

mod expiring_keys;
pub(crate) mod fixed_keys;
