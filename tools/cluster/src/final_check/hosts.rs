//! Finds out which client list each host enforces.
//!
//! The list on a host's disk does not show that: the host agent may hang, or refuse the file. The
//! agent copies each list that it has loaded into its read file (K2), so that file tells.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use cluster_folder::clients::list::ClientList;
use cluster_folder::shell::quote_path;
use cluster_folder::{Folder, registers};
use protocol::roster::slots::{self, Notice, Table};
use shared_registers::cluster::ServerAddresses;
use shared_registers::ids::ServerId;

use super::{Findings, HostSsh};
use crate::addresses::{is_local, span_machines};
use crate::catch_up;
use crate::remote::access::{self, HostLists};
use crate::remote::ssh::{self, Prompts};
use crate::side_by_side::side_by_side;

/// How a host stands to the folder's list.
#[derive(Clone, PartialEq)]
pub(crate) enum State {
    /// Its running agent uses the folder's list, or a later one.
    Enforces,
    /// Its agent does not run, and will start with the folder's list or a later one.
    Stopped,
    /// It has this earlier version.
    Lags(u32),
    /// Its list and the folder's each lack a change of the other.
    HasRival,
    /// The question has failed, for this reason.
    Silent(String),
    NotAsked,
}

/// The answers of all hosts that are not retired.
pub(crate) struct Hosts {
    /// That of the folder's list.
    version: u32,
    states: Vec<(ServerAddresses, State)>,
}

/// The list that a host of this folder last gave its guest.
pub(crate) fn own_notice(folder: &Folder, host: ServerId) -> Option<Notice> {
    let Folder { paths, cluster } = folder;
    let file = registers::open(paths, cluster, host)?;
    let table: Table = slots::load(&file, &cluster.geometry(host), cluster.n())?;
    Some(Notice::of(&table.roster))
}

/// Whether the server runs in this folder, or will.
pub(super) fn is_here(folder: &Folder, server: &ServerAddresses) -> bool {
    let id = ServerId(server.id);
    // A server that was copied to its machine by hand has left its marker behind.
    let may_be_copied = span_machines(&folder.cluster.servers) && !folder.has_never_run();
    folder.paths.read_file(id).exists() || (folder.paths.fresh(id).exists() && !may_be_copied)
}

/// The servers that a command may try over ssh without being asked to. A trial cluster has none,
/// because its loopback addresses would lead to this machine's own sshd.
pub(crate) fn on_other_machines(folder: &Folder) -> Vec<ServerAddresses> {
    let is_loopback = folder.cluster.servers.iter().all(|server| is_local(&server.trusted));
    let is_trial = catch_up::is_trial(folder) || (is_loopback && folder.servers().next().is_some());
    let mut servers = folder.present_servers();
    servers.retain(|server| !is_trial && !is_here(folder, server));
    servers
}

impl Hosts {
    pub(super) fn ask(folder: &Folder, host_ssh: HostSsh) -> Result<Hosts> {
        let list = folder.list()?;
        let tried = on_other_machines(folder);
        let ask = |server: &ServerAddresses| {
            let prompts = match host_ssh {
                _ if is_here(folder, server) => return local_state(folder, server, list.as_ref()),
                HostSsh::Required => Prompts::Allowed,
                HostSsh::Tried if tried.iter().any(|other| other.id == server.id) => {
                    Prompts::Refused
                }
                HostSsh::Tried | HostSsh::Unused => return State::NotAsked,
            };
            match access::host_lists(server, prompts) {
                Ok(lists) => judge(&lists, list.as_ref()),
                Err(why) => State::Silent(format!("{why:#}")),
            }
        };
        let servers = folder.present_servers();
        let states = side_by_side(&servers, ask);
        let version = list.map_or(0, |list| list.roster.version);
        let hosts = Hosts { version, states: servers.into_iter().zip(states).collect() };
        let mut remote = hosts.versions();
        remote.retain(|id, _| !is_here(folder, &folder.cluster.servers[usize::from(*id)]));
        if !remote.is_empty() {
            catch_up::note_enforced(folder, remote);
        }
        Ok(hosts)
    }

    /// By server id: up to which version the host is known to have the folder's changes.
    pub(crate) fn versions(&self) -> BTreeMap<u16, u32> {
        let known = |(server, state): &(ServerAddresses, State)| match state {
            State::Enforces | State::Stopped => Some((server.id, self.version)),
            State::Lags(version) => Some((server.id, *version)),
            State::HasRival => Some((server.id, 0)),
            State::Silent(_) | State::NotAsked => None,
        };
        self.states.iter().filter_map(known).collect()
    }

