//! Changes of clients that are not in force: the folder is ahead of the hosts, a host has missed a
//! list, or a change has lost against that of another folder.

use std::collections::BTreeSet;
use std::path::Path;

use client::admin::StatusError;
use client::directory;
use cluster_folder::Folder;
use cluster_folder::catalog::seen::Seen;
use cluster_folder::open_items::{Item, Kind};
use cluster_folder::retired::is_retired;
use cluster_folder::revived_keys::RevivedKeys;
use cluster_folder::shell::quote_path;
use protocol::messages::Status;
use shared_registers::cluster::ClientKeys;
use shared_registers::ids::{ClientId, ServerId};

use super::View;
use crate::addresses::span_machines;
use crate::health::comparison::own_list;
use crate::health::counters::Counters;
use crate::health::finding::{self, Finding, inflect};
use crate::health::warnings::Warning;
use crate::health::{STATUS_TIMEOUT, StatusReport, answers, is_verified, operator_folder};
use crate::session::Operator;
use crate::units::{list_clients, name_clients};

/// How many earlier keys of client 0 are tried on servers that refuse its present one.
const FORMER_KEYS_TRIED: usize = 3;

/// The command that takes the newest list to all hosts.
fn apply_command(folder: &Folder) -> String {
    let are_here =
        folder.servers().count() == folder.cluster.n() && !span_machines(&folder.cluster.servers);
    let flag = if are_here { "" } else { " --ssh" };
    format!("difato client apply --dir {}{flag}", quote_path(folder.paths.dir()))
}

pub(super) fn warnings(view: &View) -> Vec<Warning> {
    let mut all = not_in_force(view);
    all.extend(unconfirmed(view));
    all.extend(odd_servers(view));
    all.extend(undone(view));
    all.extend(lacking_keys(view));
    all
}

/// The servers that say that their list is not the folder's, nor a later one, with its version.
fn servers_without_own_list(view: &View) -> Vec<(ServerId, u64)> {
    let roster = &view.list.roster;
    let lacks = |(id, status): (ServerId, &Status)| {
        let version = status.client_list().filter(|_| is_verified(status))?;
        let is_other = status.client_list_id().is_some_and(|id| id != roster.fingerprint());
        if version < u64::from(roster.version) {
            Some((id, version))
        } else if version == u64::from(roster.version) && is_other {
            // Of two lists with one version, at least the last changes differ.
            Some((id, version.checked_sub(1)?))
        } else {
            None
        }
    };
    answers(view.reports).filter_map(lacks).collect()
}

/// The servers whose guests say nothing, each with the version that its host has last confirmed to
/// this folder over ssh (F11).
fn silent_servers(view: &View) -> Vec<(ServerId, u64)> {
    let Folder { paths, cluster } = &view.folder;
    let confirmed = Seen::load(paths).enforced_versions(cluster);
    // A folder that has never asked the hosts has no reason to doubt one of them.
    if confirmed.is_empty() {
        return Vec::new();
    }
    let is_silent = |report: &StatusReport| match report {
        Ok(status) => !is_verified(status),
        // A server that refuses the folder's key has its own warning.
        Err(why) => !why.is_mismatch(),
    };
    // Only the hosts on other machines are noted, and nobody asks a retired one.
    let is_asked = |id: ServerId| !paths.read_file(id).exists() && !is_retired(paths, cluster, id);
    let servers = ServerId::all(view.reports.len()).zip(view.reports);
    let silent = servers.filter(|(id, report)| is_silent(report) && is_asked(*id));
    silent.map(|(id, _)| (id, confirmed.get(&id.0).copied().unwrap_or(0).into())).collect()
}

/// The last change of a client that the folder's list has.
fn change_of(view: &View, client: u32) -> &'static str {
    if view.list.roster.is_revoked(client) {
        "revocation"
    } else if client < view.folder.cluster.clients || view.list.sealing_keys(client).len() > 1 {
        "rotation"
    } else {
        "addition"
    }
}

