//! New keys and another size (G1 to G10): the commands that take a cluster to its next generation.
//!
//! | module | runs on | job |
//! |---|---|---|
//! | `change` | the operator's machine | `cluster change`: all of the following, over ssh |
//! | `offer` | each host | `server prepare` |
//! | `planning` | the operator's machine | `cluster plan` |
//! | `switch` | each host | `server switch`, `restore --plan` |
//! | `sealing` | the operator's machine | `cluster seal` |
//! | `finish` | each host | `server finish` |
//! | `admin` | | the admin key, and what the operator's folder needs for these commands |
//! | `plan_file` | | the file that travels to the hosts |
//! | `replaced` | | keeps the generations that a restore replaces stopped |
//! | `host` | | a host's folder and its keys |
//! | `readiness` | | what a host checks before the seal |
//! | `staging` | | builds the next generation's files, and exchanges them with the present ones |
//!
//! Each command can be repeated, and then finishes what an interrupted one has left.

pub(crate) mod admin;
pub mod args;
pub mod change;
pub(crate) mod finish;
pub(crate) mod host;
pub(crate) mod offer;
mod plan_file;
pub mod planning;
mod readiness;
mod replaced;
pub mod sealing;
mod staging;
pub(crate) mod switch;

use std::io;
use std::io::Read;
use std::path::Path;

use anyhow::Result;
use shared_registers::cluster::{Cluster, decode};

use crate::error::bad_input;

/// More than an offer or a plan has, with the largest client list.
const MAX_FILE_BYTES: u64 = 80 << 20;

/// The id with which a cluster began. All its generations and restores have it in common.
pub(crate) fn first_id(cluster: &Cluster) -> String {
    let first = cluster.first_cluster_id.as_deref().map(str::to_ascii_lowercase);
    first.unwrap_or_else(|| hex::encode(cluster.id().0))
}

/// Reads a text file, or stdin for `-`.
fn read_text(path: &Path) -> Result<String> {
    let mut bytes = Vec::new();
    let mut read = |from: &mut dyn Read| from.take(MAX_FILE_BYTES).read_to_end(&mut bytes);
    let done = match path == Path::new("-") {
        true => read(&mut io::stdin()),
        false => std::fs::File::open(path).and_then(|mut file| read(&mut file)),
    };
    let text = done.map_err(|error| error.to_string()).and_then(|_| decode(&bytes));
    text.map_err(|why| bad_input(format!("cannot read {}: {why}", path.display())))
}
