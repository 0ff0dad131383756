//! The intruder's search for passwords. The bytes that a guest holds go in, and gauges come out.
//!
//! It knows only how a password begins, so the guest learns none from the demo.

use std::collections::BTreeSet;

/// A password is this, and [`DIGITS`] decimal digits.
pub(super) const PREFIX: &str = "password=";
const DIGITS: usize = 9;
/// The gauge with the number of passwords that were found.
pub(super) const COUNT: &str = "passwords_found";
/// A status has room for only a few gauges.
const MAX_FOUND: usize = 4;

/// The password with the last digits of this number.
pub(super) fn password(number: u64) -> String {
    format!("{PREFIX}{:0DIGITS$}", number % 10_u64.pow(DIGITS as u32))
}

/// The gauge with the digits of one password.
pub(super) fn gauge(index: u64) -> String {
    format!("password_{index}")
}

#[derive(Default)]
pub(super) struct Search {
    found: BTreeSet<u64>,
}

impl Search {
    pub(super) fn scan(&mut self, bytes: &[u8]) {
        let digits = |text: &[u8]| -> Option<u64> {
            str::from_utf8(text.strip_prefix(PREFIX.as_bytes())?).ok()?.parse().ok()
        };
        for number in bytes.windows(PREFIX.len() + DIGITS).filter_map(digits) {
            if self.found.len() < MAX_FOUND {
                self.found.insert(number);
            }
        }
    }

    pub(super) fn gauges(&self) -> impl Iterator<Item = (String, u64)> {
        let each = (0..).map(gauge).zip(self.found.iter().copied());
        each.chain([(COUNT.to_owned(), self.found.len() as u64)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_finds_each_password_once_and_nothing_else() {
        let mut search = Search::default();
        let (first, second) = (password(7), password(u64::MAX));
        search.scan(format!("{first}\0{PREFIX}no digits, {first}{second}").as_bytes());
        search.scan(b"password=12");
        let found = [(gauge(0), 7), (gauge(1), 709_551_615), (COUNT.to_owned(), 2)];
        assert_eq!(Vec::from_iter(search.gauges()), found);
    }
}
