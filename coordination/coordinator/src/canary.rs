//! The mistakes of the published ReD algorithms. Only this crate's tests can switch one on.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Canary {
    /// A stopped replica sees no writer, and later makes itself a copier without a test.
    CheckThenAct,
    /// Any failure makes copiers of all replicas that wait for an `ACK`.
    FailureAdmitsAll,
    /// Nothing stops a replica whose lease is not renewed.
    IgnoreFailedRenewal,
    /// The writer's coordinator does nothing else while it waits for an `ACK`.
    BlockOnAck,
    /// Failures are looked for only if the list of replicas has become shorter.
    CompareSizes,
    /// The entry of an earlier run counts as this run's.
    AdoptEarlierRun,
    /// A copier can win an election after its entry has gone.
    ElectWithoutEntry,
    /// A replica that has missed writes can start again and win an election.
    ForgetFailures,
    /// The space does not let coordinators read.
    #[cfg(test)]
    ForbidReads,
    /// A stopped entry is all that a replica needs to make itself a copier.
    AdmitItself,
}

#[cfg(test)]
thread_local! {
    pub(crate) static ACTIVE: std::cell::Cell<Option<Canary>> =
        const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub(crate) fn broken(canary: Canary) -> bool {
    ACTIVE.get() == Some(canary)
}

#[cfg(not(test))]
pub(crate) const fn broken(_: Canary) -> bool {
    false
}
