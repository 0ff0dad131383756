//! Takes the operator's `backups.toml` to a host, and starts a backup there.

use std::io::Read;
use std::path::Path;

use anyhow::Result;
use cluster_folder::catalog::seen::Seen;
use cluster_folder::daily::settings::{self, BackupPolicy};
use cluster_folder::files::open_regular;
use cluster_folder::shell::quote_path;
use shared_registers::cluster::{Paths, ServerAddresses};

use crate::output;
use crate::remote::unit::DIR;
use crate::remote::{scripts, ssh};
use crate::side_by_side::side_by_side;

const APPLY_BACKUP_SETTINGS: &str = include_str!("scripts/apply-backup-settings.sh");
/// It prints one number.
const MAX_ANSWER_BYTES: u64 = 64;

/// The command that applies the settings.
pub(crate) fn command(dir: &Path) -> String {
    format!("difato cluster backups --dir {}", quote_path(dir))
}

/// Returns when the host has made and shipped a backup, as far as the settings ask for that. The
/// result is the size of its newest backup.
pub(crate) fn apply(server: &ServerAddresses, paths: &Paths) -> Result<Option<u64>> {
    store_and_start(server, paths, true)
}

/// Gives the servers of a new generation the settings, if the folder has any. It only warns.
pub(crate) fn begin(servers: &[ServerAddresses], paths: &Paths) {
    if matches!(BackupPolicy::load(paths), Ok(None)) {
        return;
    }
    let outcomes = side_by_side(servers, |server| store_and_start(server, paths, false));
    for (server, outcome) in servers.iter().zip(outcomes) {
        if let Err(why) = outcome {
            output::eprint(&format!(
                "could not copy backups.toml to {}: {why:#}; correct that, and run `{}`",
                ssh::name(server),
                command(paths.dir())
            ));
        }
    }
}

fn store_and_start(server: &ServerAddresses, paths: &Paths, wait: bool) -> Result<Option<u64>> {
    let catalog = Seen::load(paths).catalog.version;
    let words = scripts::command(APPLY_BACKUP_SETTINGS, &[&DIR, &wait, &catalog]);
    let file = open_regular(&settings::path(paths))?;
    let read_size = |output: &mut dyn Read| {
        let mut said = Vec::new();
        output.take(MAX_ANSWER_BYTES).read_to_end(&mut said)?;
        ssh::drain(output)?;
        Ok(String::from_utf8_lossy(&said).trim().parse().ok())
    };
    ssh::exchange(server, &words, file.into(), read_size)
}
