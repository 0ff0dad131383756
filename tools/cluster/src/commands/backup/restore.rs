//! `difato restore`: dispatches to a restore with the old keys, or to one host's step of a plan.

use anyhow::Result;

use super::args::RestoreArgs;
use super::same_keys;
use crate::commands::generation::switch;

/// Runs `difato restore`.
pub fn run(args: &RestoreArgs) -> Result<()> {
    match &args.plan {
        Some(plan) => {
            let backup = (args.file.as_path(), args.before);
            switch::restore(backup, &args.dir, plan, args.guest.as_deref(), args.older_clients)
        }
        None => same_keys::restore(args),
    }
}
