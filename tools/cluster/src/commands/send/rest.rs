//! Explains how to continue after `difato send` has failed.
//!
//! People and scripts follow this advice blindly, so it must neither repeat a message nor leave one
//! out. The client is a pipeline, so the messages of a run fall into three stretches: those that
//! were answered, those that were sent, and those that were not. The sent ones have consecutive
//! ids, and are sent again under these ids. If the servers can no longer tell what became of them,
//! no flag is right, and the advice says how to find out.

use client::{ClientError, Outcome};
use shared_registers::ids::OrderId;

use crate::commands::send::args::{SendArgs, Unanswered};

/// The outcomes of one run's messages, counted from the first that was not skipped.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Rest {
    /// The number of leading messages that were ordered.
    ordered: u64,
    /// The ids of the next messages, which may have been ordered, or be ordered later.
    unknown: Option<Unanswered>,
    /// Whether the servers still recognise those ids.
    can_resume: bool,
}

impl Rest {
    /// The first `ordered` messages were ordered. `later` has the results of the next ones, and
    /// begins with a failure. `unanswered` lists this client's unanswered requests, and `before`
    /// those of an earlier run.
    pub(super) fn new(
        ordered: u64,
        later: &[Result<(), ClientError>],
        unanswered: &[OrderId],
        before: Option<Unanswered>,
    ) -> Rest {
        let errors = || later.iter().filter_map(|result| result.as_ref().err());
        let is_over = |error: &ClientError| match error {
            ClientError::Deadline(why) => why.later_session.is_some() || why.lost,
            _ => false,
        };
        // The session and count of the first message that is not known to be ordered.
        let first = match (before, errors().next().map(ClientError::outcome)) {
            (Some(before), _) => Some((before.session, before.first + ordered)),
            (None, Some(Outcome::Unknown { id })) => {
                // An error about the keys has no id. The list is then empty if nothing was sent.
                id.or(unanswered.first().copied()).map(|id| (id.session, id.count))
            }
            (None, _) => None,
        };
        let unknown = first.and_then(|(session, first)| {
            // A message that was answered counts too. Under a new id it would be ordered again.
            let was_sent = |result: &Result<(), ClientError>| match result {
                Ok(()) => true,
                Err(error) => {
                    matches!(
                        error.outcome(),
                        Outcome::Ordered { .. } | Outcome::Unknown { id: Some(_) }
                    )
                }
            };
            let by_results = later.iter().rposition(was_sent).map(|index| first + index as u64);
            let by_list = unanswered.last().map(|id| id.count);
            let last = by_results.max(by_list).max(before.map(|before| before.last))?;
            (first <= last).then_some(Unanswered { session, first, last })
        });
        Rest { ordered, unknown, can_resume: !errors().any(is_over) }
    }

    /// The lines that report the outcomes and the flags for the next run of this `client`.
    /// `is_input_bad` is set if the input itself has ended this run.
    pub(super) fn lines(&self, args: &SendArgs, client: u32, is_input_bad: bool) -> Vec<String> {
        let Rest { ordered, unknown, can_resume } = *self;
        let (noun, done) = (args.noun(), args.skip + ordered);
        let span = |after: u64, count: u64| match count {
            1 => (format!("{noun} {}", after + 1), "was"),
            _ => (format!("{noun}s {} to {}", after + 1, after + count), "were"),
        };
        let mut told = Vec::new();
        if ordered > 0 {
            let (messages, were) = span(args.skip, ordered);
            // After a power failure, the servers may have lost what they had answered.
            told.push(format!(
                "{messages} {were} {}",
                if can_resume { "ordered" } else { "answered" }
            ));
        }
        let same = if args.messages.is_empty() {
            "the same command and input"
        } else {
            "the same command"
        };
        let without = if args.resume.is_some() { ", and without --resume" } else { "" };
        let advice = match unknown.map(|ids| (ids, span(done, ids.last - ids.first + 1))) {
            // The error says it all.
            None if ordered == 0 => return Vec::new(),
            None if is_input_bad => {
                told.push("the rest was not".to_owned());
                let next = done + 1;
                format!(
                    "to send the rest, correct {noun} {next}, and use the same command with \
                     --skip {done}{without}"
                )
            }
            None => {
                told.push("the rest was not".to_owned());
                format!("to send the rest, use {same} with --skip {done}{without}")
            }
            Some((ids, (messages, _))) if can_resume => {
                told.push(format!("{messages} may have been ordered, or be ordered later"));
                let mut flags = String::new();
                // The next run could choose another client. If a run named this one without
                // `--share`, it would end the session of whoever else uses that client.
                if args.client.is_none() {
                    flags +=
                        &format!("--client {client} {}", if args.share { "" } else { "--share " });
                }
                if done > 0 {
                    flags += &format!("--skip {done} ");
                }
                format!(
                    "to send the rest without duplicates, use {same} with {flags}--resume {ids}"
                )
            }
            Some((ids, (messages, were))) => {
                told.push(format!("whether {messages} {were} ordered stays unknown"));
                format!("to send the rest, {}", look_it_up(args, client, ids, done))
            }
        };
        let mut lines = vec![told.join("; "), advice];
        // Servers that have lost the earlier messages of a session wait for them in silence.
        if let Some(ids) = unknown.filter(|_| can_resume && ordered == 0 && args.resume.is_some()) {
            let instead = look_it_up(args, client, ids, done);
            lines.push(format!(
                "that cannot succeed if the cluster was restored since the first run; in that \
                 case, {instead}"
            ));
        }
        lines
    }
}

