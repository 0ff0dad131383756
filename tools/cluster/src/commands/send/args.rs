//! Arguments of `difato send`.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use clap::builder::BoolishValueParser;

use crate::environment;
use crate::units::time;

/// `difato send`.
#[derive(Args, Default)]
pub struct SendArgs {
    /// The cluster's folder.
    #[arg(long, env = environment::DIR)]
    pub(crate) dir: PathBuf,
    /// The client id.
    #[arg(long, value_name = "C", env = environment::CLIENT)]
    pub(crate) client: u32,
    /// The messages, in the order in which to send them.
    #[arg(value_name = "MESSAGE", conflicts_with = "lines")]
    pub(crate) messages: Vec<OsString>,
    /// Send every line of standard input as a message, without its line break.
    #[arg(long)]
    pub(crate) lines: bool,
    /// Skip the first N messages or lines, because an earlier run already sent them.
    #[arg(long, value_name = "N", default_value_t = 0, overrides_with = "skip")]
    pub(crate) skip: u64,
    /// Resend the unanswered messages of an earlier run, so that none is ordered twice. Use the
    /// value that the earlier run printed.
    #[arg(long, value_name = "SESSION.FIRST-LAST", overrides_with = "resume")]
    pub(crate) resume: Option<Unanswered>,
    /// Share the key with processes on other machines. Without this, the first `send` on a machine
    /// takes over the key's session.
    #[arg(long)]
    pub(crate) share: bool,
    /// Give up if a message has no answer after this time, such as 5, 0.5, 30s or 2m.
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = timeout)]
    #[arg(env = environment::TIMEOUT, overrides_with = "timeout")]
    pub(crate) timeout: Duration,
    /// Print the application's reply after each order number [default: only on a terminal].
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", value_parser = BoolishValueParser::new(),
          hide_possible_values = true)]
    pub(crate) replies: Option<bool>,
    /// Print one JSON object per message: `order`, `reply` (if it is text) and `reply_base64`.
    #[arg(long)]
    pub(crate) json: bool,
}

fn timeout(text: &str) -> Result<Duration, &'static str> {
    Some(time(text)?).filter(|time| !time.is_zero()).ok_or("expected a time above 0")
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
