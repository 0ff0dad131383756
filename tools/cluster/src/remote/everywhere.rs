//! `--ssh` of `difato client`: every server's machine applies the folder's list of clients.

use std::fs::File;
use std::path::Path;

use anyhow::{Context, Result, bail};
use cluster_folder::Folder;
use cluster_folder::clients::list::ClientList;
use cluster_folder::shell::quote_path;
use shared_registers::cluster::{Paths, Retired, ServerAddresses};

use crate::output;
use crate::remote::{ssh, unit};
use crate::side_by_side::side_by_side;

/// The servers that have applied a change, and those that have not.
pub(crate) struct Applied {
    pub(crate) servers: Vec<u16>,
    missed: Vec<String>,
}

/// Applies the folder's client list.
pub(crate) fn apply(folder: &Folder) -> Applied {
    apply_on(folder, &folder.cluster.servers)
}

/// The same for some of the servers. It tries them side by side, because a revocation takes effect
/// with the first, so a dead one must not come before it.
pub(crate) fn apply_on(folder: &Folder, servers: &[ServerAddresses]) -> Applied {
    let retired = Retired::load(&folder.paths).unwrap_or_default().retired;
    let mut applied = Applied { servers: Vec::new(), missed: Vec::new() };
    let words = ["difato", "client", "apply", "--dir", unit::DIR, "-"];
    let run = |server| {
        let list = File::open(folder.list_path()).context("cannot read the list")?;
        ssh::exchange(server, &words, list.into(), ssh::drain)
    };
    for (server, outcome) in servers.iter().zip(side_by_side(servers, run)) {
        let Err(error) = outcome else {
            applied.servers.push(server.id);
            continue;
        };
        let missed = format!("{}: {error:#}", ssh::name(server));
        match retired.iter().any(|it| it.id == server.id) {
            true => output::eprint(&format!("the change did not reach the retired {missed}")),
            false => applied.missed.push(missed),
        }
    }
    applied
}

impl Applied {
    /// Fails if a server was missed.
    pub(crate) fn check(&self, folder: &Folder) -> Result<()> {
        if !self.missed.is_empty() {
            bail!(
                "the change is stored, but not in effect on {}; correct that, and finish with \
                 `difato client apply --dir {} --ssh`",
                self.missed.join(", nor on "),
                quote_path(folder.paths.dir())
            );
        }
        Ok(())
    }
}

/// Takes the folder's list to all hosts, if it has changed since a plan was made.
pub(crate) fn apply_if_changed(paths: &Paths, planned: &str) -> Result<()> {
    let folder = Folder::open(paths.dir())?;
    let version = |list: Option<ClientList>| list.map(|list| list.roster.version);
    if version(folder.list()?) == version(ClientList::parse(planned.as_bytes())) {
        return Ok(());
    }
    apply(&folder).check(&folder)
}

/// Call this before the folder changes. See [`ssh::check_sudo`].
pub(crate) fn check_sudo(dir: &Path) -> Result<()> {
    ssh::check_sudo(&Folder::open(dir)?.cluster.servers)
}
