//! A dry run of `cluster change`, up to its plan (F12). `cluster replace-keys` changes the servers
//! only after it has replaced other keys, and a refusal then would leave it half done.

use anyhow::Result;
use cluster_folder::admin::Admin;

use super::{collect_offers, provide_packages, provide_wall, servers};
use crate::commands::generation::args::ChangeArgs;
use crate::commands::generation::{planning, sealing};

/// Fails for all that the making of a plan would refuse. New machines get their packages. The plan
/// is signed with a key that no host trusts, and is not stored.
pub(crate) fn rehearse(args: &ChangeArgs) -> Result<()> {
    let admin = Admin::with_trial_key(&args.dir, args.keys.read()?.as_ref())?;
    let servers = match &args.machines {
        Some(words) => servers(&admin, words)?,
        None => admin.cluster.servers.clone(),
    };
    provide_packages(&servers, args)?;
    let offers = collect_offers(&servers)?;
    let wish = args.program.read()?;
    let file = planning::make(&admin, &offers, None, (&wish, &args.settings))?;
    sealing::checkpoint_before_plan(&admin, &file, args.timeout)?;
    provide_wall(&file, args)
}
