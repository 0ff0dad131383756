//! `difato client`: adds, revokes and rotates the clients of a cluster, running or not (K1).
//!
//! A change and client 0's key go in, and a signed list comes out. [`servers`] finds out which list
//! the servers use, and [`machine`] takes keys to a client's machine. [`setup`] lists a machine, so
//! that changes reach it. [`space_keys`] replaces the space keys that a withdrawn client key leaves
//! behind.

pub mod args;
mod machine;
mod report;
mod servers;
pub mod setup;
pub(super) mod space_keys;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result};
use client::directory::former_keys_path;
use cluster_folder::clients::current_list;
use cluster_folder::clients::list::{ClientList, NewKeys};
use cluster_folder::machines::Machines;
use cluster_folder::shell::quote_path;
use cluster_folder::space_keys::SpaceKeys;
use cluster_folder::{Folder, LockedFolder};
use coordination_client::key_file;
use protocol::limits::MAX_ROTATIONS;
use shared_registers::cluster::Paths;
use shared_registers::ids::ClientId;
use shared_registers::limits::MAX_CLIENTS;

use self::space_keys::Withdrawal;
use crate::commands::members::args::{ChangeArgs, ClientCommand};
use crate::error::{BadInput, CheckFailed, bad_input};
use crate::final_check::{FinalCheck, HostSsh, hosts, revocations};
use crate::health::operator_folder;
use crate::output::HeldWarnings;
use crate::remote::everywhere::{self, Applied};
use crate::remote::machines::{self, Visit};
use crate::remote::{open_items, ssh};
use crate::{catch_up, output};

/// A change of the list.
pub(super) enum Change {
    Add { count: u32, listen_only: bool },
    Revoke(BTreeSet<u32>),
    Rotate { ids: BTreeSet<u32>, lose_secrets: bool },
}

/// The listed machines that a change must reach. Missing any other only causes a warning.
#[derive(Clone, Copy)]
enum Targets<'a> {
    All,
    WithNewKey(&'a BTreeSet<u32>),
}

/// Runs `difato client`.
pub fn run(command: ClientCommand) -> Result<()> {
    match command {
        ClientCommand::Setup(args) => setup::run(&args),
        ClientCommand::Update(args) => setup::update(&args),
        ClientCommand::Receive(args) => machine::receive(&args),
        ClientCommand::Add { count, listen_only, change } => {
            make(&Change::Add { count, listen_only }, &change, false)
        }
        ClientCommand::Revoke(chosen) => {
            make(&Change::Revoke(chosen.ids()), &chosen.change, chosen.keep_space_keys)
        }
        ClientCommand::Rotate { chosen, lose_secrets } => {
            let rotation = Change::Rotate { ids: chosen.ids(), lose_secrets };
            make(&rotation, &chosen.change, chosen.keep_space_keys)
        }
        ClientCommand::Apply { file, force, ssh, folder } => {
            apply(file.as_deref(), &ChangeArgs { folder, force, ssh })
        }
        ClientCommand::List(args) => report::list(&Folder::open(&args.dir)?, args.json),
        ClientCommand::Export(args) => machine::export(&args),
        ClientCommand::NotExported(args) => machine::not_exported(&args),
        ClientCommand::Install(args) => machine::install(&args),
    }
}

