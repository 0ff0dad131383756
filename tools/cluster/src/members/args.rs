//! Arguments of `difato client`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use coordination::Who;
use shared_registers::limits::MAX_CLIENTS;

use crate::units::who;

/// `difato client`.
#[derive(Subcommand)]
#[command(after_help = WHERE)]
pub enum ClientCommand {
    /// Create clients with the next free ids, and print each id with its key file.
    #[command(after_help = WHERE)]
    Add {
        /// How many clients to create.
        #[arg(long, default_value_t = 1,
              value_parser = clap::value_parser!(u32).range(1..MAX_CLIENTS as i64))]
        count: u32,
        /// Where and how to make the change.
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Refuse clients from now on. This cannot be undone.
    #[command(after_help = WHERE)]
    Revoke(ChosenArgs),
    /// Give clients new keys, and refuse their old ones.
    #[command(after_help = WHERE)]
    Rotate {
        /// The clients.
        #[command(flatten)]
        chosen: ChosenArgs,
        /// Go on without a client's present key file. It can then no longer open its secrets.
        #[arg(long)]
        lose_secrets: bool,
    },
    /// Take over changes that were made in another folder. Run it on each host.
    Apply {
        /// A copy of that folder's keys/clients.key, or - for stdin [default: this folder's own,
        /// which completes an interrupted command].
        file: Option<PathBuf>,
        /// Accept a newer list that lacks additions or rotations that were made here.
        #[arg(long)]
        force: bool,
        /// The cluster's folder.
        #[command(flatten)]
        folder: FolderArgs,
    },
    /// Show all clients and, on a host, which version of the list each host uses.
    List(FolderArgs),
}

const WHERE: &str = "\
Make changes in one folder that has cluster.toml and keys/client-0.key. Servers that use this folder
follow without a restart. On each other host, run `difato client apply` with a copy of
keys/clients.key. See docs/client-keys.md.";

/// What all subcommands take.
#[derive(Args)]
pub struct FolderArgs {
    /// The cluster's folder.
    #[arg(long, env = "DIFATO_DIR")]
    pub(crate) dir: PathBuf,
    /// Print a JSON object.
    #[arg(long)]
    pub(crate) json: bool,
}

/// What the subcommands take that change the list.
#[derive(Args)]
pub struct ChangeArgs {
    #[command(flatten)]
    pub(crate) folder: FolderArgs,
    /// Go on although a server seems to run an older release, or to have a newer list.
    #[arg(long)]
    pub(crate) force: bool,
}

/// What the subcommands take that change existing clients.
#[derive(Args)]
pub struct ChosenArgs {
    /// Client ids, such as 7 or 1,4-6.
    #[arg(required = true, value_parser = ids)]
    clients: Vec<BTreeSet<u32>>,
    #[command(flatten)]
    pub(crate) change: ChangeArgs,
}

impl ChosenArgs {
    /// All ids that were given.
    pub(crate) fn ids(&self) -> BTreeSet<u32> {
        self.clients.iter().flatten().copied().collect()
    }
}

fn ids(text: &str) -> Result<BTreeSet<u32>, String> {
    match who(text) {
        Ok(Who::Only(ids)) if !ids.is_empty() => Ok(ids),
        _ => Err(format!("expected client ids below {MAX_CLIENTS}, such as 7 or 1,4-6")),
    }
}
