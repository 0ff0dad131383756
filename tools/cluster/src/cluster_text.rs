//! Changes values in the text of a `cluster.toml`. Its comments and its layout stay as they are.

use std::collections::BTreeSet;
use std::fs::File;

use anyhow::{Context, Result};
use nix::fcntl::{Flock, FlockArg};
use serde::Deserialize;
use shared_registers::cluster::{Cluster, Paths, ServerAddresses, decode, names};
use shared_registers::crypto::ClusterId;
use toml::{Spanned, Value};

use crate::error::bad_input;

/// The text of a valid `cluster.toml`.
pub(crate) struct ClusterText(String);

/// The values that can be changed, and where they are in the text.
#[derive(Deserialize)]
struct Spans {
    cluster_id: Spanned<String>,
    first_cluster_id: Option<String>,
    server: Vec<ServerSpans>,
}

#[derive(Deserialize)]
struct ServerSpans {
    id: usize,
    trusted: Spanned<String>,
    payload: Spanned<String>,
}

impl ClusterText {
    /// Takes a file's bytes. Other encodings become UTF-8.
    pub(crate) fn new(bytes: &[u8]) -> Result<ClusterText> {
        let text = ClusterText(match str::from_utf8(bytes) {
            Ok(text) if Cluster::parse(text).is_ok() => text.to_owned(),
            _ => decode(bytes).map_err(invalid)?,
        });
        text.cluster().map(|_| text)
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    pub(crate) fn cluster(&self) -> Result<Cluster> {
        Cluster::parse(&self.0).map_err(invalid)
    }

    /// Sets the addresses of all servers, which are given by id.
    pub(crate) fn set_addresses(&mut self, servers: &[ServerAddresses]) -> Result<()> {
        check_addresses(servers)?;
        let spans: Spans = toml::from_str(&self.0)?;
        let mut edits = Vec::new();
        for ServerSpans { id, trusted, payload } in spans.server {
            edits.extend([(trusted, servers[id].trusted), (payload, servers[id].payload)]);
        }
        edits.retain(|(old, new)| names::from_text(old.get_ref()) != Ok(*new));
        edits.sort_by_key(|(old, _)| old.span().start);
        for (old, new) in edits.iter().rev() {
            let text = names::to_text(new);
            let plain = |c: char| c.is_ascii_alphanumeric() || "-_.:[]%".contains(c);
            if new.port() == 0 || new.ip().is_unspecified() || !text.chars().all(plain) {
                return Err(bad_input(format!(
                    "nobody can connect to {text:?}; give the address or name of one machine, and \
                     a port above 0"
                )));
            }
            self.0.replace_range(old.span(), &Value::from(text).to_string());
        }
        Ok(())
    }

    /// Sets the cluster id. The first id is kept, because stored secrets are bound to it.
    pub(crate) fn set_id(&mut self, id: ClusterId) -> Result<()> {
        let Spans { cluster_id: old, first_cluster_id, .. } = toml::from_str(&self.0)?;
        if first_cluster_id.is_none() {
            let rest = &self.0[old.span().end..];
            let line_end = old.span().end + rest.find(['\r', '\n']).unwrap_or(rest.len());
            let newline = if rest.contains('\r') { "\r\n" } else { "\n" };
            let comment = "# Written by `difato restore`. Do not change it: secrets depend on it.";
            let lines =
                format!("{newline}{comment}{newline}first_cluster_id = {:?}", old.get_ref());
            self.0.insert_str(line_end, &lines);
        }
        self.0.replace_range(old.span(), &format!("{:?}", hex::encode(id.0)));
        Ok(())
    }
}

/// Keeps other commands from changing the configuration and the keys, until it is dropped.
pub(crate) fn lock(paths: &Paths) -> Result<Flock<File>> {
    File::open(paths.dir())
        .and_then(|dir| Flock::lock(dir, FlockArg::LockExclusive).map_err(|(_, why)| why.into()))
        .with_context(|| format!("cannot lock {}", paths.dir().display()))
}

fn invalid(why: String) -> anyhow::Error {
    bad_input(format!("cluster.toml: {why}"))
}

fn check_addresses(servers: &[ServerAddresses]) -> Result<()> {
    let mut taken = BTreeSet::new();
    let mut all = servers.iter().flat_map(|server| [server.trusted, server.payload]);
    match all.find(|address| !taken.insert(*address)) {
        Some(twice) => Err(bad_input(format!(
            "{} would be used twice; each process needs its own address",
            names::to_text(&twice)
        ))),
        None => Ok(()),
    }
}