fn make(change: &Change, args: &ChangeArgs, keeps_space_keys: bool) -> Result<()> {
    let dir = &args.folder.dir;
    let is_revocation = matches!(change, Change::Revoke(_));
    let held = is_revocation.then(HeldWarnings::begin);
    let urgency = is_revocation.then(catch_up::Urgency::begin);
    check_change(change, args)?;
    let host_ssh = choose_ssh(change, args)?;
    let mut check = FinalCheck::new(dir, host_ssh);
    if matches!(change, Change::Rotate { .. })
        && (args.ssh || servers::are_here(&Folder::open(dir)?))
    {
        check = check.note_access();
    }

    let (ids, stored) = store_and_tell(change, args)?;
    let publishes = host_ssh != HostSsh::Unused && !args.force;
    let published = if publishes { catch_up::publish(dir).map(drop) } else { Ok(()) };
    let folder = Folder::open(dir)?;
    let new = folder.list()?.unwrap_or(stored);
    // The operator must hear that a revocation which is still stored is not in force.
    if published.is_err() && !(is_revocation && ids.iter().all(|id| new.roster.is_revoked(*id))) {
        return published;
    }
    // Print the new key files even if a host agent does not follow.
    let followed = servers::await_local_hosts(&folder, new.roster.version);
    let remote = match host_ssh {
        _ if published.is_err() => None,
        HostSsh::Required => Some(everywhere::apply(&folder)),
        HostSsh::Tried => Some(everywhere::apply_on(&folder, &hosts::on_other_machines(&folder))),
        HostSsh::Unused => None,
    };
    if let Some(urgency) = urgency {
        urgency.end(dir);
        if host_ssh != HostSsh::Unused {
            open_items::share(dir, &BTreeSet::new());
        }
    }

    let hosts = check.hosts(&folder)?;
    let pending = revocations::after_change(&folder, &new, &ids, hosts).filter(|_| is_revocation);
    if let Some(held) = held {
        held.release_after(pending.as_ref().map(|pending| pending.warning.as_str()));
    }
    if matches!(change, Change::Rotate { .. }) && !args.folder.json {
        let whose = if ids.len() == 1 { "key of client" } else { "keys of clients" };
        let listed = Vec::from_iter(ids.iter().map(u32::to_string)).join(", ");
        output::eprint(&format!("rotated the {whose} {listed}"));
    }
    let asked = (host_ssh != HostSsh::Unused).then_some(hosts);
    let printed = report::changed(&folder, &new, &ids, asked, pending.as_ref(), args.folder.json);
    let is_confirmed = if is_revocation { pending.is_none() } else { hosts.all_confirm() };
    let is_in_force = is_confirmed && published.is_ok() && followed.is_ok();
    // A machine with the old list would go on encrypting secrets for a revoked client.
    let is_target = |client: u32| is_revocation || ids.contains(&client);
    let targets = match change {
        Change::Revoke(_) => Targets::All,
        _ => Targets::WithNewKey(&ids),
    };
    let reached = reach_machines(&folder, remote.as_ref(), targets, &mut check);
    let withdrawal = Withdrawal { dir, clients: &ids, is_revocation };
    match change {
        Change::Add { .. } => {}
        _ if keeps_space_keys => withdrawal.keep_keys(),
        _ => withdrawal.replace_keys(is_in_force, &mut check),
    }
    operator_folder::remind(dir);

    let mut sent = published.and(remote.map_or(Ok(()), |remote| remote.check(&folder)));
    // The answers of the hosts decide, because one that was missed now may have the list already.
    if host_ssh == HostSsh::Tried
        && let Err(why) = std::mem::replace(&mut sent, Ok(()))
    {
        output::eprint(&format!("{why:#}"));
    }
    let confirmed = if pending.is_some() { Err(CheckFailed.into()) } else { Ok(()) };
    let so_far = both(reached, sent).and(followed).and(confirmed).and(printed);
    check.finish(|machine| is_target(machine.client), so_far)
}

/// F12: refuses what would otherwise fail once the change is stored.
fn check_change(change: &Change, args: &ChangeArgs) -> Result<()> {
    let dir = &args.folder.dir;
    if matches!(change, Change::Add { listen_only: true, .. }) {
        servers::check_listen_only(&Folder::open(dir)?, args.force)?;
    }
    // One host must not be able to block a revocation.
    if args.ssh && !args.force {
        everywhere::check_sudo(dir).map_err(|why| match why.is::<BadInput>() {
            true => bad_input(format!("{why}; --force goes on without that machine")),
            false => why,
        })?;
    }
    if !args.force {
        compare(change, args)?;
    }
    let paths = Paths::new(dir);
    let unchanged = "nothing was changed";
    match change {
        // F11: no mistake in a file holds up a revocation, or a new key for client 0 alone.
        Change::Revoke(_) => {}
        Change::Rotate { ids, .. } if ids.iter().all(|id| *id == 0) => {}
        Change::Rotate { ids, .. } => {
            let listed = Machines::load(&paths).context(unchanged)?;
            if listed.active().any(|machine| ids.contains(&machine.client)) {
                SpaceKeys::read(&paths).context(unchanged)?;
            }
        }
        Change::Add { .. } => drop(Machines::load(&paths).context(unchanged)?),
    }
    Ok(())
}

