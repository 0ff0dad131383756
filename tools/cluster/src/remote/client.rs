//! Takes the bundle of some clients to their machine.

use std::io::Write;

use anyhow::Result;
use zeroize::Zeroizing;

use crate::error::bad_input;
use crate::remote::ssh;

/// Installs it for the user who logs in there. Returns what that has printed.
pub(crate) fn install(machine: &str, bundle: Zeroizing<Vec<u8>>) -> Result<String> {
    let input = ssh::feed(move |mut pipe| pipe.write_all(&bundle))?;
    ssh::run_as_user(machine, &["difato", "client", "install", "-"], input).map_err(|error| {
        match ssh::exit_code(&error) {
            Some(2) => bad_input(format!("{machine}: {error}")),
            Some(127) => bad_input(format!("{machine} has no `difato`; install the package there")),
            _ => error.context(format!("cannot install on {machine}")),
        }
    })
}
