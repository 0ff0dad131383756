//! `difato client export` and `difato client install`: the files of some clients go into a
//! [bundle], and come out on the clients' machine.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use client::directory;
use client::generation::has_only_clients;
use protocol::generation::{Plan, SignedPlan};
use shared_registers::cluster::{ClientKeys, Cluster, Paths, load_keys};
use zeroize::Zeroizing;

use crate::bundle::{Bundle, Input, Party, Writer};
use crate::commands::generation::first_id;
use crate::commands::members::args::{ExportArgs, InstallArgs};
use crate::commands::members::folder::Folder;
use crate::error::bad_input;
use crate::files::{cannot_replace, sync, sync_all};
use crate::shell::quote_path;
use crate::{bundle, environment, new_folder, output};

pub(super) fn export(args: &ExportArgs) -> Result<()> {
    let paths = Paths::new(&args.dir);
    check_keys(&paths, &args.id)?;
    let stdout = bundle::stdout("difato client install")?;
    Writer::start(stdout, &paths, &Party::Clients(args.id.clone()))?.finish(|| Ok(()))
}

/// Fails unless the folder has the keys of these clients, and none is revoked.
fn check_keys(paths: &Paths, ids: &BTreeSet<u32>) -> Result<()> {
    let (cluster, changes) = (Cluster::load(paths)?, directory::load(paths)?);
    for id in ids {
        let client = directory::find(paths, &cluster, &changes, *id)?;
        load_keys::<ClientKeys>(&paths.client_keys(client))?;
    }
    Ok(())
}

pub(super) fn install(args: &InstallArgs) -> Result<()> {
    let usual = environment::client_dir();
    let Some(dir) = args.dir.as_ref().or(usual.as_ref()) else {
        return Err(bad_input("this user has no home folder; name a folder with --dir"));
    };
    let mut input = Input::open(&args.file)?;
    let bundle = input.begin()?;
    let Party::Clients(ids) = bundle.party.clone() else {
        return Err(bad_input(
            "this is a server's bundle; give it to `sudo difato server install`",
        ));
    };
    let (cluster, is_usual) = (bundle.cluster.clone(), Some(dir) == usual.as_ref());
    if Paths::new(dir).cluster_toml().exists() {
        update(&Folder::open(dir)?, bundle, &ids)?;
    } else {
        if let Some(parent) = dir.parent().filter(|_| is_usual) {
            fs::create_dir_all(parent).map_err(|error| cannot_replace(parent, error))?;
        }
        new_folder::create(dir, |paths| unpack(bundle, paths, &ids))?;
    }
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

fn unpack(bundle: Bundle<'_>, to: &Paths, ids: &BTreeSet<u32>) -> Result<()> {
    bundle.unpack(to)?;
    check_keys(to, ids)?;
    sync_all(to.dir(), ids.len()).context("cannot sync the new files to their disk")
}

/// Whether a plan has replaced the cluster of this clients' folder by `cluster`.
fn is_later_generation(Folder { paths, cluster: own }: &Folder, cluster: &Cluster) -> Result<bool> {
    let plan = SignedPlan::of(cluster)?.map(|signed| signed.plan);
    let own_time = SignedPlan::of(own)?.map(|signed| signed.plan.time);
    let replaces = |plan: Plan| {
        // The plan of a restore names only the generation of its backup.
        let is_newer = first_id(cluster) == first_id(own) && Some(plan.time) > own_time;
        is_newer || plan.base == own.id().0 || plan.continues().contains(&own.id())
    };
    Ok(has_only_clients(paths) && plan.is_some_and(replaces))
}

/// Adds the bundle's keys to a folder of the same cluster, and replaces the rotated ones.
fn update(folder: &Folder, bundle: Bundle<'_>, ids: &BTreeSet<u32>) -> Result<()> {
    let (paths, at) = (&folder.paths, folder.paths.dir().display());
    let is_later = is_later_generation(folder, &bundle.cluster)?;
    if folder.cluster.id() != bundle.cluster.id() && !is_later {
        return Err(bad_input(format!(
            "{at} belongs to another cluster and was not changed; move it away, or name another \
             folder with --dir"
        )));
    }
    let _lock = folder.lock()?;
    let cannot = |error| cannot_replace(paths.dir(), error);
    let hidden = new_folder::hidden_in(paths.dir()).map_err(cannot)?;
    let (new, party) = (Paths::new(hidden.path()), bundle.party.clone());
    unpack(bundle, &new, ids)?;
    if directory::load(&new)?.version < directory::load(paths)?.version {
        return Err(bad_input(format!(
            "the bundle is older than the keys in {at}, which were not changed; export it again"
        )));
    }
    let read = |path: &Path| fs::read(path).ok().map(Zeroizing::new);
    let mut files = Vec::from_iter(party.files(&new).into_iter().zip(party.files(paths)));
    files.extend(is_later.then(|| (new.cluster_toml(), paths.cluster_toml())));
    files.retain(|(new, old)| new.exists() && read(new) != read(old));
    if files.is_empty() {
        return Err(bad_input(format!(
            "these keys are installed already in {at}, and nothing was changed"
        )));
    }
    fs::create_dir_all(paths.keys())
        .and_then(|()| files.iter().try_for_each(|(new, old)| fs::rename(new, old)))
        .and_then(|()| sync(&paths.keys()))
        .and_then(|()| sync(paths.dir()))
        .map_err(cannot)
}
