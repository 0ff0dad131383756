//! Finds the revocations that are stored in the folder, and that a host may still lack (F11). Such
//! a host accepts the revoked key from its guest, so the operator must not take them for done.

use std::collections::{BTreeMap, BTreeSet};

use cluster_folder::Folder;
use cluster_folder::catalog::seen::Seen;
use cluster_folder::clients::list::ClientList;
use cluster_folder::shell::quote_path;
use protocol::messages::Status;

use super::HostSsh;
use super::hosts::{self, Hosts};
use crate::catch_up;
use crate::health::counters::Counters;
use crate::health::is_verified;
use crate::remote::ssh;
use crate::units::{list_clients, name_clients};

pub(crate) const NOT_IN_FORCE: &str = "not yet in force";

/// Revocations that not every host has confirmed.
pub(crate) struct Pending {
    pub(crate) clients: BTreeSet<u32>,
    /// The first line of the command.
    pub(crate) warning: String,
}

/// For `client revoke`, which has just asked the hosts about the clients `ids`.
pub(crate) fn after_change(
    folder: &Folder,
    list: &ClientList,
    ids: &BTreeSet<u32>,
    hosts: &Hosts,
) -> Option<Pending> {
    let mut versions = Seen::load(&folder.paths).enforced_versions(&folder.cluster);
    versions.extend(hosts.versions());
    pending(folder, list, ids.iter().copied(), &versions)
}

/// For `client list`, which uses no ssh. `notices` are the versions that the read files here show.
/// For any other server, its own guest's word counts, or else what its host has last confirmed.
pub(crate) fn without_ssh(
    folder: &Folder,
    list: &ClientList,
    notices: BTreeMap<u16, u32>,
) -> Option<Pending> {
    let revoked = || list.roster.members.keys().copied().filter(|id| list.roster.is_revoked(*id));
    revoked().next()?;
    let seen = Seen::load(&folder.paths);
    let mut versions = seen.enforced_versions(&folder.cluster);
    let has_no_servers = notices.is_empty() && folder.servers().next().is_none();
    versions.extend(notices);
    versions.extend(Hosts::ask(folder, HostSsh::Unused).ok()?.versions());
    if has_no_servers || versions.len() < folder.cluster.n() {
        let reports = catch_up::ask_guests(folder.paths.dir()).unwrap_or_default();
        for (server, report) in folder.cluster.servers.iter().zip(&reports) {
            let status = report.as_ref().ok().filter(|status| is_verified(status));
            let version = status.and_then(|status| reported_version(status, list, &seen));
            if let Some(version) = version.filter(|_| !hosts::is_here(folder, server)) {
                versions.insert(server.id, version);
            }
        }
    }
    pending(folder, list, revoked(), &versions)
}

/// The version of the guest's list, unless that list may be a rival of the folder's.
fn reported_version(status: &Status, list: &ClientList, seen: &Seen) -> Option<u32> {
    let own = list.roster.fingerprint();
    // Once the hosts have had the folder's list, they take only lists that follow it (K1).
    let is_related = |id| id == own || seen.has_had_list(id) || seen.cluster_list == Some(own);
    let version = status.client_list().and_then(|version| u32::try_from(version).ok())?;
    (version == 0 || status.client_list_id().is_some_and(is_related)).then_some(version)
}

fn pending(
    folder: &Folder,
    list: &ClientList,
    revoked: impl Iterator<Item = u32>,
    versions: &BTreeMap<u16, u32>,
) -> Option<Pending> {
    let version_of = |server: u16| versions.get(&server).copied().unwrap_or(0);
    let revoked_in = |id: &u32| list.roster.members.get(id).map_or(0, |member| member.version);
    let mut servers = folder.present_servers();
    let oldest = servers.iter().map(|server| version_of(server.id)).min()?;
    let clients: BTreeSet<u32> = revoked.filter(|id| revoked_in(id) > oldest).collect();
    let newest = clients.iter().map(revoked_in).max()?;
    servers.retain(|server| version_of(server.id) < newest);
    let names: Vec<String> = servers.iter().map(ssh::name).collect();
    let warning = format!(
        "{NOT_IN_FORCE}: the revocation of {} is not confirmed by {}, so a revoked key may still \
         work; finish with `difato client revoke --dir {} --ssh {}`",
        name_clients(&clients),
        names.join(", "),
        quote_path(folder.paths.dir()),
        list_clients(&clients)
    );
    Some(Pending { clients, warning })
}
