//! Writes the `server.toml` of a new or restored cluster.

use std::{fs, io};

use shared_registers::cluster::Paths;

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

# With durability `disk`: sync each record before it counts, not only while another server is away.
# The cluster then also continues if all servers lose power and up to f never return. Each request
# waits for two syncs instead of one.
always_sync_first = false
";

pub(crate) fn write_new(paths: &Paths) -> io::Result<()> {
    fs::write(paths.server_toml(), NEW)
}
