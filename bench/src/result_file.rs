//! The files into which a benchmark writes its JSON or its plot.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use cluster_tools::error::bad_input;
use serde::Serialize;

/// Opens a result file. Call it before measuring, so that a bad path fails early.
pub(crate) fn open(path: &Path) -> Result<File> {
    // What is in it stays until there is something new.
    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
        .map_err(|error| bad_input(format!("cannot write {}: {error}", path.display())))
}

/// Replaces the file's contents with `rows` as JSON.
pub(crate) fn write<T: Serialize>(file: File, rows: &[T]) -> Result<()> {
    let mut json = serde_json::to_string_pretty(rows)?;
    json.push('\n');
    replace(file, &json).context("cannot write the JSON file")
}

/// Replaces the file's contents with `text`.
pub(crate) fn replace(mut file: File, text: &str) -> Result<()> {
    // A pipe or a terminal has no earlier contents.
    if file.metadata()?.is_file() {
        file.set_len(0)?;
    }
    Ok(file.write_all(text.as_bytes())?)
}
