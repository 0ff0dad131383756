//! Mutation testing for the hosts' rules. A *canary* is a deliberate bug that the simulator
//! switches on. If no checker then fails, the tests would miss that bug in real code too. The
//! module `canary` of the crate `protocol` lists all canaries, and switches them.
//!
//! Each variant names the rule of the specification (`docs/internals/protocol.md`) that it breaks,
//! and describes the *wrong* behaviour. A *host* is the trusted part of a server, and its *guest*
//! is the replica, which may be compromised.
//!
//! No deployed program may be able to break a rule. Without the feature `canaries`, [`broken`] is
//! the constant `false`, and the compiler removes the code. Binaries use [`BUILT_IN`] to refuse to
//! compile with the feature.

/// Whether this build can break a rule. Must be `false` in every deployed binary.
pub const BUILT_IN: bool = cfg!(feature = "canaries");

/// A way to break a rule of the hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Canary {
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
    /// R9: a host reports records as synced although it lacks their causal past.
    R9Unexposed,
    /// Section 6: `f` equal claims make a checkpoint stable.
    S6Quorum,
    /// Section 6: a claim counts though its record had not seen the whole cut.
    S6Seen,
    /// Section 6: a host reclaims whatever its guest may see.
    S6Reclaim,
    /// Section 6: a host that starts again forgets the last CHANGE that was reclaimed.
    S6Changed,
    /// Section 6: a jumping host does not learn of the CHANGEs that it skips.
    S6JumpChanges,
    /// L1: a host agent that has just started takes its clock's zero for the previous PROPOSE.
    ClockAcrossRestart,
    /// L1: a PROPOSE is stamped with a time that was read before its frame was copied.
    ClockBeforeFrame,
    /// T1: a stored record is checked by its CRC alone.
    T1CrcOnly,
    /// T1: anybody can compute a tag.
    T1Unkeyed,
    /// T1: a tag covers only the header, and so the rest by its CRC.
    T1HeaderOnly,
    /// T1: a host that starts believes the digest beside a large payload.
    T1StoredDigest,
    /// T2: a record without a trailer passes.
    T2Optional,
    /// T3: a host without tags admits as much as its own ring holds.
    T3Room,
    /// T4: a host believes the count of reclaimed records.
    T4Reclaimed,
    /// T4: a host believes how much of the write file it has consumed.
    T4Unchecked,
    /// T4: the header has only the CRC of the new value of `CONSUMED`.
    T4OnlyNew,
    /// T4: the CRCs are stored after `CONSUMED`.
    T4StoredLast,
    /// R10: the mark `DURABLE` is set before the first sync.
    R10MarkEarly,
    /// R10: the mark `DURABLE` is not synced.
    R10MarkUnsynced,
    /// R10: records are exposed before the cleared mark is synced.
    R10LeavesEarly,
    /// R10: a host that syncs first exposes and sends a record before it syncs.
    R10CountsUnsynced,
    /// R10: the mark `DURABLE` ends a recovery that has begun.
    R10EndsRecovery,
    /// R10: a full ring is left waiting after the host has begun to sync first.
    R10FullRing,
    /// R10: a host that starts clears the mark although a peer is down.
    R10Restart,
    /// K6: a host admits the requests of a client that may only listen.
    K6AdmitsListener,
    /// L3: a host takes every request without a payload for a tick.
    L3AnyEmpty,
    /// E1: a ticket has the label of a request's MAC.
    E1NoLabel,
    /// E1: a ticket does not depend on the cluster.
    E1NoClusterId,
    /// E2: the hash that checks an answer leaves out the party.
    E2CheckWithoutParty,
    /// E2: the hash that checks an answer leaves out the ticket.
    E2CheckWithoutTicket,
    /// E2: a party without a key gets a ticket of zeros.
    E2ZeroTicket,
    /// Q12: a host vouches although it may have lost records.
    Q12Recovering,
    /// R10: a host that syncs first forwards an unsynced copy, or counts it in `LENGTHS`.
    R10PassesCopy,
    /// R10: unsynced claims make a checkpoint stable.
    R10ReclaimsEarly,
    /// R10: a guest that has not opted in is shown unsynced copies.
    R10ShowsToAll,
    /// R10: a reboot keeps an unsent record whose causal past is lost.
    R10KeepsVote,
    /// R10: the header counts a copy before it is synced.
    R10CountsCopy,
    /// R12: a host ignores the fingerprints in `LENGTHS`.
    R12Unchecked,
    /// R12: a host compares nothing with the records that it has reclaimed.
    R12Reclaimed,
    /// R12: a record that comes a second time is not compared.
    R12Duplicate,
    /// R12: a host does not compare again before it sends a record.
    R12SendsUnchecked,
    /// R12: a difference ends with the connection on which it was found.
    R12Forgets,
    /// R12: a host adopts floors from a peer that has not compared yet.
    R12EarlyFloors,
    /// R12: a recovery waits for a peer that has another history.
    R12WaitsForAll,
    /// R12: a retired host is compared like any other.
    R12ComparesRetired,
    /// R13: a recovering peer confirms a stream.
    R13CountsRecovering,
    /// R13: a peer that lacks its own records confirms a stream.
    R13CountsOutdated,
    /// R13: an outdated host recovers although it has admitted records.
    R13AfterAdmitting,
    /// Y1: a host sends a proposal ahead behind an unsynced record.
    Y1BehindUnsynced,
    /// Y2: a term goes on after a power failure of its sequencer.
    Y2AfterStart,
    /// Y2: a term goes on after its sequencer has lost its disk.
    Y2AfterRecovery,
    /// Y3: a host offers a proposal whose causal past it has not exposed.
    Y3UnseenPast,
    /// Y3: a host offers the proposal of an earlier incarnation.
    Y3OldIncarnation,
    /// Y3: a guest may supply the contents of its ECHO.
    Y3GuestsContent,
    /// Y3: a host does not compare a proposal with the offer for its position.
    Y3Uncompared,
    /// Y9: a host begins to mark without asking its peers.
    Y9Alone,
    /// Y9: a host does not learn from its peers that marking has begun.
    Y9Forgets,
    /// Y9: a host does not sync the raised format.
    Y9Unsynced,
    /// R13: a host that starts without a reboot admits records at once.
    R13OnlyAfterReboot,
    /// R13: a host waits for no peer beyond the `f`-th.
    R13QuorumIsEnough,
    /// R13: a peer whose port accepts connections gets no more time than one that is down.
    R13IgnoresPort,
    /// R13: a start without a reboot lets a host recover in the cases in which it must stop.
    R13StartIsReboot,
    /// R13: a stall of the starting host uses up the time of its peers.
    R13CountsOwnStall,
    /// R13: a peer for which the host has waited in vain does not count as lost.
    R13WaitsTwice,
}

#[cfg(feature = "canaries")]
std::thread_local! {
    /// The rule that is broken now, in this thread.
    pub static BROKEN: std::cell::Cell<Option<Canary>> = const { std::cell::Cell::new(None) };
}

/// Whether this is the rule that is broken now.
#[inline]
pub fn broken(_canary: Canary) -> bool {
    #[cfg(feature = "canaries")]
    return BROKEN.get() == Some(_canary);
    #[cfg(not(feature = "canaries"))]
    false
}
