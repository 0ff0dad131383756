//! Prints the results of `difato client`, as text or JSON. Next steps go to stderr.

use std::collections::BTreeSet;

use anyhow::Result;
use client::directory;
use client::directory::Directory;
use cluster_folder::Folder;
use cluster_folder::clients::has_outdated_key;
use cluster_folder::clients::list::ClientList;
use cluster_folder::machines::Machines;
use cluster_folder::shell::quote_path;
use cluster_folder::space_keys::holders::Holders;
use coordination_client::key_file;
use protocol::roster::slots::Notice;
use serde::Serialize;
use shared_registers::ids::ClientId;
use shared_registers::limits::MAX_CLIENTS;

use super::servers;
use crate::final_check::hosts::Hosts;
use crate::final_check::revocations::{self, NOT_IN_FORCE, Pending};
use crate::{output, table};

#[derive(Serialize)]
struct Report {
    version: u32,
    clients: Vec<ClientRow>,
    hosts: Vec<HostRow>,
}

#[derive(Serialize)]
struct ClientRow {
    id: u32,
    state: &'static str,
    /// Set if the client is active and its key file is in this folder.
    key_file: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    machine: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    listen_only: bool,
    /// Set if the client may have exported files with space keys, which no command updates.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    exported: bool,
    /// Set for a revoked client while a host has not confirmed that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    not_yet_in_force: bool,
}

#[derive(Serialize)]
struct HostRow {
    id: u16,
    version: u32,
    /// Whether the host uses this folder's list.
    current: bool,
}

impl Report {
    fn new(
        folder: &Folder,
        list: Option<&ClientList>,
        directory: &Directory,
        ids: impl IntoIterator<Item = u32>,
    ) -> Report {
        // A mistake in that file must not hide a change of keys.
        let machines = Machines::load_with_lost(&folder.paths).unwrap_or_default();
        let holders = Holders::load(&folder.paths);
        let has_space_keys = !key_file::spaces(&folder.paths).is_empty();
        let client = |id| {
            let (active, path) =
                (!directory.revoked.contains(&id), folder.paths.client_keys(ClientId(id)));
            let works =
                active && path.exists() && !has_outdated_key(folder, directory, ClientId(id));
            let key_file = works.then(|| path.display().to_string());
            let machine = machines.of_client(id).map(|it| it.name.clone());
            let state = if active { "active" } else { "revoked" };
            let exported = active && has_space_keys && holders.is_exported(id, &machines);
            let listen_only = list.is_some_and(|list| list.is_listen_only(id));
            ClientRow {
                id,
                state,
                key_file,
                machine,
                listen_only,
                exported,
                not_yet_in_force: false,
            }
        };
        let expected = list.map(|list| Notice::of(&list.roster)).unwrap_or_default();
        let hosts = servers::notices(folder).into_iter();
        let hosts = hosts.map(|(id, its)| HostRow {
            id: id.0,
            version: its.version,
            current: its == expected,
        });
        let clients = ids.into_iter().map(client).collect();
        Report { version: directory.version, clients, hosts: hosts.collect() }
    }

    /// Replaces what the folder knows of the hosts by what they have just confirmed.
    fn confirmed_by(mut self, asked: Option<&Hosts>) -> Report {
        if let Some(hosts) = asked {
            let row = |(id, version)| HostRow { id, version, current: version == self.version };
            self.hosts = hosts.versions().into_iter().map(row).collect();
        }
        self
    }

    fn marking(mut self, pending: Option<&Pending>) -> Report {
        for row in &mut self.clients {
            row.not_yet_in_force = pending.is_some_and(|pending| pending.clients.contains(&row.id));
        }
        self
    }

    /// The clients, below a line with the names of the columns.
    fn table(&self) -> String {
        let has_machines = self.clients.iter().any(|client| client.machine.is_some());
        let last = if has_machines { "machine" } else { "" };
        // The state has the width of "revoked" in every list, so that the rows of two lists align.
        let head = ["client", "state  ", "key file", last].map(str::to_owned).to_vec();
        let row = |client: &ClientRow| {
            let ClientRow { id, state, key_file, machine, listen_only, exported, not_yet_in_force } =
                client;
            let mut cells = vec![id.to_string(), (*state).to_owned()];
            if key_file.is_some() || machine.is_some() {
                cells.push(key_file.clone().unwrap_or_default());
            }
            cells.extend(machine.clone());
            if *listen_only && let Some(last) = cells.last_mut() {
                *last += "  (listen-only)";
            }
            if *exported && let Some(last) = cells.last_mut() {
                *last += "  (exported)";
            }
            if *not_yet_in_force && let Some(last) = cells.last_mut() {
                *last += &format!("  ({NOT_IN_FORCE})");
            }
            cells
        };
        let rows: Vec<_> = [head].into_iter().chain(self.clients.iter().map(row)).collect();
        table::left_aligned(&rows)
    }

