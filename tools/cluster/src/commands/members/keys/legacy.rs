//! `difato keys prepare` and `expire`: end a cluster's fixed keys while it serves (E6).
//!
//! A folder goes in. Its `cluster.toml` gets another `guest_keys`, and its key files follow.
//! Each command can be repeated, and then finishes what an interrupted one has left.

use std::path::Path;

use anyhow::Result;
use client::admin::StatusError;
use client::generation::request_keys;
use cluster_folder::clients::{operator_keys, operator_keys_of_host};
use cluster_folder::shell::quote_path;
use cluster_folder::{Folder, KeyScheme};
use shared_registers::cluster::{Cluster, OperatorKeys, load_keys};
use shared_registers::crypto::PublicKey;
use shared_registers::ids::{ClientId, ServerId};

use super::args::ExpireArgs;
use crate::commands::members::servers;
use crate::error::bad_input;
use crate::final_check::{FinalCheck, HostSsh};
use crate::health::counters::Counters;
use crate::health::legacy::fixed_keys;
use crate::health::{STATUS_TIMEOUT, StatusReport, is_verified};
use crate::remote::ssh::{self, Prompts};
use crate::remote::{catalog, everywhere};
use crate::side_by_side::side_by_side;
use crate::{catch_up, output, session};

pub(crate) fn prepare(dir: &Path, admin_key: Option<PublicKey>) -> Result<()> {
    let (mut folder, at) = (Folder::lock_as_owner(dir)?, dir.display());
    let operator = new_operator_keys(&folder)?;
    check_servers(&folder, operator.as_ref())?;
    let was_prepared = KeyScheme::of(&folder.cluster) != KeyScheme::Fixed;
    let follow = match folder.prepare_keys(operator.as_ref(), admin_key)? {
        Some(key) if operator.is_some() => format!(
            "\nSo that a client can follow `difato cluster change`, run in its folder:\n  \
             difato keys prepare --admin-key {}",
            hex::encode(key.bytes())
        ),
        Some(_) => String::new(),
        None => {
            "\nThey cannot follow `difato cluster change` until you give --admin-key, with the \
                 `admin_key` of the operator's cluster.toml."
                .to_owned()
        }
    };
    if was_prepared {
        return output::print(&format!(
            "The programs in {at} use keys that expire already.{follow}"
        ));
    }
    let next = match operator {
        Some(_) => format!(
            "\nGive the exporter and the dashboard new copies of cluster.toml and keys/operator.key.\n\
             When `difato status` names no client with fixed keys, run:\n  \
             difato keys expire --dir {}{}",
            quote_path(dir),
            if folder.servers().count() == folder.cluster.n() { "" } else { " --ssh" }
        ),
        None => String::new(),
    };
    output::print(&format!(
        "The programs in {at} use keys that expire once you restart them. Older ones need a \
         rebuild.{follow}{next}"
    ))
}

/// Runs `difato keys expire`.
pub(crate) fn expire_and_check(args: &ExpireArgs) -> Result<()> {
    expire(args)?;
    check_expiry(args)
}

/// A machine that `keys prepare` has missed is locked out now. With `--force`, that was accepted.
pub(crate) fn check_expiry(args: &ExpireArgs) -> Result<()> {
    let host_ssh = if args.ssh { HostSsh::Tried } else { HostSsh::Unused };
    let mut check = FinalCheck::new(&args.dir, host_ssh).without_visits();
    if !args.ssh {
        check.skip_machines("that takes --ssh");
    }
    // A read before the change could use a fixed key, and the hosts would then refuse the change.
    let check = if args.force { check } else { check.assume_access() };
    check.finish(|_| false, Ok(()))
}

