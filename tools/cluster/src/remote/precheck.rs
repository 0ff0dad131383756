//! The checks of a machine before it gets a package: its release, and its files.
//!
//! A release works only beside the one before it, and does not read the files that
//! `difato migrate` has yet to convert. Without these checks, that would show only after the
//! package is replaced, as a server or a front end that does not start again.

use std::io::{self, Read};
use std::path::Path;
use std::process::Stdio;

use anyhow::Result;
use cluster_folder::files::open_regular;

use crate::error::bad_input;
use crate::remote::client::{FRONT_END_DIR, MAX_ANSWER_BYTES};
use crate::remote::{scripts, ssh, unit};

const CHECK_FILES: &str = include_str!("scripts/check-files.sh");
const CHECK_RELEASE: &str = include_str!("scripts/check-release.sh");
const PRINT_LOGIN_FOLDER: &str = include_str!("scripts/print-login-folder.sh");

/// The exit code of the check of the release if the machine lacks difato.
const LACKS: i32 = 3;
/// The exit code of either check if the machine must not get the package.
const REFUSED: i32 = 4;
/// The folders of the package's units. Any machine may have each of them.
const UNIT_FOLDERS: [&str; 3] = [unit::DIR, FRONT_END_DIR, "/var/lib/difato-exporter"];

/// What a machine is used for.
#[derive(Clone, Copy)]
pub(super) enum Role {
    Server,
    /// The user who logs in has a folder too, and may have no right to use sudo.
    Client,
}

/// Whether the machine has difato. It fails for a release before 0.7.0.
pub(super) fn has_difato(machine: &str, role: Role) -> Result<bool> {
    let words = scripts::command(CHECK_RELEASE, &[&LACKS, &REFUSED]);
    let checked = match role {
        Role::Server => ssh::converse_as_root(machine, &words, Stdio::null(), ssh::drain),
        Role::Client => ssh::converse_as_user(machine, &words, Stdio::null(), ssh::drain),
    };
    match checked {
        Ok(()) => Ok(true),
        Err(error) if ssh::exit_code(&error) == Some(LACKS) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Fails unless the package's program will read the machine's folders. It changes nothing.
pub(super) fn check_files(machine: &str, role: Role, package: &Path) -> Result<()> {
    let mut words = scripts::command(CHECK_FILES, &[&REFUSED, &"-"]);
    words.extend(UNIT_FOLDERS.map(String::from));
    if let Role::Client = role {
        words.push(login_folder(machine)?);
    }
    ssh::converse_as_root(machine, &words, open_regular(package)?.into(), ssh::drain)
}

/// Both checks, for a machine whose package will be replaced.
pub(super) fn check_replacement(machine: &str, role: Role, package: &Path) -> Result<()> {
    has_difato(machine, role)?;
    check_files(machine, role, package)
}

/// Whether a check has given its verdict against the machine, and has not merely failed to run.
pub(super) fn is_refusal(error: &anyhow::Error) -> bool {
    ssh::exit_code(error) == Some(REFUSED)
}

/// The error that ends a command, because a check of the machine with this `name` has failed.
pub(super) fn stop_at(name: &str, error: anyhow::Error) -> anyhow::Error {
    if is_refusal(&error) {
        bad_input(format!("nothing was changed, because of {name}: {error}"))
    } else {
        error.context(format!("the cluster was not changed: cannot prepare {name}"))
    }
}

fn login_folder(machine: &str) -> Result<String> {
    let read = |output: &mut dyn Read| Ok(io::read_to_string(output.take(MAX_ANSWER_BYTES))?);
    ssh::converse_as_user(machine, &scripts::command(PRINT_LOGIN_FOLDER, &[]), Stdio::null(), read)
}
