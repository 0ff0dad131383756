//! Arguments of `difato send`.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use clap::builder::BoolishValueParser;

use crate::units::time_above_zero;
use crate::{delimiter, environment};

/// `difato send`.
#[derive(Args, Clone, Default)]
pub struct SendArgs {
    /// The cluster's folder.
    #[arg(long, env = environment::DIR)]
    pub(crate) dir: PathBuf,
    /// The client id [default: the lowest id above 0 with a key file here, preferably an unused
    /// one].
    #[arg(long, value_name = "C", env = environment::CLIENT)]
    pub(crate) client: Option<u32>,
    /// The messages, in the order in which to send them.
    #[arg(value_name = "MESSAGE", group = "input")]
    pub(crate) messages: Vec<OsString>,
    /// Send every line of standard input as a message, without its line break.
    #[arg(long, group = "input")]
    pub(crate) lines: bool,
    /// Split standard input into messages at this byte, such as `nul` or `,`.
    #[arg(long, value_name = "BYTE", group = "input", value_parser = delimiter::byte)]
    pub(crate) delimiter: Option<u8>,
    /// Send this file as one message. `-` is standard input.
    #[arg(long, value_name = "FILE", group = "input")]
    pub(crate) file: Option<PathBuf>,
    /// Send the payloads of the lines that `listen --json` has printed, from standard input.
    #[arg(long, group = "input")]
    pub(crate) from_json: bool,
    /// Skip the first N messages or lines, because an earlier run already sent them.
    #[arg(long, value_name = "N", default_value_t = 0, overrides_with = "skip")]
    pub(crate) skip: u64,
    /// Resend the unanswered messages of an earlier run, so that none is ordered twice. Use the
    /// value that the earlier run printed.
    #[arg(long, value_name = "SESSION.FIRST-LAST", overrides_with = "resume")]
    pub(crate) resume: Option<Unanswered>,
    /// Share the key with processes on other machines. Without this, `send --client` takes over the
    /// key's session, unless another `send` has it on this machine.
    #[arg(long)]
    pub(crate) share: bool,
    /// Give up if a message has no answer after this time, such as 5, 0.5, 30s or 2m.
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = time_above_zero)]
    #[arg(env = environment::TIMEOUT, overrides_with = "timeout")]
    pub(crate) timeout: Duration,
    /// Print the application's reply after each order number [default: only on a terminal, and
    /// not for `log`].
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", value_parser = BoolishValueParser::new(),
          hide_possible_values = true)]
    pub(crate) replies: Option<bool>,
    /// Print one JSON object per message: `order`, `reply` (if it is text) and `reply_base64`.
    #[arg(long)]
    pub(crate) json: bool,
}

impl SendArgs {
    pub(super) fn reads_input(&self) -> bool {
        self.lines || self.from_json || self.delimiter.is_some() || self.file.is_some()
    }

    /// Whether `send` must use a lane. A client that the user has not named may belong to another
    /// sender, whose session must not end.
    pub(super) fn shares(&self) -> bool {
        self.share || self.client.is_none()
    }

    /// The word for what `--skip` counts.
    pub(super) fn noun(&self) -> &'static str {
        if self.lines { "line" } else { "message" }
    }
}

/// Requests of a client's session that had no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unanswered {
    pub(crate) session: u64,
    /// Counts within the session.
    pub(crate) first: u64,
    pub(crate) last: u64,
}

impl fmt::Display for Unanswered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}-{}", self.session, self.first, self.last)
    }
}

impl FromStr for Unanswered {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Unanswered, Self::Err> {
        let parse = || {
            let (session, counts) = text.split_once('.')?;
            let (first, last) = counts.split_once('-')?;
            let all = [session, first, last].map(|number| number.parse().ok());
            let [Some(session), Some(first), Some(last)] = all else { return None };
            (1 <= first && first <= last).then_some(Unanswered { session, first, last })
        };
        parse().ok_or(
            "expected three numbers, SESSION.FIRST-LAST; copy the value that the earlier run \
             printed",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unanswered_requests_are_read_as_they_are_written() {
        let some = Unanswered { session: 17, first: 3, last: 66 };
        assert_eq!(some.to_string().parse(), Ok(some));
        for wrong in ["", "17", "17.3", "17.0-3", "17.4-3", "17.3-x", "17.3-4-5"] {
            assert!(wrong.parse::<Unanswered>().is_err(), "{wrong}");
        }
    }
}
