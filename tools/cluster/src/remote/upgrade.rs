//! Upgrades one host over ssh (X15). The packages go in, and its server restarts with all of them.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cluster_folder::files::{MAX_FILE_BYTES, open_regular};
use guard::machine::INSTALLED_IMAGE;
use shared_registers::cluster::{ServerAddresses, ServerSettings, Wall, decode};

use crate::addresses;
use crate::error::bad_input;
use crate::remote::precheck::{self, Role};
use crate::remote::unit::{DIR, UNIT};
use crate::remote::{package, scripts, ssh};

const PRINT_SETTINGS: &str = include_str!("scripts/print-settings.sh");
const UPGRADE_SERVER: &str = include_str!("scripts/upgrade-server.sh");
/// Its exit code if the new program does not run, or its guest does not boot.
const TRIAL_FAILED: i32 = 9;

/// What one host gets. It gets nothing that its server would not run at once.
pub(crate) struct Upgrade<'a> {
    pub(crate) server: &'a ServerAddresses,
    package: &'a Path,
    is_vm: bool,
    /// The package of the image.
    pub(crate) image: Option<PathBuf>,
}

impl<'a> Upgrade<'a> {
    /// Checks the host, and reads its settings. It changes nothing.
    pub(crate) fn plan(server: &'a ServerAddresses, package: &'a Path) -> Result<Upgrade<'a>> {
        precheck::check_replacement(&addresses::machine(&server.trusted), Role::Server, package)
            .map_err(|error| precheck::stop_at(&ssh::name(server), error))?;
        Upgrade::of_settings(server, package).context("nothing was upgraded")
    }

    fn of_settings(server: &'a ServerAddresses, package: &'a Path) -> Result<Upgrade<'a>> {
        let settings = settings_of(server).with_context(|| ssh::name(server))?;
        let is_vm = settings.wall == Some(Wall::Vm);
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
        let package_bytes = files[0].metadata()?.len();
        let has_image = self.image.is_some();
        if let Some(image) = &self.image {
            files.push(open_regular(image)?);
        }
        let input = ssh::feed(move |mut pipe| {
            files.iter_mut().try_for_each(|file| io::copy(file, &mut pipe).map(drop))
        })?;
        let words = scripts::command(
            UPGRADE_SERVER,
            &[
                &DIR,
                &UNIT,
                &package_bytes,
                &has_image,
                &self.is_vm,
                &INSTALLED_IMAGE,
                &TRIAL_FAILED,
            ],
        );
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
    let words = scripts::command(PRINT_SETTINGS, &[&DIR]);
    ssh::read(server, &words, |said| Ok(said.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?))?;
    let wrong = |why: &str| bad_input(format!("{DIR}/server.toml has a mistake: {}", why.trim()));
    let text = decode(&bytes).map_err(|why| wrong(&why.to_string()))?;
    toml::from_str(&text).map_err(|why| wrong(why.message()))
}
