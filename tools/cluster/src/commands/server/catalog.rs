//! The hidden commands through which an operator's folder changes a host's trust: `server catalog`
//! (F3, F9, F14) and `server trust-admin-key` (F8). Their authority is root on the host.

use std::io::{self, Read};
use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Args;
use cluster_folder::Folder;
use cluster_folder::catalog::acceptor;
use cluster_folder::files::MAX_FILE_BYTES;
use cluster_folder::open_items::host::Difference;
use shared_registers::crypto::PublicKey;
use zeroize::Zeroizing;

use crate::{output, units};

/// `difato server catalog`.
#[derive(Args)]
pub struct CatalogArgs {
    /// The server's folder.
    #[arg(long)]
    dir: PathBuf,
    /// Store no catalog with a lower ballot from now on.
    #[arg(long, value_name = "BALLOT", required_unless_present_any = ["accept", "items"])]
    promise: Option<u64>,
    /// Store the signed catalog on stdin.
    #[arg(long, conflicts_with = "promise")]
    accept: bool,
    /// Open and close the items that stdin names, or exchange its notes on space keys.
    #[arg(long, conflicts_with_all = ["promise", "accept"])]
    items: bool,
}

/// `difato server trust-admin-key`.
#[derive(Args)]
pub struct TrustAdminKeyArgs {
    /// The server's folder.
    #[arg(long)]
    dir: PathBuf,
    /// The new value of `admin_key` in cluster.toml.
    #[arg(value_parser = units::admin_key)]
    key: PublicKey,
}

pub(super) fn run(args: &CatalogArgs) -> Result<()> {
    if let Some(ballot) = args.promise {
        return Folder::lock_as_owner(&args.dir)?.promise(ballot);
    }
    // A sender that stalls must not hold the lock.
    let mut bytes = Zeroizing::new(Vec::new());
    io::stdin().take(MAX_FILE_BYTES).read_to_end(&mut bytes).context("cannot read stdin")?;
    let folder = Folder::lock_as_owner(&args.dir)?;
    if args.items {
        let difference: Difference = serde_json::from_slice(&bytes).context("cannot read stdin")?;
        if let Some(hand_outs) = &difference.hand_outs {
            let all = folder.accept_hand_outs(hand_outs)?;
            // A reader that stalls must not hold the lock either.
            drop(folder);
            return output::print(&serde_json::to_string(&all)?);
        }
        folder.accept_open_items(&difference)?;
    } else {
        folder.accept_catalog(&bytes)?;
    }
    // A server without a write file has no status either.
    let _ = acceptor::announce(&folder.paths, folder.only_server()?);
    Ok(())
}

pub(super) fn trust_admin_key(args: &TrustAdminKeyArgs) -> Result<()> {
    let mut folder = Folder::lock_as_owner(&args.dir)?;
    folder.only_server()?;
    folder.trust_admin_key(&args.key)
}
