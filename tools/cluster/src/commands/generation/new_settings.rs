//! Chooses the `server.toml` of a plan's new hosts, so that no wall gets weaker unnoticed (X12).

use anyhow::Result;
use cluster_folder::admin::Admin;
use cluster_folder::server_settings::{chosen, wall_of};
use cluster_folder::state::backup::Backup;
use shared_registers::cluster::Isolation;

use super::sealing;
use crate::error::bad_input;
use crate::health::walls;
use crate::session::Operator;

/// The operator's settings, or those of the backup if only they have virtual machines.
pub(super) fn choose(admin: &Admin, backup: Option<&Backup>) -> Result<Option<String>> {
    let own = chosen(&admin.paths)?;
    if wall_of(own.as_deref()) == Isolation::Vm || admin.has_never_run() {
        return Ok(own);
    }
    if let Some(backup) = backup {
        let saved = backup.archive.header.server_settings.clone();
        return Ok(saved.filter(|text| wall_of(Some(text)) == Isolation::Vm).or(own));
    }
    let reports = sealing::query(&Operator::of_client_0(&admin.cluster, &admin.client_0)?)?;
    if reports.iter().flatten().filter(|it| walls::has_wall_vm(it)).count() > admin.cluster.f {
        return Err(bad_input(format!(
            "the present servers have virtual machines, and a new one would not; set `wall = \
             \"vm\"` in {}",
            admin.paths.server_toml().display()
        )));
    }
    Ok(own)
}
