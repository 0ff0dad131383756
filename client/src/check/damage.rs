//! The ways in which [`check`](super::check) damages a request.
//!
//! Any client can send any bytes, and a panic in the application stops it on all servers at once.
//!
//! This is mutation fuzzing without random numbers, so that a failure repeats in every run. The
//! mutations aim at the usual panics of a parser: a missing field, invalid UTF-8, a slice within a
//! character, and a number or a length that overflows.

use std::ops::Range;

/// Bounds the damages of a long request. Each of its first `PLACES` bytes is damaged, because its
/// header is there, and so are up to `PLACES` bytes that are spread over the rest. Up to `PLACES`
/// of its decimal numbers are replaced, too.
const PLACES: usize = 16;

/// What replaces a single byte.
const BYTES: [&[u8]; 5] = [b"", b"\0", b"\xff", b" ", "é".as_bytes()];
/// What overwrites a binary number of 8 bytes.
const LARGEST_BINARY: &[u8] = &[0xff; 8];
/// What replaces a decimal number: the limits of the usual types, and a number beyond them all.
const NUMBERS: [&str; 8] = [
    "0",
    "-1",
    "2147483647",
    "4294967295",
    "9223372036854775807",
    "-9223372036854775808",
    "18446744073709551615",
    "1000000000000000000000000000000000000000",
];

/// Replaces one range of a request.
pub(super) struct Damage {
    range: Range<usize>,
    replacement: &'static [u8],
}

impl Damage {
    /// The damaged copy of the request for which this damage was made.
    pub(super) fn apply(&self, request: &[u8]) -> Vec<u8> {
        [&request[..self.range.start], self.replacement, &request[self.range.end..]].concat()
    }
}

/// All damages for a request. Even an empty request has some, because bytes are also appended.
pub(super) fn all_for(request: &[u8]) -> Vec<Damage> {
    let end = request.len();
    let mut damages = Vec::new();
    let mut add = |range, replacement| damages.push(Damage { range, replacement });
    // A short request has no rest, but `step_by` panics at 0.
    let stride = end.saturating_sub(PLACES).div_ceil(PLACES).max(1);
    let spread = (PLACES..end).step_by(stride);
    for at in (0..end.min(PLACES)).chain(spread) {
        // Cut the request off here.
        add(at..end, &b""[..]);
        for bytes in BYTES {
            add(at..at + 1, bytes);
        }
        if at + LARGEST_BINARY.len() <= end {
            add(at..at + LARGEST_BINARY.len(), LARGEST_BINARY);
        }
    }
    for tail in [&b"\xff"[..], b" 1"] {
        add(end..end, tail);
    }
    for digits in decimal_numbers(request).take(PLACES) {
        for number in NUMBERS {
            add(digits.clone(), number.as_bytes());
        }
    }
    damages
}

/// Where the request has runs of ASCII digits.
fn decimal_numbers(request: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let mut start = 0;
    request.chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()).filter_map(move |run| {
        let range = start..start + run.len();
        start = range.end;
        run[0].is_ascii_digit().then_some(range)
    })
}
