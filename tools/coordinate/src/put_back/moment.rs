//! Reads the time of `--backup-before`.
//!
//! A date must name its zone. Hosts and their backups use UTC, while people read their own clock,
//! and a silent guess could choose a backup from after the mistake.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cluster_tools::units;

const EXPECTED: &str = "expected an age such as 90m, or a time with its zone, such as \
    2027-01-31T14:30Z for UTC or '2027-01-31 15:30 +01:00'";

const IN_THE_FUTURE: &str = "that time has not come yet; check its date and its zone";
/// How far the clock that the operator has read may be ahead of this machine's.
const CLOCK_ERROR: Duration = Duration::from_secs(300);

/// The time since 1970.
pub(super) fn parse(text: &str) -> Result<Duration, &'static str> {
    let text = text.trim().to_ascii_uppercase();
    let now = SystemTime::now();
    let time = from_date(&text).or_else(|| now.checked_sub(age(&text)?));
    // A mistyped year or zone would choose the newest backup, which usually has the mistake.
    if time.is_some_and(|time| time > now + CLOCK_ERROR) {
        return Err(IN_THE_FUTURE);
    }
    time.and_then(|time| time.duration_since(UNIX_EPOCH).ok()).ok_or(EXPECTED)
}

/// A bare number is no age, because it may be meant as a year or as a time of day.
fn age(text: &str) -> Option<Duration> {
    if text == "NOW" {
        return Some(Duration::ZERO);
    }
    let text = text.strip_suffix("AGO").unwrap_or(text).trim_end();
    units::time(text).ok().filter(|_| text.ends_with(|last: char| last.is_ascii_alphabetic()))
}

fn from_date(text: &str) -> Option<SystemTime> {
    let (day, rest) = text.split_once(['T', ' '])?;
    let zone_start = rest.find(['Z', 'U', '+', '-'])?;
    let (clock, zone) = rest.split_at(zone_start);
    // The name of a backup's file has no colons.
    let clock = clock.trim().split('.').next()?;
    let zero = if clock.find(':') == Some(1) { "0" } else { "" };
    let digits = format!("{zero}{}", clock.replace(':', ""));
    let seconds = match digits.len() {
        4 => "00",
        6 => digits.get(4..)?,
        _ => return None,
    };
    let as_utc = format!("{day}T{}:{}:{seconds}Z", digits.get(..2)?, digits.get(2..4)?);
    let as_utc = humantime::parse_rfc3339(&as_utc).ok()?;
    match zone.split_at_checked(1)? {
        ("Z", "") | ("U", "TC") => Some(as_utc),
        ("+", ahead) => as_utc.checked_sub(offset(ahead)?),
        ("-", behind) => as_utc.checked_add(offset(behind)?),
        _ => None,
    }
}

/// Reads `HH`, `HHMM` or `HH:MM`.
fn offset(text: &str) -> Option<Duration> {
    let digits = text.replace(':', "");
    if ![2, 4].contains(&digits.len()) || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let (hours, minutes): (u64, u64) =
        (digits[..2].parse().ok()?, digits[2..].parse().unwrap_or(0));
    (hours < 24 && minutes < 60).then(|| Duration::from_secs(hours * 3600 + minutes * 60))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_its_zone_and_an_age_needs_its_unit() {
        for text in [
            "2026-01-31T14:30:00Z",
            "2026-01-31T143000Z",
            "2026-01-31t14:30z\r",
            "2026-01-31 14:30 UTC",
            "2026-01-31 15:30:00.25 +01:00",
            "2026-01-31T9:00-0530",
            "2026-02-01 00:30+10",
        ] {
            assert_eq!(parse(text), Ok(Duration::from_secs(1_769_869_800)), "{text}");
        }
        for text in ["90m", "1h 30m ago"] {
            let taken = parse(text).unwrap();
            assert_eq!((UNIX_EPOCH.elapsed().unwrap() - taken).as_secs() / 600, 9, "{text}");
        }
        assert!(parse("now").is_ok());
        assert_eq!(parse("2126-01-31T14:30Z"), Err(IN_THE_FUTURE));
        for text in [
            "",
            "1430",
            "14:30",
            "100y",
            "2026-01-31",
            "2026-01-31 14:30",
            "2026-02-30T14:30Z",
            "2026-01-31T14:30+25",
            "2026-01-31T1é3Z",
            "2026-01-31T14:30+é",
            "1970-01-01T00:00+01",
        ] {
            assert_eq!(parse(text), Err(EXPECTED), "{text}");
        }
    }
}