/// Names the clients with this `change`, and the servers whose list `versions` are from before it.
fn who_lacks(view: &View, change: &str, versions: &[(ServerId, u64)]) -> Option<(String, String)> {
    let (mut clients, mut servers) = (BTreeSet::new(), BTreeSet::new());
    let members = view.list.roster.members.iter();
    for (id, member) in members.filter(|(id, _)| change_of(view, **id) == change) {
        for (server, _) in versions.iter().filter(|(_, has)| *has < member.version.into()) {
            clients.insert(*id);
            servers.insert(*server);
        }
    }
    let servers: Vec<ServerId> = servers.into_iter().collect();
    (!clients.is_empty()).then(|| (name_clients(&clients), inflect("<servers>", &servers)))
}

/// One warning for the revocations, one for the rotations, and one for the additions.
fn not_in_force(view: &View) -> Vec<Warning> {
    let lagging = servers_without_own_list(view);
    let warning = |(change, effect): (&str, &str)| {
        let (clients, servers) = who_lacks(view, change, &lagging)?;
        Some(Warning {
            what: format!("the {change} of {clients} is not in force on {servers}"),
            advice: format!("{effect}; run `{}`", apply_command(&view.folder)),
        })
    };
    let changes = [
        ("revocation", "the old key may still work"),
        ("rotation", "the old key may still work, and the new one may be refused"),
        ("addition", "the new key may be refused"),
    ];
    changes.into_iter().filter_map(warning).collect()
}

/// A compromised guest can hide an old list by saying nothing, and its host then still accepts the
/// old keys (K3). A colleague may have reached that host meanwhile, so this claims less.
fn unconfirmed(view: &View) -> Vec<Warning> {
    let silent = silent_servers(view);
    let warning = |change: &str| {
        let (clients, servers) = who_lacks(view, change, &silent)?;
        Some(Warning {
            what: format!("the {change} of {clients} is not confirmed by {servers}"),
            advice: format!(
                "the old key may still work there; once ssh gets through, run `{}`",
                apply_command(&view.folder)
            ),
        })
    };
    ["revocation", "rotation"].into_iter().filter_map(warning).collect()
}

/// The servers that differ from most others, in a way that the folder's list does not explain.
fn odd_servers(view: &View) -> Vec<Warning> {
    let Some(usual) = view.reported.list_version else { return Vec::new() };
    let roster = &view.list.roster;
    let own = u64::from(roster.version);
    let judge = |(id, report): (ServerId, &StatusReport)| {
        let what = match report {
            Err(StatusError::WrongKey | StatusError::NoKey) if roster.members.contains_key(&0) => {
                "<servers> may lack the rotation of client 0"
            }
            Ok(status) if is_verified(status) => match status.client_list()? {
                version if version >= own && version < usual => {
                    "<servers> <has|have> an older client list than most others"
                }
                version if version > own.max(usual) => {
                    "<servers> <says|say> that <it has|they have> a newer client list than most \
                     others"
                }
                _ => return None,
            },
            _ => return None,
        };
        Some(Finding::new(id, what))
    };
    let servers = ServerId::all(view.reports.len()).zip(view.reports);
    let mut all = finding::warnings(&servers.filter_map(judge).collect::<Vec<_>>());
    // The folder's name is no template.
    all.iter_mut().for_each(|odd| odd.advice = format!("run `{}`", apply_command(&view.folder)));
    all
}

/// F1: the command that has found out has said so once, but the old keys go on working.
fn undone(view: &View) -> Vec<Warning> {
    let roster = &view.list.roster;
    let is_open = |item: &Item| {
        let changed_in = roster.members.get(&item.client()).map_or(0, |member| member.version);
        let is_repeated = item.is(Kind::UndoneRotation) && u64::from(changed_in) > item.subject();
        let exists = item.client() < roster.clients(view.folder.cluster.clients);
        exists && !is_repeated && !roster.is_revoked(item.client())
    };
    let warning = |(kind, change, command): (Kind, &str, &str)| {
        let clients: BTreeSet<u32> = view.items(kind).filter(is_open).map(Item::client).collect();
        (!clients.is_empty()).then(|| Warning {
            what: format!("the {change} of {} was undone", name_clients(&clients)),
            advice: format!(
                "another folder has changed the clients first, so the old key still works; run \
                 `difato client {command} --dir {} --ssh {}`",
                view.dir,
                list_clients(&clients)
            ),
        })
    };
    let kinds = [
        (Kind::UndoneRevocation, "revocation", "revoke"),
        (Kind::UndoneRotation, "rotation", "rotate"),
    ];
    kinds.into_iter().filter_map(warning).collect()
}

