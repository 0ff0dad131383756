//! Changes values in the text of a `cluster.toml`. Its comments and its layout stay as they are.

pub mod planned;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::{Context, Result};
use client::generation::advance;
use coordination::first_settings::{ClusterOrigin, FIRST_SPACES, FirstSettings, PREFIX};
use coordination::{KeyId, Service};
use coordination_client::key_file::KeyFile;
use migration::relied::Fallback;
use protocol::generation::SignedPlan;
use shared_registers::cluster::{Cluster, Paths, ProgramDigest, ServerAddresses, decode, names};
use shared_registers::crypto::{ClusterId, PublicKey};
use toml_edit::{DocumentMut, Item, Value};

use crate::error::bad_input;
use crate::files::read_current;
use crate::kept;
use crate::space_keys::SpaceKeys;

/// The text of a valid `cluster.toml`.
#[derive(Clone)]
pub struct ClusterText(String);

impl ClusterText {
    /// Takes a file's bytes.
    pub fn new(bytes: &[u8]) -> Result<ClusterText> {
        let text = ClusterText(decode(bytes).map_err(invalid)?);
        text.cluster().map(|_| text)
    }

    /// Takes the bytes of a file that any release has read, such as one from a bundle.
    pub fn converted(bytes: &[u8]) -> Result<ClusterText> {
        ClusterText::converted_with(bytes, Fallback::AS_BEFORE)
    }

    /// As [`Self::converted`], for a file with which all servers begin anew, such as a backup's. A
    /// missing line gets the value of a new cluster, because the file may have lost a strong one.
    pub(crate) fn for_new_servers(bytes: &[u8]) -> Result<ClusterText> {
        ClusterText::converted_with(bytes, Fallback::SAFE)
    }

    fn converted_with(bytes: &[u8], fallback: Fallback) -> Result<ClusterText> {
        let conversion =
            migration::convert_with("cluster.toml", bytes, fallback).map_err(invalid)?;
        ClusterText::new(conversion.as_ref().map_or(bytes, |conversion| &conversion.bytes))
    }

    /// Raises the limits of an earlier release, for a cluster that gets new register files.
    pub(crate) fn raise_old_limits(&mut self) {
        if let Some(raised) = migration::settings::for_new_registers(&self.0) {
            self.0 = raised;
        }
    }

    /// Reads a folder's file, with first settings that it has lost and that the folder has
    /// [`kept`].
    pub fn load(paths: &Paths) -> Result<ClusterText> {
        let path = paths.cluster_toml();
        let mut text = ClusterText::new(&read_current(paths, &path)?)?;
        if text.origin()?.lacks_first_settings(&text.0) {
            text.mend(&[&kept::read_copy(paths)], &SpaceKeys::read(paths).unwrap_or_default())?;
        }
        Ok(text)
    }

    /// Puts lost or altered first settings back: from `others`, which may be of any generation, or
    /// from the id and the first `keys`. Fails if the text then has no usable ones.
    pub(crate) fn find_first_settings(
        &mut self,
        others: &[&ClusterText],
        keys: &SpaceKeys,
    ) -> Result<()> {
        self.mend(&Vec::from_iter(others.iter().map(|other| other.0.as_str())), keys)?;
        self.first_settings().map(drop)
    }

    fn mend(&mut self, sources: &[&str], keys: &SpaceKeys) -> Result<()> {
        if let Some(mended) = self.origin()?.mend(&self.0, sources, &first_keys(keys)) {
            self.0 = mended;
        }
        Ok(())
    }

    pub(crate) fn copy_of_first_settings(&self) -> Option<String> {
        self.origin().ok()?.copy_from(&self.0)
    }

    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn cluster(&self) -> Result<Cluster> {
        Cluster::parse(&self.0).map_err(invalid)
    }

