//! `difato client setup` and `difato client update`: the name of a machine goes in, and the machine
//! comes out with the package, a client id of its own, and a place in the folder's list.
//!
//! Each step skips what is done, so a second run finishes an interrupted one.

use std::path::Path;
use std::slice;

use anyhow::{Context, Result, bail};
use cluster_folder::Folder;
use cluster_folder::clients::install::check_keys;
use cluster_folder::machines::{FrontEnd, Machine, Machines, parse_name};
use cluster_folder::shell::{quote, quote_path};
use cluster_folder::space_keys::SpaceKeys;
use cluster_folder::space_keys::holders::Holders;
use coordination_client::admin::ETCD_SPACE;

use super::args::{SetupArgs, UpdateArgs};
use super::machine::space_names;
use super::{Change, both, servers, store};
use crate::catch_up::{self, Comparison};
use crate::error::bad_input;
use crate::final_check::{FinalCheck, HostSsh};
use crate::health::{last_upgrade, operator_folder};
use crate::local::fitting::fit_if_due;
use crate::remote::client::{self, Account, Start};
use crate::remote::machines::{Visit, accounts, admission};
use crate::remote::package::Replacement;
use crate::remote::{everywhere, next_steps, package};
use crate::{output, session};

/// No machine gets client 0, so this stands for an id that is not chosen yet.
const NO_ID: u32 = 0;

pub(super) fn run(args: &SetupArgs) -> Result<()> {
    check_package(&args.dir, args.package.as_deref())?;
    let (folder, comparison) = open(&args.dir)?;
    let wanted = wanted_machine(&folder, args, &comparison)?;
    if args.serve.is_some() {
        admission::check_exists(&args.dir, served_space(&wanted))?;
    } else if args.etcd {
        admission::check(&args.dir, &wanted)?;
    }
    let gets_new_id = wanted.client == NO_ID;
    let machine = enrol(&folder, wanted, args.package.as_deref())?;
    // The machine can work while one server is down, so that is reported last.
    let told = if args.id.is_none() { tell_servers(&folder, &machine) } else { Ok(()) };
    let started = start(&args.dir, &machine, args);
    if gets_new_id {
        tell_other_machines(&args.dir, machine.client)?;
    }
    operator_folder::remind(&args.dir);
    let so_far = if started.is_ok() {
        let front_end = if args.etcd { describe_front_end(&machine, args) } else { String::new() };
        let done = format!("{} is set up as client {}.{front_end}", machine.name, machine.client);
        told.and(output::print(&done))
    } else {
        both(told, started)
    };
    // With --id, and for an id from the cluster's start, the hosts had nothing to learn.
    let has_told_hosts = args.id.is_none() && machine.client >= folder.cluster.clients;
    let host_ssh = if has_told_hosts { HostSsh::Required } else { HostSsh::Tried };
    let mut check = FinalCheck::new(&args.dir, host_ssh);
    if !gets_new_id {
        check = check.only_machines_of([machine.client].into());
    }
    check.finish(|other| other.client == machine.client, so_far)
}

/// Brings the list of clients to all machines but that of `newest`, which got it with its id. A
/// machine that misses it only causes a warning.
pub fn tell_other_machines(dir: &Path, newest: u32) -> Result<()> {
    let others = Visit::default().make(dir, |machine| machine.client != newest)?;
    others.warn("the new list of clients");
    Ok(())
}

fn describe_front_end(machine: &Machine, args: &SetupArgs) -> String {
    let space = served_space(machine);
    let named = args.spaces.as_deref().map(space_names).unwrap_or_default();
    if args.serve.is_none() && !named.is_empty() && !named.iter().any(|it| it == space) {
        output::eprint(&format!(
            "the front end serves the space {space}, and has its key; --serve names another space"
        ));
    }
    let what = match space {
        ETCD_SPACE => "the etcd API".to_owned(),
        other => format!("the etcd API for the space {other}"),
    };
    let at = client::front_end_addresses(&machine.name).map(|at| format!(" on {at}"));
    format!(" Its unit difato-etcd serves {what}{}.", at.unwrap_or_default())
}

fn served_space(machine: &Machine) -> &str {
    machine.front_end_spaces.first().map_or(ETCD_SPACE, String::as_str)
}

