//! The files into which a benchmark writes its JSON or its plot.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cluster_tools::error::bad_input;
use serde::Serialize;

pub(crate) struct ResultFile {
    file: File,
    /// The path of a new file that has no result yet. A failed benchmark removes it.
    empty: Option<PathBuf>,
}

impl Drop for ResultFile {
    fn drop(&mut self) {
        if let Some(path) = &self.empty {
            let _ = fs::remove_file(path);
        }
    }
}

/// Opens a result file. Call it before measuring, so that a bad path fails early.
pub(crate) fn open(path: &Path) -> Result<ResultFile> {
    let is_new = fs::symlink_metadata(path).is_err();
    // What is in it stays until there is something new.
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
        .map_err(|error| bad_input(format!("cannot write {}: {error}", path.display())))?;
    Ok(ResultFile { file, empty: is_new.then(|| path.to_owned()) })
}

/// Replaces the file's contents with `rows` as JSON.
pub(crate) fn write<T: Serialize>(file: ResultFile, rows: &[T]) -> Result<()> {
    let mut json = serde_json::to_string_pretty(rows)?;
    json.push('\n');
    replace(file, &json).context("cannot write the JSON file")
}

/// Replaces the file's contents with `text`.
pub(crate) fn replace(mut result: ResultFile, text: &str) -> Result<()> {
    // A pipe or a terminal has no earlier contents.
    if result.file.metadata()?.is_file() {
        result.file.set_len(0)?;
    }
    result.file.write_all(text.as_bytes())?;
    result.empty = None;
    Ok(())
}
