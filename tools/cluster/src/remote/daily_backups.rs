//! Takes the operator's `backups.toml` to a host, and starts a backup there.

use std::path::Path;

use anyhow::{Result, bail};
use cluster_folder::daily::settings;
use cluster_folder::files::open_regular;
use cluster_folder::shell::quote_path;
use shared_registers::cluster::{Paths, ServerAddresses};

use crate::output;
use crate::remote::ssh;
use crate::remote::unit::DIR;

/// Gets the folder, and reads the settings on stdin.
const STORE: &str = concat!(
    r#"difato server backup --help >/dev/null 2>&1 || exit 9; "#,
    r#"difato server backup --dir "$1" --settings -; "#,
);
const TOO_OLD: i32 = 9;
/// A run that is under way has the old settings, so both restart the unit.
const START: &str = "systemctl --no-block restart difato-backup.service";
const AWAIT: &str = concat!(
    r#"systemctl --quiet start difato-backup.timer; began=$(date +%s.%6N); "#,
    r#"systemctl --quiet restart difato-backup.service 2>/dev/null || { journalctl --sync; "#,
    r#"journalctl -q -o cat -t difato-backup --since "@$began" | tail -n 4 >&2; exit 1; }"#,
);

/// The command that applies the settings.
pub(crate) fn command(dir: &Path) -> String {
    format!("difato cluster backups --dir {}", quote_path(dir))
}

/// Returns when the host has made and shipped a backup, as far as the settings ask for that.
pub(crate) fn apply(server: &ServerAddresses, paths: &Paths) -> Result<()> {
    store_and(AWAIT, server, paths)
}

/// Gives the servers of a new generation the settings, if the folder has any. It only warns.
pub(crate) fn begin(servers: &[ServerAddresses], paths: &Paths) {
    for server in servers.iter().filter(|_| settings::path(paths).exists()) {
        if let Err(why) = store_and(START, server, paths) {
            output::eprint(&format!(
                "could not copy backups.toml to {}: {why:#}; correct that, and run `{}`",
                ssh::name(server),
                command(paths.dir())
            ));
        }
    }
}

fn store_and(then: &str, server: &ServerAddresses, paths: &Paths) -> Result<()> {
    let script = format!("{STORE}{then}");
    let file = open_regular(&settings::path(paths))?;
    match ssh::run(server, &["sh", "-ec", &script, "sh", DIR], file) {
        Err(error) if ssh::exit_code(&error) == Some(TOO_OLD) => {
            bail!("its release is too old for daily backups")
        }
        result => result,
    }
}
