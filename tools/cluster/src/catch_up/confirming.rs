//! The first list of machines that the hosts keep (F5). It comes from one folder, which may be
//! outdated, so the operator confirms it. Until then, each folder has its own list.

use std::path::Path;

use anyhow::Result;
use cluster_folder::catalog::seen::Seen;
use cluster_folder::daily::notice::Mode;
use cluster_folder::daily::settings::BackupPolicy;
use cluster_folder::machines::Machines;
use shared_registers::cluster::Paths;

use super::merging;
use crate::health::level;
use crate::output;

pub(crate) fn is_confirmed(dir: &Path) -> bool {
    Seen::load(&Paths::new(dir)).is_confirmed
}

/// The lines for a command's question. They are empty if there is nothing to confirm.
pub(crate) fn question(dir: &Path) -> Result<String> {
    if is_confirmed(dir) {
        return Ok(String::new());
    }
    let paths = Paths::new(dir);
    let machines = Machines::load(&paths)?;
    let names = machines.active().map(|it| format!("{} (client {})", it.name, it.client));
    let names = Some(Vec::from_iter(names).join(", ")).filter(|it| !it.is_empty());
    let backups = BackupPolicy::load(&paths)?.map_or("not set up".to_owned(), |it| {
        let every = it.every.map(|period| format!("{}, ", period.how_often())).unwrap_or_default();
        match it.mode() {
            Mode::Off => "off".to_owned(),
            Mode::Kept => format!("{every}not shipped"),
            Mode::Shipped => format!("{every}shipped with {:?}", it.ship),
        }
    });
    Ok(format!(
        "\nFrom now on, the hosts keep this for all operators. Check that it is up to date:\n  \
         client machines: {}\n  daily backups: {backups}",
        names.as_deref().unwrap_or("none")
    ))
}

/// The operator has said yes. The next catalog has the folder's list.
pub(crate) fn confirm(dir: &Path) {
    merging::note(dir, |_, seen| seen.is_confirmed = true);
}

pub(super) fn remind(dir: &Path) {
    if !is_confirmed(dir) {
        output::eprint(&format!(
            "the hosts do not keep the list of client machines yet, so other folders cannot see \
             it; `{}` shows this folder's list, and asks",
            level::finish_command(dir)
        ));
    }
}
