//! `--ssh` of `difato client`: a folder's list goes in, and every server's machine applies it.

use std::fs::File;

use anyhow::{Context, Result, bail};
use shared_registers::cluster::Retired;

use super::folder::Folder;
use crate::shell::quote_path;
use crate::{output, server, ssh};

/// The servers that have applied the list, and those that have not.
pub(super) struct Applied {
    pub(super) servers: Vec<u16>,
    missed: Vec<String>,
}

/// Tries every server, also after a failure: a revocation takes effect with the first.
pub(super) fn apply(folder: &Folder) -> Applied {
    let retired = Retired::load(&folder.paths).unwrap_or_default().retired;
    let mut applied = Applied { servers: Vec::new(), missed: Vec::new() };
    for server in &folder.cluster.servers {
        let words = ["difato", "client", "apply", "--dir", server::DIR, "-"];
        let list = File::open(folder.list_path()).context("cannot read the list");
        let Err(error) = list.and_then(|list| ssh::run(server, &words, list)) else {
            applied.servers.push(server.id);
            continue;
        };
        let missed = format!("{}: {error:#}", ssh::name(server));
        match retired.iter().any(|it| it.id == server.id) {
            true => output::eprint(&format!("the list did not reach the retired {missed}")),
            false => applied.missed.push(missed),
        }
    }
    applied
}

impl Applied {
    /// Fails if a server was missed.
    pub(super) fn check(&self, folder: &Folder) -> Result<()> {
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
