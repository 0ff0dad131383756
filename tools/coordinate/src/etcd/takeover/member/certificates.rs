//! The program of the unit `difato-etcd-certificates`. etcd's files for TLS go in, and copies that
//! the front end can read come out.
//!
//! Often only root or etcd's user may read the key, and a renewal would undo a change of its mode.
//! So this unit may read all files and has no network, and the front end needs no privilege.

use std::env;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::SystemTime;

use anyhow::{Context, Result};
use cluster_folder::files::open_regular;
use cluster_tools::error::bad_input;
use cluster_tools::output::eprint_nonblocking;
use zeroize::Zeroizing;

use super::effective::{Effective, variable};
use super::system;
use crate::etcd::limits::RELOAD_INTERVAL;
use crate::etcd::takeover::kubeadm::end_of;

/// The flags whose files are copied.
pub(super) const FLAGS: [&str; 4] = ["cert-file", "key-file", "trusted-ca-file", "client-crl-file"];
/// How the variables with the paths of these files begin.
pub(super) const ORIGINAL: &str = "ORIGINAL";
/// A front end refuses a file of this size, so it never uses a copy that is cut off.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The path is in the unit's `RuntimeDirectory`, so no copy reaches a disk.
pub(super) fn copy_of(flag: &str) -> String {
    format!("/run/difato-etcd-certificates/{}.pem", flag.trim_end_matches("-file"))
}

/// Runs until it is stopped. If a file becomes unreadable, its last copy stays.
pub(crate) fn copy_certificates() -> Result<()> {
    let files: Vec<(PathBuf, PathBuf)> = FLAGS
        .iter()
        .filter_map(|flag| {
            Some((env::var_os(variable(ORIGINAL, flag))?.into(), copy_of(flag).into()))
        })
        .collect();
    if files.is_empty() {
        return Err(bad_input("there is nothing to copy; `difato etcd take-over` sets this up"));
    }
    for (original, copy) in &files {
        check_out_of_reach(original)?;
        // The copies outlast a restart.
        update(original, copy).or_else(|why| if copy.exists() { Ok(()) } else { Err(why) })?;
    }
    guard::notify_systemd("following etcd's files for TLS")?;
    let mut reported = Vec::new();
    loop {
        sleep(RELOAD_INTERVAL);
        let failures = files.iter().filter_map(|(original, copy)| update(original, copy).err());
        let lines = Vec::from_iter(failures.map(|why| format!("{why:#}; keeping the last copy")));
        for line in lines.iter().filter(|line| !reported.contains(*line)) {
            eprint_nonblocking(line);
        }
        reported = lines;
    }
}

/// With a link in its own folder, the front end could have any file of the machine copied.
fn check_out_of_reach(original: &Path) -> Result<()> {
    let mut folders = original.ancestors().map(|it| it.canonicalize().unwrap_or(it.into()));
    if folders.any(|it| it.starts_with("/var/lib/difato-etcd")) {
        let at = original.display();
        return Err(bad_input(format!("{at} is in the front end's own folder; move it to /etc")));
    }
    Ok(())
}

/// Nothing has used etcd's certificates for its peers since the take-over.
pub(super) fn check_not_expired(settings: &Effective) -> Result<()> {
    for flag in ["cert-file", "peer-cert-file", "peer-client-cert-file"] {
        let Some(path) = settings.path(flag) else { continue };
        if end_of(&path)? < SystemTime::UNIX_EPOCH.elapsed()? {
            let at = path.display();
            return Err(bad_input(format!(
                "{at}, which is etcd's --{flag}, has expired; renew it"
            )));
        }
    }
    Ok(())
}

/// Compares the contents, which shows every kind of renewal. The front end judges them.
fn update(original: &Path, copy: &Path) -> Result<()> {
    let content = read(original).with_context(|| format!("cannot read {}", original.display()))?;
    if read(copy).is_ok_and(|old| old == content) {
        return Ok(());
    }
    system::write(copy, &content[..], 0o600)
}

fn read(path: &Path) -> io::Result<Zeroizing<Vec<u8>>> {
    let file = open_regular(path)?;
    let size = file.metadata()?.len().min(MAX_FILE_BYTES);
    // A buffer that grows would leave copies of a key behind.
    let mut bytes = Zeroizing::new(Vec::with_capacity(size as usize + 1));
    file.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_file_of_the_front_end_is_followed() {
        assert!(check_out_of_reach(Path::new("/var/lib/difato-etcd/tls/key")).is_err());
        check_out_of_reach(Path::new("/var/lib/difato-etcd-tls/key")).unwrap();
    }
}
