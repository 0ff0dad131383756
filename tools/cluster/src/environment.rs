//! The environment variables that stand in for flags. A flag overrides its variable, and an empty
//! variable counts as unset. Without either, a client's commands use the installed client.

use std::env;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use clap::{Arg, Command};
use shared_registers::cluster::Paths;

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
  DIFATO_DIR      the cluster's folder; for clients, the default is that of `client install`
  DIFATO_CLIENT   the client id
  DIFATO_SPACE    the space of the coordination service
  DIFATO_TIMEOUT  how long `send` waits for an answer
  DIFATO_ID       the server id of `host-agent`, `guest-replica` and `guard`
  DIFATO_KEYS     the file of `cluster save-keys`, for `cluster change` and its steps
  DIFATO_LOG      what servers and clients log: error, warn, info, debug, trace or off";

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

/// The default folder of `difato client install`.
pub(crate) fn client_dir() -> Option<PathBuf> {
    let config = value("XDG_CONFIG_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    Some(config.or_else(|| Some(PathBuf::from(value("HOME")?).join(".config")))?.join("difato"))
}

fn installed_client() -> Option<PathBuf> {
    client_dir().filter(|dir| Paths::new(dir).cluster_toml().exists())
}

/// Whether a client's command has a folder without `--dir`.
pub fn has_default_dir() -> bool {
    value(DIR).is_some() || installed_client().is_some()
}

/// If a client is installed, makes its folder the default of all commands that have `--client`.
pub fn use_installed_client(command: Command) -> Command {
    match installed_client() {
        Some(dir) => set_default_dir(command, &dir),
        None => command,
    }
}

fn set_default_dir(command: Command, dir: &Path) -> Command {
    let reads = |arg: &Arg, name: &str| arg.get_env() == Some(name.as_ref());
    let is_client = command.get_arguments().any(|arg| reads(arg, CLIENT));
    command.mut_subcommands(|inner| set_default_dir(inner, dir)).mut_args(|arg| {
        match is_client && reads(&arg, DIR) {
            true => arg.required(false).default_value(dir.as_os_str().to_owned()),
            false => arg,
        }
    })
}