pub(crate) fn expire(args: &ExpireArgs) -> Result<()> {
    if args.ssh {
        everywhere::check_sudo(&args.dir)?;
        catch_up::compare_with_hosts(&args.dir)?;
        if args.admin_key.is_none() {
            check_admin_key(&Folder::open(&args.dir)?)?;
        }
    }
    let (mut folder, at) = (Folder::lock_as_owner(&args.dir)?, args.dir.display());
    if !args.ssh && folder.servers().next().is_none() {
        return Err(bad_input(format!(
            "no server runs in {at}; give --ssh, or run this in the folder of each server"
        )));
    }
    let operator = new_operator_keys(&folder)?;
    if !args.force
        && let Some(clients) = fixed_keys::clients(&check_servers(&folder, operator.as_ref())?)
    {
        return Err(bad_input(format!(
            "nothing was changed, because {clients} last connected with fixed keys; run `difato \
             keys prepare` for them and restart them, or give --force to have them refused until \
             then"
        )));
    }
    let admin_key = folder.expire_keys(operator.as_ref(), args.admin_key)?;
    let folder = folder.unlock();
    servers::await_only_tickets(&folder)?;
    if args.ssh {
        everywhere::expire_keys(&folder, args.force, admin_key).check(&folder)?;
    }
    let which = if args.ssh { "All servers".to_owned() } else { format!("The servers in {at}") };
    output::print(&format!(
        "{which} are set to accept only keys that expire. `difato status` warns of any that does not."
    ))
}

/// The hosts are about to get the folder's admin key. That must not replace a colleague's.
fn check_admin_key(Folder { paths, cluster }: &Folder) -> Result<()> {
    // The command itself names a host that does not answer.
    let hosts = side_by_side(&cluster.servers, |it| catalog::read(it, None, Prompts::Allowed));
    for host in hosts.into_iter().flatten() {
        if host.cluster.admin_key().is_some_and(|key| Some(key) != cluster.admin_key()) {
            return Err(bad_input(format!(
                "nothing was changed, because {} has an admin key that {} lacks; run this in the \
                 folder that has made it, or give --admin-key",
                ssh::name(&host.server),
                paths.dir().display()
            )));
        }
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
        true => {
            Ok(Some(operator_keys(&request_keys(cluster, ClientId(0), &load_keys(&client_0)?)?)))
        }
        false if KeyScheme::of(cluster).operator_key_is_derived() => {
            Ok(Some(load_keys(&operator)?))
        }
        false => Err(bad_input(format!(
            "the new {} derives from client 0's key, which is not in this folder; run `difato \
             keys prepare` where that key is, and copy cluster.toml and keys/operator.key from there",
            operator.display()
        ))),
    }
}

/// Fails if a running server cannot use tickets. Returns the servers' reports. `new` are the
/// operator's keys for tickets, if this is its folder.
fn check_servers(folder: &Folder, new: Option<&OperatorKeys>) -> Result<Vec<StatusReport>> {
    let (Folder { paths, cluster }, runtime) = (folder, session::runtime()?);
    let with_tickets = cluster.clone().with_expiring_keys();
    let query = |cluster: &Cluster, keys: &OperatorKeys, id| {
        runtime.block_on(client::admin::query_server(cluster, keys, id, STATUS_TIMEOUT))
    };
    let old = new.map(|_| load_keys::<OperatorKeys>(&paths.operator_keys())).transpose()?;
    let mut reports = Vec::new();
    for id in ServerId::all(cluster.n()) {
        // An older guest would take a query with a ticket for an attack, so ask without one first.
        let before = old.as_ref().and_then(|keys| query(cluster, keys, id).ok());
        let before = before.filter(|it| it.host_up && is_verified(it));
        if before.as_ref().is_some_and(|it| it.accepts_fixed_keys().is_none()) {
            return Err(bad_input(format!(
                "guest {id} runs a release without expiring keys; upgrade all servers first"
            )));
        }
        let report = match new {
            Some(keys) => query(&with_tickets, keys, id),
            None if folder.servers().any(|it| it == id) && paths.host_keys(id).exists() => {
                query(&with_tickets, &operator_keys_of_host(paths, id)?, id)
            }
            None => continue,
        };
        match &report {
            Err(why) if before.is_some() || matches!(why, StatusError::Ended) => {
                return Err(bad_input(format!(
                    "server {id} does not accept a key that expires: {why}; upgrade and restart its \
                     host agent and its guest, or use the current keys/client-0.key"
                )));
            }
            _ => reports.push(report),
        }
    }
    Ok(reports)
}
