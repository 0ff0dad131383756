//! Rewrites `cluster.toml` for a new generation of the cluster: the servers and keys that a signed
//! *plan* describes.
//!
//! A client that has followed the cluster saves the plan, so that its next start does not depend on
//! the old servers (G8). The file belongs to the operator, so its comments and other settings stay.
//! Other processes may read it at any time, so it is replaced by an atomic rename, and only with a
//! text that parses.
//!
//! `docs/internals/protocol` has the rules that labels such as G8 name, and a glossary.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use atomic_write_file::AtomicWriteFile;
use protocol::generation::{Origin, SignedPlan};
use shared_registers::cluster::{Cluster, Paths, decode};
use shared_registers::crypto::ClusterId;
use toml_edit::{ArrayOfTables, DocumentMut, Table, value};

/// The text of the plan's `cluster.toml`, from that of an earlier generation.
///
/// # Errors
///
/// The text or the result is no valid `cluster.toml`.
pub fn advance(text: &str, signed: &SignedPlan) -> Result<String, String> {
    let (old, plan) = (Cluster::parse(text)?, &signed.plan);
    let mut file: DocumentMut = text.parse().map_err(|error| format!("{error}"))?;
    // Stored secrets are bound to the cluster's first id, so keep that id before it is overwritten.
    // A plan that starts an empty cluster inherits no secrets.
    if old.first_cluster_id.is_none() && plan.origin != Origin::Nothing {
        file["first_cluster_id"] = value(hex::encode(old.id().0));
    }
    file["cluster_id"] = value(hex::encode(plan.id().0));
    // A cluster has `2f + 1` servers.
    file["f"] = value(plan.servers.len() as i64 / 2);
    file["guest_keys"] = value("expiring");
    file["plan"] = value(hex::encode(signed.encode()));
    let tables = (0..).zip(&plan.servers).map(|(id, server)| {
        let mut table = Table::new();
        table["id"] = value::<i64>(id);
        table["trusted"] = value(&server.trusted);
        table["payload"] = value(&server.payload);
        table
    });
    file.remove("server");
    file["server"] = ArrayOfTables::from_iter(tables).into();
    let text = file.to_string();
    Cluster::parse(&text).map(|_| text)
}

/// Whether a folder holds only the files of clients, so that its `cluster.toml` can be replaced
/// alone. In a folder of a server or of the operator, other files must change with it.
pub fn has_only_clients(paths: &Paths) -> bool {
    !paths.dir().join("registers").exists() && !paths.operator_keys().exists()
}

/// Updates the `cluster.toml` of a client that has followed the cluster from the generation `from`
/// (G8). Does nothing in a folder of a server or of the operator.
pub(crate) fn save(dir: &Path, from: &ClusterId, signed: &SignedPlan) -> io::Result<()> {
    let paths = Paths::new(dir);
    if !has_only_clients(&paths) {
        return Ok(());
    }
    let path = paths.cluster_toml();
    let (old, text) = (path.symlink_metadata()?, decode(&fs::read(&path)?));
    let text = text.map_err(io::Error::other)?;
    // Another process or the operator has changed the file already, perhaps to a later generation.
    if Cluster::parse(&text).map_err(io::Error::other)?.id() != *from {
        return Ok(());
    }
    // The rename would replace the link, and leave the file behind it out of date.
    if old.is_symlink() {
        return Err(io::Error::other("it is a link"));
    }
    let text = advance(&text, signed).map_err(io::Error::other)?;
    // The new file keeps the mode of the old one, and its owner if this process may give it away.
    let mut file = AtomicWriteFile::open(&path)?;
    file.write_all(text.as_bytes())?;
    file.commit()
}
