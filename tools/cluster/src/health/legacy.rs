//! What only clusters with fixed keys need. It gets no new features.

pub(crate) mod fixed_keys;
