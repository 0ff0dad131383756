//! Arguments of `difato listen`.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use client::{Micros, Position};

use super::times::{self, Until};
use crate::{delimiter, environment, units};

/// `difato listen`.
#[derive(Args)]
#[command(after_help = ESCAPES)]
pub struct ListenArgs {
    /// The cluster's folder.
    #[arg(long, env = environment::DIR)]
    pub(crate) dir: PathBuf,
    /// The client id [default: the lowest id above 0 with a key file here, preferably an unused
    /// one].
    #[arg(long, value_name = "C", env = environment::CLIENT)]
    pub(crate) client: Option<u32>,
    /// Where to start: an order number, `oldest` (the oldest available message) or `now` (new
    /// messages) [default: 1, or the oldest if that has expired].
    #[arg(long, value_name = "N|oldest|now", group = "start")]
    pub(crate) from: Option<From>,
    /// Start after the message whose `position` --json has printed. Fails if that message has
    /// expired, or if a restore has taken it back.
    #[arg(long, value_name = "POSITION", group = "start")]
    pub(crate) after: Option<Position>,
    /// Start with the last N messages.
    #[arg(long, value_name = "N", group = "start")]
    pub(crate) last: Option<u64>,
    /// Start at a time: an age such as 10m, a date such as 2027-01-31T09:30:00+01:00, or @SECONDS.
    #[arg(long, value_name = "TIME", group = "start", value_parser = times::parse)]
    #[arg(allow_hyphen_values = true)]
    pub(crate) since: Option<Micros>,
    /// Exit at the present end of the log, or after the last message up to a time.
    #[arg(long, value_name = "now|TIME", allow_hyphen_values = true)]
    pub(crate) until: Option<Until>,
    /// Give up if the servers stay away for this time, such as 30s [default: wait for them].
    #[arg(long, value_name = "TIME", value_parser = units::time_above_zero)]
    pub(crate) timeout: Option<Duration>,
    /// Exit after N messages [default: run until Ctrl-C].
    #[arg(long, value_name = "N")]
    pub(crate) count: Option<u64>,
    /// Print one JSON object per line. `payload` is base64.
    #[arg(long)]
    pub(crate) json: bool,
    /// Print only the payloads, unchanged, each followed by a line break.
    #[arg(long, conflicts_with = "json")]
    pub(crate) raw: bool,
    /// Like --raw, with this byte after each payload, such as `nul` or `,`, or with `none`.
    #[arg(long, value_name = "BYTE", conflicts_with = "json")]
    pub(crate) delimiter: Option<Delimiter>,
}

impl ListenArgs {
    /// Whether the first message depends on where the log ends.
    pub(super) fn starts_by_the_end(&self) -> bool {
        self.from == Some(From::Now) || self.last.is_some() || self.since.is_some()
    }
}

/// What follows each raw payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delimiter {
    Nothing,
    Byte(u8),
}

impl FromStr for Delimiter {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Delimiter, Self::Err> {
        if text.eq_ignore_ascii_case("none") {
            return Ok(Delimiter::Nothing);
        }
        delimiter::byte(text).map(Delimiter::Byte)
    }
}

/// Where to begin to listen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum From {
    At(u64),
    Oldest,
    Now,
}

impl FromStr for From {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<From, Self::Err> {
        match text.to_ascii_lowercase().as_str() {
            "oldest" => Ok(From::Oldest),
            "now" => Ok(From::Now),
            number => match number.parse() {
                Ok(order) if order > 0 => Ok(From::At(order)),
                _ => Err("expected an order number (1 or higher), `oldest` or `now`"),
            },
        }
    }
}

const ESCAPES: &str = "\
Each line is ORDER_NUMBER CLIENT PAYLOAD. UTF-8 text is printed unchanged. Each byte of a control
character or of invalid UTF-8 is printed as \\xNN (two hexadecimal digits), and a backslash as \\\\.
So no two payloads look the same.";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_a_number_or_a_word_in_any_case() {
        let starts = ["1", "oldest", "OLDEST", "now", "Now"].map(|text| text.parse());
        let [at, oldest, now] = [From::At(1), From::Oldest, From::Now].map(Ok);
        assert_eq!(starts, [at, oldest, oldest, now, now]);
        for wrong in ["", "0", "-1", "later", "1.5", "99999999999999999999"] {
            assert!(wrong.parse::<From>().is_err(), "{wrong}");
        }
    }
}
