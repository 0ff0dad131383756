//! The bounds of leases and their renewals.

use std::time::Duration;

/// Renewals of one stream that await their answers.
pub(crate) const RENEWALS_PER_STREAM: u32 = 32_768;
/// What such a renewal takes of the budget.
pub(crate) const RENEWAL_BYTES: usize = 256;
/// What the renewals that were read together take in addition.
pub(crate) const RENEWAL_GROUP_BYTES: usize = 2 << 10;
/// Bundles that are ordered side by side.
pub(crate) const BUNDLES_IN_FLIGHT: usize = 128;
/// A bundle stays open for this time, multiplied by the square of the bundles in flight.
pub(crate) const BUNDLE_DELAY_STEP: Duration = Duration::from_micros(500);
/// It stays open at least this long for a stream that has several renewals under way.
pub(crate) const BUSY_BUNDLE_DELAY: Duration = Duration::from_millis(10);
/// The longest time for which it stays open.
pub(crate) const MAX_BUNDLE_DELAY: Duration = Duration::from_millis(200);
/// How long a renewal of an open stream waits although the quorum seems lost.
pub(crate) const RENEWAL_PATIENCE: Duration = Duration::from_secs(10);
/// How often a waiting renewal checks whether its stream is still open.
pub(crate) const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// What a list of leases takes of the budget, until it is known to be longer.
pub(crate) const LISTED_LEASES_BYTES: usize = 8 << 20;
/// L5: a grant that takes so long is slow. Its first renewal waits at least as long.
pub(crate) const SLOW_GRANT: Duration = Duration::from_millis(600);
/// L5: how long a slow grant is remembered.
pub(crate) const SLOW_GRANT_KEPT: Duration = Duration::from_secs(3);
/// L5: the slow grants that are remembered.
pub(crate) const SLOW_GRANTS: usize = 2048;
/// L5: so many renewals of such a lease show that its caller is about to give up.
pub(crate) const IMPATIENT_RENEWALS: u64 = 3;
/// L5: after this time without an answer from the servers, the remembered grant answers alone.
pub(crate) const UNCONFIRMED_ANSWER_DELAY: Duration = Duration::from_millis(2500);
