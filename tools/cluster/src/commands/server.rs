//! `difato server`: the commands for one server and its machine.
//!
//! | module | command |
//! |---|---|
//! | `run` | runs one server in the foreground |
//! | `export`, `install` | take a server's files to its machine, and start it there |
//! | `upgrade` | installs a package on all machines, one at a time |
//! | `backup` | makes and ships a host's daily backup |
//! | `catalog` | stores the catalog, or another admin key |
//! | `new_address` | `server move` |
//!
//! `prepare`, `switch` and `finish` are in [`crate::generation`].

pub mod args;
mod backup;
mod catalog;
mod export;
mod install;
mod new_address;
mod run;
mod upgrade;

use anyhow::Result;

use crate::commands::generation::{finish, offer, switch};
use crate::commands::server::args::ServerCommand;

/// Runs `difato server`.
pub fn run(command: &ServerCommand) -> Result<()> {
    match command {
        ServerCommand::Run(args) => run::run(args),
        ServerCommand::Export(args) => export::run(args),
        ServerCommand::Install(args) => install::run(args),
        ServerCommand::Upgrade(args) => upgrade::run(args),
        ServerCommand::CheckUpgrade(args) => upgrade::check(args),
        ServerCommand::Move(args) => new_address::run(args),
        ServerCommand::Prepare(args) => offer::run(args),
        ServerCommand::Switch(args) => switch::run(args),
        ServerCommand::Finish(args) => finish::run(args),
        ServerCommand::Backup(args) => backup::run(args),
        ServerCommand::ShipBackup => backup::shipping::serve(),
        ServerCommand::Catalog(args) => catalog::run(args),
        ServerCommand::TrustAdminKey(args) => catalog::trust_admin_key(args),
    }
}
