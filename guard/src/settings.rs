//! Merges what the command line and `server.toml` say about a server's *guest*, the process that an
//! attacker may control: its limits, how often it is replaced, and its *wall*, which is a sandbox
//! or a virtual machine.
//!
//! A flag comes before the file, and the file before the default. Only a flag or the file can take
//! the wall away, so that a lost line never exposes the host (W8).
//!
//! `docs/internals/protocol` has the rules that labels such as W8 name, and a glossary.

use std::fs;
use std::time::Duration;

use shared_registers::cluster::{Cluster, ConfigError, Paths, ServerSettings, Wall};
use shared_registers::ids::ServerId;
use shared_registers::limits::MAX_SERVERS;

use crate::limits::DEFAULT_PERIOD;
use crate::sandbox::Sandbox;
use crate::{machine, units};

/// The settings of a guest. A field that is `None` leaves the choice to [`Self::or_file`].
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Settings {
    /// The wall around the guest.
    pub wall: Option<Wall>,
    /// See [`Sandbox::memory`].
    pub memory: Option<u64>,
    /// See [`Sandbox::disk`].
    pub disk: Option<u64>,
    /// The guest is replaced once per period. [`units::NEVER`] turns that off.
    pub rejuvenate: Option<Duration>,
}

impl Settings {
    /// Takes what is not set here from `DIR/server.toml`, or else the default.
    pub fn or_file(self, paths: &Paths) -> Result<Settings, ConfigError> {
        let file = ServerSettings::load(paths)?;
        // A size may be a TOML number or a string. A value of any other type becomes the empty
        // text, which the parsers refuse.
        let [memory, disk, rejuvenate] = [file.memory, file.disk, file.rejuvenate].map(|value| {
            let value = value?;
            let number = value.as_integer().map(|number| number.to_string());
            Some(number.unwrap_or_else(|| value.as_str().unwrap_or_default().to_owned()))
        });
        let rejuvenate = self.rejuvenate.or(parse(paths, "rejuvenate", rejuvenate, units::period)?);
        Ok(Settings {
            wall: self.wall.or(file.wall).or_else(|| Some(default_wall(paths))),
            memory: self.memory.or(parse(paths, "memory", memory, units::size)?),
            disk: self.disk.or(parse(paths, "disk", disk, units::size)?),
            rejuvenate: rejuvenate.or(Some(DEFAULT_PERIOD)),
        })
    }

    /// Whether the guest's process on the host runs in the sandbox. That includes the wall `vm`,
    /// whose relay is sandboxed.
    pub fn has_wall(&self) -> bool {
        self.wall != Some(Wall::None)
    }

    /// The sandbox of a guest that has the machine to itself, or `None` if the guest has no wall.
    pub fn sandbox(&self, paths: &Paths, cluster: &Cluster, me: ServerId) -> Option<Sandbox> {
        let Settings { memory, disk, .. } = *self;
        let paths = paths.clone();
        let cluster = cluster.clone();
        let label = String::new();
        let sandbox = Sandbox { paths, cluster, me, memory, disk, servers: 1, label };
        self.has_wall().then_some(sandbox)
    }
}

/// The wall of a server whose settings name none. A guest that last ran in a virtual machine keeps
/// that wall, because the sandbox is weaker.
pub fn default_wall(paths: &Paths) -> Wall {
    let had_machine = ServerId::all(MAX_SERVERS).any(|id| machine::archive(paths, id).exists());
    if had_machine { Wall::Vm } else { Wall::Sandbox }
}

fn parse<T>(
    paths: &Paths,
    name: &str,
    text: Option<String>,
    read: fn(&str) -> Result<T, &'static str>,
) -> Result<Option<T>, ConfigError> {
    let wrong = |why| format!("{}: `{name}` is wrong: {why}", paths.server_toml().display());
    text.map(|text| read(&text).map_err(|why| ConfigError(wrong(why)))).transpose()
}

/// The only server whose host key is in the folder.
pub(crate) fn only_server(paths: &Paths, cluster: &Cluster) -> Result<ServerId, ConfigError> {
    let has_key = |id: &ServerId| fs::symlink_metadata(paths.host_keys(*id)).is_ok();
    let keys = paths.keys();
    let servers: Vec<_> = ServerId::all(cluster.n()).filter(has_key).collect();
    match servers[..] {
        [only] => Ok(only),
        [] => Err(format!("{} has no host key that this user can see", keys.display())),
        _ => Err(format!("{} has the keys of several servers; give --id", keys.display())),
    }
    .map_err(ConfigError)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn w8_a_missing_wall_is_the_sandbox_or_the_last_guests_machine() {
        let folder = tempfile::tempdir().unwrap();
        let paths = Paths::new(folder.path());
        let wall = || Settings::default().or_file(&paths).unwrap().wall;
        assert_eq!(wall(), Some(Wall::Sandbox));
        fs::create_dir(paths.run()).unwrap();
        fs::write(machine::archive(&paths, ServerId(2)), "").unwrap();
        assert_eq!(wall(), Some(Wall::Vm));
        fs::write(paths.server_toml(), "wall = 'none'").unwrap();
        assert_eq!(wall(), Some(Wall::None));
    }

    #[test]
    fn a_guest_is_replaced_every_12_hours_unless_the_file_or_a_flag_says_otherwise() {
        let folder = tempfile::tempdir().unwrap();
        let paths = Paths::new(folder.path());
        let period = |rejuvenate| Settings { rejuvenate, ..Settings::default() }.or_file(&paths);
        assert_eq!(period(None).unwrap().rejuvenate, Some(Duration::from_secs(12 * 3600)));
        fs::write(paths.server_toml(), "wall = 'sandbox'\nrejuvenate = ' Off'").unwrap();
        assert_eq!(period(None).unwrap().rejuvenate, Some(units::NEVER));
        let hour = Some(Duration::from_secs(3600));
        assert_eq!(period(hour).unwrap().rejuvenate, hour);
    }
}