/// The way on if the servers cannot say what became of the messages with these `ids`, which follow
/// the first `done`.
fn look_it_up(args: &SendArgs, client: u32, ids: Unanswered, done: u64) -> String {
    let (noun, next, Unanswered { session, first, .. }) = (args.noun(), done + 1, ids);
    let without = if args.resume.is_some() { ", in place of --resume" } else { "" };
    format!(
        "find your last {noun} with `difato listen --json` ({noun} {next} has client {client}, \
         session {session} and count {first}), and give its number in your input as --skip{without}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(lines: bool, skip: u64, resume: Option<Unanswered>) -> SendArgs {
        let messages = if lines { Vec::new() } else { vec!["x".into()] };
        SendArgs { client: Some(2), messages, lines, skip, resume, ..SendArgs::default() }
    }

    const AGAIN: Unanswered = Unanswered { session: 17, first: 300, last: 363 };

    #[test]
    fn it_is_told_what_became_of_all_and_what_to_type() {
        let some = Rest { ordered: 299, unknown: Some(AGAIN), can_resume: true };
        assert_eq!(
            some.lines(&args(true, 0, None), 2, false),
            [
                "lines 1 to 299 were ordered; lines 300 to 363 may have been ordered, or be \
                 ordered later",
                "to send the rest without duplicates, use the same command and input with --skip \
                 299 --resume 17.300-363"
            ]
        );
        let one = Rest { ordered: 0, unknown: Some(Unanswered { last: 300, ..AGAIN }), ..some };
        assert_eq!(
            one.lines(&SendArgs { client: None, ..args(false, 0, None) }, 2, false),
            [
                "message 1 may have been ordered, or be ordered later",
                "to send the rest without duplicates, use the same command with --client 2 --share \
                 --resume 17.300-300"
            ]
        );
        let lost = Rest { ordered: 0, unknown: Some(AGAIN), can_resume: false };
        assert_eq!(
            lost.lines(&args(false, 299, Some(AGAIN)), 2, false),
            [
                "whether messages 300 to 363 were ordered stays unknown",
                "to send the rest, find your last message with `difato listen --json` (message 300 \
                 has client 2, session 17 and count 300), and give its number in your input as \
                 --skip, in place of --resume"
            ]
        );
        let clear = Rest { ordered: 5, unknown: None, can_resume: true };
        let told = clear.lines(&args(false, 0, None), 2, false);
        assert_eq!(told[0], "messages 1 to 5 were ordered; the rest was not");
        assert!(told[1].ends_with("with --skip 5"), "{told:?}");
        assert!(clear.lines(&args(true, 0, None), 2, true)[1].contains("correct line 6, and"));
        let stuck =
            Rest { can_resume: true, ..lost }.lines(&args(true, 299, Some(AGAIN)), 2, false);
        assert!(stuck[2].contains("if the cluster was restored"), "{stuck:?}");
        let nothing = Rest { ordered: 0, ..clear };
        assert_eq!(nothing.lines(&args(false, 0, None), 2, false), Vec::<String>::new());
    }

    fn id(count: u64) -> OrderId {
        OrderId { session: 17, count, ..OrderId::default() }
    }

    const UNKNOWN: Result<(), ClientError> = Err(ClientError::Closed);

    #[test]
    fn what_an_earlier_run_sent_stays_unknown_until_it_is_answered() {
        let again = Some(Unanswered { first: 302, ..AGAIN });
        // Some of it was answered, and one more was sent again.
        assert_eq!(Rest::new(2, &[UNKNOWN], &[id(302)], Some(AGAIN)).unknown, again);
        // It was stopped before it came to the rest.
        assert_eq!(Rest::new(2, &[], &[], Some(AGAIN)).unknown, again);
        assert_eq!(Rest::new(64, &[], &[], Some(AGAIN)).unknown, None);
        // Nothing was sent at all.
        assert_eq!(Rest::new(0, &[UNKNOWN], &[], None).unknown, None);
    }

    #[test]
    fn an_answered_message_behind_an_unanswered_one_is_resumed_too() {
        let rest = Rest::new(2, &[UNKNOWN, Ok(()), Ok(()), UNKNOWN], &[id(3)], None);
        assert_eq!(rest.unknown, Some(Unanswered { session: 17, first: 3, last: 5 }));
    }
}
