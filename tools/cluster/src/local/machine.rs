//! Whether this host can run the wall `vm` (X8). A server's folder goes in.

use std::env;
use std::io::{Read, pipe};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::sync::mpsc::channel;
use std::time::Duration;

use anyhow::{Context, Result};
use guard::limits::{BASE_MEMORY, KERNEL_MEMORY};
use guard::machine::{INSTALLED_IMAGE, Machine, check_kvm};
use guard::process::Process;
use guard::sandbox::{check_kernel, machine_memory};
use guard::settings::Settings;
use guest_replica::machine::check_image;
use indicatif::HumanBytes;
use nix::unistd::{Gid, Group, Uid, User};
use shared_registers::cluster::{Isolation, Paths, ServerSettings};

use crate::error::bad_input;
use crate::output;
use crate::remote::unit::UNIT;

/// `/dev/kvm` can exist where every guest hangs. A kernel gets this long to boot.
const BOOT_PATIENCE: Duration = Duration::from_secs(60);
/// The most that is read of that kernel's console.
const MAX_CONSOLE_BYTES: u64 = 1 << 20;
/// By `ProtectHome` and `PrivateTmp`.
const HIDDEN_FROM_UNIT: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];

/// Fails if the folder's wall is `vm`, and its server could not start on this host.
pub(crate) fn check_host(paths: &Paths) -> Result<()> {
    let settings = Settings::default().or_file(paths)?;
    if settings.isolation != Some(Isolation::Vm) {
        return Ok(());
    }
    let machine = find(paths, Path::new(INSTALLED_IMAGE))?;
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
    try_kvm(&machine)
}

/// As [`check_host`], for a server that the unit is to run.
pub(crate) fn check_units_host(paths: &Paths) -> Result<()> {
    let settings = ServerSettings::load(paths)?;
    let image = settings.image.filter(|_| settings.isolation == Some(Isolation::Vm));
    if let Some(image) = image.and_then(|image| image.canonicalize().ok())
        && HIDDEN_FROM_UNIT.iter().any(|folder| image.starts_with(folder))
    {
        return Err(bad_input(format!(
            "the unit cannot read the image in {}; move it to /opt, and change `image` in \
             server.toml",
            image.display()
        )));
    }
    check_host(paths)?;
    // Only root opens more than the unit does, and only root can try as another user.
    if settings.isolation == Some(Isolation::Vm)
        && Uid::effective().is_root()
        && let Some(user) = User::from_name(UNIT)?
    {
        let group = Group::from_name("kvm")?.map_or(user.gid, |group| group.gid);
        check_access(Path::new("/dev/kvm"), user.uid, group)?;
    }
    Ok(())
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
    machine.is_emulated = !HAS_KVM.get_or_init(|| {
        let Err(why) = try_kvm(&machine) else { return true };
        output::eprint_nonblocking(&format!(
            "warning: the guests run in QEMU's emulator, which is slow and no protection: {why}"
        ));
        false
    });
    Ok(machine)
}

fn find(paths: &Paths, default_image: &Path) -> Result<Machine> {
    let machine = Machine::find(paths, default_image)?;
    check_image(&machine.image)?;
    check_kernel().map_err(bad_input)?;
    Ok(machine)
}

/// A program in a checkout's `target` takes what `vm/build-image` has put there.
fn trial_image() -> PathBuf {
    let this = env::current_exe().unwrap_or_default();
    let target = this.ancestors().nth(2).filter(|folder| folder.ends_with("target"));
    let mut built = target.iter().flat_map(|it| [it.join("vm-kernel"), it.join("vm-image")]);
    let named = crate::environment::value("DIFATO_VM_IMAGE").map(PathBuf::from);
    named.or(built.find(|it| it.join("image.txt").exists())).unwrap_or(INSTALLED_IMAGE.into())
}

/// Boots the kernel alone, up to where it misses its files.
fn try_kvm(machine: &Machine) -> Result<()> {
    check_kvm()?;
    let (words, (console, output)) = (machine.bare_command(BASE_MEMORY, ""), pipe()?);
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
    let (_qemu, (say, hear)) = (Process::spawn(&mut command)?, channel());
    drop(command);
    std::thread::spawn(move || {
        let mut said = Vec::new();
        let _ = console.take(MAX_CONSOLE_BYTES).read_to_end(&mut said);
        say.send(String::from_utf8_lossy(&said).into_owned())
    });
    let said = hear.recv_timeout(BOOT_PATIENCE).unwrap_or("the guest hangs".into());
    if said.contains("Unable to mount root fs") {
        return Ok(());
    }
    Err(bad_input(format!(
        "this host's KVM cannot boot a guest ({}); use a machine with working virtualisation, or \
         `wall = \"sandbox\"`",
        said.lines().next().unwrap_or("QEMU has ended").trim().escape_debug()
    )))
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
