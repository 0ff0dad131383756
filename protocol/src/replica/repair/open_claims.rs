//! Keeps the false checkpoint claims of successive intruders from adding up (U17).
//!
//! A *claim* is a record in which a server says that it has stored a checkpoint's snapshot. With
//! `f + 1` equal claims the checkpoint is *stable*, and hosts free the records before its *cut*,
//! its position in each stream. A claim outlives the guest that wrote it. Later intruders on other
//! servers could repeat a false one, and hosts would free records for a snapshot that nobody has.
//!
//! A claim is *open* if this replica has not reproduced it by execution, and the stable cut does
//! not *cover* its cut, that is, is not at least as far in every stream. Only a later checkpoint
//! closes it, and an idle cluster gets one only with a new term. So a guest that finds an open
//! claim of its predecessor leaves its term. A server is not clean as long as its stream has an
//! open claim.
//!
//! `docs/internals/protocol` has the rules that labels such as U17 name, and a glossary.

use std::collections::VecDeque;

use shared_registers::ids::{Batch, Micros, ServerId, Term};
use shared_registers::limits::CLAIMS_HELD;
use shared_registers::record::{Checkpoint, Stamp};

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::leftovers::{OPEN_CLAIMS, TAKEN_OVER};
use crate::limits::OPEN_CLAIM_FOR;
use crate::reader::Reader;
use crate::replica::checkpoints::Checkpoints;

/// The lowest cut that covers some claims, however many. It is empty if there are none.
#[derive(Clone, Default)]
struct Reach(Vec<u64>);

impl Reach {
    fn include(&mut self, cut: &[u64]) {
        self.0.resize(cut.len(), 0);
        self.0.iter_mut().zip(cut).for_each(|(reach, cut)| *reach = (*reach).max(*cut));
    }

    fn is_covered_by(&self, checkpoint: Option<&Checkpoint>) -> bool {
        self.0.is_empty() || checkpoint.is_some_and(|checkpoint| covers(&checkpoint.cut, &self.0))
    }
}

fn covers(outer: &[u64], inner: &[u64]) -> bool {
    outer.iter().zip(inner).all(|(outer, inner)| outer >= inner)
}

pub(super) struct OpenClaims {
    me: ServerId,
    /// The last [`CLAIMS_HELD`] checkpoints that this replica has reached, oldest first.
    reproduced: VecDeque<Checkpoint>,
    /// By writer, the claims that matched no checkpoint in `reproduced`.
    doubted: Vec<Reach>,
    /// By writer, the doubted claims that name the term and batch of a checkpoint in `reproduced`.
    contradicting: Vec<Reach>,
    /// All claims of this server's earlier guests, the true ones too.
    inherited: Reach,
    /// Whether this guest has made up for all that earlier guests may have done. It stays true.
    has_taken_over: bool,
}

impl OpenClaims {
    pub(super) fn new(me: ServerId, n: usize) -> OpenClaims {
        OpenClaims {
            me,
            reproduced: VecDeque::new(),
            doubted: vec![Reach::default(); n],
            contradicting: vec![Reach::default(); n],
            inherited: Reach::default(),
            has_taken_over: false,
        }
    }

    pub(super) fn last_reproduced(&self) -> Option<(Term, Batch)> {
        self.reproduced.back().map(|last| (last.term, last.batch))
    }

    pub(super) fn on_reproduced(&mut self, checkpoint: Checkpoint) {
        if self.reproduced.len() == CLAIMS_HELD {
            self.reproduced.pop_front();
        }
        self.reproduced.push_back(checkpoint);
    }

