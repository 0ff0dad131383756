//! Brings the Debian packages to a machine that lacks them.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result};
use cluster_folder::files::open_regular;
use cluster_folder::server_settings::image_in;
use guard::machine::INSTALLED_IMAGE;
use shared_registers::cluster::ServerAddresses;

use crate::addresses;
use crate::error::bad_input;
use crate::remote::ssh;

/// The first bytes of every Debian package.
const MAGIC: &[u8; 21] = b"!<arch>\ndebian-binary";
/// Exits with [`LACKS`] unless the command is there, and no installation of it was interrupted.
const PROBE: &str = r#"command -v difato && [ -z "$(dpkg --audit difato)" ] || exit 3"#;
const LACKS: i32 = 3;
/// The package with the kernel of the wall `vm`.
const IMAGE: &str = "difato-guest-image";
/// Functions for the scripts that install packages. `check FILE NAME` refuses the wrong package.
/// `get` waits for the updates that a new machine often runs. Its output goes to a file in `$d`, so
/// that it ends even if the connection does not last.
pub(super) const FUNCTIONS: &str = concat!(
    r#"fail() { echo "$1" >&2; exit 1; }; "#,
    r#"check() { command -v dpkg-deb >/dev/null || "#,
    r#"fail "this machine takes no Debian packages; see docs/reference/platforms.md"; "#,
    r#"dpkg-deb --contents "$1" >/dev/null; "#,
    r#"[ "$(dpkg-deb --field "$1" Package)" = "$2" ] || fail "the package is not $2"; "#,
    r#"is=$(dpkg-deb --field "$1" Architecture) own=$(dpkg --print-architecture); "#,
    r#"[ "$is" = "$own" ] || fail "the package is for $is, but this machine is $own"; }; "#,
    r#"get() { DEBIAN_FRONTEND=noninteractive apt-get -y -o DPkg::Lock::Timeout=300 "#,
    r#"-o APT::Install-Recommends=0 "$@" >"$d/log" 2>&1; }; "#,
    r#"add() { get install "$@" || { get update || :; get install "$@"; } || "#,
    r#"fail "$(tail -n 4 "$d/log")"; }; "#,
);
/// Installs the package `$1` from stdin, and the package `$2` of Debian.
const INSTALL: &str = concat!(
    r#"d=$(mktemp -d); trap "rm -rf \"\$d\"" EXIT; chmod 755 "$d"; cat >"$d/p.deb"; "#,
    r#"check "$d/p.deb" "$1"; [ -z "$2" ] || add "$2"; add --reinstall "$d/p.deb""#,
);
/// Exits with [`LACKS`] unless the machine has QEMU, and the image in the folder `$1`. Fails if
/// installing them would not help.
const PROBE_VM: &str = concat!(
    r#"needs() { echo "the wall vm needs $1" >&2; exit 2; }; "#,
    r#"[ "$(uname -m)" = x86_64 ] || needs "an x86-64 (amd64) processor; use the sandbox here"; "#,
    r#"[ -e /dev/kvm ] || needs "/dev/kvm; switch virtualisation on in the firmware, "#,
    r#"or nested virtualisation in a cloud"; "#,
    r#"qemu-system-x86_64 --version && [ -f "$1/image.txt" ] || exit 3"#,
);
/// Follows [`PROBE`]. Exits with [`TOO_OLD`] if the release cannot be a listed client machine's, or
/// with [`OLD_SERVER`] if a server runs that release.
const PROBE_CLIENT: &str = concat!(
    "; difato client receive --help && exit; ",
    "systemctl is-active --quiet difato-server && exit 5; exit 4",
);
const TOO_OLD: i32 = 4;
const OLD_SERVER: i32 = 5;
/// Installs the package from stdin in place of any other version, if its program runs here. A
/// release without `client receive` would start some front ends without their TLS or their users.
/// Like `get`, it waits for other updates.
const REPLACE: &str = concat!(
    r#"d=$(mktemp -d /usr/lib/difato-new.XXXXXX); trap "rm -rf \"\$d\"" EXIT; cat >"$d/p.deb"; "#,
    r#"check "$d/p.deb" difato; dpkg-deb --extract "$d/p.deb" "$d/new"; "#,
    r#""$d/new/usr/bin/difato" --version; "#,
    r#"if [ -e /etc/difato/etcd-taken-over.conf ] || "#,
    r#"grep -qs "^require_auth *= *true" /var/lib/difato-etcd/etcd-users.toml; then "#,
    r#""$d/new/usr/bin/difato" client receive --help >/dev/null 2>&1 || "#,
    r#"fail "it keeps its package, since that release ignores settings of its front end"; fi; "#,
    r#"n=0; until LC_ALL=C dpkg --force-confold --install "$d/p.deb" >"$d/log" 2>&1; do "#,
    r#"n=$((n + 1)); [ $n -lt 60 ] && grep -q "locked by another" "$d/log" || "#,
    r#"fail "$(tail -n 4 "$d/log")"; sleep 5; done"#,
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
            Err(error.context(format!("the cluster was not changed: cannot prepare {machine}")))
        }
        (Err(_), None) => Err(bad_input(format!(
            "the cluster was not changed, because {machine} lacks difato; give --package with the \
             file difato.deb"
        ))),
        (Err(_), Some(package)) => install(server, package, "difato", "")
            .map(|()| true)
            .with_context(|| format!("cannot install the package on {machine}")),
    }
}

