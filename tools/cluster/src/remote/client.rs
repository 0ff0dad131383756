//! Takes the bundle of some clients to their machine.

use std::io::Write;

use anyhow::Result;
use zeroize::Zeroizing;

use crate::error::bad_input;
use crate::remote::ssh;

/// Installs it for the user who logs in there. Returns what that has printed.
pub(crate) fn install(machine: &str, bundle: Zeroizing<Vec<u8>>) -> Result<String> {
    let input = ssh::feed(move |mut pipe| pipe.write_all(&bundle))?;
    ssh::run_as_user(machine, &["difato", "client", "install", "-"], input).or_else(|error| {
        match ssh::exit_code(&error) {
            // An interrupted run may have got that far.
            Some(2) if error.to_string().contains("installed already") => Ok(error.to_string()),
            Some(2) => Err(bad_input(format!("{machine}: {error}"))),
            Some(127) => Err(bad_input(format!("{machine} lacks difato; install the package"))),
            _ => Err(error.context(format!("cannot install on {machine}"))),
        }
    })
}
