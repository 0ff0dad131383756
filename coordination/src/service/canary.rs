//! Ways to break the rules of levels 4 to 6, which the unit tests must notice.

pub(super) use crate::canary::is_broken;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServiceCanary {
    /// L7: a client gets the receipt of another.
    AnyClientRecalls,
    /// L7: one client's receipts push out those of the others.
    EvictsAnyClient,
    /// L7: a write whose entries are freed seems to have changed nothing.
    DeniesEffect,
    /// L7: the receipt of a cancel holds the values of its grant.
    KeepsWholeGrants,
    /// L8: what happens between two requests is news for nobody.
    ForgetsNews,
    /// Q14: a filter returns entries that the client may not read.
    SortsUnreadable,
    /// Q14: a filter examines its whole range.
    FiltersWithoutBound,
    /// Q14: a page passes over an entry that does not fit.
    SkipsWhatDoesNotFit,
    /// S16: a scrub begins before the replaced space is freed.
    ScrubsBeforeFreeing,
    /// S16: a scrub does not wait for a grant with old values.
    ScrubsPastGrants,
    /// S16: a scrub leaves the receipts that hold values.
    ScrubKeepsReceipts,
    /// U21: a compaction by revisions does not wait.
    CompactsAtOnce,
    /// O8: undoing a move also reverts a right that somebody else has set last.
    RevertsOthersRights,
    /// O8: a move forgets a right that somebody else has set before the move's own change.
    ForgetsOthersRights,
    /// O13: a member that goes against the outcome counts as settled.
    DissentSettles,
    /// U22: a test inside a waiting batch may examine as much as an ordered one.
    LongTestsInWaits,
    /// U22: the operations of a long batch cost no work.
    FreeLateOperations,
    /// U22: a long batch is answered as a query.
    LongQueries,
    /// U22: the estimate of a request's work counts only the beginning of a long test.
    ShortEstimate,
    /// U23: a plain value replaces a secret.
    LiftsSecrets,
    /// U23: a value without readers replaces one with readers.
    LiftsReaders,
    /// U24: a change stores its limits although its options are refused.
    ChangesInPart,
    /// U25: a space that is created again begins at revision 1.
    BeginsAtOne,
    /// U25: such a space numbers its keys from 1.
    ReusesNumbers,
    /// U25: a floor that gives way counts for no name any more.
    ForgetsEvictedFloors,
    /// U25: a move brings revisions that its space has used before.
    MovesBelowFloor,
    /// U25: a restored cluster numbers its keys on from the backup.
    RestoreReusesNumbers,
    /// U26: a front end admits itself although somebody has chosen the rights.
    AdmitsDespiteChoice,
    /// U27: a space counts as empty although entries may return to it.
    DeletesHeldEntries,
}
