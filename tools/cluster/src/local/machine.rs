//! Whether this host can run the wall `vm` (X8). A server's folder goes in.

pub(crate) mod console;
pub(crate) mod trial;

use std::env;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, anyhow};
use guard::limits::{BASE_MEMORY, KERNEL_MEMORY};
use guard::machine::{INSTALLED_IMAGE, Machine, check_kvm};
use guard::sandbox::{check_kernel, machine_memory};
use guard::settings::Settings;
use guest_replica::machine::check_image;
use indicatif::HumanBytes;
use nix::unistd::{Gid, Group, Uid, User};
use shared_registers::cluster::{Paths, ServerSettings, Wall};

use crate::error::bad_input;
use crate::local::progress::Progress;
use crate::output;
use crate::remote::ssh::one_line;
use crate::remote::unit::UNIT;

/// By `ProtectHome` and `PrivateTmp`.
const HIDDEN_FROM_UNIT: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];
/// The exit code of `difato trial-boot` if the guest boots only without KVM.
pub(crate) const KVM_FAILS: u8 = 3;

/// Fails if the folder's wall is `vm`, and its server could not start on this host.
pub(crate) fn check_host(paths: &Paths) -> Result<()> {
    check(paths, Path::new(INSTALLED_IMAGE), false)
}

/// As [`check_host`], for a server that the unit is to run.
pub(crate) fn check_units_host(paths: &Paths) -> Result<()> {
    check(paths, Path::new(INSTALLED_IMAGE), true)
}

/// As [`check_host`]. `default_image` counts unless the folder's settings name one.
pub(crate) fn check(paths: &Paths, default_image: &Path, is_for_unit: bool) -> Result<()> {
    let settings = Settings::default().or_file(paths)?;
    if settings.wall != Some(Wall::Vm) {
        return Ok(());
    }
    if is_for_unit {
        check_unit_sees_image(paths)?;
    }
    // An upgrade replaces the installed image also where the settings name it.
    let mut machine = find(paths, default_image)?;
    if machine.image == Path::new(INSTALLED_IMAGE) {
        machine.image = default_image.to_owned();
    }
    check_memory(&settings)?;
    check_kvm()?;
    let user = if is_for_unit { unit_ids()? } else { None };
    if let Some((user, group)) = user {
        check_access(Path::new("/dev/kvm"), user, group)?;
    }
    match try_kvm(&machine, user)? {
        Kvm::Works => Ok(()),
        Kvm::Fails(why) => Err(bad_input(why)),
    }
}

fn check_memory(settings: &Settings) -> Result<()> {
    let guest = settings.memory.unwrap_or(0).max(2 * BASE_MEMORY);
    let needed = guest.saturating_add(guest / 20 + 2 * KERNEL_MEMORY);
    if machine_memory() < needed {
        return Err(bad_input(format!(
            "the wall `vm` needs {} of memory, but this host has {}; give it more, or lower \
             `memory` in server.toml",
            HumanBytes(needed),
            HumanBytes(machine_memory())
        )));
    }
    Ok(())
}

fn check_unit_sees_image(paths: &Paths) -> Result<()> {
    let image = ServerSettings::load(paths)?.image;
    if let Some(image) = image.and_then(|image| image.canonicalize().ok())
        && HIDDEN_FROM_UNIT.iter().any(|folder| image.starts_with(folder))
    {
        return Err(bad_input(format!(
            "the unit cannot read the image in {}; move it to /opt, and change `image` in \
             server.toml",
            image.display()
        )));
    }
    Ok(())
}

/// The unit's user and its group `kvm`. Only root opens more than the unit does, and only root can
/// try as another user.
fn unit_ids() -> Result<Option<(Uid, Gid)>> {
    let Some(user) = User::from_name(UNIT)?.filter(|_| Uid::effective().is_root()) else {
        return Ok(None);
    };
    let group = Group::from_name("kvm")?.map_or(user.gid, |group| group.gid);
    Ok(Some((user.uid, group)))
}

/// Asks the kernel as the unit's user and its group `kvm`, so that an access list counts too.
fn check_access(device: &Path, user: Uid, group: Gid) -> Result<()> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", r#"test -r "$0" && test -w "$0""#]).arg(device).current_dir("/");
    let status = command.uid(user.as_raw()).gid(group.as_raw()).status();
    let device = device.display();
    if status.with_context(|| format!("cannot try {device} as the unit's user"))?.success() {
        return Ok(());
    }
    Err(bad_input(format!(
        "the wall `vm` needs {device}, which the unit's group kvm cannot open; run `sudo chgrp kvm \
         {device} && sudo chmod g+rw {device}`, and make udev do the same"
    )))
}

