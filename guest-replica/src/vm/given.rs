//! Reads the configuration and keys from the host, which the kernel has unpacked into `/given`, and
//! moves them into the cluster folder.

use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use shared_registers::cluster::decode;

use super::VmError;

const FOLDER: &str = "/given";
/// The cluster's shared configuration.
pub(crate) const CLUSTER: &str = "cluster.toml";
/// This guest's keys.
pub(crate) const KEYS: &str = "guest.key";
const GUEST: &str = "guest.toml";

/// Which guest this is: `guest.toml` from the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GuestConfig {
    /// Its server's id.
    pub id: u16,
    /// The network prefix length of its payload address in `cluster.toml`.
    pub prefix: u8,
    /// The router to other payload networks, if there is one.
    #[serde(default)]
    pub gateway: Option<IpAddr>,
}

/// Reads which guest this is.
pub(super) fn guest() -> Result<GuestConfig, VmError> {
    toml::from_str(&read(GUEST)?).map_err(|error| VmError::Config {
        item: GUEST.to_owned(),
        why: error.message().to_owned(),
    })
}

/// Reads one of the files.
pub(super) fn read(name: &str) -> Result<String, VmError> {
    let path = path(name);
    let bytes = fs::read(&path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => VmError::Missing { what: format!("file {}", path.display()) },
        _ => VmError::step(format!("read {}", path.display()))(error),
    })?;
    decode(&bytes).map_err(|why| VmError::Config { item: name.to_owned(), why })
}

/// Moves one of the files to `to`. Moving leaves no second copy of a key.
pub(super) fn move_to(name: &str, to: &Path) -> Result<(), VmError> {
    let from = path(name);
    let failed = format!("move {} to {}", from.display(), to.display());
    fs::rename(from, to).map_err(VmError::step(failed))
}

/// Removes the folder with the remaining files.
pub(super) fn remove() -> Result<(), VmError> {
    fs::remove_dir_all(FOLDER).map_err(VmError::step(format!("remove {FOLDER}")))
}

fn path(name: &str) -> PathBuf {
    Path::new(FOLDER).join(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_is_told_who_it_is_and_nothing_that_it_does_not_know() {
        let parse = toml::from_str::<GuestConfig>;
        let guest = parse("id = 2\nprefix = 24\ngateway = \"10.7.0.254\"").unwrap();
        let gateway = Some("10.7.0.254".parse().unwrap());
        assert_eq!(guest, GuestConfig { id: 2, prefix: 24, gateway });
        assert_eq!(parse("id = 0\nprefix = 8").unwrap().gateway, None);
        for wrong in ["id = 0", "prefix = 8", "id = -1\nprefix = 8", "id = 0\nprefix = 8\nx = 1"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