pub(super) fn update(args: &UpdateArgs) -> Result<()> {
    check_package(&args.dir, args.package.as_deref())?;
    let comparison = catch_up::compare(&args.dir)?;
    let machines = Machines::load(&Folder::open(&args.dir)?.paths)?;
    let id = |name: &String| {
        machines.find(name).map(|it| it.client).ok_or_else(|| unlisted(&args.dir, name))
    };
    let ids = args.machines.iter().map(id).collect::<Result<Vec<_>>>()?;
    if machines.is_empty() {
        return output::print("This folder lists no client machines.");
    }
    let is_chosen = |machine: &Machine| ids.is_empty() || ids.contains(&machine.client);
    comparison.check_machines(is_chosen)?;
    let chosen: Vec<_> = machines.active().filter(|machine| is_chosen(machine)).collect();
    comparison.check_spaces_of(&chosen)?;
    let check_replacement = |package| {
        last_upgrade::confirm(&args.dir)?;
        let names: Vec<_> = chosen.iter().map(|machine| machine.name.as_str()).collect();
        Replacement::check(package, &names)
    };
    let replacement = args.package.as_deref().map(check_replacement).transpose()?;
    let visit = Visit {
        package: replacement.as_ref(),
        // An interrupted command may have brought the files, and not the restart.
        restart: Some(Start::IfEnabled),
        restore_is_confirmed: args.confirm_restore,
        ..Visit::default()
    };
    let updated = visit.make(&args.dir, is_chosen)?.check("the update");
    let check = FinalCheck::new(&args.dir, HostSsh::Tried);
    let clients = chosen.iter().map(|machine| machine.client).collect();
    check.only_machines_of(clients).finish(|_| true, updated)
}

/// Checks the cluster and all these machines, and then installs the package where difato is missing.
pub fn provide_packages(dir: &Path, machines: &[String], package: Option<&Path>) -> Result<()> {
    check_package(dir, package)?;
    install_where_lacking(machines, package)
}

/// Fails if the file is no package, or if the cluster is not ready for this release's package.
fn check_package(dir: &Path, package: Option<&Path>) -> Result<()> {
    let Some(package) = package else { return Ok(()) };
    package::check(package)?;
    last_upgrade::check(dir)
}

fn install_where_lacking(machines: &[String], package: Option<&Path>) -> Result<()> {
    let report = |machine: &str| output::eprint(&format!("installed the package on {machine}"));
    package::provide_on_clients(machines, package, report)
}

/// Gives a machine the package, an id, and the keys for a front end of `space`. It starts nothing,
/// and lists a new front end as [held](FrontEnd::Held). Returns the id.
pub fn prepare_front_end(
    dir: &Path,
    machine: &str,
    package: Option<&Path>,
    space: &str,
) -> Result<u32> {
    check_package(dir, package)?;
    let (folder, comparison) = open(dir)?;
    let mut wanted = listed_or_new(&folder, &parse_name(machine).map_err(bad_input)?)?;
    if wanted.front_end != Some(FrontEnd::Serving) {
        wanted.front_end = Some(FrontEnd::Held);
    }
    wanted.front_end_spaces = vec![space.to_owned()];
    // The other machines of a take-over would each fail in turn.
    let is_held = |it: &Machine| it.front_end == Some(FrontEnd::Held);
    comparison.check_machines(|it| it.client == wanted.client || is_held(it))?;
    comparison.check_spaces_of(&[&wanted])?;
    let machine = enrol(&folder, wanted, package)?;
    tell_servers(&folder, &machine)?;
    let visit = Visit { precedes_admission: true, ..Visit::default() };
    visit.make(dir, |it| it.client == machine.client)?.check("the set-up")?;
    Ok(machine.client)
}

/// Notes whether later commands may start the front end of a machine. It changes only the folder.
pub fn mark_serving(dir: &Path, machine: &str, serves: bool) -> Result<()> {
    let folder = Folder::lock(dir)?;
    let listed = Machines::load(&folder.paths)?.find(machine).cloned();
    let Some(mut listed) = listed.filter(|it| it.front_end.is_some()) else {
        return if serves { Err(unlisted(dir, machine)) } else { Ok(()) };
    };
    listed.front_end = Some(if serves { FrontEnd::Serving } else { FrontEnd::Held });
    folder.list_machine(&listed)
}

fn unlisted(dir: &Path, name: &str) -> anyhow::Error {
    let dir = quote_path(dir);
    bad_input(format!(
        "{name} is no client machine of this folder, or is revoked; `difato client list --dir \
         {dir}` shows their names, and `difato client setup --dir {dir} {}` adds this one",
        quote(name)
    ))
}

