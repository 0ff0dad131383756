//! Reads test settings from environment variables.

use std::str::FromStr;

/// The value of a variable; `otherwise` if it is not set.
///
/// # Panics
///
/// If the value cannot be parsed.
pub(crate) fn setting<T: FromStr>(name: &str, otherwise: T) -> T {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name} is `{text}`: not a number")),
        Err(_) => otherwise,
    }
}
