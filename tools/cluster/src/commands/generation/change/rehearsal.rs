//! A dry run of `cluster change`, up to its plan (F12). `cluster replace-keys` changes the servers
//! only after it has replaced other keys, and a refusal then would leave it half done.

use anyhow::Result;
use cluster_folder::admin::Admin;

use super::{prepare, provide_wall, say, servers};
use crate::addresses;
use crate::commands::generation::args::ChangeArgs;
use crate::commands::generation::{planning, sealing};
use crate::remote::{package, ssh};

/// Fails for all that the making of a plan would refuse. New machines get their packages. The plan
/// is signed with a key that no host trusts, and is not stored.
pub(crate) fn rehearse(args: &ChangeArgs) -> Result<()> {
    let admin = Admin::with_trial_key(&args.dir, args.keys.read()?.as_ref())?;
    let servers = match &args.machines {
        Some(words) => servers(&admin, words)?,
        None => admin.cluster.servers.clone(),
    };
    ssh::check_sudo(&servers)?;
    for server in &servers {
        if package::provide(server, args.package.as_deref())? {
            say(&format!("Installed the package on {}.", addresses::machine(&server.trusted)));
        }
    }
    let offers = servers.iter().map(prepare).collect::<Result<Vec<_>>>()?;
    let wish = args.program.read()?;
    let file = planning::make(&admin, &offers, None, &wish)?;
    sealing::checkpoint_before_plan(&admin, &file, &wish, args.timeout)?;
    provide_wall(&file, args)
}
