//! Reads the files of a host that an operator's folder copies, and stores the catalog there (F3).

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::process::Stdio;

use anyhow::{Context, Result};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use cluster_folder::catalog::SignedCatalog;
use cluster_folder::catalog::acceptor::{CATALOG, PROMISE, highest_ballot};
use cluster_folder::clients::list::ClientList;
use cluster_folder::cluster_text::ClusterText;
use cluster_folder::daily::settings::BackupPolicy;
use cluster_folder::files::MAX_FILE_BYTES;
use shared_registers::cluster::{Cluster, ServerAddresses};
use zeroize::Zeroizing;

use crate::remote::ssh::Prompts;
use crate::remote::unit::DIR;
use crate::remote::{scripts, ssh};

const PRINT_FILES: &str = include_str!("scripts/print-files.sh");
/// A host whose disk hangs must not hold up the command.
const STEP_SECONDS: &str = "30";
const CLUSTER: &str = "cluster.toml";
const CLIENTS: &str = "keys/clients.key";
const BACKUPS: &str = "backups.toml";
/// The client list comes twice, once in the catalog.
const MAX_ANSWER_BYTES: u64 = 2 * MAX_FILE_BYTES;

/// What a host has. Only the signatures of the client list itself are checked.
pub(crate) struct HostFiles {
    pub(crate) server: ServerAddresses,
    pub(crate) cluster: Cluster,
    pub(crate) list: Option<ClientList>,
    pub(crate) backups: Option<BackupPolicy>,
    pub(crate) catalog: Option<SignedCatalog>,
    /// The highest that it has promised.
    pub(crate) ballot: u64,
}

/// With a `ballot`, the host first promises that one, or else this fails.
pub(crate) fn read(
    server: &ServerAddresses,
    ballot: Option<u64>,
    prompts: Prompts,
) -> Result<HostFiles> {
    let mut words = ["timeout", STEP_SECONDS].map(String::from).to_vec();
    words.extend(scripts::command(PRINT_FILES, &[&DIR, &ballot.unwrap_or(0)]));
    words.extend([CLUSTER, CLIENTS, BACKUPS, CATALOG, PROMISE].map(String::from));
    let mut text = Zeroizing::new(String::new());
    ssh::ask(server, prompts, &words, Stdio::null(), |said| {
        Ok(said.take(MAX_ANSWER_BYTES).read_to_string(&mut text)?)
    })?;
    let decode = |(name, bytes)| Some((name, Zeroizing::new(BASE64_STANDARD.decode(bytes).ok()?)));
    let files = BTreeMap::from_iter(text.lines().filter_map(|line| decode(line.split_once(' ')?)));
    let cluster =
        ClusterText::converted(files.get(CLUSTER).context("it has no server")?)?.cluster()?;
    let list = files.get(CLIENTS).map(|it| ClientList::parse(it).context("its list is damaged"));
    let catalog = files.get(CATALOG).and_then(|bytes| SignedCatalog::parse(bytes));
    Ok(HostFiles {
        server: *server,
        cluster,
        list: list.transpose()?,
        backups: files.get(BACKUPS).and_then(|bytes| BackupPolicy::from_bytes(bytes)),
        ballot: highest_ballot(files.get(PROMISE).map_or(&[], |it| it), catalog.as_ref()),
        catalog,
    })
}

/// Fails if the host has promised a higher ballot.
pub(crate) fn store(
    server: &ServerAddresses,
    catalog: &SignedCatalog,
    prompts: Prompts,
) -> Result<()> {
    let bytes = Zeroizing::new(catalog.to_bytes());
    let input = ssh::feed(move |mut pipe| pipe.write_all(&bytes))?;
    let words = ["timeout", STEP_SECONDS, "difato", "server", "catalog", "--dir", DIR, "--accept"];
    ssh::ask(server, prompts, &words, input, ssh::drain)
}
