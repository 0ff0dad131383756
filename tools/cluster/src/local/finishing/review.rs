//! Shows the operator what is weaker than the defaults, and notes it in the folder for `status`.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::weak_settings::WeakSettings;

use super::say;
use crate::error::bad_input;
use crate::health::walls::{self, SET_WALL};
use crate::health::{STATUS_TIMEOUT, weak_settings};
use crate::session::Operator;

/// Lists the weak settings, except those that the operator has kept before or names in `keep`.
pub(super) async fn list_weak_settings(
    operator: &Operator,
    dir: &Path,
    keep: &[String],
) -> Result<()> {
    let folder = Folder::open(dir)?;
    let reports = operator.query_status(STATUS_TIMEOUT).await;
    let found = weak_settings::find(&folder, &reports).await?;
    let names: BTreeSet<String> = found.iter().map(|setting| setting.name.clone()).collect();
    let old = WeakSettings::load(&folder.paths)?;
    let (kept, unconfirmed) =
        names.iter().cloned().partition(|name| old.kept.contains(name) || keep.contains(name));
    let new = WeakSettings { unconfirmed, kept };
    if new != old {
        Folder::lock(dir)?.set_weak_settings(&new)?;
    }
    if !new.unconfirmed.is_empty() {
        say("These settings are weaker than those of a new cluster. `difato status` repeats them.");
    }
    for setting in found.iter().filter(|setting| new.unconfirmed.contains(&setting.name)) {
        say(&format!("* {}", setting.warning(dir)));
    }
    // `status` names a missing wall in every cluster, so it needs no note.
    let enforced = walls::enforced(&folder.paths, reports.len());
    if let Some(servers) = walls::without_wall(&walls::find(&enforced, &reports)) {
        say(&format!("* {servers} no wall: {SET_WALL}"));
    }
    match keep.iter().find(|name| !names.contains(*name)) {
        Some(name) => Err(bad_input(format!("--keep {name:?} names no weaker setting"))),
        None => Ok(()),
    }
}