    /// The text of a later generation.
    pub fn advanced(&self, signed: &SignedPlan) -> Result<ClusterText> {
        ClusterText::new(advance(&self.0, signed).map_err(bad_input)?.as_bytes())
    }

    /// Sets the addresses of all servers, which are given by id.
    pub fn set_addresses(&mut self, servers: &[ServerAddresses]) -> Result<()> {
        check_addresses(servers)?;
        self.edit(|file| {
            for index in 0..servers.len() {
                let table = &mut file["server"][index];
                let id = table["id"].as_integer().context("a server has no id")?;
                let ServerAddresses { trusted, payload, .. } = servers[id as usize];
                for (key, new) in [("trusted", trusted), ("payload", payload)] {
                    if table[key].as_str().map(names::from_text) != Some(Ok(new)) {
                        set(&mut table[key], address_text(&new)?);
                    }
                }
            }
            Ok(())
        })
    }

    /// Sets the cluster id. The first id is kept, because stored secrets are bound to it.
    pub fn set_id(&mut self, id: ClusterId) -> Result<()> {
        let comment = "Written by `difato restore`. Do not change it: secrets depend on it.";
        let old = self.cluster()?;
        if old.first_cluster_id.is_none() {
            self.set_line("first_cluster_id", &first_id(&old), comment)?;
        }
        self.set_line("cluster_id", &hex::encode(id.0), comment)
    }

    fn origin(&self) -> Result<ClusterOrigin> {
        Ok(ClusterOrigin::of(self.cluster()?.id()))
    }

    /// The settings with which the cluster began, unless that was at level 0.
    pub fn first_settings(&self) -> Result<Option<FirstSettings>> {
        self.origin()?.first_settings(&self.0).map_err(|it| invalid(it.to_string()))
    }

    /// Whether the id shows it. Each cluster with first settings began so, even if they are lost.
    pub(crate) fn began_syncing_first(&self) -> bool {
        !matches!(self.first_settings(), Ok(None))
    }

    /// The coordination service before its first request.
    pub(crate) fn first_state(&self) -> Result<Service> {
        let make = self.origin()?.first_state(&self.0);
        Ok(make.map_err(|why| invalid(why.to_string()))?())
    }

    /// Replaces the first settings, and so the id, of a cluster that has never run.
    pub fn replace_first_settings(&mut self, new: Option<&FirstSettings>) -> Result<()> {
        let id = self.origin()?.with_service(new).id();
        let start = self.0.find(PREFIX).context("cluster.toml has no first settings")?;
        let end = self.0[start..].find('\n').map_or(self.0.len(), |length| start + length);
        self.0.replace_range(start..end, &new.map(ToString::to_string).unwrap_or_default());
        self.set_line("cluster_id", &hex::encode(id.0), "")
    }

    /// Sets `max_payload_bytes`. Fails if the rings are too small for it.
    pub fn set_max_payload_bytes(&mut self, bytes: usize) -> Result<()> {
        self.edit(|file| {
            set(&mut file["limits"]["max_payload_bytes"], i64::try_from(bytes)?);
            Ok(())
        })?;
        self.cluster().map(drop)
    }

    /// Sets `ring_bytes`, for a cluster that has no register files yet.
    pub fn set_ring_bytes(&mut self, bytes: u64) -> Result<()> {
        self.edit(|file| {
            if file.get("limits").and_then(|limits| limits.get("ring_bytes")).is_none() {
                return Err(bad_input("cluster.toml has no line `ring_bytes` to change"));
            }
            set(&mut file["limits"]["ring_bytes"], i64::try_from(bytes).unwrap_or(i64::MAX));
            Ok(())
        })?;
        self.cluster().map(drop)
    }

    /// Sets a line of `[limits]` to a value in the notation of TOML. The caller checks the result.
    pub fn set_limit(&mut self, name: &str, value: &str) -> Result<()> {
        self.edit(|file| {
            set(&mut file["limits"][name], value.parse::<Value>()?.decorated(" ", ""));
            Ok(())
        })
    }