fn open(dir: &Path) -> Result<(Folder, Comparison)> {
    session::runtime()?.block_on(fit_if_due(dir));
    let folder = Folder::open(dir)?;
    folder.check_owner()?;
    if catch_up::awaits_set_up(&folder) && !servers::any_answers(&folder)? {
        return Err(bad_input(format!(
            "nothing was changed, because the servers are not set up yet; first run `{}`",
            next_steps::start_servers(dir)
        )));
    }
    let comparison = catch_up::compare_with_hosts(dir)?;
    Ok((Folder::open(dir)?, comparison))
}

fn listed_or_new(folder: &Folder, name: &str) -> Result<Machine> {
    let new = Machine { name: name.to_owned(), client: NO_ID, ..Machine::default() };
    Ok(Machines::load(&folder.paths)?.find(name).cloned().unwrap_or(new))
}

/// The flags add to what the list says of the machine.
fn wanted_machine(folder: &Folder, args: &SetupArgs, comparison: &Comparison) -> Result<Machine> {
    let mut machine = listed_or_new(folder, &args.machine)?;
    comparison.check_clients(args.id.or(Some(machine.client).filter(|id| *id != NO_ID)))?;
    if machine.client == NO_ID {
        machine.spaces = args.serve.as_ref().map(|space| vec![space.trim().to_owned()]);
    }
    // After a take-over, only the front end has the keys.
    machine.user |= !args.etcd || machine.client == NO_ID;
    if let Some(id) = args.id {
        if id == 0 {
            return Err(bad_input("client 0 is the operator's, and stays here; leave out --id"));
        }
        check_keys(&folder.paths, &[id].into())?;
        machine.client = id;
    }
    if let Some(spaces) = args.spaces.as_deref().map(space_names) {
        comparison.check_spaces(|space| spaces.iter().any(|it| it == space))?;
        SpaceKeys::read(&folder.paths)?.for_client(Some(&spaces))?;
        machine.spaces = Some(spaces);
    }
    if args.etcd {
        add_front_end(&mut machine, args)?;
    }
    comparison.check_spaces_of(&[&machine])?;
    Ok(machine)
}

fn add_front_end(machine: &mut Machine, args: &SetupArgs) -> Result<()> {
    if machine.front_end == Some(FrontEnd::Held) {
        return Err(bad_input(format!(
            "nothing was changed, because etcd has replaced the front end on {}; run `difato etcd \
             take-over`, or if etcd is gone for good, first run `difato client revoke --dir {} \
             --ssh {}`",
            machine.name,
            quote_path(&args.dir),
            machine.client
        )));
    }
    let served = args.serve.as_deref().map_or(served_space(machine), str::trim).to_owned();
    let is_other = machine.front_end.is_some() && served != served_space(machine);
    if is_other && client::was_taken_over(&machine.name)? {
        return Err(bad_input(format!(
            "nothing was changed, because the front end on {} has replaced etcd, and serves the \
             space {}; set up another machine for {served}",
            machine.name,
            served_space(machine)
        )));
    }
    if machine.front_end_spaces.first() != Some(&served) {
        machine.front_end_spaces = vec![served];
    }
    let mut named = args.spaces.as_deref().map(space_names).unwrap_or_default();
    named.retain(|space| !machine.front_end_spaces.contains(space));
    machine.front_end_spaces.extend(named);
    machine.front_end = Some(FrontEnd::Serving);
    Ok(())
}

/// Checks the machine, gives it an id if it has none, and lists it.
fn enrol(folder: &Folder, mut machine: Machine, package: Option<&Path>) -> Result<Machine> {
    check_id(folder, &machine)?;
    if machine.client == NO_ID && !servers::are_here(folder) {
        everywhere::check_sudo(folder.paths.dir())?;
    }
    install_where_lacking(slice::from_ref(&machine.name), package)?;
    let has_key = check_installed(folder, &machine)?;
    let folder = Folder::lock(folder.paths.dir())?;
    // Another command may have listed it meanwhile.
    check_id(&folder, &machine)?;
    if machine.client == NO_ID {
        // Any existing id may have been given to a machine by hand.
        let (ids, _) = store(&folder, &Change::Add { count: 1, listen_only: false }, false)?;
        machine.client = *ids.first().expect("one was asked for");
    }
    let listed = Machines::load(&folder.paths)?;
    let is_adopted = has_key && listed.of_client(machine.client).is_none();
    folder.list_machine(&machine)?;
    // From now on, commands update the files that an export has put on this machine (F14).
    let listed = Machines::load(&folder.paths)?;
    if is_adopted && Holders::load(&folder.paths).is_exported(machine.client, &listed) {
        folder.note_not_exported(&[machine.client].into())?;
    }
    catch_up::publish(folder.unlock().paths.dir())?;
    Ok(machine)
}

