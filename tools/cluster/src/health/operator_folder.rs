//! What the operator's folder needs, whatever the cluster's health. [`Warning`]s come out.

use std::path::Path;

use cluster_folder::Folder;
use cluster_folder::admin::plan_path;

use crate::health::outdated::Outdated;
use crate::health::warnings::Warning;

/// All warnings about the folder in `dir`.
pub(crate) fn warnings(dir: &Path, outdated: Option<&Outdated>) -> Vec<Warning> {
    let Ok(folder) = Folder::open(dir) else { return Vec::new() };
    let mut outdated = outdated.map(Outdated::warning);
    if let Some(warning) = outdated.as_mut().filter(|_| plan_path(&folder.paths).exists()) {
        warning.advice = "that change was interrupted; run the same command again".to_owned();
    }
    Vec::from_iter(outdated)
}
