//! `difato keys`: moves a cluster from fixed keys to keys that expire, while it serves (E6).
//!
//! A folder goes in. Its `cluster.toml` gets `guest_keys = "expiring"`, and its key files follow.
//! Each command can be repeated, and then finishes what an interrupted one has left.

pub mod args;

use std::path::Path;

use anyhow::Result;
use shared_registers::cluster::{ClientKeys, Cluster, OperatorKeys, Paths, load_keys};
use shared_registers::ids::{ClientId, ServerId};

use super::folder::{Folder, operator_keys};
use super::{remote, servers};
use crate::cluster_text::ClusterText;
use crate::error::bad_input;
use crate::health::{StatusReport, counter, is_verified};
use crate::shell::quote_path;
use crate::status::STATUS_TIMEOUT;
use crate::{environment, fixed_keys, output, session};
use args::{ExpireArgs, KeysCommand};

/// Runs `difato keys`.
pub fn run(command: &KeysCommand) -> Result<()> {
    match command {
        KeysCommand::Prepare(args) => match args.dir.clone().or_else(environment::client_dir) {
            Some(dir) => prepare(&dir),
            None => Err(bad_input("this user has no home folder; name a folder with --dir")),
        },
        KeysCommand::Expire(args) => expire(args),
    }
}

fn prepare(dir: &Path) -> Result<()> {
    let folder = Folder::open(dir)?;
    let (Folder { paths, cluster }, at) = (&folder, dir.display());
    if !cluster.keys_expire() && folder.hosts().any(|id| paths.read_file(id).exists()) {
        return Err(bad_input(format!(
            "servers use {at}, and would refuse fixed keys from now on; run this in a copy of \
             cluster.toml and keys/ for the rebuilt programs, or run `difato keys expire` here"
        )));
    }
    let _lock = folder.lock()?;
    let operator = new_operator_keys(&folder)?;
    check_servers(&folder, operator.as_ref())?;
    if !switch(&folder, operator.as_ref())? {
        return output::print(&format!("{at} uses keys that expire already."));
    }
    let next = match operator {
        Some(_) => format!(
            "\nGive the exporter and the dashboard new copies of cluster.toml and keys/operator.key.\n\
             When `difato status` names no client with fixed keys, run:\n  \
             difato keys expire --dir {} --ssh",
            quote_path(dir)
        ),
        None => String::new(),
    };
    output::print(&format!(
        "{at} now uses keys that expire. Restart its programs; older ones need a rebuild.{next}"
    ))
}

fn expire(args: &ExpireArgs) -> Result<()> {
    let folder = Folder::open(&args.dir)?;
    let at = args.dir.display();
    let is_here =
        |id| [Paths::host_keys, Paths::guest_keys].map(|of| of(&folder.paths, id).exists());
    if !args.ssh && !ServerId::all(folder.cluster.n()).flat_map(is_here).any(|exists| exists) {
        return Err(bad_input(format!(
            "{at} has no server's keys; give --ssh, or run this in the folder of each server"
        )));
    }
    let lock = folder.lock()?;
    let operator = new_operator_keys(&folder)?;
    if !args.force {
        let clients = fixed_keys::clients(&check_servers(&folder, operator.as_ref())?);
        if let Some(clients) = clients {
            return Err(bad_input(format!(
                "nothing was changed, because {clients} last connected with fixed keys; rebuild \
                 and prepare them first, or give --force to have them refused until then"
            )));
        }
    }
    switch(&folder, operator.as_ref())?;
    remove_fixed_keys(&folder.paths)?;
    drop(lock);
    servers::await_only_tickets(&Folder::open(&args.dir)?)?;
    if args.ssh {
        remote::expire_keys(&folder).check(&folder)?;
    }
    let which = if args.ssh { "All servers".to_owned() } else { format!("The servers in {at}") };
    output::print(&format!(
        "{which} accept only keys that expire, and their guests hold no others."
    ))
}

/// If the folder's keys expire, removes all fixed keys that its guests could read.
pub(crate) fn remove_fixed_keys(paths: &Paths) -> Result<()> {
    let folder = Folder::open(paths.dir())?;
    if folder.cluster.keys_expire() {
        folder.remove_guests_secrets()?;
        super::write_derived(paths)?;
    }
    Ok(())
}

/// The operator's keys for tickets, if this is a folder of the operator.
fn new_operator_keys(Folder { paths, cluster }: &Folder) -> Result<Option<OperatorKeys>> {
    let (operator, client_0) = (paths.operator_keys(), paths.client_keys(ClientId(0)));
    if !operator.exists() {
        return Ok(None);
    }
    match client_0.exists() {
        true => Ok(Some(operator_keys(&load_keys::<ClientKeys>(&client_0)?.orders))),
        false if cluster.keys_expire() => Ok(Some(load_keys(&operator)?)),
        false => Err(bad_input(format!(
            "the new {} derives from client 0's key, which is not in this folder; run `difato \
             keys prepare` where that key is, and copy cluster.toml and keys/operator.key from there",
            operator.display()
        ))),
    }
}

/// Fails if a running server would not accept the operator's new keys. Returns the servers' reports.
fn check_servers(folder: &Folder, new: Option<&OperatorKeys>) -> Result<Vec<StatusReport>> {
    let (Some(new), Folder { paths, cluster }) = (new, folder) else { return Ok(Vec::new()) };
    let runtime = session::runtime()?;
    let query = |cluster: &Cluster, keys: &OperatorKeys| {
        runtime.block_on(client::query_status(cluster, keys, STATUS_TIMEOUT))
    };
    let before = query(cluster, &load_keys(&paths.operator_keys())?);
    let running = before.iter().enumerate().filter_map(|(id, it)| Some((id, it.as_ref().ok()?)));
    let running = Vec::from_iter(running.filter(|(_, it)| it.host_up && is_verified(it)));
    // An older guest would take the query with a ticket for an attack.
    if let Some((id, _)) = running.iter().find(|(_, it)| counter(it, fixed_keys::ACCEPTS).is_none())
    {
        return Err(bad_input(format!(
            "guest {id} runs a release without expiring keys; upgrade all servers first"
        )));
    }
    let after = query(&cluster.clone().with_expiring_keys(), new);
    match running.iter().find_map(|(id, _)| Some((id, after[*id].as_ref().err()?))) {
        Some((id, why)) => Err(bad_input(format!(
            "server {id} does not accept the operator's new key: {why}; upgrade and restart its \
             host agent, or use the current keys/client-0.key"
        ))),
        None => Ok(after),
    }
}

/// Makes the folder's programs use tickets. Returns whether they did not before.
fn switch(folder: &Folder, operator: Option<&OperatorKeys>) -> Result<bool> {
    operator.iter().try_for_each(|keys| folder.write_operator_keys(keys))?;
    if !folder.cluster.keys_expire() {
        let mut text = ClusterText::load(&folder.paths)?;
        text.set_expiring_keys()?;
        text.save(&folder.paths)?;
    }
    Ok(!folder.cluster.keys_expire())
}
