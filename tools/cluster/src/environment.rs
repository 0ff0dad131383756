//! The environment variables that stand in for flags. A flag overrides its variable, and an empty
//! variable counts as unset.

use std::env;
use std::ffi::{OsStr, OsString};

use clap::Command;

/// The variable for `--dir`.
pub const DIR: &str = "DIFATO_DIR";
/// The variable for `--client`.
pub const CLIENT: &str = "DIFATO_CLIENT";
/// The variable for `--id` of a server's process.
pub const ID: &str = "DIFATO_ID";
/// The variable for `--space`.
pub const SPACE: &str = "DIFATO_SPACE";
/// The variable for `send --timeout`.
pub const TIMEOUT: &str = "DIFATO_TIMEOUT";

/// The end of `difato --help`.
pub const HELP: &str = "\
Environment (a flag overrides its variable):
  DIFATO_DIR      the cluster's folder
  DIFATO_CLIENT   the client id
  DIFATO_SPACE    the space of the coordination service
  DIFATO_TIMEOUT  how long `send` waits for an answer
  DIFATO_ID       the server id of `host-agent`, `guest-replica` and `guard`
  DIFATO_LOG      what servers log: error, warn, info, debug, trace or off";

/// The value of a variable, unless it is unset or empty.
pub fn value(name: impl AsRef<OsStr>) -> Option<OsString> {
    env::var_os(name).filter(|value| !value.is_empty())
}

/// Makes all subcommands ignore empty variables, which `clap` would take as values.
pub fn ignore_empty(command: Command) -> Command {
    command.mut_subcommands(ignore_empty).mut_args(|arg| {
        let is_empty = arg.get_env().and_then(env::var_os).is_some_and(|value| value.is_empty());
        if is_empty { arg.env(None) } else { arg }
    })
}