    /// Judges the claim of the record that was just read, if it has one. A correct claim has seen
    /// the votes for its batch, so this replica has executed that batch by now (V0).
    pub(super) fn judge(&mut self, reader: &Reader, stamp: &Stamp, has_started: bool) {
        // A claim whose cut lies beyond what its writer had seen is never counted, so it is
        // harmless. If it were tracked, no checkpoint might ever close it.
        let Some(claim) = reader.claim().filter(|claim| covers(&stamp.seen, &claim.cut)) else {
            return;
        };
        let is_own = stamp.writer == self.me;
        // Own records after the replay are from this guest, which need not doubt itself.
        let is_from_this_guest = is_own && has_started;
        if is_from_this_guest || broken(Canary::U17Forgets) {
            return;
        }
        let is_stable = reader.stable() == Some(claim);
        if broken(Canary::U17OnlyAfterStable) && !is_stable && !reader.is_news(&claim.cut) {
            return;
        }
        if is_own {
            self.inherited.include(&claim.cut);
        }
        if !self.reproduced.contains(claim) || broken(Canary::U17NoExemption) {
            self.doubted[stamp.writer.index()].include(&claim.cut);
        }
        if self.contradicts(claim) {
            self.contradicting[stamp.writer.index()].include(&claim.cut);
        }
    }

    /// Whether this replica has reached another checkpoint in the claim's place (J9).
    ///
    /// An open claim alone shows no other state. A true claim stays open if the votes for its batch
    /// arrive here only after a later term has reached a checkpoint.
    fn contradicts(&self, claim: &Checkpoint) -> bool {
        let has_own =
            self.reproduced.iter().any(|own| (own.term, own.batch) == (claim.term, claim.batch));
        !self.reproduced.contains(claim) && (has_own || broken(Canary::J9AnyOpenClaim))
    }

    pub(super) fn is_open(&self, server: ServerId, stable: Option<&Checkpoint>) -> bool {
        self.doubted.get(server.index()).is_some_and(|doubted| !doubted.is_covered_by(stable))
    }

    /// Whether more than `f` others have an open claim that contradicts this replica (J9). A server
    /// with a false claim counts as faulty until the claim is closed, so one of them is correct.
    pub(super) fn most_contradict(&self, stable: Option<&Checkpoint>) -> bool {
        let n = self.doubted.len();
        let others = ServerId::all(n).filter(|server| *server != self.me);
        let claims = others.map(|server| &self.contradicting[server.index()]);
        let open = claims.filter(|claims| !claims.is_covered_by(stable)).count();
        let most_differ = open > n / 2 || open == n / 2 && broken(Canary::J9OnFClaims);
        most_differ && !broken(Canary::J9IgnoresClaims)
    }

    /// Whether to leave the term, so that a new checkpoint closes this server's open claim.
    ///
    /// The replica stays if it has already reached such a checkpoint. With slow stores, each term
    /// would otherwise end before its checkpoint is stable. That checkpoint must be higher than the
    /// open claim, because a server's claims count only if they rise.
    pub(super) fn wants_new_term(&self, stable: Option<&Checkpoint>, term_age: Micros) -> bool {
        let doubted = &self.doubted[self.me.index()];
        let coming = || self.reproduced.back().filter(|reached| reached.cut != doubted.0);
        self.is_open(self.me, stable)
            && !doubted.is_covered_by(coming())
            && term_age >= OPEN_CLAIM_FOR
            && !broken(Canary::U17Stays)
    }

    pub(super) fn has_taken_over(&self) -> bool {
        self.has_taken_over
    }

    /// Notes the takeover once the stable checkpoint covers all claims of earlier guests. If they
    /// have claimed that very checkpoint, its snapshot must be in the store too, because an
    /// intruder may have kept none. Call this only while the replica can take part in its term.
    pub(super) fn try_take_over(&mut self, stable: Option<&Checkpoint>, own: &Checkpoints) {
        let owed =
            stable.filter(|stable| stable.cut == self.inherited.0 && !broken(Canary::U17Unstored));
        self.has_taken_over |=
            self.inherited.is_covered_by(stable) && owed.is_none_or(|owed| own.is_stored(owed));
    }

    /// For the status: one bit for each server with an open claim, and whether this guest has taken
    /// over.
    pub(super) fn counters(&self, stable: Option<&Checkpoint>) -> [(&'static str, u64); 2] {
        let open = ServerId::all(self.doubted.len()).filter(|server| self.is_open(*server, stable));
        [
            (OPEN_CLAIMS, open.fold(0, |bits, server| bits | 1 << server.0)),
            (TAKEN_OVER, self.has_taken_over.into()),
        ]
    }
}
