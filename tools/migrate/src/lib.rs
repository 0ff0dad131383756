//! The only code that knows the keys, the settings and the encodings of earlier releases. All
//! other code reads one form of each file, and so needs no branches for the past.
//!
//! This crate converts bytes, and opens no file. `cluster-folder` calls it for `difato migrate`,
//! and whenever it reads a backup, a bundle or saved keys. Every conversion is idempotent, and
//! keeps the meaning that release 0.7.0 gave the file.
//!
//! No file with records or snapshots is ever converted. Guests replay old requests by the old
//! rules, and `difato cluster finish-upgrade` orders the switch to the present ones.

#![forbid(unsafe_code)]

mod fixed_keys;
pub mod relied;
pub mod settings;
#[cfg(test)]
mod tests;
mod text;

use std::fmt;

use shared_registers::cluster::{decode, parse_keys};
use toml::Table;
use zeroize::Zeroizing;

pub use crate::fixed_keys::{guest_file, has_fixed_operator_key};
use crate::relied::Fallback;
pub use crate::text::{escape_invisible, transcode};

/// The file whose presence was a setting up to release 0.7.0. Saved keys may still have it.
pub const ONE_SYNC: &str = "one-sync";

/// The present form of a file.
pub struct Conversion {
    /// The new contents.
    pub bytes: Zeroizing<Vec<u8>>,
    /// Why the old contents do not do. There is at least one cause.
    pub causes: Vec<Cause>,
}

/// Why a file needs a conversion. Its text continues a sentence that begins with the file's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The file is in the named encoding.
    Encoding(&'static str),
    /// The file has invisible characters where TOML allows none.
    Invisible,
    /// The file is valid as it is, but earlier releases read another value from it.
    InvisibleInValue,
    /// `cluster.toml` does not say that keys expire.
    FixedKeys,
    /// A guest's key file has secrets.
    GuestSecrets,
    /// The file lacks this line.
    Lacks(String),
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cause::Encoding(name) => write!(f, "is in {name}, and not in UTF-8"),
            Cause::Invisible => f.write_str(
                "has a no-break space, a byte order mark or a bare carriage return in its text",
            ),
            Cause::InvisibleInValue => f.write_str(
                "has a no-break space or a byte order mark inside a value, which earlier releases \
                 read as a plain space (to keep that character, write it as \\u00A0 or \\uFEFF in \
                 double quotes)",
            ),
            Cause::FixedKeys => f.write_str("lacks `guest_keys = \"expiring\"`"),
            Cause::GuestSecrets => f.write_str("has a guest's fixed keys"),
            Cause::Lacks(line) => write!(f, "lacks `{line}`"),
        }
    }
}

/// What a file of a cluster's folder holds, as far as a conversion must know.
#[derive(Clone, Copy, PartialEq)]
enum Form {
    Cluster,
    Guest,
    Toml,
    /// One name or number.
    Plain,
}

impl Form {
    /// `None` for a file that no release has read as text.
    fn of(name: &str) -> Option<Form> {
        match name {
            "cluster.toml" => Some(Form::Cluster),
            "server.toml" | "retired.toml" | "clients.toml" | "backups.toml" | "machines.toml"
            | "etcd-users.toml" | "saved-keys.toml" | "plan.toml" | "first-settings" => {
                Some(Form::Toml)
            }
            "served-space" | "plan.sealed" | "plan.room" | ".unfitted" => Some(Form::Plain),
            _ if name.starts_with("keys/spaces/") => {
                // A hidden file is being written. `restore-keys` keeps damaged ones as they were.
                (!name.contains("/.") && !name.ends_with(".damaged")).then_some(Form::Toml)
            }
            _ => {
                let party = name.strip_prefix("keys/")?.strip_suffix(".key")?;
                Some(if party.starts_with("guest-") { Form::Guest } else { Form::Toml })
            }
        }
    }
}

/// Whether the file with this path in a cluster's folder can need a conversion.
pub fn concerns(name: &str) -> bool {
    Form::of(name).is_some()
}

/// Converts the file that has the path `name` in a cluster's folder. Returns `None` if this
/// release reads it as release 0.7.0 did, so a no-break space in a comment may stay.
///
/// # Errors
///
/// The file is not in the present form, but no earlier release could read it either. It must stay
/// as it is, because it may be all that is left of a key. The error quotes no key.
pub fn convert(name: &str, bytes: &[u8]) -> Result<Option<Conversion>, String> {
    convert_with(name, bytes, Fallback::AS_BEFORE)
}

/// As [`convert`], with the values for the lines that a `cluster.toml` lacks.
///
/// # Errors
///
/// Those of [`convert`].
pub fn convert_with(
    name: &str,
    bytes: &[u8],
    fallback: Fallback,
) -> Result<Option<Conversion>, String> {
    let Some(form) = Form::of(name) else { return Ok(None) };
    let mut text = text::as_read_before(bytes)?;
    let mut causes: Vec<_> = misreading(form, bytes, &text)?.into_iter().collect();
    let change = match form {
        Form::Cluster => fixed_keys::expire(&text).map(|new| (new, Cause::FixedKeys)),
        Form::Guest => fixed_keys::without_secrets(&text).map(|new| (new, Cause::GuestSecrets)),
        Form::Toml | Form::Plain => None,
    };
    if let Some((new, cause)) = change {
        text = Zeroizing::new(new);
        causes.push(cause);
    }
    if form == Form::Cluster
        && let Some((new, lines)) = relied::complete_cluster(&text, fallback)
    {
        text = Zeroizing::new(new);
        causes.extend(lines.into_iter().map(Cause::Lacks));
    }
    let bytes = Zeroizing::new(text.as_bytes().to_vec());
    Ok((!causes.is_empty()).then_some(Conversion { bytes, causes }))
}

/// The contents that a file from a backup, a bundle or saved keys has in this release. A damaged
/// file stays as it is, so that its reader can report it.
pub fn converted(name: &str, bytes: &[u8]) -> Zeroizing<Vec<u8>> {
    match convert(name, bytes) {
        Ok(Some(conversion)) => conversion.bytes,
        _ => Zeroizing::new(bytes.to_vec()),
    }
}

/// The contents with which a file goes into a bundle or saved keys. Their readers cannot tell which
/// release wrote them, so [`converted`] must find nothing to change in the result.
pub fn for_archive(name: &str, bytes: &[u8]) -> Zeroizing<Vec<u8>> {
    match decode(bytes).ok().map(Zeroizing::new).and_then(|text| escape_invisible(&text)) {
        Some(escaped) => converted(name, Zeroizing::new(escaped).as_bytes()),
        None => converted(name, bytes),
    }
}

/// Why this release would not read `before` from these bytes, or a text of the same meaning.
fn misreading(form: Form, bytes: &[u8], before: &str) -> Result<Option<Cause>, String> {
    let now = decode(bytes).ok().map(Zeroizing::new);
    if now.as_deref().is_some_and(|now| now == before) {
        return Ok(None);
    }
    let cause = text::encoding_of(bytes).map_or(Cause::Invisible, Cause::Encoding);
    if form == Form::Plain {
        return Ok(Some(cause));
    }
    let values: Table = parse_keys(before)?;
    let Some((now, values_now)) = now.and_then(|now| Some((now.clone(), parse_keys(&now).ok()?)))
    else {
        return Ok(Some(cause));
    };
    if values != values_now {
        return Ok(Some(Cause::InvisibleInValue));
    }
    Ok((!first_settings(before).eq(first_settings(&now))).then_some(cause))
}

/// The lines that may be the one comment with a meaning.
fn first_settings(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| line.contains("first-settings:"))
}