/// The machines of a trial. Without KVM they are emulated, and one warning says so.
pub(crate) fn for_trial(paths: &Paths) -> Result<Machine> {
    static HAS_KVM: OnceLock<bool> = OnceLock::new();
    let mut machine = find(paths, &trial_image())?;
    if HAS_KVM.get().is_none() {
        let _ = HAS_KVM.set(has_kvm_or_warns(&machine)?);
    }
    machine.is_emulated = HAS_KVM.get() == Some(&false);
    Ok(machine)
}

fn has_kvm_or_warns(machine: &Machine) -> Result<bool> {
    let kvm = match check_kvm() {
        Ok(()) => {
            let mut progress = Progress::default();
            progress.show("trying whether KVM boots a guest".into());
            try_kvm(machine, None)?
        }
        Err(why) => Kvm::Fails(why.to_string()),
    };
    let Kvm::Fails(why) = kvm else { return Ok(true) };
    output::eprint_nonblocking(&format!(
        "warning: the guests run in QEMU's emulator, which is slow and no protection: {why}"
    ));
    Ok(false)
}

fn find(paths: &Paths, default_image: &Path) -> Result<Machine> {
    let machine = Machine::find(paths, default_image)?;
    check_image(&machine.image)?;
    check_kernel().map_err(bad_input)?;
    Ok(machine)
}

/// A trial takes what `vm/build-image` has built in the checkout that has this program, or else in
/// the user's checkout around the current folder.
fn trial_image() -> PathBuf {
    let this = env::current_exe().unwrap_or_default();
    let here = env::current_dir().unwrap_or_default();
    let is_own = |it: &PathBuf| it.metadata().is_ok_and(|it| it.uid() == Uid::effective().as_raw());
    let of_program = this.ancestors().filter(|it| it.ends_with("target")).map(Path::to_owned);
    let of_user = here.ancestors().map(|folder| folder.join("target")).filter(is_own);
    let targets = of_program.chain(of_user);
    let mut built = targets.flat_map(|it| [it.join("vm-kernel"), it.join("vm-image")]);
    let named = crate::environment::value("DIFATO_VM_IMAGE").map(PathBuf::from);
    named.or(built.find(|it| it.join("image.txt").exists())).unwrap_or(INSTALLED_IMAGE.into())
}

/// What a trial boot has shown, if QEMU and the image are in order.
enum Kvm {
    Works,
    Fails(String),
}

/// Runs `difato trial-boot`. Only a new process can have the rights of another `user`.
fn try_kvm(machine: &Machine, user: Option<(Uid, Gid)>) -> Result<Kvm> {
    let mut command = Command::new(trial::THIS_PROGRAM);
    command.arg("trial-boot").arg(&machine.image).env("DIFATO_LOG", "info");
    if let Some((user, group)) = user {
        command.uid(user.as_raw()).gid(group.as_raw()).current_dir("/").env_remove("TMPDIR");
    }
    let ended = command.output().context("cannot start the trial boot")?;
    let said = one_line(&ended.stderr);
    let said = said.unwrap_or_else(|| format!("the trial boot has ended with {}", ended.status));
    match ended.status.code() {
        Some(0) => Ok(Kvm::Works),
        Some(code) if code == i32::from(KVM_FAILS) => Ok(Kvm::Fails(said)),
        Some(2) => Err(bad_input(said)),
        _ => Err(anyhow!(said)),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::{PermissionsExt, chown};

    use super::*;

    #[test]
    #[ignore = "needs root: .ci/run privileged"]
    fn x8_a_device_that_only_root_can_open_is_refused_for_the_unit() {
        let file = tempfile::NamedTempFile::new_in("/tmp").unwrap();
        // Only root can take the part of another user.
        chown(&file, None, Some(4322)).expect("this test needs root");
        for (mode, group, is_open) in
            [(0o600, 4322, false), (0o640, 4322, false), (0o660, 4323, false), (0o660, 4322, true)]
        {
            file.as_file().set_permissions(Permissions::from_mode(mode)).unwrap();
            let result = check_access(file.path(), Uid::from_raw(4321), Gid::from_raw(group));
            assert_eq!(result.is_ok(), is_open, "{mode:o} {group}");
            assert!(result.err().is_none_or(|why| why.to_string().contains("sudo chgrp kvm")));
        }
    }
}