/// F11: a revocation is urgent, so it tries the hosts unasked. With `--force` it does not, because
/// a list that was compared with nothing may be a rival of the cluster's.
fn choose_ssh(change: &Change, args: &ChangeArgs) -> Result<HostSsh> {
    if args.ssh {
        return Ok(HostSsh::Required);
    }
    let has_other_machines = !hosts::on_other_machines(&Folder::open(&args.folder.dir)?).is_empty();
    if matches!(change, Change::Revoke(_)) && !args.force && has_other_machines {
        ssh::never_prompt();
        return Ok(HostSsh::Tried);
    }
    Ok(HostSsh::Unused)
}

/// [`store`], and a line for each next key of a space that the change has withdrawn.
fn store_and_tell(change: &Change, args: &ChangeArgs) -> Result<(BTreeSet<u32>, ClientList)> {
    let folder = Folder::lock_as_owner(&args.folder.dir)?;
    let prepared = key_file::spaces_with_next_key(&folder.paths);
    let stored = store(&folder, change, args.force)?;
    for space in prepared.iter().filter(|it| !key_file::next_path(&folder.paths, it).exists()) {
        output::eprint(&format!(
            "the next key of the space {space:?} is withdrawn, because the old files of a client \
             may have it; make another with `difato space encrypt {space} --prepare --dir {} \
             --client 0`",
            quote_path(&args.folder.dir)
        ));
    }
    Ok(stored)
}

/// A machine refuses its new key if the bundle has an earlier key of a space than it has.
fn compare(change: &Change, args: &ChangeArgs) -> Result<()> {
    let dir = &args.folder.dir;
    let comparison = match args.ssh {
        true => catch_up::compare_with_hosts(dir)?,
        false => catch_up::compare(dir)?,
    };
    let Change::Rotate { ids, .. } = change else { return Ok(()) };
    let listed = Machines::load(&Paths::new(dir)).unwrap_or_default();
    let rotated = listed.active().filter(|it| ids.contains(&it.client));
    comparison.check_spaces_of(&Vec::from_iter(rotated))
}

/// Changes only the folder. Returns the clients that the change concerns, and the new list.
pub(super) fn store(
    folder: &LockedFolder,
    change: &Change,
    force: bool,
) -> Result<(BTreeSet<u32>, ClientList)> {
    let (old, signer) = current_list(folder)?;
    let ids = chosen_ids(change, &old, folder.cluster.clients)?;
    if matches!(change, Change::Add { .. }) {
        // An entry that names one of the new ids would otherwise get that client's key.
        folder.undo_bad_entries()?.undone.iter().for_each(|sentence| output::eprint(sentence));
    }
    let mut changes = BTreeMap::new();
    for id in ids.iter().filter(|id| !old.roster.is_revoked(**id)) {
        let revoke = matches!(change, Change::Revoke(_));
        let listen_only =
            matches!(change, Change::Add { listen_only: true, .. }) || old.is_listen_only(*id);
        changes.insert(*id, if revoke { None } else { Some(NewKeys::random(listen_only)?) });
    }
    let new = if changes.is_empty() { old.clone() } else { old.changed(&changes, &signer) };
    if !force {
        servers::check_ready(folder, &old.roster, &new.roster)?;
    }
    let lose_secrets = matches!(change, Change::Rotate { lose_secrets: true, .. });
    folder.change_clients((&old, &new), &changes, lose_secrets)?;
    Ok((ids, new))
}

/// Takes the list to the client machines. Those with a new key come first, because they
/// cannot work without it. The others need it only for secrets.
fn reach_machines(
    folder: &Folder,
    remote: Option<&Applied>,
    targets: Targets,
    check: &mut FinalCheck,
) -> Result<()> {
    let dir = folder.paths.dir();
    let changed = match targets {
        Targets::All => &BTreeSet::new(),
        Targets::WithNewKey(clients) => clients,
    };
    match machines::are_listed(dir) {
        Ok(true) => {}
        Err(why) if changed.iter().any(|id| *id != 0) => return Err(why),
        // The final check names a mistake in the file.
        Err(_) if matches!(targets, Targets::All) => return Err(CheckFailed.into()),
        Ok(false) | Err(_) => return Ok(()),
    }
    // A new key that no server knows would stop a machine that works.
    if !servers::are_here(folder) && remote.is_none_or(|it| it.servers.is_empty()) {
        output::eprint(&format!(
            "the client machines get this change after the servers, from `difato client apply \
             --dir {} --ssh` or from `{}`",
            quote_path(dir),
            machines::update_command(dir)
        ));
        check.skip_machines("they do not have this change yet");
        return Ok(());
    }
    if matches!(targets, Targets::All) {
        return Visit::default().make(dir, |_| true)?.check("the new list of clients");
    }
    let own = Visit::default().make(dir, |it| changed.contains(&it.client))?;
    Visit::default().make(dir, |it| !changed.contains(&it.client))?.warn("the new list of clients");
    own.check("the new key")
}

