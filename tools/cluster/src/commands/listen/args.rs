//! Arguments of `difato listen`.

use std::path::PathBuf;
use std::str::FromStr;

use clap::Args;

use crate::environment;

/// `difato listen`.
#[derive(Args)]
#[command(after_help = ESCAPES)]
pub struct ListenArgs {
    /// The cluster's folder.
    #[arg(long, env = environment::DIR)]
    pub(crate) dir: PathBuf,
    /// The client id.
    #[arg(long, value_name = "C", env = environment::CLIENT)]
    pub(crate) client: u32,
    /// Where to start: an order number, `oldest` (the oldest available message) or `now` (new
    /// messages) [default: 1, or the oldest if that has expired].
    #[arg(long, value_name = "N|oldest|now")]
    pub(crate) from: Option<From>,
    /// Exit after N messages [default: run until Ctrl-C].
    #[arg(long, value_name = "N")]
    pub(crate) count: Option<u64>,
    /// Print one JSON object per line. `payload` is base64.
    #[arg(long)]
    pub(crate) json: bool,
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
