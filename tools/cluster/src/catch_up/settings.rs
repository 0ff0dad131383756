//! Compares the settings in `cluster.toml` that the operator's folder and all hosts must share
//! before a plan, and names each difference (F12).
//!
//! A host's file is not signed, so a folder never takes a value on the hosts' word alone. It takes
//! a limit from the saved keys, once the hosts show that this is the value in use.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::saved_keys::SavedKeys;
use guest_replica::in_force::{self, Setting};
use serde_json::{Value, json};
use shared_registers::cluster::{Cluster, ServerAddresses};

use crate::error::bad_input;
use crate::output;
use crate::remote::catalog::HostFiles;
use crate::remote::ssh::Prompts;
use crate::remote::{catalog, ssh};
use crate::side_by_side::side_by_side;

/// The values by their names in `cluster.toml`. JSON writes each of them as TOML does.
pub(crate) type Settings = BTreeMap<String, Value>;

/// The name and the value of a setting that guests report too.
fn entry(Setting { name, value, choices, .. }: Setting) -> (String, Value) {
    let value = match choices {
        [] => json!(value),
        _ => choices[value as usize].parse().expect("JSON reads each choice as TOML does"),
    };
    (name.to_owned(), value)
}

fn limits(cluster: &Cluster) -> Settings {
    in_force::settings(cluster).into_iter().filter(|setting| setting.is_limit).map(entry).collect()
}

/// The settings that guests report, and the application, for which `status` has a line of its own.
/// A program is left out, because another folder may have changed it, and the hosts know better.
pub(crate) fn shared(cluster: &Cluster) -> Settings {
    let mut all: Settings = in_force::settings(cluster).into_iter().map(entry).collect();
    if cluster.program().is_none() {
        all.insert("application".to_owned(), json!(cluster.application.to_ascii_lowercase()));
    }
    all
}

/// Completes a sentence that begins with a host's name. `None` if the host has the same values.
pub(crate) fn difference(folder: &Folder, hosts: &Settings) -> Option<String> {
    let (mut theirs, mut ours) = (Vec::new(), Vec::new());
    for (name, own) in shared(&folder.cluster) {
        if let Some(other) = hosts.get(&name).filter(|other| **other != own) {
            theirs.push(format!("`{name} = {}`", output::json_line(other)));
            ours.push(format!("`{name} = {own}`"));
        }
    }
    let file = folder.paths.cluster_toml();
    let file = file.display();
    (!theirs.is_empty()).then(|| {
        format!(
            "has other settings than this folder: {}, where {file} has {}; if the host is right, \
             write its value into {file}; otherwise correct the host's cluster.toml, and restart it",
            theirs.join(" and "),
            ours.join(" and ")
        )
    })
}

/// Fails if one of these servers has other settings than the folder, after the folder has taken
/// what it may from the `saved` keys. A host that is new or does not answer is left to the command.
pub(crate) fn check(
    dir: &Path,
    servers: &[ServerAddresses],
    saved: Option<&SavedKeys>,
) -> Result<()> {
    let hosts = ask(&Folder::open(dir)?, servers, Prompts::Allowed);
    saved.map_or(Ok(()), |saved| take_limits(dir, &hosts, saved))?;
    let folder = Folder::open(dir)?;
    for host in &hosts {
        if let Some(why) = difference(&folder, &shared(&host.cluster)) {
            let name = ssh::name(&host.server);
            return Err(bad_input(format!("nothing was changed, because {name} {why}")));
        }
    }
    Ok(())
}

/// Call this before the folder's `cluster.toml` replaces the one in the `saved` keys. A colleague
/// may have saved a limit that these servers use, and a restore would otherwise lose it.
pub(crate) fn keep_saved_limits(
    dir: &Path,
    servers: &[ServerAddresses],
    saved: &SavedKeys,
) -> Result<()> {
    let folder = Folder::open(dir)?;
    if limits(&folder.cluster) == limits(&saved.cluster) {
        return Ok(());
    }
    take_limits(dir, &ask(&folder, servers, Prompts::Refused), saved)
}

/// Those of the servers that answer, and belong to the folder's generation.
fn ask(folder: &Folder, servers: &[ServerAddresses], prompts: Prompts) -> Vec<HostFiles> {
    let mut present = folder.cluster.servers.clone();
    present.retain(|server| servers.iter().any(|other| other.trusted == server.trusted));
    let answers = side_by_side(&present, |server| catalog::read(server, None, prompts));
    let mut hosts: Vec<_> = answers.into_iter().flatten().collect();
    hosts.retain(|host| host.cluster.id() == folder.cluster.id());
    hosts
}

/// Gives the folder each limit of the saved keys that all of these hosts, a majority, use.
fn take_limits(dir: &Path, hosts: &[HostFiles], saved: &SavedKeys) -> Result<()> {
    let Folder { cluster, .. } = Folder::open(dir)?;
    let (own, mut taken) = (limits(&cluster), limits(&saved.cluster));
    taken.retain(|name, value| {
        let all_use_it = hosts.iter().all(|host| limits(&host.cluster)[name] == *value);
        own[name] != *value && hosts.len() > cluster.f && all_use_it
    });
    if taken.is_empty() {
        return Ok(());
    }
    Folder::lock_as_owner(dir)?.edit(|text| {
        taken.iter().try_for_each(|(name, value)| text.set_limit(name, &value.to_string()))
    })?;
    for (name, value) in &taken {
        output::eprint(&format!("this folder has taken `{name} = {value}` from the saved keys"));
    }
    Ok(())
}
