//! Upgrades one host over ssh (X15). The packages go in, and its server restarts with all of them.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cluster_folder::files::{MAX_FILE_BYTES, open_regular};
use guard::machine::INSTALLED_IMAGE;
use shared_registers::cluster::{Isolation, ServerAddresses, ServerSettings, decode};

use crate::error::bad_input;
use crate::remote::package::{self, FUNCTIONS};
use crate::remote::ssh;
use crate::remote::unit::{DIR, UNIT};

/// Prints the settings in the folder `$1`, if it has any.
const SETTINGS: &str = r#"[ ! -e "$1/server.toml" ] || cat "$1/server.toml""#;

// The parts of the script. It gets the unit, its folder, the length of the package difato, and the
// installed image. It reads that package on stdin, and then any package of an image.

const RECEIVE: &str = concat!(
    r#"systemctl is-active --quiet "$1" || fail "the unit $1 does not run this server"; "#,
    r#"d=$(mktemp -d) new=; trap "rm -rf \"\$d\" \$new" EXIT; "#,
    r#"dd bs=64K count="$3" iflag=count_bytes,fullblock status=none >"$d/difato.deb"; "#,
    r#"check "$d/difato.deb" difato; "#,
);
/// A QEMU that is there stays, because the running server depends on it if the trial fails.
const RECEIVE_IMAGE: &str = concat!(
    r#"cat >"$d/image.deb"; check "$d/image.deb" difato-guest-image; "#,
    r#"qemu-system-x86_64 --version >/dev/null 2>&1 || add qemu-system-x86; "#,
);
/// The new files are unpacked where programs may run. They may need a newer C library.
const TRY_COMMAND: &str = concat!(
    r#"new=$(mktemp -d /usr/lib/difato/new.XXXXXX); chmod 755 "$new"; "#,
    r#"for deb in "$d"/*.deb; do dpkg-deb --extract "$deb" "$new"; done; "#,
    r#""$new/usr/bin/difato" --version || exit 9; "#,
);
/// Packages up to release 0.4 have no such subcommand.
const TRY_BOOT: &str = concat!(
    r#"image=$new$4; [ -d "$image" ] || image=$4; "#,
    r#"if "$new/usr/bin/difato" trial-boot --help >/dev/null 2>&1; then "#,
    r#""$new/usr/bin/difato" trial-boot "$image" --server "$2" || exit 9; fi; "#,
);
/// The exit code of both trials.
const TRIAL_FAILED: i32 = 9;
/// Unlike `apt`, `dpkg` needs no network and never skips a package because of its version.
const INSTALL: &str = r#"dpkg --force-confold --install "$d"/*.deb; systemctl restart "$1""#;

/// What one host gets. It gets nothing that its server would not run at once.
pub(crate) struct Upgrade<'a> {
    pub(crate) server: &'a ServerAddresses,
    package: &'a Path,
    is_vm: bool,
    /// The package of the image.
    pub(crate) image: Option<PathBuf>,
}

impl<'a> Upgrade<'a> {
    /// Reads the host's settings, and changes nothing.
    pub(crate) fn plan(server: &'a ServerAddresses, package: &'a Path) -> Result<Upgrade<'a>> {
        let settings = settings_of(server).with_context(|| ssh::name(server))?;
        let is_vm = settings.isolation == Some(Isolation::Vm);
        let mut image = None;
        if is_vm && settings.image.is_none_or(|named| named == Path::new(INSTALLED_IMAGE)) {
            image = package::image_beside(package);
            if !package::has_vm(server)? && image.is_none() {
                return Err(package::lacks_image(server, Some(package)));
            }
        }
        Ok(Upgrade { server, package, is_vm, image })
    }

    /// Installs the packages, and restarts the server.
    pub(crate) fn run(&self) -> Result<()> {
        let mut files = vec![open_regular(self.package)?];
        let length = files[0].metadata()?.len().to_string();
        let mut script = format!("{FUNCTIONS}{RECEIVE}");
        if let Some(image) = &self.image {
            files.push(open_regular(image)?);
            script += RECEIVE_IMAGE;
        }
        script += TRY_COMMAND;
        if self.is_vm {
            script += TRY_BOOT;
        }
        script += INSTALL;
        let input = ssh::feed(move |mut pipe| {
            files.iter_mut().try_for_each(|file| io::copy(file, &mut pipe).map(drop))
        })?;
        let words = ["sh", "-ec", &script, "sh", UNIT, DIR, &length, INSTALLED_IMAGE];
        match ssh::exchange(self.server, &words, input, ssh::drain) {
            Err(error) if ssh::exit_code(&error) == Some(TRIAL_FAILED) => Err(error.context(
                "it keeps its packages and still serves, because the test boot of a guest failed",
            )),
            result => result,
        }
    }
}

fn settings_of(server: &ServerAddresses) -> Result<ServerSettings> {
    let mut bytes = Vec::new();
    let words = ["sh", "-ec", SETTINGS, "sh", DIR];
    ssh::read(server, &words, |said| Ok(said.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?))?;
    let wrong = |why: &str| bad_input(format!("{DIR}/server.toml has a mistake: {}", why.trim()));
    let text = decode(&bytes).map_err(|why| wrong(&why.to_string()))?;
    toml::from_str(&text).map_err(|why| wrong(why.message()))
}
