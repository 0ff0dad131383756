//! Finds a QEMU that can run a guest's virtual machine, before a server starts (X8).
//!
//! Distributions ship QEMU in different versions, and some leave out devices. A machine on such a
//! QEMU would fail at each start, with a message that does not say what to do. So this module
//! searches QEMU's help texts for the features that a machine needs, and each error says how to get
//! what is missing on this distribution.
//!
//! `docs/internals/protocol` has the rules that labels such as X8 name, and a glossary.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// What an operator does on one distribution to get QEMU, and to get the guest's boot image.
pub(super) struct Advice {
    qemu: &'static str,
    pub(super) image: &'static str,
}

const FROM_PACKAGE: &str = "run `sudo apt install ./difato-guest-image*.deb`, or for a trial in a \
    checkout `vm/build-image --kernel-only`";
const FROM_TAR: &str = "unpack difato-guest-image*.tar in /opt and name it as `image` in \
    server.toml, or for a trial in a checkout run `vm/build-image --kernel-only`";

/// The advice for this host.
pub(super) fn advice() -> Advice {
    advice_for(&fs::read_to_string("/etc/os-release").unwrap_or_default())
}

fn advice_for(os_release: &str) -> Advice {
    // This matches the lines `ID` and `ID_LIKE`, so a derivative gets its parent's advice.
    let is = |name| os_release.lines().any(|line| line.starts_with("ID") && line.contains(name));
    // The first match counts. Red Hat's systems also call themselves like Fedora, so they come
    // first.
    let known = [
        ("debian", "run `sudo apt install qemu-system-x86`"),
        ("rhel", "Red Hat builds it without the device ivshmem, so use the sandbox here"),
        ("fedora", "run `sudo dnf install qemu-system-x86-core`"),
        ("suse", "run `sudo zypper install qemu-x86`"),
        ("arch", "run `sudo pacman -S qemu-system-x86`"),
    ];
    let qemu = known.into_iter().find_map(|(name, advice)| is(name).then_some(advice));
    Advice {
        qemu: qemu.unwrap_or("install the package that has qemu-system-x86_64"),
        image: if is("debian") { FROM_PACKAGE } else { FROM_TAR },
    }
}

/// Returns the first QEMU in `PATH`, if it is fit. The error completes the sentence "the wall `vm`
/// needs ...".
pub(super) fn find() -> Result<PathBuf, String> {
    let search = env::var_os("PATH").unwrap_or("/usr/bin".into());
    let mut places = env::split_paths(&search).map(|dir| dir.join("qemu-system-x86_64"));
    let advice = advice().qemu;
    let qemu = places.find_map(|path| path.canonicalize().ok()).ok_or(format!("QEMU; {advice}"))?;
    let at = qemu.display();
    // This device maps the files that a guest shares with its host into the machine.
    if !lists(&qemu, "-device help", "ivshmem-plain") {
        return Err(format!("a QEMU with the device ivshmem, which {at} lacks; {advice}"));
    }
    // This is the newest option that a machine needs, so it stands for the version.
    if !lists(&qemu, "-device max-x86_64-cpu,help", "kvm-pv-enforce-cpuid") {
        return Err(format!("QEMU 6.2 or newer, but {at} is older; upgrade, or use the sandbox"));
    }
    Ok(qemu)
}

/// Whether the help that QEMU prints for `options` contains `word`.
///
/// If QEMU prints no help at all, the answer is yes. Such a QEMU is broken in some other way, and
/// its start will show the real error, where "too old" would mislead.
pub(super) fn lists(qemu: &Path, options: &str, word: &str) -> bool {
    let help = Command::new(qemu).args(options.split(' ')).output();
    let help = help.map(|said| said.stdout).unwrap_or_default();
    help.is_empty() || String::from_utf8_lossy(&help).contains(word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn x8_advice_fits_the_distribution() {
        for (os_release, qemu, image) in [
            ("ID=debian", "apt install", "apt install"),
            ("ID=ubuntu\nID_LIKE=debian", "apt install", "apt install"),
            ("ID=fedora\nSUPPORT_URL=search", "dnf install", ".tar"),
            ("ID=\"rhel\"\nID_LIKE=\"fedora\"", "use the sandbox", ".tar"),
            ("ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"", "use the sandbox", ".tar"),
            ("ID=\"opensuse-leap\"", "zypper", ".tar"),
            ("ID=manjaro\nID_LIKE=arch", "pacman", ".tar"),
            ("NAME=not debian", "qemu-system-x86_64", ".tar"),
        ] {
            let advice = advice_for(os_release);
            assert!(advice.qemu.contains(qemu) && advice.image.contains(image), "{os_release}");
        }
    }
}
