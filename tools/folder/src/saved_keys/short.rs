//! Shortens the saved keys for their text form, because a password manager limits a note's length.
//!
//! [`essentials`] drops what no program reads. [`abbreviate`] replaces the keys that follow from a
//! client's key file by their names, and [`expand`] undoes that.

use std::collections::HashMap;

use anyhow::Result;
use coordination::first_settings::PREFIX;
use coordination_client::admin::sealing_key;
use protocol::signing::SigningKey;
use shared_registers::cluster::{ClientKeys, Cluster, decode};
use zeroize::Zeroizing;

use super::forms::{CONFIG, Files};
use crate::files::parse_bytes;
use crate::kinds::Kind;

/// The clients' key files among these, with their names and ids.
pub(super) fn clients(files: &Files) -> impl Iterator<Item = (&String, u32, ClientKeys)> {
    files.iter().filter_map(|(name, bytes)| {
        let id = Kind::of(name).id.filter(|id| *name == format!("keys/client-{id}.key"))?;
        Some((name, id, parse_bytes(bytes)?))
    })
}

/// The files without the settings' comments, and without the keys that tickets (E6) or a plan (G1)
/// have replaced for good.
pub(super) fn essentials(files: &Files, cluster: &Cluster) -> Result<Files> {
    let mut short = files.clone();
    for (name, _, mut keys) in clients(files) {
        keys.replies.clear();
        if !cluster.plan().is_empty() {
            keys.orders.clear();
        }
        short.insert(name.clone(), toml::to_string(&keys)?.into_bytes().into());
    }
    for name in [CONFIG, "server.toml"] {
        let Some(text) = files.get(name).and_then(|bytes| decode(bytes).ok()) else { continue };
        let counts = |line: &&str| !line.trim_start().starts_with('#') || line.contains(PREFIX);
        let lines = String::from_iter(text.split_inclusive('\n').filter(counts));
        short.insert(name.to_owned(), lines.into_bytes().into());
    }
    Ok(short)
}

/// Each client's public keys and request keys in hexadecimal, with a name that no TOML file has.
fn named_keys(files: &Files) -> Zeroizing<Vec<(String, String)>> {
    let mut all = Zeroizing::new(Vec::new());
    for (_, id, keys) in clients(files) {
        let public = SigningKey::new(&keys.signing).public();
        all.push((hex::encode(public.bytes()), format!("\u{1}p{id}")));
        all.push((hex::encode(sealing_key(&keys.signing).bytes()), format!("\u{1}s{id}")));
        for (server, key) in keys.orders.iter().enumerate() {
            all.push((hex::encode(key.bytes()), format!("\u{1}{server}r{id}")));
        }
    }
    all
}

pub(super) fn abbreviate(files: &Files) -> Files {
    let all = named_keys(files);
    replace(files, &all.iter().map(|(key, name)| (key.as_bytes(), name.as_bytes())).collect())
}

pub(super) fn expand(files: &Files) -> Files {
    let all = named_keys(files);
    replace(files, &all.iter().map(|(key, name)| (name.as_bytes(), key.as_bytes())).collect())
}

/// Replaces whole strings, in all files but those of the clients.
fn replace(files: &Files, table: &HashMap<&[u8], &[u8]>) -> Files {
    let mut new = files.clone();
    for (name, bytes) in files.iter().filter(|(name, _)| !name.starts_with("keys/client-")) {
        let parts = bytes.split(|byte| *byte == b'"');
        let parts = Vec::from_iter(parts.map(|part| table.get(part).copied().unwrap_or(part)));
        new.insert(name.clone(), parts.join(&b'"').into());
    }
    new
}
