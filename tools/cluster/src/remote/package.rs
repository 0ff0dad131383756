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
use crate::remote::{scripts, ssh};

const INSTALL_PACKAGE: &str = include_str!("scripts/install-package.sh");
const PROBE_CLIENT: &str = include_str!("scripts/probe-client.sh");
const PROBE_SERVER: &str = include_str!("scripts/probe-server.sh");
const PROBE_VM: &str = include_str!("scripts/probe-vm.sh");
const REPLACE_PACKAGE: &str = include_str!("scripts/replace-package.sh");

/// The first bytes of every Debian package.
const MAGIC: &[u8; 21] = b"!<arch>\ndebian-binary";
/// The package with the kernel of the wall `vm`.
const IMAGE: &str = "difato-guest-image";
/// The exit code of a probe if a package is missing.
const LACKS: i32 = 3;
/// The exit code of a probe if the release is too old for a listed client machine.
const TOO_OLD: i32 = 4;
/// The exit code of a probe if a server runs such a release.
const OLD_SERVER: i32 = 5;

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
    match (ssh::run_plain(server, &scripts::command(PROBE_SERVER, &[&LACKS])), package) {
        (Ok(()), _) => Ok(false),
        (Err(error), _) if ssh::exit_code(&error) != Some(LACKS) => {
            Err(error.context(format!("the cluster was not changed: cannot prepare {machine}")))
        }
        (Err(_), None) => Err(bad_input(format!(
            "the cluster was not changed, because {machine} lacks difato; give --package with the \
             file difato.deb"
        ))),
        (Err(_), Some(package)) => install(&machine, package, "difato", "")
            .map(|()| true)
            .with_context(|| format!("cannot install the package on {machine}")),
    }
}

/// The same for a client machine, which also gets it in place of a release that is too old.
pub(crate) fn provide_on_client(machine: &str, package: Option<&Path>) -> Result<bool> {
    let words = scripts::command(PROBE_CLIENT, &[&LACKS, &TOO_OLD, &OLD_SERVER]);
    let probe = || ssh::converse_as_user(machine, &words, Stdio::null(), ssh::drain);
    let Err(error) = probe() else { return Ok(false) };
    let refuse =
        |why: &str| Err(bad_input(format!("the cluster was not changed, because {machine} {why}")));
    let installed = match (ssh::exit_code(&error), package) {
        (Some(LACKS), Some(file)) => install(machine, file, "difato", ""),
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
    let words = scripts::command(REPLACE_PACKAGE, &[]);
    ssh::converse_as_root(machine, &words, open_regular(package)?.into(), ssh::drain)
}

/// The package of the image in the folder of the `package`: with its name, or else the newest.
pub(crate) fn image_beside(package: &Path) -> Option<PathBuf> {
    let twin = package.file_name()?.to_str()?.replacen("difato", IMAGE, 1);
    let all = package.with_file_name(".").read_dir().ok()?.flatten();
    let names = all.filter_map(|file| file.file_name().into_string().ok());
    let images = names.filter(|name| name.starts_with(IMAGE) && name.ends_with(".deb"));
    Some(package.with_file_name(images.max_by_key(|name| (*name == twin, name.clone()))?))
}

fn install(machine: &str, file: &Path, name: &str, from_debian: &str) -> Result<()> {
    let words = scripts::command(INSTALL_PACKAGE, &[&name, &from_debian]);
    ssh::converse_as_root(machine, &words, open_regular(file)?.into(), ssh::drain)
}

/// Whether the machine has QEMU and the image of the package.
pub(crate) fn has_vm(server: &ServerAddresses) -> Result<bool> {
    match ssh::run_plain(server, &scripts::command(PROBE_VM, &[&INSTALLED_IMAGE, &LACKS])) {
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
    install(&machine, &image, IMAGE, "qemu-system-x86")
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
