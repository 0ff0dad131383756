//! Breaks protocol rules on purpose, one at a time, to test the simulator's checkers.
//!
//! Code that enforces a rule of `docs/protocol.md` passes a [`Canary`] to [`broken`], and skips the
//! rule if the result is `true`. The simulator, built with the feature `canaries`, breaks each rule
//! in turn and must detect a violation. Without the feature the result is the constant `false`, and
//! the compiler removes the code. Binaries use [`BUILT_IN`] to refuse to compile with the feature.

/// Whether this build can break a rule. Must be `false` in every deployed binary.
pub const BUILT_IN: bool = cfg!(feature = "canaries");

macro_rules! canaries {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A way to break a rule.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Canary { $($(#[$doc])* $name,)* }

        impl Canary {
            /// All of them.
            pub const ALL: &[Canary] = &[$(Canary::$name,)*];
        }
    };
}

canaries! {
    /// R1: a request is admitted without checking its MAC.
    R1OrderMac,
    /// R1: a request is admitted without checking its signature.
    R1OrderSignature,
    /// R1: a request is admitted without checking its digest.
    R1OrderDigest,
    /// R1: a CHANGE is admitted whatever CHANGEs its guest has seen.
    R1Change,
    /// R1: a frame is checked, and then copied out of its guest's file once more.
    R1DoubleFetch,
    /// R1: the frame after a drop replaces the dropped one without acknowledging the drop. Its
    /// record number would be wrong too, so both checks are disabled.
    R1Unacknowledged,
    /// R3: a frame is admitted again, if it comes again.
    R3Number,
    /// R3: two hosts share one id and admit different records. This violates the fault model
    /// itself, so the simulator implements it and no host code checks this canary.
    R3Twin,
    /// R4: a record is exposed before its causal past.
    R4Exposure,
    /// R4: `seen` counts what the host has copied, not what its guest was shown.
    R4Stamp,
    /// R5: a host forwards only its own records.
    R5ThirdParties,
    /// R6: a host skips recovery for a file that was in use when its machine went down.
    R6OtherBoot,
    /// R6: a recovering host waits for only the first `f` other hosts.
    R6Answers,
    /// R6: a recovering host admits frames from its guest.
    R6Early,
    /// R6: a host resumes before it has the causal past of its own last record.
    R6Past,
    /// R6: a host counts and forwards records whose causal past it lacks.
    R6Unexposed,
    /// R6: a host finishes recovery before the fetched records are synced.
    R6Unsynced,
    /// R7: a guest proposes however little room its own ring has.
    R7Room,
    /// R9: a guest answers before any disk has the records.
    R9Memory,
    /// R9: a guest answers once its disk has the proposal.
    R9Proposal,
    /// R9: a guest answers once its disk has the proposal and its own vote.
    R9OwnVote,
    /// R9: a guest answers once its disk has `f` votes.
    R9Quorum,
    /// R9: a host reports records as synced although it lacks their causal past.
    R9Unexposed,
    /// V0: a record is read before its causal past.
    V0Seen,
    /// V1: a vote counts regardless of its segment.
    V1Vote,
    /// V1: a PROPOSE counts regardless of its segment.
    V1Propose,
    /// V1: a CHANGE closes one segment, also if it is of a later term.
    V1Jump,
    /// V2: `f` CHANGEs open a term.
    V2EvidenceCount,
    /// V2: CHANGEs of one writer count as often as they are cited.
    V2EvidenceWriters,
    /// V2: an opening may cite what it has not seen.
    V2EvidenceSeen,
    /// V2: an opening may cite CHANGEs of any term.
    V2EvidenceTerm,
    /// V2: a batch may be proposed again, and takes the place of the first.
    V2Consecutive,
    /// V2: batches may run ahead of what is committed without end.
    V2Window,
    /// V2: a later PROPOSE without requests opens the term once more.
    V2Reopened,
    /// V3: a vote may be for a batch that its writer has not seen.
    V3Unseen,
    /// V3: a vote counts whatever chain it names.
    V3Chain,
    /// V3: a later vote may take an earlier one back.
    V3Falling,
    /// V3: a PROPOSE is not its writer's vote.
    V3Propose,
    /// V3: an opening is not its writer's vote.
    V3Opening,
    /// B1: the base is the lowest of the cited writers' votes.
    B1Lowest,
    /// B1: votes are compared by their batch alone.
    B1BatchOnly,
    /// B1: only the opener's own votes are looked at.
    B1OwnVotes,
    /// C1: `f` votes commit.
    C1Quorum,
    /// C2: a delivered request is delivered again.
    C2Repeated,
    /// C2: a request is delivered before those that its client sent earlier.
    C2Early,
    /// C2: a request that is skipped takes an order number.
    C2Skipped,
    /// P1: a client whose clock went back takes the very next session.
    P1Leap,
    /// P3: a sequencer does not suspect itself.
    P3Self,
    /// P3: a request that its client sent to a backup goes no further.
    P3Forward,
    /// P4: a replica keeps voting after its own CHANGE.
    P4VoteAfterChange,
    /// P4: an opening without a batch gets no votes.
    P4BaseVote,
    /// P5: a client accepts `f` matching replies.
    P5Quorum,
    /// P5: a listener accepts `f` matching deliveries.
    P5ListenerQuorum,
    /// P5: a listener continues after messages that the servers have lost.
    P5Lost,
    /// P8: a guest counts its own vote behind frames that its host may drop.
    P8Behind,
    /// P8: a new guest removes its predecessor's frames from the write file.
    P8Emptied,
    /// P8: a new guest writes before its host has drained the write file.
    P8Undrained,
    /// Section 6: the cut at a term's base is what another term's opening had seen.
    S6Cut,
    /// Section 6: `f` equal claims make a checkpoint stable.
    S6Quorum,
    /// Section 6: a claim counts though its record had not seen the whole cut.
    S6Seen,
    /// Section 6: a checkpoint is claimed before its snapshot is stored.
    S6Store,
    /// Section 6: a snapshot leaves out the writers' last CHANGEs.
    S6LastChange,
    /// Section 6: a snapshot leaves out that the next term is dead.
    S6NextDead,
    /// Section 6: a snapshot leaves out the votes at the cut.
    S6Votes,
    /// Section 6: replicas prune nothing at a stable checkpoint.
    S6Prune,
    /// Section 6: a fetched manifest is not checked against the claim.
    S6Manifest,
    /// Section 6: a fetched part is not checked against the manifest.
    S6Part,
    /// Section 6: a host reclaims whatever its guest may see.
    S6Reclaim,
    /// Section 6: a host that starts again forgets the last CHANGE that was reclaimed.
    S6Changed,
    /// Section 6: a jumping host does not learn of the CHANGEs that it skips.
    S6JumpChanges,
    /// Section 7: no client is put on probation, whatever its requests cost.
    S7Probation,
    /// L1: a host agent that has just started takes its clock's zero for the previous PROPOSE.
    ClockAcrossRestart,
    /// L1: a PROPOSE is stamped with a time that was read before its frame was copied.
    ClockBeforeFrame,
    /// N2: a client believes the news of a single server.
    NewsFromOne,
    /// Coordination: a waiting request outlives its lease.
    WaitWithoutLease,
    /// Coordination: a client believes a late reply about an earlier lease.
    OldLeaseReply,
    /// Coordination: a client collects once, whichever number the reply covers.
    CollectWithoutCover,
}

#[cfg(not(feature = "canaries"))]
/// Whether `canary` is the rule that is broken now: never, in this build.
pub const fn broken(_: Canary) -> bool {
    false
}

#[cfg(feature = "canaries")]
pub use armed::{broken, with};

#[cfg(feature = "canaries")]
mod armed {
    use std::cell::Cell;

    use super::Canary;

    std::thread_local! {
        static BROKEN: Cell<Option<Canary>> = const { Cell::new(None) };
    }

    /// Whether `canary` is the rule that is broken now, in this thread.
    pub fn broken(canary: Canary) -> bool {
        BROKEN.get() == Some(canary)
    }

    /// Runs `body` with `canary`, if any, broken in this thread.
    pub fn with<T>(canary: impl Into<Option<Canary>>, body: impl FnOnce() -> T) -> T {
        struct Restore(Option<Canary>);
        impl Drop for Restore {
            fn drop(&mut self) {
                BROKEN.set(self.0);
            }
        }
        let _restore = Restore(BROKEN.replace(canary.into()));
        body()
    }
}