    /// Makes `application` name a program (J1).
    pub fn set_program(&mut self, program: ProgramDigest) -> Result<()> {
        self.set_line("application", &program.to_application(), "")
    }

    /// Sets `admin_key`.
    pub(crate) fn set_admin_key(&mut self, key: &PublicKey) -> Result<()> {
        self.set_line("admin_key", &hex::encode(key.bytes()), "The public half of keys/admin.key.")
    }

    /// Takes all that clients trust from the operator's text, because a host has written this one.
    pub fn take_trusted_lines(&mut self, operators: &ClusterText) -> Result<()> {
        let plan = (self.cluster()?.id() == operators.cluster()?.id()).then_some("plan");
        let from: DocumentMut = operators.0.parse()?;
        self.edit(|file| {
            for key in ["clients", "sealing_keys", "admin_key"].into_iter().chain(plan) {
                match from.get(key).and_then(Item::as_value) {
                    Some(value) => set(&mut file[key], value.clone()),
                    None => drop(file.remove(key)),
                }
            }
            Ok(())
        })?;
        self.mend(&[&operators.0], &SpaceKeys::default())
    }

    /// Sets a value outside the tables. A new line gets the comment.
    fn set_line(&mut self, key: &str, value: &str, comment: &str) -> Result<()> {
        self.edit(|file| {
            let is_new = !file.contains_key(key);
            set(&mut file[key], value);
            if let Some(mut key) = file.key_mut(key).filter(|_| is_new) {
                key.leaf_decor_mut().set_prefix(format!("# {comment}\n"));
            }
            Ok(())
        })
    }

    fn edit(&mut self, change: impl FnOnce(&mut DocumentMut) -> Result<()>) -> Result<()> {
        let mut file: DocumentMut = self.0.parse()?;
        change(&mut file)?;
        self.0 = file.to_string();
        Ok(())
    }
}

/// The pairs of keys with which the [`FIRST_SPACES`] may have begun.
fn first_keys(keys: &SpaceKeys) -> Vec<[KeyId; 2]> {
    let files = keys.files().into_iter().filter_map(|(_, text)| KeyFile::parse(text.as_bytes()));
    let first = Vec::from_iter(files.filter(|file| file.id.counter == 1));
    let [default, etcd] = FIRST_SPACES
        .map(|space| Vec::from_iter(first.iter().filter(|it| it.space == space).map(|it| it.id)));
    default.iter().flat_map(|default| etcd.iter().map(|etcd| [*default, *etcd])).collect()
}

/// Replaces a value, and keeps the spaces and the comment around it.
fn set(item: &mut Item, new: impl Into<Value>) {
    let mut new = new.into();
    if let Some(old) = item.as_value() {
        *new.decor_mut() = old.decor().clone();
    }
    *item = new.into();
}

fn address_text(address: &SocketAddr) -> Result<String> {
    let text = names::to_text(address);
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.:[]%".contains(c);
    if address.port() == 0 || address.ip().is_unspecified() || !text.chars().all(plain) {
        return Err(bad_input(format!(
            "nobody can connect to {text:?}; give the address or name of one machine, and a port \
             above 0"
        )));
    }
    Ok(text)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_survive_a_change() {
        let folder = testing::processes::Folder::made(1, 1, |_| {});
        let plain = std::fs::read_to_string(folder.paths().cluster_toml()).unwrap();
        let old = format!("# ours\n{}", plain.replace('\n', "  # why\n"));
        let mut text = ClusterText::new(old.as_bytes()).unwrap();
        let mut servers = text.cluster().unwrap().servers;
        let was = std::mem::replace(&mut servers[1].payload, "10.9.8.7:6".parse().unwrap());
        text.set_addresses(&servers).unwrap();
        assert_eq!(text.0, old.replace(&format!("\"{was}\""), "\"10.9.8.7:6\""));
    }
}
