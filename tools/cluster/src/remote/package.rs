//! Brings the Debian package to a machine that lacks it.

use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result};
use cluster_folder::files::open_regular;
use shared_registers::cluster::ServerAddresses;

use crate::addresses;
use crate::error::bad_input;
use crate::remote::ssh;

/// The first bytes of every Debian package.
const MAGIC: &[u8; 21] = b"!<arch>\ndebian-binary";
/// Exits with [`LACKS`] unless the command is there, and no installation of it was interrupted.
const PROBE: &str = r#"command -v difato && [ -z "$(dpkg --audit difato)" ] || exit 3"#;
const LACKS: i32 = 3;
/// Installs the package on stdin. It waits for the updates that a new machine often runs. Its
/// output goes to a file, so that it ends even if the connection does not last.
const INSTALL: &str = concat!(
    r#"fail() { echo "$1" >&2; exit 1; }; "#,
    r#"d=$(mktemp -d); trap "rm -rf \"\$d\"" EXIT; chmod 755 "$d"; cat >"$d/p.deb"; "#,
    r#"dpkg-deb --contents "$d/p.deb" >/dev/null; "#,
    r#"[ "$(dpkg-deb --field "$d/p.deb" Package)" = difato ] || fail "the package is not difato"; "#,
    r#"DEBIAN_FRONTEND=noninteractive apt-get install -y --reinstall -o DPkg::Lock::Timeout=300 "#,
    r#""$d/p.deb" >"$d/log" 2>&1 || fail "$(tail -n 4 "$d/log")""#,
);

/// Fails unless the file is a Debian package.
pub(crate) fn check(path: &Path) -> Result<()> {
    let (at, mut start) = (path.display(), Vec::new());
    open_regular(path)
        .and_then(|file| file.take(MAGIC.len() as u64).read_to_end(&mut start))
        .map_err(|error| bad_input(format!("cannot read {at}: {error}")))?;
    if start != MAGIC {
        return Err(bad_input(format!("{at} is not a Debian package; name the file difato.deb")));
    }
    Ok(())
}

/// Installs the package unless the machine has difato. Returns whether it did.
pub(crate) fn provide(server: &ServerAddresses, package: Option<&Path>) -> Result<bool> {
    let machine = addresses::machine(&server.trusted);
    match (ssh::run_plain(server, &["sh", "-c", PROBE]), package) {
        (Ok(()), _) => Ok(false),
        (Err(error), _) if ssh::exit_code(&error) != Some(LACKS) => {
            Err(error.context(format!("nothing was changed: cannot prepare {machine}")))
        }
        (Err(_), None) => Err(bad_input(format!(
            "nothing was changed, because {machine} lacks difato; give --package with the \
             file difato.deb"
        ))),
        (Err(_), Some(package)) => {
            ssh::run(server, &["sh", "-ec", INSTALL], open_regular(package)?)
                .map(|()| true)
                .with_context(|| format!("cannot install the package on {machine}"))
        }
    }
}
