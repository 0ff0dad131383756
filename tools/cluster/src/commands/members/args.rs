//! Arguments of `difato client`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use cluster_folder::machines::parse_name;
use coordination::Who;
use shared_registers::limits::MAX_CLIENTS;

use crate::remote::client::RECEIVE;
use crate::units::who;

/// `difato client`.
#[derive(Subcommand)]
#[command(after_help = WHERE)]
pub enum ClientCommand {
    /// Give a machine the package and a client id over ssh, and keep it up to date from then on.
    #[command(after_help = SETUP)]
    Setup(SetupArgs),
    /// Update the client machines that missed a change, and restart their front ends in turn.
    Update(UpdateArgs),
    /// Create clients with the next free ids, and print each id with its key file.
    #[command(after_help = WHERE)]
    Add {
        /// How many clients to create.
        #[arg(long, default_value_t = 1,
              value_parser = clap::value_parser!(u32).range(1..MAX_CLIENTS as i64))]
        count: u32,
        /// Make clients that can listen to the messages, and cannot send any.
        #[arg(long)]
        listen_only: bool,
        /// Where and how to make the change.
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Refuse clients from now on, and replace the space keys that they may hold.
    ///
    /// This cannot be undone. It tries the hosts over ssh even without --ssh, unless you give
    /// --force. With --ssh, ssh may ask for a password. It exits with 0 only if all is in force.
    /// Otherwise take the steps that it prints, and run it again.
    #[command(after_help = WHERE)]
    Revoke(ChosenArgs),
    /// Give clients new keys, refuse their old ones, and replace the space keys that they may hold.
    #[command(after_help = WHERE)]
    Rotate {
        /// The clients.
        #[command(flatten)]
        chosen: ChosenArgs,
        /// Go on without a client's present key file. That client can then no longer decrypt the
        /// values that `difato put --secret` has encrypted for it.
        #[arg(long)]
        lose_secrets: bool,
    },
    /// Apply changes of clients from another folder, or send this folder's changes with --ssh.
    Apply {
        /// A copy of that folder's keys/clients.key, or - for stdin [default: this folder's own,
        /// which completes an interrupted command].
        file: Option<PathBuf>,
        /// Accept a newer list that lacks additions or rotations that were made here.
        #[arg(long)]
        force: bool,
        /// Also take the list to every server and every listed client machine, over ssh.
        #[arg(long, conflicts_with = "force")]
        ssh: bool,
        /// The cluster's folder.
        #[command(flatten)]
        folder: FolderArgs,
    },
    /// Show all clients with their machines and, on a host, each host's version of the list.
    List(FolderArgs),
    /// Take a client's files to its machine, or write them to stdout for `difato client install`.
    #[command(after_help = EXPORT)]
    Export(ExportArgs),
    /// Say that no exported files of these clients are in use, so that they hold no new key back.
    NotExported(NotExportedArgs),
    /// Unpack a client's files for this user. Commands such as `difato lock` then find them.
    Install(InstallArgs),
    /// What `setup` and `update` run on a machine. It reads a bundle on stdin, and prints JSON.
    #[command(hide = true, name = RECEIVE)]
    Receive(ReceiveArgs),
}

const SETUP: &str = "\
Restores, new keys and upgrades then reach the machine by themselves. It needs ssh as root, or sudo
without a password. After a failure, run the command again. See docs/tasks/deploy.md.

Example: difato client setup --dir c app --package difato.deb --etcd";

/// `difato client setup`.
#[derive(Args)]
pub struct SetupArgs {
    /// The machine. The user who logs in there gets the keys.
    #[arg(value_name = "[USER@]MACHINE", value_parser = parse_name)]
    pub(crate) machine: String,
    /// The operator's folder.
    #[arg(long, env = "DIFATO_DIR")]
    pub(crate) dir: PathBuf,
    /// Install this package if difato is missing on the machine, or must be upgraded.
    #[arg(long, value_name = "FILE.deb")]
    pub(crate) package: Option<PathBuf>,
    /// Also run a front end for the etcd API there, as the unit difato-etcd.
    #[arg(long)]
    pub(crate) etcd: bool,
    /// Let that front end serve this space in place of `etcd`. A new machine then gets no other
    /// space key, unless --spaces names some.
    #[arg(long, value_name = "SPACE", requires = "etcd")]
    pub(crate) serve: Option<String>,
    /// Use this client id, as for a machine that has its key already [default: add a client].
    #[arg(long)]
    pub(crate) id: Option<u32>,
    /// Give the machine the keys of at most these encrypted spaces. With --etcd, it also gets the
    /// key of the space that it serves [default: all in which its client has a right].
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    pub(crate) spaces: Option<Vec<String>>,
}