/// The same for a client machine, which also gets it in place of a release that is too old.
pub(crate) fn provide_on_client(machine: &str, package: Option<&Path>) -> Result<bool> {
    let script = format!("{PROBE}{PROBE_CLIENT}");
    let probe =
        || ssh::converse_as_user(machine, &["sh", "-c", &script], Stdio::null(), ssh::drain);
    let Err(error) = probe() else { return Ok(false) };
    let refuse =
        |why: &str| Err(bad_input(format!("the cluster was not changed, because {machine} {why}")));
    let installed = match (ssh::exit_code(&error), package) {
        (Some(LACKS), Some(file)) => run_with(machine, INSTALL, file),
        (Some(TOO_OLD), Some(file)) => replace_on_client(machine, file),
        (Some(LACKS | TOO_OLD), None) => {
            return refuse("lacks difato of this release; give --package with the file difato.deb");
        }
        (Some(OLD_SERVER), _) => {
            return refuse("runs a server of an earlier release; upgrade the servers first");
        }
        _ => {
            return Err(
                error.context(format!("the cluster was not changed: cannot prepare {machine}"))
            );
        }
    };
    installed.with_context(|| format!("cannot install the package on {machine}"))?;
    match probe() {
        Err(error) if ssh::exit_code(&error) == Some(TOO_OLD) => Err(bad_input(format!(
            "{machine} still runs an earlier release; name the package of this one, and remove any \
             other difato from the PATH there"
        ))),
        probed => probed.map(|()| true).with_context(|| format!("cannot prepare {machine}")),
    }
}

/// Upgrades the package of a client machine. It restarts nothing.
pub(super) fn replace_on_client(machine: &str, package: &Path) -> Result<()> {
    run_with(machine, REPLACE, package)
}

fn run_with(machine: &str, script: &str, package: &Path) -> Result<()> {
    let script = format!("{FUNCTIONS}{script}");
    let words = ["sh", "-ec", &script, "sh", "difato", ""];
    ssh::converse(machine, &words, open_regular(package)?.into(), ssh::drain)
}

/// The package of the image in the folder of the `package`: with its name, or else the newest.
pub(crate) fn image_beside(package: &Path) -> Option<PathBuf> {
    let twin = package.file_name()?.to_str()?.replacen("difato", IMAGE, 1);
    let all = package.with_file_name(".").read_dir().ok()?.flatten();
    let names = all.filter_map(|file| file.file_name().into_string().ok());
    let images = names.filter(|name| name.starts_with(IMAGE) && name.ends_with(".deb"));
    Some(package.with_file_name(images.max_by_key(|name| (*name == twin, name.clone()))?))
}

fn install(server: &ServerAddresses, file: &Path, name: &str, of_debian: &str) -> Result<()> {
    let script = format!("{FUNCTIONS}{INSTALL}");
    ssh::run(server, &["sh", "-ec", &script, "sh", name, of_debian], open_regular(file)?)
}

/// Whether the machine has QEMU and the image of the package.
pub(crate) fn has_vm(server: &ServerAddresses) -> Result<bool> {
    match ssh::run_plain(server, &["sh", "-c", PROBE_VM, "sh", INSTALLED_IMAGE]) {
        Err(error) if ssh::exit_code(&error) == Some(LACKS) => Ok(false),
        probed => probed.map(|()| true).with_context(|| ssh::name(server)),
    }
}

/// Installs what a server with these `settings` of the wall `vm` lacks. Returns whether it did.
pub(crate) fn provide_vm(
    server: &ServerAddresses,
    settings: &str,
    package: Option<&Path>,
) -> Result<bool> {
    // With an image of the operator's own, the host itself says what it lacks.
    if image_in(settings).is_some() || has_vm(server)? {
        return Ok(false);
    }
    let image = package.and_then(image_beside).ok_or_else(|| lacks_image(server, package))?;
    let machine = addresses::machine(&server.trusted);
    install(server, &image, IMAGE, "qemu-system-x86")
        .with_context(|| format!("cannot install QEMU and {} on {machine}", image.display()))?;
    Ok(true)
}

/// The error for a machine that needs the image, if there is none beside the `package`.
pub(super) fn lacks_image(server: &ServerAddresses, package: Option<&Path>) -> anyhow::Error {
    let machine = addresses::machine(&server.trusted);
    let flag = if package.is_none() { "give --package, and " } else { "" };
    bad_input(format!(
        "{machine} lacks QEMU or the image for the wall `vm`; {flag}put the file {IMAGE}.deb \
         beside difato.deb"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_of_the_same_build_is_preferred_to_the_newest() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str| folder.path().join(name);
        assert_eq!(image_beside(&file("difato.deb")), None);
        let images = ["_1.deb", "_2.deb", "_3.tar"].map(|end| file(&format!("{IMAGE}{end}")));
        images.iter().for_each(|image| std::fs::write(image, "").unwrap());
        assert_eq!(image_beside(&file("difato_1.deb")).as_ref(), Some(&images[0]));
        assert_eq!(image_beside(&file("difato (1).deb")).as_ref(), Some(&images[1]));
    }
}
