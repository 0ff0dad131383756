//! The entry point of `guest-replica` and `difato guest-replica`. Takes the options and runs a
//! guest with a built-in application, as an ordinary process or as the init of a virtual machine.
//! Errors come with an exit code.

use crate::vm::{self, VmError};
use crate::{GuestError, Options, log};

/// Why the program ends.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    /// The guest has ended.
    #[error(transparent)]
    Guest(#[from] GuestError),
    /// The virtual machine cannot become a guest.
    #[error(transparent)]
    Machine(#[from] VmError),
}

impl ProgramError {
    /// Returns 2 for invalid usage or configuration, and 1 for a failure at run time.
    pub fn exit_code(&self) -> u8 {
        use GuestError::{Damaged, StoreThread, System};
        match self {
            Self::Guest(Damaged { .. } | StoreThread { .. } | System { .. }) => 1,
            Self::Guest(_) | Self::Machine(VmError::NotInit) => 2,
            Self::Machine(_) => 1,
        }
    }
}

/// Runs a guest until SIGTERM or SIGINT. Without options, this process must be the init of a
/// virtual machine. The host then supplies the configuration, and the machine powers off when the
/// guest stops.
pub fn run(options: Option<Options>) -> Result<(), ProgramError> {
    let Some(options) = options else { return run_machine() };
    log::never_wait();
    Ok(crate::run(options)?)
}

/// Runs as init. An init cannot exit, so this logs any error to the console and powers off.
fn run_machine() -> Result<(), ProgramError> {
    let ended = match vm::boot() {
        // `run` needs /proc, which `boot` mounts.
        Ok(options) => run(Some(options)),
        Err(error @ VmError::NotInit) => return Err(error.into()),
        Err(error) => Err(error.into()),
    };
    if let Err(error) = &ended {
        tracing::error!("this guest is shutting down: {error}");
    }
    vm::power_off();
    ended
}