/// `difato client update`.
#[derive(Args)]
pub struct UpdateArgs {
    /// Machines of `difato client setup` [default: all].
    #[arg(value_name = "MACHINE", value_delimiter = ',', value_parser = parse_name)]
    pub(crate) machines: Vec<String>,
    /// The operator's folder.
    #[arg(long, env = "DIFATO_DIR")]
    pub(crate) dir: PathBuf,
    /// Also upgrade the machines to this package.
    #[arg(long, value_name = "FILE.deb")]
    pub(crate) package: Option<PathBuf>,
    /// Move the machines to a restored cluster. You confirm that the old servers and all programs
    /// that held locks are stopped, and that the etcd users and passwords in the backup may become
    /// valid again.
    #[arg(long)]
    pub(crate) confirm_restore: bool,
}

/// `difato client receive`.
#[derive(Args)]
pub struct ReceiveArgs {
    /// The client's folder [default: ~/.config/difato].
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
    /// Only print what the folder has.
    #[arg(long)]
    pub(crate) describe: bool,
    /// The folder is that of a front end.
    #[arg(long)]
    pub(crate) front_end: bool,
    /// Other front ends of this space require authentication.
    #[arg(long, value_name = "SPACE")]
    pub(crate) guarded: Vec<String>,
    /// The space that the front end serves.
    #[arg(long, value_name = "SPACE")]
    pub(crate) serve: Option<String>,
    /// Accept the bundle of a restored cluster.
    #[arg(long)]
    pub(crate) confirm_restore: bool,
    /// With that bundle, also accept earlier keys of spaces.
    #[arg(long, requires = "confirm_restore")]
    pub(crate) older_keys: bool,
}

const WHERE: &str = "\
Make changes in a folder that has cluster.toml and keys/client-0.key. Servers that use this folder
follow without a restart. For servers on other machines, give --ssh, or run `difato client apply`
there with a copy of keys/clients.key. See docs/tasks/client-keys.md.";

const EXPORT: &str = "\
The bundle has the keys of the spaces in which the client has a right, so give the rights first.
While the cluster is stopped, name the spaces with --spaces.

Example: difato client export --dir c --id 1 --to app";

/// `difato client export`.
#[derive(Args)]
pub struct ExportArgs {
    /// The cluster's folder.
    #[arg(long, env = "DIFATO_DIR")]
    pub(crate) dir: PathBuf,
    /// The client's id, or several such as 1,4-6.
    #[arg(long, value_name = "IDS", value_parser = ids)]
    pub(crate) id: BTreeSet<u32>,
    /// Export the keys of only these encrypted spaces, or of none with ''. The client cannot use
    /// the other encrypted spaces [default: all in which it has a right].
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    pub(crate) spaces: Option<Vec<String>>,
    /// Admit the client to the space `etcd`, because it is to run a front end for the etcd API.
    #[arg(long)]
    pub(crate) etcd: bool,
    /// Admit it to this space in place of `etcd`. It then gets no other space key, unless --spaces
    /// names some. Give the front end the same name with --space.
    #[arg(long, value_name = "SPACE", requires = "etcd")]
    pub(crate) serve: Option<String>,
    /// Install the files on this machine over ssh, for the user who logs in there.
    #[arg(long, value_name = "[USER@]MACHINE")]
    pub(crate) to: Option<String>,
}

/// `difato client not-exported`.
#[derive(Args)]
pub struct NotExportedArgs {
    /// Client ids, such as 7 or 1,4-6.
    #[arg(required = true, value_parser = ids)]
    pub(crate) clients: Vec<BTreeSet<u32>>,
    /// The operator's folder.
    #[arg(long, env = "DIFATO_DIR")]
    pub(crate) dir: PathBuf,
}

/// `difato client install`.
#[derive(Args)]
pub struct InstallArgs {
    /// The output of `difato client export`, or - for stdin.
    pub(crate) file: PathBuf,
    /// The folder to create, or one of the same cluster [default: ~/.config/difato].
    #[arg(long, env = "DIFATO_DIR")]
    pub(crate) dir: Option<PathBuf>,
}

/// What all subcommands take that work on the list.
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
    /// Do not compare the folder with the cluster. Go on although a server has a newer list, or
    /// refuses sudo.
    #[arg(long)]
    pub(crate) force: bool,
    /// Also take the change to every server and every listed client machine, over ssh.
    #[arg(long)]
    pub(crate) ssh: bool,
}

/// What the subcommands take that change existing clients.
#[derive(Args)]
pub struct ChosenArgs {
    /// Client ids, such as 7 or 1,4-6.
    #[arg(required = true, value_parser = ids)]
    clients: Vec<BTreeSet<u32>>,
    /// Do not replace the keys of their spaces. Whoever has their old files can then decrypt new
    /// values in backups and on the servers' disks.
    #[arg(long)]
    pub(crate) keep_space_keys: bool,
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
        _ => Err(format!(
            "expected client ids below {MAX_CLIENTS}, such as 7 or 1,4-6; `difato client list` \
             shows the id of each machine"
        )),
    }
}
