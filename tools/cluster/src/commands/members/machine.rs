//! `difato client export` and `difato client install`: the files of some clients go into a
//! bundle, and come out on the clients' machine. No command updates that machine, so the export is
//! noted (F14).

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, anyhow};
use cluster_folder::bundle::{Input, Party, Writer};
use cluster_folder::clients::install::Restore;
use cluster_folder::clients::install::check_keys;
use cluster_folder::clients::receive::Installed;
use cluster_folder::files::cannot_replace;
use cluster_folder::shell::quote_path;
use cluster_folder::space_keys::SpaceKeys;
use cluster_folder::{Folder, clients};
use coordination_client::admin::ETCD_SPACE;
use coordination_client::key_file::{self, KeyFile};
use nix::unistd::{Uid, User};
use shared_registers::cluster::{ClientKeys, Paths, load_keys};
use shared_registers::ids::ClientId;
use zeroize::Zeroizing;

use crate::commands::members::args::{ExportArgs, InstallArgs, NotExportedArgs, ReceiveArgs};
use crate::error::bad_input;
use crate::health::comparison::own_list;
use crate::local::fitting::fit_if_due;
use crate::remote::holders;
use crate::remote::machines::admission;
use crate::remote::machines::rights::{Rights, Stopped};
use crate::session::runtime;
use crate::units::name_clients;
use crate::{catch_up, environment, output, remote};

pub(super) fn export(args: &ExportArgs) -> Result<()> {
    runtime()?.block_on(fit_if_due(&args.dir));
    let paths = Paths::new(&args.dir);
    let has_run = !Folder::open(&args.dir)?.has_never_run();
    let comparison = has_run.then(|| catch_up::compare(&args.dir)).transpose()?;
    if let Some(comparison) = &comparison {
        comparison.check_clients(args.id.iter().copied())?;
        comparison.check_spaces(|space| {
            named_spaces(args).is_some_and(|named| named.iter().any(|name| name == space))
        })?;
    }
    check_keys(&paths, &args.id)?;
    let keys = SpaceKeys::read(&paths)?;
    keys.for_client(args.spaces.as_deref().map(space_names).as_deref())?;
    // A bundle that cannot be written must neither admit a client nor be noted.
    let stdout =
        args.to.is_none().then(|| output::for_bundle("difato client install")).transpose()?;
    admit(args)?;
    let given = given_spaces(args, &paths)?;
    comparison
        .iter()
        .try_for_each(|comparison| comparison.check_spaces(|space| given.contains(space)))?;
    let spaces = keys.only(|space| given.contains(space));
    for space in keys.unfinished() {
        output::eprint(&format!(
            "the change of the key of the space {space:?} is unfinished; if this bundle does not \
             open that space, run `difato space encrypt {space} --dir {} --client 0`, and export \
             it again",
            quote_path(&args.dir)
        ));
    }
    if Folder::open(&args.dir).is_ok_and(|it| catch_up::awaits_set_up(&it)) {
        output::eprint(
            "if this cluster's servers do not run yet, their set-up may give it a new id; in that \
             case, export this bundle again afterwards",
        );
    }
    let note = |keys: &SpaceKeys| {
        let noted = Folder::lock(&args.dir)?.note_exported(&args.id, keys);
        noted.context("the export cannot be noted, so a revocation would cut this client off")
    };
    // A next key is noted only once it has left, because the space may switch to it from then on.
    note(&SpaceKeys::of(spaces.present().cloned()))?;
    let party = Party::Clients(args.id.clone());
    if let Some(stdout) = stdout {
        Writer::start(stdout, &paths, &party, &spaces)?.finish(|| Ok(()))?;
    }
    let install = |machine: &String| -> Result<String> {
        let mut bundle = Zeroizing::new(Vec::new());
        Writer::start(&mut *bundle, &paths, &party, &spaces)?.finish(|| Ok(()))?;
        Ok(format!("{machine}: {}", remote::client::install(machine, bundle)?.trim_end()))
    };
    let installed = args.to.as_ref().map(install).transpose()?;
    note(&spaces)?;
    tell_hosts(&args.dir, "this export");
    installed.map_or(Ok(()), |line| output::print(&line))
}

/// The space of the front end that the clients are to run, if any.
fn served_space(args: &ExportArgs) -> Option<&str> {
    args.etcd.then(|| args.serve.as_deref().map_or(ETCD_SPACE, str::trim))
}

