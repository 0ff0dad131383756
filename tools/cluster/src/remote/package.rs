//! Brings the Debian packages to machines. A command checks all of its machines before the first
//! one gets a package.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use cluster_folder::files::open_regular;
use cluster_folder::server_settings::image_in;
use guard::machine::INSTALLED_IMAGE;
use shared_registers::cluster::ServerAddresses;

use crate::addresses;
use crate::error::bad_input;
use crate::remote::precheck::{self, Role};
use crate::remote::{scripts, ssh};
use crate::side_by_side::side_by_side;

const INSTALL_PACKAGE: &str = include_str!("scripts/install-package.sh");
const PROBE_VM: &str = include_str!("scripts/probe-vm.sh");
const REPLACE_PACKAGE: &str = include_str!("scripts/replace-package.sh");

/// The first bytes of every Debian package.
const MAGIC: &[u8; 21] = b"!<arch>\ndebian-binary";
/// The package with the kernel of the wall `vm`.
const IMAGE: &str = "difato-guest-image";
/// The exit code of the probe for the wall `vm` if a package is missing.
const LACKS: i32 = 3;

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

/// Installs the package on the servers' machines that lack difato, and reports each of them.
pub(crate) fn provide_on_servers(
    servers: &[ServerAddresses],
    package: Option<&Path>,
    report: impl FnMut(&str),
) -> Result<()> {
    let machine = |server: &ServerAddresses| addresses::machine(&server.trusted);
    let machines: Vec<_> = servers.iter().map(machine).collect();
    provide_on(&machines, Role::Server, package, report)
}

/// Installs the package on the client machines that lack difato, and reports each of them.
pub(crate) fn provide_on_clients(
    machines: &[String],
    package: Option<&Path>,
    report: impl FnMut(&str),
) -> Result<()> {
    provide_on(machines, Role::Client, package, report)
}

fn provide_on(
    machines: &[String],
    role: Role,
    package: Option<&Path>,
    mut report: impl FnMut(&str),
) -> Result<()> {
    let mut lacking = Vec::new();
    let answers = side_by_side(machines, |machine| precheck::has_difato(machine, role));
    for (machine, has_difato) in machines.iter().zip(answers) {
        if !has_difato.map_err(|error| precheck::stop_at(machine, error))? {
            lacking.push(machine);
        }
    }
    let Some(first) = lacking.first() else { return Ok(()) };
    let Some(package) = package else {
        return Err(bad_input(format!(
            "the cluster was not changed, because {first} lacks difato; give --package with the \
             file difato.deb"
        )));
    };
    // The folders stay when a package is removed, so such a machine may have old ones.
    let verdicts = side_by_side(&lacking, |machine| precheck::check_files(machine, role, package));
    for (machine, verdict) in lacking.iter().zip(verdicts) {
        verdict.map_err(|error| precheck::stop_at(machine, error))?;
    }
    for machine in lacking {
        install(machine, package, "difato", "")
            .with_context(|| format!("cannot install the package on {machine}"))?;
        precheck::has_difato(machine, role)
            .with_context(|| format!("{machine} has got the package, but cannot be used"))?;
        report(machine);
    }
    Ok(())
}

/// A package that client machines get in place of theirs, with the result of each one's check.
pub(crate) struct Replacement<'a> {
    pub(super) package: &'a Path,
    /// By the machine's name. An error says why the check could not be made.
    checks: BTreeMap<String, Result<(), String>>,
}

impl<'a> Replacement<'a> {
    /// Fails if the check refuses a machine. A machine that cannot be checked, because it is down
    /// or has another processor, holds up no other. It keeps its package, and is reported later.
    pub(crate) fn check(package: &'a Path, machines: &[&str]) -> Result<Replacement<'a>> {
        let check = |machine: &&str| precheck::check_replacement(machine, Role::Client, package);
        let mut checks = BTreeMap::new();
        for (machine, verdict) in machines.iter().zip(side_by_side(machines, check)) {
            match verdict {
                Err(error) if precheck::is_refusal(&error) => {
                    return Err(precheck::stop_at(machine, error));
                }
                _ => checks.insert(machine.to_string(), verdict.map_err(|why| format!("{why:#}"))),
            };
        }
        Ok(Replacement { package, checks })
    }

    /// Replaces the package of a machine that has passed its check. It restarts nothing.
    pub(super) fn install(&self, machine: &str) -> Result<()> {
        match self.checks.get(machine) {
            Some(Ok(())) => {}
            Some(Err(why)) => bail!("{why}"),
            None => bail!("it was listed only after the other machines were checked"),
        }
        let words = scripts::command(REPLACE_PACKAGE, &[]);
        ssh::converse_as_root(machine, &words, open_regular(self.package)?.into(), ssh::drain)
    }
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