fn check_id(folder: &Folder, wanted: &Machine) -> Result<()> {
    let machines = Machines::load(&folder.paths)?;
    let same_name = machines.find(&wanted.name).filter(|it| it.client != wanted.client);
    let same_id = machines.of_client(wanted.client).filter(|it| it.name != wanted.name);
    let Some(Machine { name, client, .. }) = same_name.or(same_id) else { return Ok(()) };
    Err(bad_input(format!(
        "nothing was changed, because {name} is listed as client {client}, and each machine has \
         one id of its own; run this again without --id"
    )))
}

/// Programs pick any key of their folder, so a new id must not join another. Only the operator can
/// say that a machine keeps an id: on its own word, it could ask for the key of any client.
/// Returns whether the machine has the key of its client already.
fn check_installed(folder: &Folder, machine: &Machine) -> Result<bool> {
    let name = &machine.name;
    let machines = Machines::load(&folder.paths)?;
    let mut installed = Vec::new();
    for (account, _) in accounts(machine) {
        let found = client::installed(name, account);
        let Some(found) = found.with_context(|| format!("cannot set up {name}"))? else { continue };
        let at = account.folder();
        if !found.is_of(&folder.cluster) {
            return Err(bad_input(format!(
                "{name} was not set up, because its {at} is of another cluster; move that away"
            )));
        }
        installed.push((account, found.active_clients(folder)?));
    }
    if let [(Account::FrontEnd, front_end), (Account::User, user)] = &installed[..]
        && let (Some(&kept), Some(&other)) = (front_end.first(), user.first())
        && !front_end.iter().any(|id| user.contains(id))
        && kept != 0
        && machines.find(name).or(machines.of_client(kept)).is_none()
    {
        return Err(has_two_ids(name, kept, other));
    }
    let has_key = installed.iter().any(|(_, ids)| ids.contains(&machine.client));
    for (account, ids) in installed {
        let at = account.folder();
        let Some(id) = ids.first().filter(|_| !ids.contains(&machine.client)) else { continue };
        let advice = match machines.of_client(*id) {
            Some(other) => format!("call it {} if it is that machine, or ", other.name),
            None if machines.find(name).is_some() || *id == 0 => String::new(),
            None => format!("keep that id with `difato client setup` and `--id {id}`, or "),
        };
        return Err(bad_input(format!(
            "{name} was not set up, because its {at} has the key of client {id}; {advice}move \
             that folder away"
        )));
    }
    Ok(has_key)
}

/// The front end should keep its id, because it needs that client's rights to go on serving.
fn has_two_ids(name: &str, front_end: u32, user: u32) -> anyhow::Error {
    bad_input(format!(
        "{name} was not set up, because its front end is client {front_end} and its login is \
         client {user}, but a listed machine has only one id; to make both client {front_end}, run \
         `ssh {} mv .config/difato .config/difato.old`, and then this command with `--id \
         {front_end}`",
        quote(name)
    ))
}

fn tell_servers(folder: &Folder, machine: &Machine) -> Result<()> {
    let Some(list) = folder.list()?.filter(|_| machine.client >= folder.cluster.clients) else {
        return Ok(());
    };
    if servers::are_here(folder) {
        return servers::await_local_hosts(folder, list.roster.version);
    }
    everywhere::apply(folder).check(folder)
}

/// Sends the files, and starts the front end if that is asked for.
fn start(dir: &Path, machine: &Machine, args: &SetupArgs) -> Result<()> {
    if args.etcd {
        let admitted = admission::admit(dir, machine);
        admitted.context("the set-up is unfinished, so run it again")?;
    }
    // A front end serves the usual space by default. After a take-over, its unit names the space.
    let space = served_space(machine);
    let is_unusual = args.etcd && space != ETCD_SPACE && !client::was_taken_over(&machine.name)?;
    let serve = (args.serve.is_some() || is_unusual).then_some(space);
    let visit = Visit {
        restart: args.etcd.then_some(Start::Enable),
        serve,
        needs_keys: true,
        ..Visit::default()
    };
    let missed = visit.make(dir, |it| it.client == machine.client)?;
    match missed.causes() {
        Some(causes) if missed.awaits_confirmation() => {
            bail!("the set-up has stopped at {causes}; {}, and then this again", missed.advice())
        }
        Some(causes) => bail!("the set-up has stopped at {causes}; correct that, and run it again"),
        None => Ok(()),
    }
}
