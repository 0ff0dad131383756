//! Writes the `server.toml` of a new or restored cluster.

use std::io;

use anyhow::Result;
use guard::settings::default_wall;
use shared_registers::cluster::{Paths, ServerSettings, Wall};
use toml_edit::{DocumentMut, value};

use crate::files::read_settings;
use crate::new_folder::add_file;

const NEW: &str = "\
# Settings of the DifATo server on this machine. Copy this file to each host. Hosts may differ.
# After a change, restart the server. See docs/reference/configuration.md.
# A missing line means the safe value.

# What keeps the guest from its host: \"sandbox\", \"vm\" (QEMU and KVM), or \"none\".
wall = \"sandbox\"

# The guest's limits. By default it gets 3/4 of the memory and of the free space; in a virtual
# machine, a disk of at most four times its memory. `difato status` warns if they are too low.
# memory = \"4GiB\"
# disk = \"20GiB\"

# Replace the guest with a clean one once in this period, or \"off\". Use the same on all servers.
# rejuvenate = \"12h\"

# Follow each stored record with a tag, so that a start notices any damage from a power failure.
record_tags = true

# With durability `disk`: sync each record before it leaves this host. The cluster then continues
# even if all servers lose power and up to f never return. With false, a host does so only while
# another is away, and a request waits for one sync instead of two.
";

fn default_text(always_sync_first: bool) -> String {
    format!("{NEW}always_sync_first = {always_sync_first}\n")
}

fn with_wall(wall: Wall) -> String {
    let line = match wall {
        Wall::None => "wall = \"none\"",
        Wall::Sandbox => "wall = \"sandbox\"",
        _ => "wall = \"vm\"",
    };
    default_text(true).replace("wall = \"sandbox\"", line)
}

pub(crate) fn write_new(paths: &Paths, wall: Wall) -> io::Result<()> {
    write(paths, Some(&with_wall(wall)), true)
}

/// Writes the settings of a server that continues a cluster: those [`with_wall_vm`]
/// (X12), or else the defaults in its mode (R10).
pub(crate) fn write(
    paths: &Paths,
    chosen: Option<&str>,
    always_sync_first: bool,
) -> io::Result<()> {
    let mut text = chosen.map_or_else(|| default_text(always_sync_first), str::to_owned);
    if let Ok(mut file) = text.parse::<DocumentMut>()
        && !file.contains_key("always_sync_first")
    {
        file["always_sync_first"] = value(always_sync_first);
        text = file.to_string();
    }
    add_file(paths, &paths.server_toml(), text.as_bytes())
}

/// The text of a folder's settings for another folder, with the wall `vm` that this folder keeps
/// without its line. `None` if the file says all, or has a mistake.
pub fn completed(paths: &Paths) -> Result<Option<String>> {
    let names_no_wall = ServerSettings::load(paths).is_ok_and(|settings| settings.wall.is_none());
    if !names_no_wall || default_wall(paths) != Wall::Vm {
        return Ok(None);
    }
    let mut file = read_file(paths)?;
    file["wall"] = value("vm");
    Ok(Some(file.to_string()))
}

fn read_file(paths: &Paths) -> Result<DocumentMut> {
    let path = paths.server_toml();
    Ok(if path.exists() { read_settings(paths, &path)?.parse()? } else { DocumentMut::new() })
}

/// The text of a folder's settings, if the defaults would have a weaker wall.
pub fn with_wall_vm(paths: &Paths) -> Result<Option<String>> {
    if ServerSettings::load(paths)?.wall.unwrap_or_else(|| default_wall(paths)) != Wall::Vm {
        return Ok(None);
    }
    let text = completed(paths)?.map_or_else(|| read_settings(paths, &paths.server_toml()), Ok)?;
    // A restore migrates this text, and must not take a no-break space for a plain one.
    Ok(Some(migration::escape_invisible(&text).unwrap_or(text)))
}

/// As [`with_wall_vm`], on a host. If its file has a mistake, its last guest counts.
pub fn of_host(paths: &Paths) -> Option<String> {
    with_wall_vm(paths)
        .unwrap_or_else(|_| (default_wall(paths) == Wall::Vm).then(|| with_wall(Wall::Vm)))
}

/// The folder of the image, if these settings name one.
pub fn image_in(text: &str) -> Option<String> {
    Some(text.parse::<toml::Table>().ok()?.get("image")?.as_str()?.to_owned())
}

/// The mode in a folder. A mistake in the file must not prevent a backup, so it gives the default.
pub fn always_syncs_first(paths: &Paths) -> bool {
    ServerSettings::load(paths).map_or(true, |settings| settings.always_sync_first)
}
