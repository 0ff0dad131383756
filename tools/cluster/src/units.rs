//! Times, sizes and lists of clients as people write them.

use std::collections::BTreeSet;
use std::time::Duration;

use coordination::limits::{MAX_CAPACITY, MIN_CAPACITY};
use coordination_client::admin::Who;
use coordination_client::limits::MAX_TTL_MS;
pub use guard::units::size;
use hex::FromHex;
use shared_registers::crypto::PublicKey;
use shared_registers::ids::OrderNumber;
use shared_registers::limits::MAX_CLIENTS;

/// Reads seconds, as `flock` does, or a time with units.
pub fn time(text: &str) -> Result<Duration, &'static str> {
    let time = match text.trim().parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => guard::units::duration(text),
    };
    match time.ok_or("expected a time such as 5, 0.5, 500ms, 30s or 2m")? {
        time if time > Duration::from_millis(MAX_TTL_MS) => Err("the longest time is 285 years"),
        time => Ok(time),
    }
}

/// Like [`time`], for a time-out.
pub(crate) fn time_above_zero(text: &str) -> Result<Duration, &'static str> {
    Some(time(text)?).filter(|time| !time.is_zero()).ok_or("expected a time above 0")
}

/// Reads the public half of the admin key.
pub(crate) fn admin_key(text: &str) -> Result<PublicKey, &'static str> {
    let bytes = FromHex::from_hex(text.trim().trim_matches('"')).ok();
    bytes.and_then(PublicKey::new).ok_or("expected the 64 digits of `admin_key` in cluster.toml")
}

/// Writes client ids as [`who`] reads them, such as `1,4-6`.
pub fn list_clients(ids: &BTreeSet<u32>) -> String {
    let ids = Vec::from_iter(ids.iter().copied());
    let runs = ids.chunk_by(|one, next| one + 1 == *next).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    });
    Vec::from_iter(runs).join(",")
}

/// The same for a sentence.
pub fn name_clients(ids: &BTreeSet<u32>) -> String {
    let noun = if ids.len() == 1 { "client" } else { "clients" };
    format!("{noun} {}", list_clients(ids))
}

/// Writes a time in seconds, to the millisecond.
pub fn seconds(time: Duration) -> String {
    format!("{}s", time.as_millis() as f64 / 1000.0)
}

/// Writes a time in its largest whole unit, such as "3 min".
pub(crate) fn roughly(time: Duration) -> String {
    match time.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Reads the capacity of the coordination service.
pub fn capacity(text: &str) -> Result<u64, String> {
    size(text).ok().filter(|bytes| (MIN_CAPACITY..=MAX_CAPACITY).contains(bytes)).ok_or_else(|| {
        format!("expected a size from {}MiB to {}GiB", MIN_CAPACITY >> 20, MAX_CAPACITY >> 30)
    })
}

/// Writes a size in whole MiB, rounded up, as a flag takes it.
pub(crate) fn mebibytes(bytes: u64) -> String {
    format!("{}MiB", bytes.div_ceil(1 << 20))
}

/// Reads the order number of a request.
pub fn order_number(text: &str) -> Result<OrderNumber, &'static str> {
    let number = text.trim().parse().ok().filter(|number| *number > 0);
    number.map(OrderNumber).ok_or("expected the order number of a request, which is 1 or more")
}

/// Reads `all`, `none`, or client ids such as `1,4-6`.
pub fn who(text: &str) -> Result<Who, String> {
    let id = |text: &str| text.trim().parse::<u32>().ok().filter(|id| *id < MAX_CLIENTS as u32);
    let add = |mut all: BTreeSet<u32>, part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        all.extend(Some(id(first)?..=id(last)?).filter(|ids| !ids.is_empty())?);
        Some(all)
    };
    match text.trim().to_ascii_lowercase().as_str() {
        "all" => Ok(Who::All),
        "none" => Ok(Who::NOBODY),
        list => list.split(',').try_fold(BTreeSet::new(), add).map(Who::Only).ok_or_else(|| {
            format!("expected `all`, `none`, or client ids below {MAX_CLIENTS} such as 1,4-6")
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_spellings_are_read_and_others_are_refused() {
        assert!(time("18446744073709551615s 1000ms").is_err());
        for text in ["90", "90.0", "90s", "90S\r", "1m 30s", "1.5M", "90000ms"] {
            assert_eq!(time(text), Ok(Duration::from_secs(90)), "{text}");
        }
        assert_eq!(["2048", "2k", "2 KiB", "2kB"].map(size), [2048, 2048, 2048, 2000].map(Ok));
        assert_eq!(["2Gi", "1.5 GiB", "10TB"].map(size), [2 << 30, 3 << 29, 10u64.pow(13)].map(Ok));
        assert!(["50%", "1.5", "-1k", "k", "1kk", "1é"].map(size).iter().all(Result::is_err));
        assert_eq!(who("1, 4-6"), Ok(Who::only([1, 4, 5, 6])));
        assert_eq!(["ALL", "none"].map(who), [Who::All, Who::NOBODY].map(Ok));
        for text in ["", "-1", "nan", "inf", "1e18", "é", "6-4", "1,", "99999999999g", "0-9999"] {
            assert!(time(text).is_err() && size(text).is_err() && who(text).is_err(), "{text}");
        }
    }
}
