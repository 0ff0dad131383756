//! Breaks protocol rules on purpose, one at a time, to test the simulator's checkers.
//!
//! Code that enforces a rule of `docs/internals/protocol.md` passes a [`Canary`] to [`broken`], and
//! skips the rule if the result is `true`. The simulator, built with the feature `canaries`, breaks
//! each rule in turn and must detect a violation. Without the feature the result is the constant
//! `false`, and the compiler removes the code. Binaries use [`BUILT_IN`] to refuse to compile with
//! the feature.

use shared_registers::canary as host;
pub use shared_registers::canary::BUILT_IN;

/// Declares [`Canary`]. The variants before the semicolon are also those of `Canary::BY_SEED`.
macro_rules! canaries {
    (
        $($(#[$doc:meta])* $name:ident $(in $module:ident)?,)*
        ;
        $($(#[$other_doc:meta])* $other:ident $(in $other_module:ident)?,)*
    ) => {
        /// A way to break a rule.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Canary {
            $(
                $(#[$doc])*
                $(#[doc = concat!("See [`", stringify!($module), "::Canary`].")])?
                $name,
            )*
            $(
                $(#[$other_doc])*
                $(#[doc = concat!("See [`", stringify!($other_module), "::Canary`].")])?
                $other,
            )*
        }

        impl Canary {
            /// The canaries for which the simulator's test `canaries` searches a seed. Each of the
            /// others has a scene or a search of its own, in `broken_rules` or in the models.
            pub const BY_SEED: &[Canary] = &[$(Canary::$name,)*];

            /// The same canary in the trusted code, if that code checks it.
            pub fn in_host(self) -> Option<host::Canary> {
                match self {
                    $($(Canary::$name => Some($module::Canary::$name),)?)*
                    $($(Canary::$other => Some($other_module::Canary::$other),)?)*
                    _ => None,
                }
            }
        }
    };
}

canaries! {
    R1OrderMac in host,
    R1OrderSignature in host,
    R1OrderDigest in host,
    R1Change in host,
    R1DoubleFetch in host,
    R1Unacknowledged in host,
    R3Number in host,
    /// R3: two hosts share one id and admit different records. This violates the fault model
    /// itself, so the simulator implements it and no host code checks this canary.
    R3Twin,
    R4Exposure in host,
    R4Stamp in host,
    R5ThirdParties in host,
    R6OtherBoot in host,
    R6Answers in host,
    R6Early in host,
    R6Past in host,
    R6Unexposed in host,
    R6Unsynced in host,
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
    R9Unexposed in host,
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
    /// P6: a sequencer's new guest stays in a term that another server has left.
    P6Stays,
    /// P8: a guest counts its own vote behind frames that its host may drop.
    P8Behind,
    /// P8: a new guest removes its predecessor's frames from the write file.
    P8Emptied,
    /// P8: a new guest writes before its host has drained the write file.
    P8Undrained,
    /// Section 6: the cut at a term's base is what another term's opening had seen.
    S6Cut,
    S6Quorum in host,
    S6Seen in host,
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
    S6Reclaim in host,
    S6Changed in host,
    S6JumpChanges in host,
    /// Section 7: no client is put on probation, whatever its requests cost.
    S7Probation,
    ClockAcrossRestart in host,
    ClockBeforeFrame in host,
    /// N2: a client believes the news of a single server.
    NewsFromOne,
    /// N4: a guest never tries a poll again.
    N4NoRetry,
    /// N4: a result leaves before the disk has the records.
    N4Unsynced,
    /// N4: one client may take all places for polls.
    N4NoShare,
    /// N5: a client believes the result of `f` servers.
    N5OnF,
    /// N5: bytes need not fit their digest.
    N5AnyBytes,
    /// N5: no second server is asked for the bytes.
    N5OneSender,
    /// N5: a client believes the highest mark.
    N5HighestMark,
    /// N5: a poll fails as soon as one server declines.
    N5OneDeclines,
    /// N6: a server answers for revisions that it has not reached.
    N6Unreached,
    /// N6: a server answers for history that it has dropped.
    N6Compacted,
    /// N6: a page goes on to the server's present revision.
    N6ToPresent,
    /// N6: a server does not check that the client may read the space.
    N6AnyReader,
    /// Coordination: a waiting request outlives its lease.
    WaitWithoutLease,
    /// Coordination: a client believes a late reply about an earlier lease.
    OldLeaseReply,
    /// Coordination: a client collects once, whichever number the reply covers.
    CollectWithoutCover,
    T1CrcOnly in host,
    T1Unkeyed in host,
    T1HeaderOnly in host,
    T1StoredDigest in host,
    T2Optional in host,
    T3Room in host,
    T4Reclaimed in host,
    T4Unchecked in host,
    T4OnlyNew in host,
    T4StoredLast in host,
    R10MarkEarly in host,
    R10MarkUnsynced in host,
    R10LeavesEarly in host,
    R10CountsUnsynced in host,
    R10EndsRecovery in host,
    R10FullRing in host,
    R10Restart in host,
    R10PassesCopy in host,
    R10ReclaimsEarly in host,
    R10ShowsToAll in host,
    R10KeepsVote in host,
    R10CountsCopy in host,
    L3AnyEmpty in host,
    /// L3: a tick is a proposal without requests.
    L3Empty,
    /// L3: a tick takes an order number.
    L3Numbered,
    /// L3: a tick moves the lease clock by its period, and not by what the host has measured.
    L3Period,
    /// R10: a guest reads the synced counts before the records that it answers for.
    R10CountsFirst,
    /// R10: hosts retire a peer that does not answer. The simulator implements this one.
    R10TimeOut,
    /// E1: a ticket does not depend on the dialer's nonce.
    E1NoDialerNonce,
    /// E1: a ticket does not depend on the acceptor's nonce.
    E1NoAcceptorNonce,
    /// E1: all hosts have the same key for a client. The simulator implements this one.
    E1SharedTicketKey,
    E1NoLabel in host,
    E1NoClusterId in host,
    /// E2: a guest takes whatever ticket its slot holds.
    E2NoCheck,
    E2CheckWithoutParty in host,
    E2CheckWithoutTicket in host,
    /// E2: a guest checks one copy of a ticket, and uses another.
    E2CheckRefetched,
    E2ZeroTicket in host,
    /// E3: a dialer keeps its connection.
    E3DialerNoExpiry,
    /// E3: an acceptor keeps its connection.
    E3AcceptorNoExpiry,
    /// E3: the age counts from the end of the handshake. The simulator implements this one.
    E3AgeFromHandshake,
    /// E3: the age leaves out a suspend. The simulator implements this one.
    E3ClockSleeps,
    /// E4: a dialer waits until its connection has expired.
    E4NoRenewal,
    /// E5: a client keeps what came on a connection that has ended.
    E5KeepsAnswers,
    /// K1: an older client list replaces a newer one.
    K1Older,
    /// K2: a host sends no notice of its list. The simulator implements this one.
    K2NoNotice,
    /// K3: a guest admits a key that another host has withdrawn.
    K3Superseded,
    /// K4: a backup times a request for which the sequencer's host has no key.
    K4Blames,
    /// K5: a replica skips the committed requests of a client that it does not know.
    K5Skips,
    /// M1: a replica has lanes before the switch.
    M1Unswitched,
    /// M2: a process believes a reply to `OPEN` that lacks its token.
    M2WithoutToken,
    /// M3: `OPEN` closes a lane that is busy.
    M3TakesBusy,
    /// M4: a replayed `OPEN` opens a lane that has ended lately.
    M4Reopens,
    /// M4: the floor does not rise when an ended lane is forgotten.
    M4Forgets,
    /// M5: a process sends its unanswered requests again in a new lane.
    M5Resends,
    /// M5: a process uses a lane that was idle for long, without `KEEP`.
    M5Unchecked,
    /// M6: a process has more requests in flight than its window.
    M6Window,
    /// M7: any delivery for a key restarts the timers of all its lanes.
    M7TimedByKey,
    /// M7: a key gets a turn for each of its lanes.
    M7TurnByLane,
    /// M8: the service gives a new lane no reason to collect.
    M8NoNews,
    /// Q1: a read takes over the answers to an open query for the same payload.
    Q1Joined,
    /// Q2: a guest answers while it still reads the streams after its start.
    Q2CatchingUp,
    /// Q2: a guest answers while its host is recovering.
    Q2Recovering,
    /// Q2: a guest answers before its disk has the records.
    Q2Unsynced,
    /// Q3: a client decides a query with `f + 1` answers.
    Q3Quorum,
    /// Q3: a client decides a query with `n - 1` answers.
    Q3AllButOne,
    /// Q3: only one of the `f + 1` equal answers must be above the others.
    Q3Highest,
    /// Q3: another digest may have the same order number as the lowest of the `f + 1`.
    Q3Ties,
    /// Q4: a query ends the leases that have run out. The simulator implements this one.
    Q4EndsLease,
    /// Q5: the service answers although a lease may have run out.
    Q5Unchecked,
    /// Q6: a caller sends a query while its write has no answer.
    Q6PassesWrite,
    /// Q6: a caller keeps its query when it submits a request.
    Q6PassedByWrite,
    /// Q6: a caller keeps its later queries when an earlier read is ordered.
    Q6PassesRead,
    /// Q8: a further page comes from another space with the same name.
    Q8OtherSpace,
    /// Q8: a server refuses a read that needs only `f + 1` answers, instead of declining it.
    Q8Error,
    /// Q10: a client uses one nonce for all its queries.
    Q10SameNonce,
    /// Q11: a guest answers before it has executed the last live batch.
    Q11OpenBatch,
    /// Q11: a guest looks for that batch in the term that it has entered.
    Q11EnteredTerm,
    /// Q11: a guest sends a result with the lengths of a later state.
    Q11OldResult,
    Q12Recovering in host,
    /// Q13: a client accepts `f` answers.
    Q13FewAnswers,
    /// Q13: a client accepts answers with different lengths.
    Q13AnyLengths,
    /// Q13: a client does not check vouchers.
    Q13AnyVoucher,
    /// Q13: a read may have shorter lengths than its caller's read before it.
    Q13PassesRead,
    /// G3: a seal needs no signature of the admin key.
    G3Unsigned,
    /// G3: the signature of a seal does not cover the present cluster id.
    G3OtherCluster,
    /// G3: a second seal replaces the first.
    G3LastWins,
    /// G3: requests are delivered after the seal.
    G3DeliversAfter,
    /// G3: the lease clock runs on after the seal.
    G3ClockAfter,
    /// G3: a sealed guest answers queries.
    G3AnswersAfter,
    /// G4: a guest claims a sealed snapshot before its host has synced the votes for the seal.
    G4Unsynced,
    /// G5: a host switches on a snapshot that is sealed for another plan.
    G5OtherPlan,
    /// G5: a host switches on `f` equal claims. The simulator implements this one.
    G5OnFClaims,
    /// G5: a host does not check its guest's snapshot. The simulator implements this one.
    G5Unverified,
    /// G6: the next generation starts without lanes and kept replies.
    G6DropsSessions,
    /// G7: servers that all lack files start empty. The simulator implements this one.
    G7EmptyStart,
    /// G8: a client follows a plan that the admin key has not signed.
    G8Unsigned,
    /// G8: a client follows servers that have proved tickets, but have no state.
    G8Early,
    /// G8: a client follows when `f` servers serve.
    G8OnF,
    /// G9: a client follows into a cluster that was restored from a backup.
    G9FollowsRestore,
    /// U1: no term ends for a server that is out.
    U1Never,
    /// U1: a term of any age ends for a server that is out.
    U1AtOnce,
    /// U1: that age never doubles.
    U1NoDoubling,
    /// U1: only the sequencer follows a server that is out.
    U1OnlySequencer,
    /// U1: a server with a full ring does not count as out.
    U1IgnoresRing,
    /// P9: time-outs ignore the lag.
    P9Fixed,
    /// P9: the lag never falls.
    P9NeverShrinks,
    /// P9: only the quickest `f + 1` hosts count, even if the terms do not settle.
    P9NeverSlowest,
    /// P9: the slowest backup counts in every term.
    P9AlwaysSlowest,
    /// U2: a replica waits for an opening for ever, unless a request waits too.
    U2Unopened,
    /// U3: a full window excuses a request for ever.
    U3AlwaysExcused,
    /// U4: a guest that has left its term writes no beats.
    U4OnlyVoters,
    /// U4: a guest counts its beat as its vote (P8).
    U4Counted,
    /// U4: beats go into the ring's reserve.
    U4InReserve,
    /// U5: a guest that loads its state does not raise its wait word.
    U5NotLoading,
    /// U5: a guest that waits for its host does not raise it.
    U5NotForHost,
    /// U6: a silent guest stays while other servers are away.
    U6AsksOthers,
    /// U6: a guard counts its own pause as its guest's silence.
    U6CountsPause,
    /// U6: a guard's patience never doubles.
    U6NoDoubling,
    /// U6: a guest that has never raised its wait word is replaced as silent.
    U6OldGuest,
    /// U7: a guest exits when `f` others have another digest.
    U7OnF,
    /// U7: digests of different batches are compared.
    U7OtherBatch,
    /// U7: a guest stays although `f + 1` beats have another digest.
    U7Stays,
    /// U7: a digest still counts after its guest was replaced.
    U7Remembers,
    /// U7: a guest stays although its snapshot differs from the stable one.
    U7IgnoresCheckpoint,
    /// U8: unchanged parts are never hashed again.
    U8Unchecked,
    /// U18: a guard skips any number of turns.
    U18Never,
    /// U18: a guard forces a turn without skipping any.
    U18AtOnce,
    /// U18: a guard forces a turn although no other guest writes.
    U18LastCopy,
    /// U18: a record that is a whole turn old shows that another guest writes.
    U18OldRecord,
    /// U18: before a forced turn, a guest relies on what it has stored.
    U18TrustsDisk,
    /// U12: removed items that segments still hold do not count.
    U12LiveOnly,
    /// U12: the footprint counts what this process has allocated.
    U12LocalMemory,
    /// U13: the puts of a batch are not checked one by one.
    U13PerRequest,
    /// U13: a batch that only deletes is refused while the service is full.
    U13RefusesDelete,
    /// U14: a stored snapshot stays in memory.
    U14Pins,
    /// U14: requests never wait for the store.
    U14NoPause,
    /// U16: a state that has shrunk gets no checkpoint.
    U16Never,
    /// U16: it gets one however young the term is.
    U16AtOnce,
    /// U17: no guest minds the claims of earlier guests.
    U17Forgets,
    /// U17: a guest with an open claim stays in its term.
    U17Stays,
    /// U17: a claim whose cut lies beside the stable one is not open.
    U17OnlyAfterStable,
    /// U17: a claim is open although the guest has reproduced it.
    U17NoExemption,
    /// U17: a server is clean without the stable snapshot that it has claimed.
    U17Unstored,
    /// U17: a server whose earlier guest has sent a false snapshot is never asked again.
    U17ShunsSource,
    /// U20: results of different states are compared.
    U20AnyState,
    /// U20: the order number names the state.
    U20ByOrder,
    /// U20: a result is wrong if `f` others agree on another.
    U20OnF,
    /// S2: a client with the key takes a value that is not encrypted.
    S2TakesPlaintext,
    /// S3: the service takes a request without the space's key.
    S3AnyKey,
    /// S5: a value is not bound to its entry's key.
    S5AnyKey,
    /// S5: nor to the space's name.
    S5AnySpace,
    /// S6: a client takes an entry that it did not ask for.
    S6AnyEntry,
    /// S7: the service takes a verdict on values that have changed.
    S7AnyVerdict,
    /// S8: a conversion takes effect although the space has moved on.
    S8AnyRevision,
    /// S11: any administrator copies the entries of other clients.
    S11AnyCopier,
    /// S11: a copy takes effect although it lacks a write.
    S11MissesWrites,
    /// S11: a copy keeps the entries that were deleted meanwhile.
    S11KeepsDeleted,
    /// S12: a hold does not expire.
    S12EndlessHold,
    /// S12: a hold refuses renewals.
    S12HoldsRenewals,
    /// S12: a copy takes effect after its hold has expired.
    S12SwitchesLate,
    /// S13: the waits for a lock lose their order at the switch.
    S13AnyOrder,
    /// S13: a wait keeps its value under the old key.
    S13OldValue,
    /// S13: a watch goes on behind changes that it has not sent.
    S13SkipsChanges,
    /// A2: the service takes a request that was checked under an earlier policy.
    A2AnyStamp,
    /// A4: a watch outlives its policy.
    A4WatchGoesOn,
    /// A8: a user may use a lease that has others' keys.
    A8AnyLease,
    /// P1: a batch takes all of a client's heavy requests.
    P1AnyWork,
    /// L4: a bundle renews a lease that its sender may not renew.
    L4AnyLease,
    ;
    R12Unchecked in host,
    R12Reclaimed in host,
    R12Duplicate in host,
    R12SendsUnchecked in host,
    R12Forgets in host,
    R12EarlyFloors in host,
    R12WaitsForAll in host,
    R12ComparesRetired in host,
    R13CountsRecovering in host,
    R13CountsOutdated in host,
    R13AfterAdmitting in host,
    Y1BehindUnsynced in host,
    Y2AfterStart in host,
    Y2AfterRecovery in host,
    Y3UnseenPast in host,
    Y3OldIncarnation in host,
    Y3GuestsContent in host,
    Y3Uncompared in host,
    Y9Alone in host,
    Y9Forgets in host,
    Y9Unsynced in host,
    R13OnlyAfterReboot in host,
    R13QuorumIsEnough in host,
    R13IgnoresPort in host,
    R13StartIsReboot in host,
    R13CountsOwnStall in host,
    R13WaitsTwice in host,
    /// Y4: an ECHO counts in any segment.
    Y4AnySegment,
    /// Y4: an echoed proposal is judged by the segment that its writer is in by now.
    Y4PresentSegment,
    /// Y4: an ACCEPT needs only the position of its proposal within its `seen`.
    Y4ByPosition,
    /// Y4: Q11 overlooks a batch that only an ECHO holds.
    Y4QueriesSkipEchoes,
    /// Y5: `f + 1` ECHOs commit a batch.
    Y5EchoesCommit,
    /// Y6: a base counts only the cited writers' own votes.
    Y6OldBase,
    /// Y7: a guest answers before the marked vote is synced.
    Y7Unsynced,
    /// Y7: a guest takes any vote for a marked one.
    Y7Unmarked,
    /// Y7: a marked vote of another term will do.
    Y7AnyTerm,
    /// Y8: a starting guest answers queries at once.
    Y8NoGate,
    /// J9: a guest reports when `f` others have another digest.
    J9OnF,
    /// J9: a guest reports when `f` others have an open claim.
    J9OnFClaims,
    /// J9: differing digests cause no report.
    J9IgnoresBeats,
    /// J9: differing claims cause no report.
    J9IgnoresClaims,
    /// J9: a report stays although the digests agree again.
    J9NeverEnds,
    /// J9: every open claim counts, also one of a checkpoint that this guest has passed over.
    J9AnyOpenClaim,
    /// P10: the end of the log counts as certain although a server has not answered.
    P10Hasty,
    /// P10: the end of the log is the highest number that any one server names.
    P10TrustsOne,
    K6AdmitsListener in host,
    /// Y4: an ECHO starts the round of P7 as soon as it is written, whether it counts or not.
    Y4AnyEchoStartsRound,
    /// Y4: a backup goes on echoing after an ECHO that did not count.
    Y4EchoesOn,
    /// P7: a backup also remembers the batches that deliver nothing.
    P7KeepsEmptyBatches,
    /// P7: a full checkpoint window excuses the sequencer, whatever has filled it.
    P7AnyFullWindow,
    /// P3: the time of heavy requests counts against the sequencer.
    P3NoWorkExcuse,
    /// P3: any long step excuses the sequencer, also a pause of this machine.
    P3AnyLongStep,
    /// U5: a guest ends no series of records because of its time.
    U5EndlessSeries,
}

#[cfg(not(feature = "canaries"))]
/// Whether `canary` is the rule that is broken now: never, in this build.
pub const fn broken(_: Canary) -> bool {
    false
}

/// Whether any rule of a host or a guest is broken now, in this thread.
pub fn is_any_broken() -> bool {
    #[cfg(feature = "canaries")]
    return armed::is_set();
    #[cfg(not(feature = "canaries"))]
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

    pub(super) fn is_set() -> bool {
        BROKEN.get().is_some()
    }

    /// Returns the rule that was broken before.
    fn set(canary: Option<Canary>) -> Option<Canary> {
        super::host::BROKEN.set(canary.and_then(Canary::in_host));
        BROKEN.replace(canary)
    }

    /// Runs `body` with `canary`, if any, broken in this thread.
    pub fn with<T>(canary: impl Into<Option<Canary>>, body: impl FnOnce() -> T) -> T {
        struct Restore(Option<Canary>);
        impl Drop for Restore {
            fn drop(&mut self) {
                set(self.0);
            }
        }
        let _restore = Restore(set(canary.into()));
        body()
    }
}
