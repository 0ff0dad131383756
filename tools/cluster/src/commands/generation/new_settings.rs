//! Chooses the `server.toml` of a plan's new hosts, so that no wall gets weaker unnoticed (X12).

use anyhow::Result;
use cluster_folder::admin::Admin;
use cluster_folder::server_settings::with_wall_vm;
use cluster_folder::state::backup::Backup;

use super::sealing;
use crate::error::bad_input;
use crate::health::walls;
use crate::session::Operator;

/// The operator's settings or else the backup's, if they have the wall `vm`.
pub(super) fn choose(admin: &Admin, backup: Option<&Backup>) -> Result<Option<String>> {
    let own = with_wall_vm(&admin.paths)?;
    if own.is_some() || admin.has_never_run() {
        return Ok(own);
    }
    if let Some(backup) = backup {
        return Ok(backup.archive.header.server_settings.clone());
    }
    let reports = sealing::query(&Operator::of_client_0(&admin.cluster, &admin.client_0)?)?;
    if reports.iter().flatten().filter(|it| walls::has_wall_vm(it)).count() > admin.cluster.f {
        return Err(bad_input(format!(
            "the present servers have virtual machines, and a new one would not; set `wall = \
             \"vm\"` in {}",
            admin.paths.server_toml().display()
        )));
    }
    Ok(None)
}
