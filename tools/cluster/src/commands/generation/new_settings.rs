//! Chooses the `server.toml` of a plan's new hosts, so that no wall gets weaker unnoticed (X12).

use anyhow::Result;
use cluster_folder::admin::Admin;
use cluster_folder::server_settings::with_wall_vm;
use cluster_folder::state::backup::Backup;

use super::offer::Offer;

/// The first settings with the wall `vm`: the operator's, the backup's, or half the hosts'.
pub(super) fn choose(
    admin: &Admin,
    offers: &[Offer],
    backup: Option<&Backup>,
) -> Result<Option<String>> {
    let hosts = Vec::from_iter(offers.iter().flat_map(|offer| &offer.server));
    let with_vm = Vec::from_iter(hosts.iter().flat_map(|host| &host.server_settings));
    let of_hosts = with_vm.first().copied().filter(|_| 2 * with_vm.len() >= hosts.len());
    let of_backup = backup.and_then(|backup| backup.archive.header.server_settings.as_ref());
    Ok(with_wall_vm(&admin.paths)?.or(of_backup.or(of_hosts).cloned()))
}
