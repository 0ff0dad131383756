//! Switches that break one rule each, to show that the simulator notices. Without the feature
//! `canaries`, no rule can be broken.

/// A rule that is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RivalCanary {
    /// Streamlet: two blocks with consecutive epochs make the second final.
    FinalAfterTwo,
    /// Streamlet: three adjacent blocks make the second final, whatever their epochs.
    FinalWithGaps,
    /// Streamlet: a restarted server has forgotten its vote.
    ForgottenVote,
    /// BFT2F: a server does not compare the digest in a request.
    DigestUnchecked,
    /// BFT2F: a client is content with `f + 1` replies.
    FewReplies,
}

#[cfg(not(feature = "canaries"))]
pub(crate) const fn broken(_: RivalCanary) -> bool {
    false
}

#[cfg(feature = "canaries")]
std::thread_local! {
    static BROKEN: std::cell::Cell<Option<RivalCanary>> = const { std::cell::Cell::new(None) };
}

#[cfg(feature = "canaries")]
pub(crate) fn broken(canary: RivalCanary) -> bool {
    BROKEN.get() == Some(canary)
}

/// Sets the rule that is broken in this thread.
#[cfg(feature = "canaries")]
pub fn set(canary: Option<RivalCanary>) {
    BROKEN.set(canary);
}