    /// Whether every host has confirmed the folder's list.
    pub(crate) fn all_confirm(&self) -> bool {
        self.states.iter().all(|(_, state)| matches!(state, State::Enforces | State::Stopped))
    }

    pub(super) fn describe(&self, dir: &Path, is_required: bool, findings: &mut Findings) {
        let list = format!("version {} of the client list", self.version);
        let apply = format!("`difato client apply --dir {} --ssh`", quote_path(dir));
        let mut groups: Vec<(&State, Vec<String>)> = Vec::new();
        for (server, state) in &self.states {
            match groups.iter_mut().find(|(other, _)| *other == state) {
                Some((_, names)) => names.push(ssh::name(server)),
                None => groups.push((state, vec![ssh::name(server)])),
            }
        }
        for (state, names) in groups {
            let are_all = names.len() > 1 && names.len() == self.states.len();
            let hosts =
                if are_all { format!("all {} hosts", names.len()) } else { names.join(", ") };
            match state {
                State::Enforces => findings.checked.push(format!("{list} is in force on {hosts}")),
                State::Stopped => {
                    findings.checked.push(format!("{list} is stored for the next start of {hosts}"))
                }
                State::Lags(version) => findings.add_open(
                    format!(
                        "only version {version} of the client list is in force on {hosts}; run \
                         {apply}"
                    ),
                    is_required,
                ),
                State::HasRival => findings.add_open(
                    format!(
                        "another folder's client list is in force on {hosts}; see \"Clients were \
                         changed in two folders\" in docs/tasks/client-keys.md"
                    ),
                    is_required,
                ),
                State::Silent(why) if is_required => findings.add_open(
                    format!(
                        "{list} is not confirmed by {hosts} ({why}); correct that, and run {apply}"
                    ),
                    true,
                ),
                State::Silent(why) => {
                    findings.unchecked.push(format!("the client list on {hosts} ({why})"));
                }
                State::NotAsked => findings
                    .unchecked
                    .push(format!("the client list on {hosts}, because that takes ssh")),
            }
        }
    }
}

/// The folder's list is also this host's list on the disk.
fn local_state(folder: &Folder, server: &ServerAddresses, list: Option<&ClientList>) -> State {
    let id = ServerId(server.id);
    if !Folder::host_runs(&folder.paths, id) {
        return State::Stopped;
    }
    let wanted = list.map(|list| Notice::of(&list.roster)).unwrap_or_default();
    match own_notice(folder, id).unwrap_or_default() {
        // Another command in this folder may have made a later version meanwhile.
        loaded if loaded == wanted || loaded.version > wanted.version => State::Enforces,
        loaded if loaded.version < wanted.version => State::Lags(loaded.version),
        _ => State::HasRival,
    }
}

fn judge(host: &HostLists, own: Option<&ClientList>) -> State {
    let version = |list: Option<&ClientList>| list.map_or(0, |list| list.roster.version);
    if own.zip(host.on_disk.as_ref()).is_some_and(|(own, theirs)| !own.is_related_to(theirs)) {
        return State::HasRival;
    }
    let on_disk = version(host.on_disk.as_ref());
    match (host.agent_runs, host.loaded_version) {
        (true, None) => State::HasRival,
        (true, Some(loaded)) if loaded < version(own) => State::Lags(loaded),
        (true, Some(_)) => State::Enforces,
        (false, _) if on_disk < version(own) => State::Lags(on_disk),
        (false, _) => State::Stopped,
    }
}

#[cfg(test)]
mod tests {
    use protocol::signing::SigningKey;
    use shared_registers::crypto::Secret;

    use super::*;

    #[test]
    fn f10_a_list_on_the_disk_counts_only_for_a_stopped_host() {
        let key = SigningKey::new(&Secret::new([1; 32]));
        let revoke = |list: &ClientList, id| list.changed(&[(id, None)].into(), &key);
        let own = revoke(&ClientList::new(key.public()), 1);
        let (later, rival) = (revoke(&own, 2), revoke(&ClientList::new(key.public()), 2));
        let state = |agent_runs, loaded, on_disk: Option<&ClientList>| {
            let host =
                HostLists { agent_runs, loaded_version: Some(loaded), on_disk: on_disk.cloned() };
            judge(&host, Some(&own))
        };
        assert!(state(true, 0, Some(&own)) == State::Lags(0));
        assert!(state(false, 0, Some(&own)) == State::Stopped);
        assert!(state(false, 0, None) == State::Lags(0));
        assert!(state(true, 2, Some(&later)) == State::Enforces);
        assert!(state(true, 1, Some(&rival)) == State::HasRival);
    }
}
