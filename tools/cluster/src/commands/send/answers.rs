//! Prints the answers of `difato send` on stdout, one line per message.
//!
//! The lines are only a report, so all messages are sent even if stdout fails. A reader that closes
//! its pipe has chosen not to read them, which is no failure.

use std::io::IsTerminal;
use std::{io, thread};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{ClientError, OrderNumber, Outcome, Reply};
use coordination_client::escape::escape;
use protocol::application::{Application, Log};
use serde_json::json;
use tokio::sync::{mpsc, oneshot, watch};

use crate::commands::send::args::SendArgs;
use crate::error::OutputClosed;
use crate::output;
use crate::output::Output;

/// The memory of the lines that may queue for stdout. No further message is sent beyond it.
const QUEUE_BYTES: usize = 64 << 20;

/// What is known of an ordered message. Servers keep its number and reply only for a while.
pub(super) struct Answer {
    order: Option<OrderNumber>,
    reply: Option<Vec<u8>>,
}

impl Answer {
    /// Returns the error, unless the message is known to be ordered.
    pub(super) fn of(result: Result<Reply, ClientError>) -> Result<Answer, ClientError> {
        match result {
            Ok(reply) => Ok(Answer { order: Some(reply.order), reply: Some(reply.bytes) }),
            Err(error) => match error.outcome() {
                Outcome::Ordered { order } => Ok(Answer { order, reply: None }),
                _ => Err(error),
            },
        }
    }

    fn line(&self, format: Format) -> String {
        let order = self.order.map_or_else(|| "?".to_owned(), |order| order.to_string());
        match (format, self.reply.as_deref()) {
            (Format::Numbers, _) | (Format::Replies, Some([])) => order,
            (Format::Replies, Some(reply)) => format!("{order} {}", escape(reply)),
            // No escaped reply looks like this.
            (Format::Replies, None) => format!("{order} \\?"),
            (Format::Json, reply) => output::json_line(&json!({
                "order": self.order.map(|order| order.0),
                "reply": reply.and_then(|reply| str::from_utf8(reply).ok()),
                "reply_base64": reply.map(|reply| STANDARD.encode(reply)),
            })),
        }
    }
}

#[derive(Clone, Copy)]
enum Format {
    Numbers,
    Replies,
    Json,
}

/// Prints answers from a thread of its own.
pub(super) struct Answers {
    format: Format,
    to: mpsc::UnboundedSender<String>,
    /// At most [`QUEUE_BYTES`], and the answers to the messages that were in flight then.
    queued_bytes: watch::Sender<usize>,
    done: oneshot::Receiver<anyhow::Result<()>>,
}

impl Answers {
    pub(super) fn start(args: &SendArgs, application: &str) -> Answers {
        // The reply of `log` only repeats the order number, in binary.
        let is_worth_showing = io::stdout().is_terminal() && application != Log.application_name();
        let format = match args.replies.unwrap_or(is_worth_showing) {
            _ if args.json => Format::Json,
            true => Format::Replies,
            false => Format::Numbers,
        };
        let (to, lines) = mpsc::unbounded_channel();
        let (tell, done) = oneshot::channel();
        let queued_bytes = watch::Sender::new(0);
        let queued = queued_bytes.clone();
        thread::spawn(move || {
            // The receiver may have been dropped.
            let _ = tell.send(write(lines, &queued));
        });
        Answers { format, to, queued_bytes, done }
    }

    /// Waits while the reader of stdout is too far behind.
    pub(super) async fn wait_for_room(&self) {
        let _ = self.queued_bytes.subscribe().wait_for(|bytes| *bytes < QUEUE_BYTES).await;
    }

    /// Queues the line of the next message.
    pub(super) fn print(&self, answer: &Answer) {
        let line = answer.line(self.format);
        self.queued_bytes.send_modify(|bytes| *bytes += memory(&line));
        // The thread outlives `self`, so this cannot fail.
        let _ = self.to.send(line);
    }

    /// Waits until all lines are written, or stdout has failed.
    pub(super) async fn finish(self) -> anyhow::Result<()> {
        drop(self.to);
        self.done.await?
    }
}

/// Includes an estimate for the queue's slot and the allocator.
fn memory(line: &str) -> usize {
    line.len() + 2 * size_of::<String>()
}

fn write(
    mut lines: mpsc::UnboundedReceiver<String>,
    queued_bytes: &watch::Sender<usize>,
) -> anyhow::Result<()> {
    let mut output = Output::new();
    let mut written = Ok(());
    while let Some(line) = lines.blocking_recv() {
        queued_bytes.send_modify(|bytes| *bytes -= memory(&line));
        if written.is_err() {
            continue;
        }
        written = output.line(&line).and_then(|()| match lines.is_empty() {
            true => output.flush(),
            false => Ok(()),
        });
        if let Err(error) = &written
            && !error.is::<OutputClosed>()
        {
            output::eprint(&format!("{error:#}; still sending the messages"));
        }
    }
    written.or_else(|error| if error.is::<OutputClosed>() { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_binary_and_expired_replies_can_be_told_apart() {
        let lines = |reply: Option<&[u8]>| {
            let answer = Answer { order: Some(OrderNumber(7)), reply: reply.map(Vec::from) };
            [Format::Numbers, Format::Replies, Format::Json].map(|format| answer.line(format))
        };
        assert_eq!(lines(Some(b"")), ["7", "7", r#"{"order":7,"reply":"","reply_base64":""}"#]);
        let binary = ["7", r"7 \xff\x0a", r#"{"order":7,"reply":null,"reply_base64":"/wo="}"#];
        assert_eq!(lines(Some(b"\xff\n")), binary);
        assert_eq!(lines(None), ["7", r"7 \?", r#"{"order":7,"reply":null,"reply_base64":null}"#]);
    }
}
