//! `difato client export` and `difato client install`: the files of some clients go into a
//! bundle, and come out on the clients' machine.

use std::fs;

use anyhow::Result;
use cluster_folder::bundle::{Input, Party, Writer};
use cluster_folder::clients;
use cluster_folder::clients::install::check_keys;
use cluster_folder::files::cannot_replace;
use cluster_folder::shell::quote_path;
use cluster_folder::space_keys::SpaceKeys;
use shared_registers::cluster::Paths;
use zeroize::Zeroizing;

use crate::commands::members::args::{ExportArgs, InstallArgs};
use crate::error::bad_input;
use crate::{environment, output, remote};

pub(super) fn export(args: &ExportArgs) -> Result<()> {
    let paths = Paths::new(&args.dir);
    check_keys(&paths, &args.id)?;
    let party = Party::Clients(args.id.clone());
    let named = |all: &Vec<String>| {
        Vec::from_iter(all.iter().map(|it| it.trim().to_owned()).filter(|it| !it.is_empty()))
    };
    let spaces = SpaceKeys::read(&paths)?.for_client(args.spaces.as_ref().map(named).as_deref())?;
    let Some(machine) = &args.to else {
        let stdout = output::for_bundle("difato client install")?;
        return Writer::start_with(stdout, &paths, &party, &spaces)?.finish(|| Ok(()));
    };
    let mut bundle = Zeroizing::new(Vec::new());
    Writer::start_with(&mut *bundle, &paths, &party, &spaces)?.finish(|| Ok(()))?;
    output::print(&format!("{machine}: {}", remote::client::install(machine, bundle)?.trim_end()))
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
        true if *last > 0 => format!("lock{flag} nightly -- echo hello"),
        true => format!("lock{flag} --client 0 nightly -- echo hello"),
        false => format!("send{flag} --client {last} hello"),
    };
    let keys =
        if ids.len() == 1 { format!("client {last}") } else { format!("{} clients", ids.len()) };
    output::print(&format!("Installed {keys} in {}. Try:\n  difato {example}", dir.display()))
}
