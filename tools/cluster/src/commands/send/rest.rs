//! Explains how to continue after `difato send` failed.
//!
//! The outcomes of the messages go in. Two lines come out: which messages were or may have been
//! ordered, and which flags send the rest without duplicates.

use client::{ClientError, Outcome};
use shared_registers::ids::OrderId;

use crate::commands::send::args::{SendArgs, Unanswered};

/// The outcomes of one run's messages, counted from the first that was not skipped.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Rest {
    /// The number of leading messages that were ordered.
    ordered: u64,
    /// The first and last message that may have been ordered, or be ordered later.
    unknown: Option<(u64, u64)>,
    /// The value for `--resume`. If it is `None`, their outcome stays unknown.
    again: Option<Unanswered>,
}

impl Rest {
    /// The first `ordered` messages were ordered. `failed` lists later messages by their number in
    /// this run. `unanswered` lists this client's unanswered requests, and `before` those of an
    /// earlier run.
    pub(super) fn new(
        ordered: u64,
        failed: &[(u64, ClientError)],
        unanswered: &[OrderId],
        before: Option<Unanswered>,
    ) -> Rest {
        let id_of = |error: &ClientError| match error.outcome() {
            // If the error has no id, use the first unanswered one. It exists if anything was sent.
            Outcome::Unknown { id } => id.or(unanswered.first().copied()),
            _ => None,
        };
        let mut unknown = failed.iter().filter_map(|(place, e)| Some((*place, id_of(e)?, e)));
        let Some((first, id, why)) = unknown.next() else {
            return Rest::untried(ordered, before);
        };
        // Some between them may have been answered.
        let named = unknown.map(|(_, id, _)| id).chain(unanswered.iter().copied());
        let earlier = before.map(|before| (before.session, before.last));
        let all = named.map(|id| (id.session, id.count)).chain(earlier);
        let last = all.filter(|(session, _)| *session == id.session).map(|(_, count)| count).max();
        let last = last.map_or(id.count, |last| last.max(id.count));
        let overtaken =
            matches!(why, ClientError::Deadline(why) if why.later_session.is_some() || why.lost);
        let again = Unanswered { session: id.session, first: id.count, last };
        let unknown = Some((first, first + (last - id.count)));
        Rest { ordered, unknown, again: (!overtaken).then_some(again) }
    }

    /// The only unknown messages are those that an earlier run sent and this run did not reach.
    fn untried(ordered: u64, before: Option<Unanswered>) -> Rest {
        let left = before.map(|before| Unanswered { first: before.first + ordered, ..before });
        let again = left.filter(|left| left.first <= left.last);
        let unknown = again.map(|left| (ordered + 1, ordered + 1 + left.last - left.first));
        Rest { ordered, unknown, again }
    }

