//! Ways to break the rules for renewals (Z6), which the unit tests must notice.

#[cfg(test)]
pub(super) use crate::canary::catches;
pub(super) use crate::canary::is_broken;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RenewalCanary {
    /// A copy's reply counts, even if its lease is lost or is another one.
    AnyLease,
    /// No renewal follows an unanswered one.
    NeverOverlaps,
    /// One follows however many calls are open.
    AlwaysOverlaps,
    /// The second reply adopts a lease that the first has shown to be another one.
    Adopts,
}
