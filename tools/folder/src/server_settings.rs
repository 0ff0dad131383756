//! Writes the `server.toml` of a new or restored cluster.

use std::io;

use shared_registers::cluster::{Paths, ServerSettings};

use crate::new_folder::add_file;

const NEW: &str = "\
# Settings of the DifATo server on this machine. Copy this file to each host. Hosts may differ.
# After a change, restart the server. See docs/configuration.md.

# What keeps the guest from its host: \"sandbox\", or \"none\". Virtual machines ignore this.
wall = \"sandbox\"

# The limits of a sandboxed guest. By default it gets half of the memory and of the free space. It
# never gets less than the stored state needs.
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

pub(crate) fn write_new(paths: &Paths) -> io::Result<()> {
    write(paths, true)
}

/// Writes the settings of a server that continues a cluster, and keeps that cluster's mode (R10).
pub(crate) fn write(paths: &Paths, always_sync_first: bool) -> io::Result<()> {
    let text = format!("{NEW}always_sync_first = {always_sync_first}\n");
    add_file(paths, &paths.server_toml(), text.as_bytes())
}

/// The mode in a folder. A mistake in the file must not prevent a backup, so it gives the default.
pub fn always_syncs_first(paths: &Paths) -> bool {
    ServerSettings::load(paths).map_or(true, |settings| settings.always_sync_first)
}
