//! Changes values in the text of a `cluster.toml`. Its comments and its layout stay as they are.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;
use std::{fs, io};

use anyhow::{Context, Result};
use nix::fcntl::{Flock, FlockArg};
use serde::Deserialize;
use shared_registers::cluster::{Cluster, Paths, ServerAddresses, decode, names};
use shared_registers::crypto::{ClusterId, PublicKey};
use toml::{Spanned, Value};

use crate::error::bad_input;
use crate::files::{become_owner, cannot_replace, sync};

/// The text of a valid `cluster.toml`.
#[derive(Clone)]
pub struct ClusterText(String);

/// The values that can be changed, and where they are in the text.
#[derive(Deserialize)]
struct Spans {
    cluster_id: Spanned<String>,
    first_cluster_id: Option<String>,
    guest_keys: Option<Spanned<String>>,
    admin_key: Option<Spanned<String>>,
    limits: Option<LimitSpans>,
    server: Vec<ServerSpans>,
}

#[derive(Deserialize)]
struct LimitSpans {
    ring_bytes: Option<Spanned<u64>>,
}

#[derive(Deserialize)]
struct ServerSpans {
    id: usize,
    trusted: Spanned<String>,
    payload: Spanned<String>,
}

impl ClusterText {
    /// Takes a file's bytes. Other encodings become UTF-8.
    pub fn new(bytes: &[u8]) -> Result<ClusterText> {
        let text = ClusterText(match str::from_utf8(bytes) {
            Ok(text) if Cluster::parse(text).is_ok() => text.to_owned(),
            _ => decode(bytes).map_err(invalid)?,
        });
        text.cluster().map(|_| text)
    }

    /// Reads a folder's file.
    pub fn load(paths: &Paths) -> Result<ClusterText> {
        let path = paths.cluster_toml();
        let bytes = fs::read(&path).with_context(|| format!("cannot change {}", path.display()))?;
        ClusterText::new(&bytes)
    }

    /// Replaces a folder's file.
    pub fn save(&self, paths: &Paths) -> Result<()> {
        let path = paths.cluster_toml();
        replace(&path, self.as_bytes()).map_err(|error| cannot_replace(&path, error))
    }

    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    pub fn cluster(&self) -> Result<Cluster> {
        Cluster::parse(&self.0).map_err(invalid)
    }

    /// Sets the addresses of all servers, which are given by id.
    pub fn set_addresses(&mut self, servers: &[ServerAddresses]) -> Result<()> {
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
    pub fn set_id(&mut self, id: ClusterId) -> Result<()> {
        let Spans { cluster_id: old, first_cluster_id, .. } = toml::from_str(&self.0)?;
        if first_cluster_id.is_none() {
            let comment = "# Written by `difato restore`. Do not change it: secrets depend on it.";
            self.insert_after(&old, [comment, &format!("first_cluster_id = {:?}", old.get_ref())]);
        }
        self.0.replace_range(old.span(), &format!("{:?}", hex::encode(id.0)));
        Ok(())
    }

    /// Sets `ring_bytes`, for a cluster that has no register files yet.
    pub fn set_ring_bytes(&mut self, bytes: u64) -> Result<()> {
        let Spans { limits, .. } = toml::from_str(&self.0)?;
        let missing = || bad_input("cluster.toml has no line `ring_bytes` to change");
        let old = limits.and_then(|limits| limits.ring_bytes).ok_or_else(missing)?;
        self.0.replace_range(old.span(), &bytes.to_string());
        self.cluster().map(drop)
    }

    /// Sets `guest_keys`.
    pub fn set_guest_keys(&mut self, mode: &str) -> Result<()> {
        let Spans { cluster_id, guest_keys, .. } = toml::from_str(&self.0)?;
        let comment = "# Written by `difato keys`: connections get keys that last 90 seconds.";
        match guest_keys {
            Some(old) => self.0.replace_range(old.span(), &format!("{mode:?}")),
            None => self.insert_after(&cluster_id, [comment, &format!("guest_keys = {mode:?}")]),
        }
        Ok(())
    }

    /// Sets `admin_key`.
    pub fn set_admin_key(&mut self, key: &PublicKey) -> Result<()> {
        let Spans { cluster_id, admin_key, .. } = toml::from_str(&self.0)?;
        let (key, comment) = (hex::encode(key.bytes()), "# The public half of keys/admin.key.");
        match admin_key {
            Some(old) => self.0.replace_range(old.span(), &format!("{key:?}")),
            None => self.insert_after(&cluster_id, [comment, &format!("admin_key = {key:?}")]),
        }
        Ok(())
    }

    /// Adds two lines after the line of a value.
    fn insert_after(&mut self, value: &Spanned<String>, [first, second]: [&str; 2]) {
        let rest = &self.0[value.span().end..];
        let line_end = value.span().end + rest.find(['\r', '\n']).unwrap_or(rest.len());
        let newline = if rest.contains('\r') { "\r\n" } else { "\n" };
        self.0.insert_str(line_end, &format!("{newline}{first}{newline}{second}"));
    }
}

/// Keeps other commands from changing the configuration and the keys, until it is dropped.
pub fn lock(paths: &Paths) -> Result<Flock<File>> {
    File::open(paths.dir())
        .and_then(|dir| Flock::lock(dir, FlockArg::LockExclusive).map_err(|(_, why)| why.into()))
        .with_context(|| format!("cannot lock {}", paths.dir().display()))
}

/// Replaces a file atomically. It keeps its owner and its mode, and a link to it stays a link.
fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let (mut path, mut old) = (std::path::absolute(path)?, path.symlink_metadata()?);
    if old.is_symlink() {
        // Whoever owns the folder can change the link, and must not lead root to another file.
        become_owner(&path.parent().unwrap_or(&path).metadata()?)?;
        (path, old) = (path.canonicalize()?, path.metadata()?);
    }
    let folder = path.parent().unwrap_or(&path);
    let new = tempfile::Builder::new().prefix(".cluster-").tempfile_in(folder)?;
    let mut file = new.as_file();
    file.write_all(bytes)?;
    // The owner may not be a member of the file's group.
    let owned = fchown(file, Some(old.uid()), Some(old.gid()))
        .or_else(|_| fchown(file, Some(old.uid()), None));
    // On a shared volume, a file that everyone can read may change its owner.
    if old.mode() & 0o004 == 0 {
        owned?;
    }
    file.set_permissions(old.permissions())?;
    file.sync_all()?;
    new.persist(&path)?;
    sync(folder)
}

fn invalid(why: String) -> anyhow::Error {
    bad_input(format!("cluster.toml: {why}"))
}

pub fn check_addresses(servers: &[ServerAddresses]) -> Result<()> {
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

/// The id with which a cluster began. All its generations and restores have it in common.
pub fn first_id(cluster: &Cluster) -> String {
    let first = cluster.first_cluster_id.as_deref().map(str::to_ascii_lowercase);
    first.unwrap_or_else(|| hex::encode(cluster.id().0))
}
