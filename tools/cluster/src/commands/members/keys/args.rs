//! Arguments of `difato keys`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use shared_registers::crypto::PublicKey;

use crate::environment;

/// `difato keys`.
#[derive(Subcommand)]
#[command(after_help = STEPS)]
pub enum KeysCommand {
    /// Let the programs that use this folder connect with keys that expire.
    #[command(after_help = STEPS)]
    Prepare(PrepareArgs),
    /// Take the fixed keys from the guests. This cannot be undone.
    #[command(after_help = STEPS)]
    Expire(ExpireArgs),
    /// Let many processes use one key at the same time. This cannot be undone.
    ///
    /// New clusters allow that from the start. Upgrade all servers first; they keep serving.
    Share(ShareArgs),
}

const STEPS: &str = "\
New clusters need none of this. For one with fixed keys, while it serves:
  1. Upgrade all servers.
  2. Run `difato keys prepare` in the operator's folder. It makes the admin key.
  3. Rebuild your programs. Run what step 2 has printed in their folders, and restart them.
  4. Wait until `difato status` names no client with fixed keys.
  5. Run `difato keys expire --ssh` there, or `difato keys expire` on each host.
Programs that were not rebuilt work until step 5. See docs/tasks/upgrading.md.";

/// `difato keys prepare`.
#[derive(Args)]
pub struct PrepareArgs {
    /// The folder of clients or of the operator [default: that of `difato client install`].
    #[arg(long, env = environment::DIR)]
    pub(super) dir: Option<PathBuf>,
    /// Set `admin_key` in cluster.toml. `difato keys prepare` prints it in the operator's folder.
    #[arg(long, value_name = "KEY", value_parser = crate::units::admin_key)]
    pub(super) admin_key: Option<PublicKey>,
}

/// `difato keys expire`.
#[derive(Args)]
pub struct ExpireArgs {
    /// The folder of a server, or that of the operator with --ssh.
    #[arg(long, env = environment::DIR)]
    pub(crate) dir: PathBuf,
    /// Also do this on every server's machine, over ssh.
    #[arg(long)]
    pub(crate) ssh: bool,
    /// Go on although clients still use fixed keys, or a server seems to run an older release.
    #[arg(long)]
    pub(crate) force: bool,
    /// Set `admin_key` in cluster.toml. `difato keys prepare` prints it in the operator's folder.
    #[arg(long, value_name = "KEY", value_parser = crate::units::admin_key)]
    pub(crate) admin_key: Option<PublicKey>,
}

/// `difato keys share`.
#[derive(Args)]
pub struct ShareArgs {
    /// The operator's folder, with the operator's key and that of client 0.
    #[arg(long, env = environment::DIR)]
    pub(super) dir: PathBuf,
}
