//! `difato server finish`: erases the keys and the data that a host has of an ended generation.

use anyhow::{Result, bail};
use cluster_folder::catalog::acceptor;
use cluster_folder::next::SwitchLock;
use cluster_folder::state::decoding;
use cluster_folder::state::planned::StableSnapshots;
use cluster_folder::{Folder, clients, host};
use shared_registers::cluster::Paths;

use super::args::FinishArgs;
use crate::error::bad_input;
use crate::health::STATUS_TIMEOUT;
use crate::health::counters::Counters;
use crate::remote::unit::UNIT;
use crate::{health, output, session};

pub(crate) fn run(args: &FinishArgs) -> Result<()> {
    let paths = host::enter(&args.dir)?;
    let folder = Folder::lock_host(&args.dir)?;
    if guard::switching(&paths).exists() {
        return Err(bad_input("a switch is unfinished here; run `difato server switch` again"));
    }
    if !args.leave && SwitchLock::is_under_way(&paths) {
        return Err(bad_input(
            "nothing was erased, because a switch waits here; seal the cluster first",
        ));
    }
    if args.leave {
        check_has_left(&paths).and_then(|()| folder.erase_server())?
    } else {
        check_serving(&paths)?
    }
    let program = host::present(&paths)?.and_then(|(cluster, _)| cluster.program());
    // The operator's folder keeps all programs, for its backups (J3).
    if !Folder::is_operators(&paths) {
        folder.erase_other_programs(program)?;
    }
    let at = args.dir.display();
    // A new program may start well, and fail only at its first request.
    if let Some(backup) = folder.way_back(program).filter(|_| !args.leave) {
        folder.erase_ended_but_backup()?;
        return output::print(&format!(
            "No old keys are left in {at}. {} stays until the next change, in case the new \
             program fails at once. That backup lacks all later requests.",
            backup.display()
        ));
    }
    folder.erase_ended()?;
    output::print(&format!("No old keys or old data are left in {at}."))
}

/// The backup of the switch goes too, so the new generation must have the state.
fn check_serving(paths: &Paths) -> Result<()> {
    let at = paths.dir().display();
    let (cluster, me) =
        host::present(paths)?.ok_or_else(|| bad_input(format!("no server runs in {at}")))?;
    let keys = clients::operator_keys_of_host(paths, me)?;
    let query = client::admin::query_server(&cluster, &keys, me, STATUS_TIMEOUT);
    let report = session::runtime()?.block_on(query);
    let is_active =
        |it: &client::admin::Status| it.host_up && it.catching_up.is_none() && !it.host_recovers();
    if !report.is_ok_and(|status| health::is_verified(&status) && is_active(&status)) {
        bail!("nothing was erased, because server {me} does not serve yet; see `difato status`");
    }
    // The new generation has a new write file. The daily backup announces the catalog too.
    let _ = acceptor::announce(paths, me);
    Ok(())
}

fn check_has_left(paths: &Paths) -> Result<()> {
    let refuse = |why: &str| Err(bad_input(format!("nothing was erased, because {why}")));
    if Folder::is_operators(paths) {
        return refuse("this is the operator's folder");
    }
    if Folder::any_server_runs(paths) {
        return refuse(&format!("the server runs; run `systemctl disable --now {UNIT}` first"));
    }
    if let Some((cluster, me)) = host::present(paths)? {
        let stable = StableSnapshots::new(paths, &cluster, me).take_newest()?;
        if stable.as_ref().map_or(Ok(None), decoding::successor)?.is_none() {
            return refuse("this server has not seen a seal; if it has left, delete its folder");
        }
    }
    Ok(())
}