/// The only spaces whose keys the bundle may have. `None` sets no limit.
fn named_spaces(args: &ExportArgs) -> Option<Vec<String>> {
    if args.spaces.is_none() && args.serve.is_none() {
        return None;
    }
    let mut named = space_names(args.spaces.as_deref().unwrap_or_default());
    named.extend(served_space(args).map(str::to_owned));
    Some(named)
}

fn admit(args: &ExportArgs) -> Result<()> {
    let Some(space) = served_space(args) else { return Ok(()) };
    let unadmitted = || {
        format!(
            "nothing was exported, because only a running cluster can admit a client to {space}"
        )
    };
    let rights = Rights::ask(&args.dir).with_context(unadmitted)?;
    if rights.are_first {
        let has_no_need = args.id.iter().all(|id| rights.admits(*id, space));
        return if has_no_need { Ok(()) } else { Err(anyhow!("{}; start it first", unadmitted())) };
    }
    if args.serve.is_some() {
        admission::check_exists(&args.dir, space)?;
    }
    args.id.iter().try_for_each(|id| admission::admit_front_end(&args.dir, *id, space))
}

/// F13: the spaces in which one of the clients has a right, as far as `--spaces` allows.
fn given_spaces(args: &ExportArgs, paths: &Paths) -> Result<BTreeSet<String>> {
    let named = named_spaces(args);
    let mut spaces: BTreeSet<String> = key_file::spaces(paths).into_iter().collect();
    spaces.extend(key_file::spaces_with_next_key(paths));
    spaces.retain(|space| named.as_ref().is_none_or(|named| named.contains(space)));
    if spaces.is_empty() || args.id.contains(&0) {
        return Ok(spaces);
    }
    let asked = if paths.client_keys(ClientId(0)).exists() {
        Rights::ask(&args.dir)
    } else {
        Rights::ask_as(&args.dir, &args.id)
    };
    let rights = match asked {
        Ok(rights) => rights,
        // Any other failure may pass, or may mean that this folder is outdated.
        Err(why) if !why.is::<Stopped>() => {
            return Err(anyhow!("nothing was exported, because {why:#}"));
        }
        Err(why) if named.is_some() => {
            output::eprint(&format!(
                "not checked: the rights in the named spaces, because {why:#}"
            ));
            return Ok(spaces);
        }
        Err(why) => {
            return Err(anyhow!(
                "nothing was exported, because {why:#}; start the cluster, or name the spaces \
                 whose keys the client is to get with --spaces"
            ));
        }
    };
    let is_given =
        |space: &String| args.id.iter().any(|id| rights.gives_key(*id, named.as_deref(), space));
    if let Some(space) = spaces.iter().find(|space| named.is_some() && !is_given(space)) {
        return Err(bad_input(format!(
            "nothing was exported, because the space {space} gives {} no right; first give one \
             with `difato space change`, or add --etcd for a front end",
            name_clients(&args.id)
        )));
    }
    spaces.retain(is_given);
    Ok(spaces)
}

/// F14: the note stays in the folder if the hosts do not answer, and later commands try again.
fn tell_hosts(dir: &Path, what: &str) {
    if Folder::open(dir).is_ok_and(|folder| holders::are_unshared(&folder))
        && let Err(why) = holders::exchange(dir)
    {
        output::eprint(&format!(
            "other folders do not know of {what} yet, because {why:#}; if you have colleagues, \
             correct that, and run `difato client apply --dir {} --ssh`",
            quote_path(dir)
        ));
    }
}

/// Runs `difato client not-exported`.
pub(super) fn not_exported(args: &NotExportedArgs) -> Result<()> {
    let folder = Folder::open(&args.dir)?;
    folder.signing_key(0)?;
    catch_up::compare(&args.dir)?;
    let clients: BTreeSet<u32> = args.clients.iter().flatten().copied().collect();
    let count = own_list(&folder)?.roster.clients(folder.cluster.clients);
    if let Some(id) = clients.iter().find(|id| **id >= count) {
        let last = count - 1;
        return Err(bad_input(format!("unknown client {id}: the cluster has clients 0 to {last}")));
    }
    // The operator's word covers only the exports that this folder knows, so it learns them first.
    let _ = holders::exchange(&args.dir);
    Folder::lock_as_owner(&args.dir)?.note_not_exported(&clients)?;
    tell_hosts(&args.dir, "this");
    output::print(&format!(
        "Noted that no exported files of {} are in use.",
        name_clients(&clients)
    ))
}

