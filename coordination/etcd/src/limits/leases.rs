//! The bounds of leases and their renewals.

/// Renewals of one stream that are ordered side by side.
pub(crate) const RENEWALS_IN_FLIGHT: usize = 64;
