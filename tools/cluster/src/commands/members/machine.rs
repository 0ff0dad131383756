//! `difato client export` and `difato client install`: the files of some clients go into a
//! bundle, and come out on the clients' machine.

use std::fs;
use std::path::Path;

use anyhow::Result;
use cluster_folder::bundle::{Input, Party, Writer};
use cluster_folder::clients::install::Restore;
use cluster_folder::clients::install::check_keys;
use cluster_folder::clients::receive::Installed;
use cluster_folder::files::cannot_replace;
use cluster_folder::shell::quote_path;
use cluster_folder::space_keys::SpaceKeys;
use cluster_folder::{Folder, clients};
use coordination_client::key_file::{self, KeyFile};
use nix::unistd::{Uid, User};
use shared_registers::cluster::Paths;
use zeroize::Zeroizing;

use crate::commands::members::args::{ExportArgs, InstallArgs, ReceiveArgs};
use crate::error::bad_input;
use crate::local::fitting::fit_if_due;
use crate::session::runtime;
use crate::{catch_up, environment, output, remote};

pub(super) fn export(args: &ExportArgs) -> Result<()> {
    runtime()?.block_on(fit_if_due(&args.dir));
    let paths = Paths::new(&args.dir);
    let named = args.spaces.as_deref().map(space_names);
    if !Folder::open(&args.dir)?.has_never_run() {
        let comparison = catch_up::compare(&args.dir)?;
        comparison.check_clients(args.id.iter().copied())?;
        comparison
            .check_spaces(|space| named.as_ref().is_none_or(|it| it.contains(&space.into())))?;
    }
    check_keys(&paths, &args.id)?;
    let party = Party::Clients(args.id.clone());
    let keys = SpaceKeys::read(&paths)?;
    let spaces = keys.for_client(named.as_deref())?;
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
    let Some(machine) = &args.to else {
        let stdout = output::for_bundle("difato client install")?;
        return Writer::start(stdout, &paths, &party, &spaces)?.finish(|| Ok(()));
    };
    let mut bundle = Zeroizing::new(Vec::new());
    Writer::start(&mut *bundle, &paths, &party, &spaces)?.finish(|| Ok(()))?;
    output::print(&format!("{machine}: {}", remote::client::install(machine, bundle)?.trim_end()))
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
        false => format!("send{flag} --client {last} hello"),
    };
    let keys =
        if ids.len() == 1 { format!("client {last}") } else { format!("{} clients", ids.len()) };
    let sudo = sudo(is_usual).unwrap_or_default();
    let at = dir.display();
    output::print(&format!("Installed {keys} in {at}. Try:\n  {sudo}difato {example}"))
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