    /// The lines that report the outcomes and the flags for the next run.
    pub(super) fn lines(&self, args: &SendArgs) -> Vec<String> {
        let Rest { ordered, unknown, again } = *self;
        let span = |from: u64, to: u64| {
            let (what, from, to) =
                (if args.lines { "line" } else { "message" }, args.skip + from, args.skip + to);
            if from == to { format!("{what} {from}") } else { format!("{what}s {from} to {to}") }
        };
        let were = |first, last| if first == last { "was" } else { "were" };
        let mut told = Vec::new();
        if ordered > 0 {
            told.push(format!("{} {} ordered", span(1, ordered), were(1, ordered)));
        }
        let without = if args.resume.is_some() { ", and without --resume" } else { "" };
        let (flags, what) = match (unknown, again) {
            // The error says it all.
            (None, _) if ordered == 0 => return Vec::new(),
            (None, _) => {
                told.push("the rest was not".to_owned());
                (format!("--skip {}{without}", args.skip + ordered), "the rest")
            }
            (Some((first, last)), Some(again)) => {
                let may = "may have been ordered, or be ordered later";
                told.push(format!("{} {may}", span(first, last)));
                let skip = args.skip + first - 1;
                let skip = if skip > 0 { format!("--skip {skip} ") } else { String::new() };
                (format!("{skip}--resume {again}"), "the rest without duplicates")
            }
            (Some((first, last)), None) => {
                let were = were(first, last);
                told.push(format!(
                    "whether {} {were} ordered stays unknown; check with `difato listen`",
                    span(first, last)
                ));
                (format!("--skip {}{without}", args.skip + last), "the later messages")
            }
        };
        let input = if args.lines { " and input" } else { "" };
        let advice = format!("to send {what}, use the same command{input} with {flags}");
        vec![told.join("; "), advice]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(lines: bool, skip: u64, resume: Option<Unanswered>) -> SendArgs {
        SendArgs { lines, skip, resume, ..SendArgs::default() }
    }

    const AGAIN: Unanswered = Unanswered { session: 17, first: 300, last: 363 };

    #[test]
    fn it_is_told_what_became_of_all_and_what_to_type() {
        let some = Rest { ordered: 299, unknown: Some((300, 363)), again: Some(AGAIN) };
        assert_eq!(
            some.lines(&args(true, 0, None)),
            [
                "lines 1 to 299 were ordered; lines 300 to 363 may have been ordered, or be \
                 ordered later",
                "to send the rest without duplicates, use the same command and input with --skip \
                 299 --resume 17.300-363"
            ]
        );
        let one = Rest { ordered: 0, unknown: Some((1, 1)), again: Some(AGAIN) };
        assert_eq!(
            one.lines(&args(false, 0, None)),
            [
                "message 1 may have been ordered, or be ordered later",
                "to send the rest without duplicates, use the same command with --resume \
                 17.300-363"
            ]
        );
        let lost = Rest { ordered: 0, unknown: Some((1, 64)), again: None };
        assert_eq!(
            lost.lines(&args(false, 299, Some(AGAIN))),
            [
                "whether messages 300 to 363 were ordered stays unknown; check with `difato \
                 listen`",
                "to send the later messages, use the same command with --skip 363, and without \
                 --resume"
            ]
        );
        let clear = Rest { ordered: 5, unknown: None, again: None };
        let told = clear.lines(&args(false, 0, None));
        assert_eq!(told[0], "messages 1 to 5 were ordered; the rest was not");
        assert!(told[1].ends_with("with --skip 5"), "{told:?}");
        let nothing = Rest { ordered: 0, unknown: None, again: None };
        assert_eq!(nothing.lines(&args(false, 0, None)), Vec::<String>::new());
    }

    #[test]
    fn what_an_earlier_run_sent_stays_unknown_until_it_is_answered() {
        // Some of it was answered, and one more was sent again.
        let gone = |_| ClientError::Closed;
        let id = |count| OrderId { session: 17, count, ..OrderId::default() };
        let rest = Rest::new(2, &[(3, gone(()))], &[id(302)], Some(AGAIN));
        let again = Unanswered { first: 302, ..AGAIN };
        assert_eq!(rest, Rest { ordered: 2, unknown: Some((3, 64)), again: Some(again) });
        // One before it was refused, and one was ordered.
        let rest = Rest::new(2, &[(5, gone(()))], &[id(304)], None);
        assert_eq!(rest.unknown, Some((5, 5)));
        // It was stopped before it came to the rest.
        let rest = Rest::new(2, &[], &[], Some(AGAIN));
        assert_eq!(rest, Rest { ordered: 2, unknown: Some((3, 64)), again: Some(again) });
        let rest = Rest::new(64, &[], &[], Some(AGAIN));
        assert_eq!(rest, Rest { ordered: 64, unknown: None, again: None });
        // Nothing was sent at all.
        let rest = Rest::new(0, &[(1, gone(()))], &[], None);
        assert_eq!(rest, Rest { ordered: 0, unknown: None, again: None });
    }
}
