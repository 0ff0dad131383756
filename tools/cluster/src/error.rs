//! The errors with which a command chooses how `difato` ends.
//!
//! Any other error of a command is a failure at run time, unless its own type marks it as bad
//! input.

use std::fmt;

use client::ClientError;
pub use cluster_folder::error::{BadInput, bad_input};

/// Ends a warning of `space encrypt` that `cluster replace-keys` passes on.
pub const BREAK_IN: &str = "suspect a break-in";

/// The reader closed stdout, as in `difato listen | head`. This is not a failure.
#[derive(Debug)]
pub struct OutputClosed;

impl fmt::Display for OutputClosed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("stdout was closed")
    }
}

impl std::error::Error for OutputClosed {}

/// A check had a negative result, which was already printed. Exit code 1.
#[derive(Debug)]
pub struct CheckFailed;

impl fmt::Display for CheckFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the check failed")
    }
}

impl std::error::Error for CheckFailed {}

/// An end with a chosen exit code. An empty text is not printed.
#[derive(Debug)]
pub struct Exit {
    code: u8,
    text: String,
}

impl Exit {
    /// Prints the text and exits with the code.
    pub fn with(code: u8, text: String) -> anyhow::Error {
        anyhow::Error::new(Exit { code, text })
    }

    /// The chosen exit code.
    pub fn code(&self) -> u8 {
        self.code
    }

    /// Exits with the code.
    pub fn silently(code: u8) -> anyhow::Result<()> {
        if code == 0 { Ok(()) } else { Err(Exit::with(code, String::new())) }
    }
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Exit {}

/// Whether the user has to correct a key file or an argument.
pub fn is_bad_client_input(error: &ClientError) -> bool {
    use ClientError::{Refused, TooLarge, TooOld, WrongKey};
    matches!(error, ClientError::Deadline(why) if why.listen_only)
        || matches!(error, WrongKey { .. } | Refused { .. } | TooLarge { .. } | TooOld { .. })
}
