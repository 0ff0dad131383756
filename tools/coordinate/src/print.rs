//! Entries and other results go in, and lines of text or JSON come out. No control character of a
//! key or value reaches a terminal.

use std::borrow::Cow;
use std::io::{self, IsTerminal};

use anyhow::Result;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
pub(super) use cluster_tools::output::json_line;
use cluster_tools::output::{self, Output};
use cluster_tools::table::left_aligned;
use coordination_client::escape::escape;
use coordination_client::{Entry, Space};
use serde_json::{Value, json};

use crate::keys;

/// Prints a result as JSON or as text.
pub(super) fn result(as_json: bool, json: &Value, text: &str) -> Result<()> {
    if as_json { output::print(&json_line(json)) } else { output::print(text) }
}

/// Prints an object as JSON, or these of its members, one on each line.
pub(super) fn members(as_json: bool, object: &Value, names: &[&str]) -> Result<()> {
    if as_json {
        return output::print(&json_line(object));
    }
    let rows: Vec<_> =
        names.iter().map(|name| vec![(*name).to_owned(), cell(&object[name])]).collect();
    output::print(&left_aligned(&rows))
}

/// Prints objects as JSON, or these of their members as a table.
pub(super) fn table(as_json: bool, objects: &[Value], names: &[&str]) -> Result<()> {
    if as_json {
        return objects.iter().try_for_each(|object| output::print(&json_line(object)));
    }
    let mut rows = vec![names.iter().map(|name| name.to_uppercase()).collect()];
    rows.extend(objects.iter().map(|one| names.iter().map(|name| cell(&one[name])).collect()));
    output::print(&left_aligned(&rows))
}

/// Such as "1 entry" or "2 entries".
pub(super) fn counted(count: u64, noun: &str) -> String {
    match (count, noun) {
        (1, _) => format!("1 {noun}"),
        (_, "entry") => format!("{count} entries"),
        _ => format!("{count} {noun}s"),
    }
}

fn cell(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(all) if all.is_empty() => "none".into(),
        Value::Array(all) => {
            // A key may have a comma, but no space.
            Vec::from_iter(all.iter().map(cell)).join(if all[0].is_string() { " " } else { "," })
        }
        other => other.to_string(),
    }
}

/// An entry, with the value to print.
pub(super) struct Shown<'a> {
    entry: &'a Entry,
    /// `None` for a secret that stays closed, and if only keys were read.
    value: Option<Cow<'a, [u8]>>,
}

impl<'a> Shown<'a> {
    pub(super) fn without_value(entry: &'a Entry) -> Shown<'a> {
        Shown { entry, value: None }
    }

    /// Decrypts a secret.
    pub(super) fn opened(space: &Space, entry: &'a Entry) -> Result<Shown<'a>> {
        let value = match entry.secret {
            true => Cow::Owned(space.open(entry)?.expose().to_vec()),
            false => Cow::Borrowed(&entry.value[..]),
        };
        Ok(Shown { entry, value: Some(value) })
    }

    /// One of many entries. A secret that does not open is reported, and does not end the list.
    pub(super) fn listed(space: &Space, entry: &'a Entry, reveal: bool) -> Shown<'a> {
        if entry.secret && !reveal {
            return Shown::without_value(entry);
        }
        let opened = Shown::opened(space, entry);
        opened
            .inspect_err(|error| output::eprint(&error.to_string()))
            .unwrap_or(Shown::without_value(entry))
    }

    /// `KEY VALUE`, on one line.
    pub(super) fn line(&self) -> String {
        let value = self.value.as_deref().map_or_else(|| "(secret)".into(), escape);
        format!("{} {value}", keys::to_text(&self.entry.key))
    }

    pub(super) fn json(&self) -> Value {
        let Entry { key, created, changed, version, owner, readers, lease, secret, .. } =
            self.entry;
        let mut object = json!({
            "key": keys::to_text(key), "created": created, "changed": changed, "version": version,
            "owner": owner, "readers": readers, "lease": lease, "secret": secret,
        });
        if let Some(value) = &self.value {
            match str::from_utf8(value) {
                Ok(text) => object["value"] = text.into(),
                Err(_) => object["value_base64"] = STANDARD.encode(value).into(),
            }
        }
        object
    }

    /// Prints only the value. Unless `raw` is set, the output ends with a line break.
    pub(super) fn print_value(&self, raw: bool) -> Result<()> {
        let (value, mut output) = (self.value.as_deref().unwrap_or_default(), Output::new());
        if io::stdout().is_terminal() {
            output.bytes(for_terminal(value).as_bytes())?;
        } else {
            output.bytes(value)?;
        }
        if !raw && !value.ends_with(b"\n") {
            output.line("")?;
        }
        output.flush()
    }
}

/// Like [`escape`], but leaves line breaks, tabs and backslashes as they are.
fn for_terminal(value: &[u8]) -> String {
    let stays = |byte: &u8| b"\n\t\\".contains(byte);
    let part = |part: &[u8]| match part.split_last() {
        Some((last, rest)) if stays(last) => format!("{}{}", escape(rest), char::from(*last)),
        _ => escape(part),
    };
    value.split_inclusive(stays).map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_do_not_reach_a_terminal() {
        assert_eq!(for_terminal(b"a\\b\n\t\x1b[2J\r\xff"), "a\\b\n\t\\x1b[2J\\x0d\\xff");
        assert_eq!(json_line(&json!("\x1b\x7f\u{9b}é")), r#""\u001b\u007f\u009bé""#);
    }
}
