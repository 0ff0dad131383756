//! Reads the times of `--since` and `--until`, as microseconds since 1970.
//!
//! A date without a zone is refused. Whichever zone it were given, some users would silently get
//! messages that are hours off.

use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use shared_registers::ids::Micros;

const EXPECTED: &str = "expected an age such as 10m, a date with its zone such as \
    2027-01-31T09:30:00+01:00 or 2027-01-31T08:30:00Z, or @ and the seconds since 1970";

/// A larger number after `@` is probably in milliseconds.
const YEAR_10000: Duration = Duration::from_secs(253_402_300_800);

/// Where `--until` stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Until {
    /// At the log's present end, whatever the clocks say.
    Now,
    Time(Micros),
}

impl Until {
    pub(super) fn time(self) -> Option<Micros> {
        match self {
            Until::Now => None,
            Until::Time(time) => Some(time),
        }
    }

    pub(super) fn has_passed(self) -> bool {
        self.time().is_none_or(|time| time <= now())
    }
}

impl FromStr for Until {
    type Err = String;

    fn from_str(text: &str) -> Result<Until, String> {
        if text.trim().eq_ignore_ascii_case("now") {
            return Ok(Until::Now);
        }
        parse(text).map(Until::Time).map_err(|why| why.replacen("expected", "expected `now`,", 1))
    }
}

pub(super) fn now() -> Micros {
    micros(UNIX_EPOCH.elapsed().unwrap_or_default())
}

pub(super) fn parse(text: &str) -> Result<Micros, &'static str> {
    let text = text.trim();
    let time = if let Some(seconds) = text.strip_prefix('@') {
        humantime::parse_duration(&format!("{seconds}s"))
            .ok()
            .filter(|time| *time < YEAR_10000)
            .map(micros)
    } else if text.contains(':') {
        date(&text.to_ascii_uppercase())
            .and_then(|date| date.duration_since(UNIX_EPOCH).ok())
            .map(micros)
    } else {
        // A bare number could be meant as an age, as a date or as an order number.
        let age = text.trim_start_matches('-').trim_end_matches(" ago");
        let age = Some(age).filter(|age| age.ends_with(char::is_alphabetic));
        age.and_then(guard::units::duration).map(|age| now().since(micros(age)))
    };
    time.ok_or(EXPECTED)
}

/// Reads RFC 3339. `humantime` knows only UTC, so the zone's offset is applied here.
fn date(text: &str) -> Option<SystemTime> {
    let text = text.replace('Z', "+00:00");
    let (local, zone) = text.split_at(text.rfind(['+', '-'])?);
    let digits = Some(zone[1..].replacen(':', "", 1)).filter(|digits| digits.len() == 4)?;
    let hours_and_minutes: u64 = digits.parse().ok()?;
    let offset = Duration::from_secs(60 * (hours_and_minutes / 100 * 60 + hours_and_minutes % 100));
    // `date -Ins` writes a comma before the fraction.
    let local = local.trim_end().replace(',', ".");
    let seconds = if local.matches(':').count() == 1 { ":00" } else { "" };
    let local = humantime::parse_rfc3339_weak(&(local + seconds)).ok()?;
    if zone.starts_with('+') { local.checked_sub(offset) } else { local.checked_add(offset) }
}

fn micros(time: Duration) -> Micros {
    Micros(u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_spellings_are_read_and_doubtful_ones_are_refused() {
        for text in [
            "2027-01-31T08:30:00Z",
            "2027-01-31t08:30:00z\r",
            "2027-01-31 09:30:00+01:00",
            "2027-01-31 09:30:00 +0100",
            "2027-01-31T03:00:00,000000000-05:30",
            "2027-01-31T09:30+01:00",
            "@1801384200",
        ] {
            assert_eq!(parse(text), Ok(Micros(1_801_384_200_000_000)), "{text}");
        }
        assert_eq!(parse("@1801384200.000007"), Ok(Micros(1_801_384_200_000_007)));
        let (before, age, after) = (now(), parse("10m ago").unwrap(), now());
        assert!((before..=after).contains(&age.plus(Micros::from_ms(600_000))));
        for text in [
            "",
            "10",
            "2027-01-31",
            "2027-01-31T08:30:00",
            "09:30",
            "@",
            "@1801384200000",
            "é:-é",
            "now",
        ] {
            assert_eq!(parse(text), Err(EXPECTED), "{text}");
        }
        assert_eq!("NOW".parse(), Ok(Until::Now));
    }
}
