//! Sizes and periods as people write them.

use std::time::Duration;

/// Reads a number of bytes. The units are those of `dd`: `K` and `KiB` are 1024, `KB` is 1000.
pub fn size(text: &str) -> Result<u64, &'static str> {
    let wrong = "expected a whole number with an optional unit, such as 4096, 64KiB or 1GiB";
    let text = text.trim().to_ascii_lowercase();
    let (number, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let unit: u64 = match unit.trim() {
        "" | "b" => 1,
        "k" | "kib" => 1 << 10,
        "m" | "mib" => 1 << 20,
        "g" | "gib" => 1 << 30,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        _ => return Err(wrong),
    };
    number.parse().ok().and_then(|number| unit.checked_mul(number)).ok_or(wrong)
}

/// Reads a period with its unit.
pub fn period(text: &str) -> Result<Duration, &'static str> {
    // humantime panics on a sum of exactly 2^64 seconds. No valid period needs so many digits.
    let short = text.bytes().filter(u8::is_ascii_digit).count() <= 15;
    let period = short.then(|| humantime::parse_duration(&text.trim().to_ascii_lowercase()).ok());
    period.flatten().ok_or("expected a period such as 90s, 30m, 12h or 1d")
}
