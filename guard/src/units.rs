//! Parses sizes and periods as people write them, such as `1.5GiB` and `12h`. Flags and
//! `server.toml` share these parsers, so that a value means the same in both.
//!
//! No text may cause a panic or an overflow. An error shows examples of what is expected.

use std::time::Duration;

/// Reads a number of bytes. As for `dd`, `K` and `KiB` are 1024, and `KB` is 1000.
pub fn size(text: &str) -> Result<u64, &'static str> {
    let wrong = "expected a size such as 4096, 64KiB or 1.5GiB";
    let text = text.trim().to_ascii_lowercase();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let power =
        ["k", "m", "g", "t"].iter().position(|prefix| unit.starts_with(prefix)).map(|at| at + 1);
    // What follows the prefix chooses between powers of 1024 and of 1000.
    let unit = match (power, &unit[power.map_or(0, |_| 1)..]) {
        // Plain bytes are parsed as an integer, which is exact and refuses fractions.
        (None, "" | "b") => return number.trim().parse().map_err(|_| wrong),
        (Some(power), "" | "i" | "ib") => 1024f64.powi(power as i32),
        (Some(power), "b") => 1000f64.powi(power as i32),
        _ => return Err(wrong),
    };
    let bytes = number.trim().parse::<f64>().map_err(|_| wrong)? * unit;
    // The cast would silently turn a negative or huge size into 0 or `u64::MAX`.
    (0.0..u64::MAX as f64).contains(&bytes).then_some(bytes.round() as u64).ok_or(wrong)
}

/// Reads a time with its units, such as `90s` or `1h 30m`. Every parser of a time calls this one.
pub fn duration(text: &str) -> Option<Duration> {
    // humantime panics on a sum of exactly 2^64 seconds. No real time needs so many digits.
    if text.bytes().filter(u8::is_ascii_digit).count() > 15 {
        return None;
    }
    humantime::parse_duration(&text.trim().to_ascii_lowercase()).ok()
}

/// The period that `off` stands for.
pub const NEVER: Duration = Duration::MAX;

/// Reads a period with its unit, or `off`.
pub fn period(text: &str) -> Result<Duration, &'static str> {
    let period = if text.trim().eq_ignore_ascii_case("off") { Some(NEVER) } else { duration(text) };
    period.ok_or("expected a period such as 90s, 30m, 12h or 1d, or `off`")
}