    fn version_lines(&self) -> String {
        let mut text = format!("This folder has version {} of the client list.", self.version);
        for HostRow { id, version, current } in &self.hosts {
            let remark = match current {
                true => "",
                false if *version < self.version => " (stopped, or needs `difato client apply`)",
                false if *version > self.version => " (apply its list here)",
                false => " (a different list)",
            };
            text += &format!("\n  host {id}: version {version}{remark}");
        }
        text
    }

    fn print(&self, json: bool, text: impl FnOnce() -> String) -> Result<()> {
        output::print(&if json { serde_json::to_string(self)? } else { text() })
    }
}

/// Runs `difato client list`.
pub(super) fn list(folder: &Folder, json: bool) -> Result<()> {
    let list = folder.list()?;
    let directory = match &list {
        Some(list) => list.directory(&folder.cluster),
        None => directory::load(&folder.paths)?,
    };
    let clients = directory.clients.clamp(folder.cluster.clients, MAX_CLIENTS as u32);
    let report = Report::new(folder, list.as_ref(), &directory, 0..clients);
    let notices = report.hosts.iter().map(|host| (host.id, host.version)).collect();
    let pending = list.and_then(|list| revocations::without_ssh(folder, &list, notices));
    if let Some(pending) = &pending {
        output::eprint(&pending.warning);
    }
    let report = report.marking(pending.as_ref());
    report.print(json, || format!("{}\n\n{}", report.table(), report.version_lines()))?;
    // A mistake in that file comes last, because an operator may need the ids for a revocation.
    Machines::load(&folder.paths).map(drop)
}

/// Prints the result of `difato client apply`.
pub(super) fn applied(
    folder: &Folder,
    list: &ClientList,
    asked: Option<&Hosts>,
    json: bool,
) -> Result<()> {
    let report = Report::new(folder, Some(list), &list.directory(&folder.cluster), []);
    let report = report.confirmed_by(asked);
    report.print(json, || report.version_lines())
}

/// Prints the clients that were changed, and what is left to do.
pub(super) fn changed(
    folder: &Folder,
    list: &ClientList,
    ids: &BTreeSet<u32>,
    asked: Option<&Hosts>,
    pending: Option<&Pending>,
    json: bool,
) -> Result<()> {
    let Folder { paths, cluster } = folder;
    let report = Report::new(folder, Some(list), &list.directory(cluster), ids.iter().copied());
    let report = report.confirmed_by(asked).marking(pending);
    let rows = || report.table().split_once('\n').map_or("", |(_head, rows)| rows).to_owned();
    report.print(json, rows)?;
    let lags = report.hosts.is_empty() || report.hosts.iter().any(|host| !host.current);
    if lags && asked.is_none() {
        output::eprint(&format!(
            "on each host that does not use this folder, run `difato client apply FILE` with a \
             copy of {}, or run `difato client apply --dir {} --ssh` here",
            folder.list_path().display(),
            quote_path(paths.dir())
        ));
    }
    if ids.contains(&0) {
        output::eprint(&format!(
            "the operator's key derives from client 0's, so `difato status` and the exporter in \
             other folders need a new copy of {}",
            paths.operator_keys().display()
        ));
    }
    if !cluster.sealing_keys.is_empty() {
        let rotated = |id: &u32| {
            !list.roster.is_revoked(*id)
                && directory::former_keys_path(paths, ClientId(*id)).exists()
        };
        let former = match ids.iter().any(rotated) {
            true => ", and a rotated client also needs its keys/client-ID.former.key",
            false => "",
        };
        let clients = match Machines::load(paths) {
            Ok(machines) if !machines.is_empty() => "that you have exported by hand",
            _ => "in other folders",
        };
        output::eprint(&format!(
            "to use secrets, clients {clients} need a copy of {}{former}",
            directory::path(paths).display()
        ));
    }
    Ok(())
}
