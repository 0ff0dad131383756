//! Arguments of `difato space` and `difato settings`.

use clap::builder::BoolishValueParser;
use clap::{Args, Subcommand};
use cluster_tools::units::{size, who};
use coordination_client::Who;

use crate::args::Target;

/// `difato space`.
#[derive(Args)]
pub struct SpaceArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    #[command(subcommand)]
    pub(crate) command: SpaceCommand,
}

/// The subcommands of `difato space`.
#[derive(Subcommand)]
pub(crate) enum SpaceCommand {
    /// Create a space. This needs --client 0, or a client that `difato settings` allows.
    #[command(after_help = NEW_RIGHTS)]
    Create {
        /// The name of the space.
        name: String,
        #[command(flatten)]
        flags: OptionFlags,
    },
    /// Change the given options of a space, and keep the others.
    Change {
        /// The name of the space.
        name: String,
        #[command(flatten)]
        flags: OptionFlags,
    },
    /// Show the options, revision and size of a space.
    Show {
        /// The name of the space.
        name: String,
    },
    /// List the spaces in which this client has a right.
    List,
    /// Delete a space with all its entries, leases and locks.
    Delete {
        /// The name of the space.
        name: String,
    },
}

const NEW_RIGHTS: &str = "\
Without --users, --read, --add and --take, all clients may use the space. With one of them, each
right that you do not name goes to the creator alone.";

/// The options of a space.
#[derive(Args, Default, PartialEq)]
pub(crate) struct OptionFlags {
    /// Who may read, add and take: `all`, `none`, or client ids such as 1,4-6.
    #[arg(long, value_name = "CLIENTS", value_parser = who)]
    pub(crate) users: Option<Who>,
    /// Who may read and watch entries.
    #[arg(long, value_name = "CLIENTS", value_parser = who)]
    pub(crate) read: Option<Who>,
    /// Who may create entries and hold locks.
    #[arg(long, value_name = "CLIENTS", value_parser = who)]
    pub(crate) add: Option<Who>,
    /// Who may change and delete entries.
    #[arg(long, value_name = "CLIENTS", value_parser = who)]
    pub(crate) take: Option<Who>,
    /// Who may change these options and delete the space. Client 0 always may.
    #[arg(long, value_name = "CLIENTS", value_parser = who)]
    pub(crate) administer: Option<Who>,
    /// Let only its owner and administrators change or delete an entry.
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", value_parser = BoolishValueParser::new())]
    pub(crate) owner_only: Option<bool>,
    /// What the space holds. A new space holds 64MiB.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub(crate) bytes: Option<u64>,
    /// What one client may store. Until it is set, it is an eighth of --bytes.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub(crate) per_client: Option<u64>,
    /// When the space or a share is full, drop the oldest entries that have no lease.
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", value_parser = BoolishValueParser::new())]
    pub(crate) drop_oldest: Option<bool>,
}

/// `difato settings`.
#[derive(Args)]
pub struct SettingsArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Who may create spaces besides client 0: `all`, `none`, or client ids such as 1,4-6.
    #[arg(long, value_name = "CLIENTS", value_parser = who)]
    pub(crate) creators: Option<Who>,
    /// The largest value with its key, from 1KiB to 512KiB.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub(crate) max_entry_bytes: Option<u64>,
}
