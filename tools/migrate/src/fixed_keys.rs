//! Ends the *fixed keys* of releases 0.1 and 0.2, which later ones up to 0.7.0 still offered. Each
//! guest shared a key for good with each client, each other guest and the operator.
//!
//! These keys only authenticated connections, so nothing that is stored depends on them (E6).
//! `guest_keys` in `cluster.toml` said how far a folder was:
//!
//! | `guest_keys` | `guest-I.key` | `operator.key` | `admin.key` |
//! |---|---|---|---|
//! | no line, or `fixed` | secrets and public keys | shared with the guests | none |
//! | `prepared` | secrets and public keys | derived from client 0's key | with the operator |
//! | `expiring` | only public keys | derived from client 0's key | with the operator |

use toml::Table;
use toml_edit::{DocumentMut, value};

use crate::text;

const KEY: &str = "guest_keys";
/// What a guest's key file had besides `publics`.
const SECRETS: [&str; 3] = ["replies", "operator", "forwards"];

/// The value of `guest_keys` in lower case. `None` if the text is no `cluster.toml`.
fn scheme(file: &DocumentMut) -> Option<String> {
    file.get("cluster_id")?;
    let name = file.get(KEY).map_or(Some("fixed"), |line| line.as_str())?;
    Some(name.to_ascii_lowercase())
}

/// Whether the `operator.key` beside this `cluster.toml` is one that only old guests accept.
pub fn has_fixed_operator_key(cluster_toml: &[u8]) -> bool {
    let file = text::as_read_before(cluster_toml).ok().and_then(|text| text.parse().ok());
    file.and_then(|file| scheme(&file)).is_some_and(|name| name == "fixed")
}

/// The text of `cluster.toml` with keys that expire, unless it has them. All other lines stay,
/// because the cluster's id binds the words of a comment.
pub(crate) fn expire(text: &str) -> Option<String> {
    let mut file: DocumentMut = text.parse().ok()?;
    if !matches!(scheme(&file)?.as_str(), "fixed" | "prepared") {
        return None;
    }
    let is_new = !file.contains_key(KEY);
    file[KEY] = value("expiring");
    if let Some(mut key) = file.key_mut(KEY).filter(|_| is_new) {
        key.leaf_decor_mut().set_prefix("# Written by `difato migrate`. Do not remove it.\n");
    }
    Some(file.to_string())
}

/// The text of a guest's key file without secrets, if it has any.
pub(crate) fn without_secrets(text: &str) -> Option<String> {
    let file: Table = text.parse().ok()?;
    SECRETS.iter().any(|key| file.contains_key(*key)).then(|| only_publics(file))
}

/// A guest's key file from that of its host, which has the same public keys.
pub fn guest_file(host_file: &[u8]) -> Option<String> {
    Some(only_publics(text::as_read_before(host_file).ok()?.parse().ok()?))
}

fn only_publics(mut file: Table) -> String {
    let publics = file.remove("publics").unwrap_or(toml::Value::Array(Vec::new()));
    Table::from_iter([("publics".to_owned(), publics)]).to_string()
}
