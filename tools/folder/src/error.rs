//! The error for input that the user has to correct.

use std::fmt;

/// Invalid input. The text says what is wrong, where, and what to do. Exit code 2.
#[derive(Debug)]
pub struct BadInput(pub String);

impl fmt::Display for BadInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for BadInput {}

/// [`BadInput`] as the error that the command's functions return.
pub fn bad_input(why: impl Into<String>) -> anyhow::Error {
    anyhow::Error::new(BadInput(why.into()))
}