/// The names in `--spaces`.
pub(super) fn space_names(words: &[String]) -> Vec<String> {
    words.iter().map(|it| it.trim().to_owned()).filter(|it| !it.is_empty()).collect()
}

pub(super) fn install(args: &InstallArgs) -> Result<()> {
    let usual = environment::client_dir();
    let Some(dir) = args.dir.as_ref().or(usual.as_ref()) else {
        return Err(bad_input("this user has no home folder; name a folder with --dir"));
    };
    let mut input = Input::open(&args.file)?;
    let bundle = input.begin()?;
    let Party::Clients(ids) = bundle.party.clone() else {
        return Err(bundle.party.misdirected());
    };
    let (cluster, is_usual) = (bundle.cluster.clone(), Some(dir) == usual.as_ref());
    if let Some(parent) = dir.parent().filter(|_| is_usual) {
        fs::create_dir_all(parent).map_err(|error| cannot_replace(parent, error))?;
    }
    clients::install::install(dir, bundle, &ids)?;
    let flag = if is_usual { String::new() } else { format!(" --dir {}", quote_path(dir)) };
    let last = ids.last().expect("a bundle has a client");
    let example = match cluster.application == coordination::NAME {
        true if *last > 0 => example(dir, &flag),
        true => example(dir, &format!("{flag} --client 0")),
        false if is_listen_only(dir, *last) => format!("listen{flag} --client {last} --until now"),
        false => format!("send{flag} --client {last} hello"),
    };
    let keys =
        if ids.len() == 1 { format!("client {last}") } else { format!("{} clients", ids.len()) };
    let sudo = sudo(is_usual).unwrap_or_default();
    let at = dir.display();
    output::print(&format!("Installed {keys} in {at}. Try:\n  {sudo}difato {example}"))
}

fn is_listen_only(dir: &Path, client: u32) -> bool {
    let keys = load_keys::<ClientKeys>(&Paths::new(dir).client_keys(ClientId(client)));
    keys.is_ok_and(|keys| keys.listen_only)
}

pub(super) fn receive(args: &ReceiveArgs) -> Result<()> {
    let dir = args.dir.clone().or_else(environment::client_dir);
    let dir = dir.ok_or_else(|| bad_input("this user has no home folder"))?;
    if args.describe {
        return output::print(&serde_json::to_string(&Installed::read(&dir)?)?);
    }
    let mut input = Input::open(Path::new("-"))?;
    let bundle = input.begin()?;
    let Party::Clients(ids) = bundle.party.clone() else {
        return Err(bundle.party.misdirected());
    };
    if let Some(parent) = dir.parent() {
        fs::create_dir_all(parent).map_err(|error| cannot_replace(parent, error))?;
    }
    let restore = if args.older_keys {
        Restore::WithOlderKeys
    } else if args.confirm_restore {
        Restore::Confirmed
    } else {
        Restore::Unconfirmed
    };
    let received = clients::receive::receive(&dir, bundle, &ids, restore)?;
    if args.front_end {
        let folder = Folder::lock(&dir)?;
        folder.begin_noting_users(&args.guarded)?;
        args.serve.iter().try_for_each(|space| folder.set_served_space(space))?;
    }
    output::print(&serde_json::to_string(&received)?)
}

/// A command that the folder's keys suffice for. Only in the space `default` does it write.
fn example(dir: &Path, flags: &str) -> String {
    let paths = Paths::new(dir);
    let is_open = |space: &str| {
        let file = KeyFile::load(&key_file::path(&paths, space), space);
        file.is_ok_and(|file| file.is_none_or(|it| it.key.is_some()))
    };
    if is_open("default") {
        return format!("lock{flags} nightly -- echo hello");
    }
    match key_file::spaces(&paths).iter().find(|space| is_open(space)) {
        Some(space) => format!("get{flags} --space={space} --all --count"),
        None => format!("space list{flags}"),
    }
}

/// Whoever has installed the keys through sudo cannot read them without it.
fn sudo(needs_home: bool) -> Option<String> {
    let caller = environment::value("SUDO_USER")?;
    let owner = User::from_uid(Uid::effective()).ok()??.name;
    let flags = if needs_home { "-Hu" } else { "-u" };
    (caller != *owner).then(|| format!("sudo {flags} {owner} "))
}