/// The folder's own programs, or a listed machine, depend on a key that another folder has made.
fn lacking_keys(view: &View) -> Option<Warning> {
    let View { folder, list, machines, dir, .. } = view;
    // An operator may have moved the key of an unlisted client away on purpose. But after a restore
    // with outdated keys, the `replace-keys` that is due needs all.
    let needs_all = RevivedKeys::of(folder).is_some();
    let is_needed = |id: &u32| {
        needs_all
            || machines.of_client(*id).is_some()
            || folder.paths.client_keys(ClientId(*id)).exists()
    };
    let changed = list.roster.members.keys().copied().filter(|id| !list.roster.is_revoked(*id));
    let lacking: BTreeSet<u32> =
        changed.filter(|id| is_needed(id) && !folder.has_present_key(list, *id)).collect();
    let mut advice = operator_folder::fetch_keys_advice(folder.paths.dir());
    // Only client 0 can sign a rotation.
    if !lacking.contains(&0) {
        advice += &format!(
            "; if nobody has saved that key, run `difato client rotate --dir {dir} --ssh \
             --lose-secrets {}`",
            list_clients(&lacking)
        );
    }
    let what = format!("this folder lacks the present key of {}", name_clients(&lacking));
    (!lacking.is_empty()).then_some(Warning { what, advice })
}

/// The servers refuse the folder's operator key. That key derives from the key of client 0, so the
/// cause may be the folder's own rotation of that client, which has not reached the hosts.
pub(crate) struct UnsentRotation {
    pub(crate) warning: Warning,
    /// What the guests report to an earlier key, if the folder can still use one.
    pub(crate) reports: Option<Vec<StatusReport>>,
}

impl UnsentRotation {
    pub(crate) async fn find(dir: &Path, reports: &[StatusReport]) -> Option<UnsentRotation> {
        let f = reports.len() / 2;
        let is_refusal =
            |report: &&StatusReport| report.as_ref().is_err_and(StatusError::is_mismatch);
        if reports.iter().filter(is_refusal).count() <= f {
            return None;
        }
        let folder = Folder::open(dir).ok()?;
        let list = own_list(&folder).ok().filter(|list| folder.has_present_key(list, 0))?;
        let rotated_in = list.roster.members.get(&0)?.version;
        let warning = Warning {
            what: "the rotation of client 0 is not in force".to_owned(),
            advice: format!("the servers refuse the new key; run `{}`", apply_command(&folder)),
        };
        let former = directory::former_keys(&folder.paths, ClientId(0)).unwrap_or_default().signing;
        if folder.cluster.plan().is_empty() || former.is_empty() {
            // No earlier operator key can be derived, so the folder's own notes must do.
            let is_unseen =
                Seen::load(&folder.paths).cluster_list != Some(list.roster.fingerprint());
            let is_likely = is_unseen && rotated_in == list.roster.version;
            return is_likely.then_some(UnsentRotation { warning, reports: None });
        }
        for signing in former.into_iter().rev().take(FORMER_KEYS_TRIED) {
            let keys =
                ClientKeys { signing, orders: Vec::new(), replies: Vec::new(), listen_only: false };
            let operator = Operator::of_client_0(&folder.cluster, &keys).ok()?;
            let reports = operator.query_status(STATUS_TIMEOUT).await;
            if reports.iter().flatten().filter(|status| is_verified(status)).count() > f {
                return Some(UnsentRotation { warning, reports: Some(reports) });
            }
        }
        None
    }
}
