//! Notices servers that no longer vote. The reader's state goes in, and a bit mask for the status
//! comes out. Each guest judges all streams, so a silent guest cannot hide by lying about itself.

use protocol::reader::Reader;
use shared_registers::ids::{Batch, Micros, ServerId};

use crate::limits::VOTE_MISSING;

#[derive(Clone, Copy, Default)]
struct Voter {
    /// Its highest vote in the current term, at the last look.
    vote: Option<Batch>,
    /// For how long its vote has been missing.
    missing: Option<Micros>,
}

/// The votes of all servers.
pub(super) struct Voters {
    /// The last committed batch, at the last look.
    committed: Option<Batch>,
    /// By server.
    voters: Vec<Voter>,
}

impl Voters {
    pub(super) fn new(n: usize) -> Voters {
        Voters { committed: None, voters: vec![Voter::default(); n] }
    }

    /// Looks at the streams, `passed` after the last look. There is no reader while this guest
    /// catches up.
    pub(super) fn look(&mut self, passed: Micros, reader: Option<&Reader>) {
        let Some(reader) = reader else {
            self.committed = None;
            return self.voters.fill(Voter::default());
        };
        let (term, committed) = (reader.entered(), reader.committed());
        // Nobody can vote before the term's opening.
        if reader.term(term).is_none() {
            return;
        }
        let moved = self.committed.replace(committed).is_some_and(|before| before != committed);
        for (id, voter) in ServerId::all(self.voters.len()).zip(&mut self.voters) {
            let (vote, left) = (reader.vote(id, term), has_left(reader, id));
            // A server that lags still votes.
            let votes =
                !left && (vote >= Some(committed) || (vote.is_some() && vote != voter.vote));
            let missing = voter.missing.map(|time| time.plus(passed));
            let missing = missing.or((moved || left).then_some(Micros(0)));
            *voter = Voter { vote, missing: missing.filter(|_| !votes) };
        }
    }

    /// The servers that do not vote, one bit each.
    pub(super) fn not_voting(&self) -> u64 {
        let bit = |voter: &Voter| u64::from(voter.missing >= Some(VOTE_MISSING));
        self.voters.iter().rev().fold(0, |bits, voter| bits << 1 | bit(voter))
    }
}

/// P4: whether a server has left the current term. It writes no vote until `f` others follow.
pub(super) fn has_left(reader: &Reader, id: ServerId) -> bool {
    reader.segment(id) > reader.entered()
}
