//! Counts the messages that a client ignored, by server and reason, and formats the counts.
//!
//! The counts help to identify a faulty server. Their only effect on behaviour is how long the
//! client stops reading from a server that floods it.

use std::fmt;
use std::ops::AddAssign;

use shared_registers::ids::Term;

/// Ignored messages from one server. A correct server can cause `late`, `stray`, and occasionally
/// `unconfirmed`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ignored {
    /// Answers that arrived after `f + 1` others agreed. This is normal for the slowest servers.
    pub late: u64,
    /// Duplicates, and messages of an earlier subscription.
    pub stray: u64,
    /// Answers that contradict `f + 1` servers, the server's earlier answer, or their own digest.
    /// The result of a query contradicts only results from the same state (U20).
    pub wrong: u64,
    /// Answers that match nothing that the client sent.
    pub unknown: u64,
    /// Refusals, and later sessions of the client, that too few others confirm.
    pub unconfirmed: u64,
    /// Frames that could not be decoded.
    pub garbage: u64,
    /// Connections closed because of an invalid MAC.
    pub bad_macs: u64,
    /// How often the client paused reading because the server sent too many ignored messages.
    /// A pause for replies to another process with the same key does not count.
    pub floods: u64,
    /// The term that the server reports, if it is far beyond the term that `f + 1` servers report.
    pub term: Option<Term>,
}

impl Ignored {
    /// The number of useless messages. One late answer per request is expected and does not count.
    pub fn useless(&self) -> u64 {
        self.stray + self.wrong + self.unknown + self.unconfirmed
    }

    /// Whether the server did something that a correct server never does.
    pub fn is_suspicious(&self) -> bool {
        let Ignored { wrong, unknown, unconfirmed, garbage, bad_macs, floods, .. } = self;
        wrong + unknown + unconfirmed + garbage + bad_macs + floods > 0 || self.term.is_some()
    }
}

impl AddAssign for Ignored {
    fn add_assign(&mut self, more: Ignored) {
        self.late += more.late;
        self.stray += more.stray;
        self.wrong += more.wrong;
        self.unknown += more.unknown;
        self.unconfirmed += more.unconfirmed;
        self.garbage += more.garbage;
        self.bad_macs += more.bad_macs;
        self.floods += more.floods;
        self.term = self.term.max(more.term);
    }
}

/// For example, "3 wrong answers, 1 malformed frame".
impl fmt::Display for Ignored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            (self.wrong, "wrong answer", "wrong answers"),
            (self.unknown, "unsolicited answer", "unsolicited answers"),
            (self.unconfirmed, "unconfirmed refusal", "unconfirmed refusals"),
            (self.garbage, "malformed frame", "malformed frames"),
            (self.bad_macs, "MAC that does not verify", "MACs that do not verify"),
            (self.stray, "repeated answer", "repeated answers"),
            (self.floods, "flood", "floods"),
        ];
        let mut separator = "";
        for (count, one, many) in counts.into_iter().filter(|(count, ..)| *count > 0) {
            write!(f, "{separator}{count} {}", if count == 1 { one } else { many })?;
            separator = ", ";
        }
        self.term.map_or(Ok(()), |term| write!(f, "{separator}unconfirmed term {term}"))
    }
}

/// A ring of recently agreed values, used to detect late answers that contradict them.
pub(crate) struct Recent<V>(Vec<Option<((u64, u64), V)>>);

impl<V: PartialEq> Recent<V> {
    /// Creates a ring for `count` values.
    pub(crate) fn new(count: usize) -> Recent<V> {
        Recent((0..count).map(|_| None).collect())
    }

    fn slot(&self, (_, number): (u64, u64)) -> usize {
        (number % self.0.len() as u64) as usize
    }

    /// Records an agreed value.
    pub(crate) fn note(&mut self, about: (u64, u64), value: V) {
        let slot = self.slot(about);
        self.0[slot] = Some((about, value));
    }

    /// What was decided, as far as that is still known.
    pub(crate) fn of(&self, about: (u64, u64)) -> Option<&V> {
        let known = self.0[self.slot(about)].as_ref();
        known.filter(|(of, _)| *of == about).map(|(_, decided)| decided)
    }

    /// Whether something else was decided.
    pub(crate) fn contradicts(&self, about: (u64, u64), value: &V) -> bool {
        self.of(about).is_some_and(|decided| decided != value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_ignored_is_told_in_words() {
        let mut ignored = Ignored { late: 9, stray: 2, ..Ignored::default() };
        assert!(!ignored.is_suspicious());
        ignored += Ignored { wrong: 3, garbage: 1, term: Some(Term(7)), ..Ignored::default() };
        assert!(ignored.is_suspicious());
        assert_eq!(
            ignored.to_string(),
            "3 wrong answers, 1 malformed frame, 2 repeated answers, unconfirmed term 7"
        );
    }

    #[test]
    fn only_the_last_decisions_are_known() {
        let mut recent = Recent::new(4);
        (1..=6).for_each(|number| recent.note((1, number), 'a'));
        assert!(!recent.contradicts((1, 2), &'b') && !recent.contradicts((1, 7), &'b'));
        assert!(recent.contradicts((1, 3), &'b') && !recent.contradicts((1, 3), &'a'));
        assert!(!recent.contradicts((2, 3), &'b'), "of another session");
    }
}
