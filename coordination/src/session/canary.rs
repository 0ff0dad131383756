//! Ways to break the rules for renewals (Z6), which the unit tests must notice.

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

#[cfg(not(test))]
pub(super) const fn is_broken(_: RenewalCanary) -> bool {
    false
}

#[cfg(test)]
thread_local! {
    static BROKEN: std::cell::Cell<Option<RenewalCanary>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub(super) fn is_broken(canary: RenewalCanary) -> bool {
    BROKEN.get() == Some(canary)
}

/// Requires that `check` passes, and that it fails with each of the canaries.
#[cfg(test)]
pub(super) fn catches(canaries: &[RenewalCanary], check: fn()) {
    check();
    for canary in canaries {
        BROKEN.set(Some(*canary));
        let result = std::panic::catch_unwind(check);
        BROKEN.set(None);
        assert!(result.is_err(), "{canary:?} survived");
    }
}