/// Fails if either has failed. Of two errors, the first is printed.
fn both(first: Result<()>, second: Result<()>) -> Result<()> {
    if let (Err(why), Err(_)) = (&first, &second) {
        output::eprint(&format!("{why:#}"));
    }
    second.and(first)
}

/// The clients that a change concerns, if the change is possible.
pub(super) fn chosen_ids(
    change: &Change,
    list: &ClientList,
    initial: u32,
) -> Result<BTreeSet<u32>> {
    let clients = list.roster.clients(initial);
    let (ids, rotate) = match change {
        Change::Add { count, .. } if (clients + count) as usize > MAX_CLIENTS => {
            return Err(bad_input(format!(
                "cannot add {count} to {clients} client ids: the limit is {MAX_CLIENTS}, including \
                 revoked ones; reuse an idle id by giving it new keys with `difato client rotate`"
            )));
        }
        Change::Add { count, .. } => return Ok((clients..clients + count).collect()),
        Change::Revoke(ids) => (ids, false),
        Change::Rotate { ids, .. } => (ids, true),
    };
    for &id in ids {
        let why = if id >= clients {
            format!("unknown client {id}: the cluster has clients 0 to {}", clients - 1)
        } else if id == 0 && !rotate {
            "client 0 signs all changes and cannot be revoked; replace its keys with `difato \
             client rotate 0`"
                .to_owned()
        } else if rotate && list.roster.is_revoked(id) {
            format!("client {id} is revoked for good; make a new one with `difato client add`")
        } else if rotate && list.sealing_keys(id).len() >= MAX_ROTATIONS {
            format!("client {id} has reached the limit of {MAX_ROTATIONS} new keys; add a client")
        } else {
            continue;
        };
        return Err(bad_input(why));
    }
    Ok(ids.clone())
}

fn apply(file: Option<&Path>, args: &ChangeArgs) -> Result<()> {
    // The folder's owner may be unable to read this file, so read it before taking the lock.
    let given = file.map(ClientList::read).transpose()?;
    if args.ssh {
        everywhere::check_sudo(&args.folder.dir)?;
    }
    if args.ssh && given.is_none() {
        catch_up::compare_with_hosts(&args.folder.dir)?;
    }
    let folder = Folder::lock_as_owner(&args.folder.dir)?;
    let Some(mut list) = (if given.is_some() { given } else { folder.list()? }) else {
        return Err(bad_input(format!(
            "there is no {}; name a copy of that file from the folder where clients were changed",
            folder.list_path().display()
        )));
    };
    folder.check_list(&list, args.force)?;
    folder.install(&list)?;
    let mut folder = folder.unlock();
    if args.ssh {
        catch_up::publish(&args.folder.dir)?;
        folder = Folder::open(&args.folder.dir)?;
        list = folder.list()?.unwrap_or(list);
    }
    servers::await_local_hosts(&folder, list.roster.version)?;
    let remote = args.ssh.then(|| everywhere::apply(&folder));
    // A machine whose key was ever rotated may lack the new one.
    let rotated = |id: &u32| former_keys_path(&folder.paths, ClientId(*id)).exists();
    let rotated: BTreeSet<u32> = list.roster.members.keys().copied().filter(rotated).collect();
    let host_ssh = if args.ssh { HostSsh::Required } else { HostSsh::Unused };
    let mut check = FinalCheck::new(&args.folder.dir, host_ssh);
    let reached =
        reach_machines(&folder, remote.as_ref(), Targets::WithNewKey(&rotated), &mut check);
    let mut so_far = both(reached, remote.iter().try_for_each(|remote| remote.check(&folder)));
    if so_far.is_ok() {
        let asked = Some(check.hosts(&folder)?).filter(|_| args.ssh);
        so_far = report::applied(&folder, &list, asked, args.folder.json);
    }
    check.finish(|machine| rotated.contains(&machine.client), so_far)
}
