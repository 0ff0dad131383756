//! `difato keys`: runs the subcommand that the arguments name.

pub mod args;
pub(crate) mod legacy;

use anyhow::Result;
use args::KeysCommand;

use crate::environment;
use crate::error::bad_input;

/// Runs `difato keys`.
pub fn run(command: &KeysCommand) -> Result<()> {
    match command {
        KeysCommand::Prepare(args) => match args.dir.clone().or_else(environment::client_dir) {
            Some(dir) => legacy::prepare(&dir, args.admin_key),
            None => Err(bad_input("this user has no home folder; name a folder with --dir")),
        },
        KeysCommand::Expire(args) => legacy::expire_and_check(args),
        KeysCommand::Share(args) => super::sharing::run(&args.dir),
    }
}
