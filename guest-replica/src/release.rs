//! The version of the programs, as text and as the number in a guest's status.
//!
//! The libraries keep their own version, 0.1, so that programs which depend on them still build.

macro_rules! version {
    () => {
        "0.7.0"
    };
}
pub(crate) use version;

/// The version of this release.
pub const VERSION: &str = version!();

/// Each part of a version has this many values in its number.
const PART: u64 = 1000;

/// The counter `version` of this release. That of 1.2.3 would be 1,002,003.
pub(crate) fn number() -> u64 {
    let parts = VERSION.split('.').map(|part| part.parse::<u64>().expect("a version has numbers"));
    parts.fold(0, |number, part| number * PART + part)
}

/// The version that a counter `version` stands for.
pub fn to_text(number: u64) -> String {
    format!("{}.{}.{}", number / PART / PART, number / PART % PART, number % PART)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_gives_the_version_back() {
        assert_eq!(to_text(number()), VERSION);
        assert_eq!(to_text(1_002_003), "1.2.3");
    }
}
