//! Arguments of `difato space` and `difato settings`.

use clap::builder::BoolishValueParser;
use clap::{Args, Subcommand};
use cluster_tools::units::{capacity, size, time, who};
use coordination_client::admin::{Compaction, KeyId, Who};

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
    /// Create an encrypted space. This needs --client 0, or a client that `difato settings` allows.
    #[command(after_help = NEW_RIGHTS)]
    Create {
        /// The name of the space.
        name: String,
        /// Encrypt its values on the clients, with a new key in DIR/keys/spaces. This is the
        /// default.
        #[arg(long)]
        encrypted: bool,
        /// Leave its values readable for the servers and in backups.
        #[arg(long, conflicts_with = "encrypted")]
        plain: bool,
        #[command(flatten)]
        flags: OptionFlags,
    },
    /// Encrypt a space, or give an encrypted one a new key. This needs --client 0.
    #[command(after_help = ENCRYPT)]
    Encrypt {
        /// The name of the space.
        name: String,
        /// Only after the restore of an older backup: the id of the key that the space had then,
        /// or `plain`.
        #[arg(long, value_name = "ID|plain", value_parser = source)]
        from: Option<Source>,
        /// Only store the next key, so that the clients can get it before the switch.
        #[arg(long)]
        prepare: bool,
        /// Switch although the new key has not reached a client machine. Its programs then fail.
        #[arg(long, conflicts_with = "prepare")]
        force: bool,
    },
    /// Change the given options of a space, and keep the others.
    Change {
        /// The name of the space.
        name: String,
        #[command(flatten)]
        flags: OptionFlags,
    },
    /// Show the options, limits, revision and size of a space.
    Show {
        /// The name of the space.
        name: String,
    },
    /// List the spaces in which this client has a right.
    List,
    /// Delete a space with all its entries, leases and locks. It asks unless the space is empty.
    Delete {
        /// The name of the space.
        name: String,
        /// Do not ask.
        #[arg(short, long)]
        yes: bool,
    },
}

/// How `difato space encrypt` reads the values.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    Plain,
    Key(KeyId),
}

fn source(text: &str) -> Result<Source, &'static str> {
    if text.trim().eq_ignore_ascii_case("plain") {
        Ok(Source::Plain)
    } else {
        text.parse().map(Source::Key)
    }
}

const ENCRYPT: &str = "\
The machines of `difato client setup` get the next key first, so their programs keep running.
For any other client, give --prepare first, save the keys, and export and install that client.
Then run the command without it. Writes pause briefly at the end. Entries keep their revisions,
owners and leases, but the history is dropped. Meanwhile the cluster holds the space twice. If the
command is interrupted, run it again. It erases the old unencrypted values on the servers, but
earlier backups keep them. See docs/tasks/encryption.md.";

const NEW_RIGHTS: &str = "\
Each right goes to the creator and to the clients that you name for it, as in --users 1-3 or --users
all. With `none`, not even the creator gets it. Only a folder with the key of client 0 makes a new
space key. Save the keys afterwards, because no backup has them.";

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
    /// Let only an entry's owner, and clients with the right `administer`, change or delete it.
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", value_parser = BoolishValueParser::new())]
    pub(crate) owner_only: Option<bool>,
    /// The size limit of the space, up to 8GiB. The cluster's capacity grows with it, if the
    /// servers can hold that. A new space holds 64MiB.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub(crate) bytes: Option<u64>,
    /// How much one client may store. Until you set it, it is an eighth of --bytes. If it covers
    /// the whole space, it grows with --bytes.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub(crate) per_client: Option<u64>,
    /// When the space or a share is full, drop the oldest entries that have no lease.
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", value_parser = BoolishValueParser::new())]
    pub(crate) drop_oldest: Option<bool>,
    #[command(flatten)]
    pub(crate) limits: LimitFlags,
}

/// The limits of a space.
#[derive(Args, Default, PartialEq)]
pub(crate) struct LimitFlags {
    /// The largest value with its key, from 1KiB to 1.5MiB, or `default` for that of `difato
    /// settings`.
    #[arg(long, value_name = "SIZE", value_parser = size_or_default)]
    pub(crate) max_entry_bytes: Option<SizeOrDefault>,
    /// The size of the history beyond which the oldest changes are dropped. `default` is the value
    /// of --bytes.
    #[arg(long, value_name = "SIZE", value_parser = size_or_default)]
    pub(crate) history: Option<SizeOrDefault>,
    /// Keep only the history of this time, such as 5m or 1h, or of this number of revisions. A new
    /// space has `off`.
    #[arg(long, value_name = "TIME|N|off", value_parser = compaction)]
    pub(crate) auto_compaction: Option<Compaction>,
}

/// A size in bytes. `None` is `default`.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct SizeOrDefault(pub(crate) Option<u64>);

fn size_or_default(text: &str) -> Result<SizeOrDefault, &'static str> {
    if text.trim().eq_ignore_ascii_case("default") {
        return Ok(SizeOrDefault(None));
    }
    let wrong = |_| "expected a size such as 64KiB or 1.5GiB, or `default`";
    size(text).map(|bytes| SizeOrDefault(Some(bytes))).map_err(wrong)
}

/// As for etcd, 0 is `off`.
fn compaction(text: &str) -> Result<Compaction, &'static str> {
    let text = text.trim().to_ascii_lowercase();
    let with_unit = time(&text).ok().filter(|_| text.parse::<f64>().is_err());
    match (text.parse(), with_unit.map(|time| time.as_millis() as u64)) {
        _ if text == "off" => Ok(Compaction::Manual),
        (Ok(0), _) | (_, Some(0)) => Ok(Compaction::Manual),
        (Ok(revisions), _) => Ok(Compaction::Revisions(revisions)),
        (_, Some(ms)) => Ok(Compaction::Periodic { ms }),
        _ => Err("expected a time such as 5m or 1h, a number of revisions, or `off`"),
    }
}

/// `difato settings`.
#[derive(Args)]
pub struct SettingsArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Who may create spaces besides client 0: `all`, `none`, or client ids such as 1,4-6.
    #[arg(long, value_name = "CLIENTS", value_parser = who)]
    pub(crate) creators: Option<Who>,
    /// The largest value with its key, from 1KiB to 512KiB, in spaces without a limit of their own.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub(crate) max_entry_bytes: Option<u64>,
    /// How much the whole service holds. Data may take 3/4 of it. Old history is dropped to make
    /// room for data.
    #[arg(long, value_name = "SIZE", value_parser = capacity)]
    pub(crate) capacity: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compaction_is_a_time_with_its_unit_or_a_number_of_revisions() {
        assert_eq!(compaction("1H 30m"), Ok(Compaction::Periodic { ms: 5_400_000 }));
        assert_eq!(compaction(" 1000"), Ok(Compaction::Revisions(1000)));
        assert_eq!(["off", "OFF", "0", "0s"].map(compaction), [Ok(Compaction::Manual); 4]);
        for text in ["", "0.5", "-1", "1e3", "soon", "18446744073709551616", "999999y"] {
            assert!(compaction(text).is_err(), "{text}");
        }
    }
}
