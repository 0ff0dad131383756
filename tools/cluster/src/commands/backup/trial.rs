//! Tries out a backup that was just written (G9), as far as this machine's memory allows (U15).

use std::fs;

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::state::archive::{Archive, GuestKind};
use cluster_folder::state::loaded::StateFacts;
use guard::sandbox::machine_memory;
use guest_replica::sizing;

use crate::error::Exit;
use crate::output;
use crate::remote::backup::FLAWED;

/// The memory that is set aside for loading, per byte of the state.
const LOAD_FACTOR: u64 = 4;
/// The largest state that is loaded however little memory is available.
const MAX_ALWAYS_LOADED: u64 = 256 << 20;

/// Returns `None` if the state is too large to load. A backup that fails here stays, because it may
/// be the last copy of the data, and `--keys` or `--before` may restore it (U10).
pub(super) fn run(archive: &mut Archive, folder: &Folder) -> Result<Option<StateFacts>> {
    let bytes = archive.snapshot.parts().iter().map(|part| part.entry().size).sum();
    let is_vm = matches!(archive.header.guests, GuestKind::Vm);
    // A guest may be down, or be replaced meanwhile, and then needs all of its memory anew.
    let each = sizing::needs(bytes, &folder.cluster, is_vm).memory;
    let reserved = each.saturating_mul(folder.servers().count() as u64);
    let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let fits = bytes <= most_loaded_bytes(machine_memory(), &meminfo, reserved);
    try_out(archive, fits).map_err(|why| {
        let text = format!("the backup is written, but cannot be restored as it is: {why:#}");
        Exit::with(FLAWED, text)
    })
}

/// Each part of the state was compared with its digest when it was read from a disk or a host.
fn try_out(archive: &mut Archive, fits: bool) -> Result<Option<StateFacts>> {
    archive.check_files()?;
    if fits {
        return archive.use_up().map(Some);
    }
    archive.check_whole()?;
    output::eprint(
        "the state is whole, but too large to load here as a test; check the backup with --check \
         on a machine that has the memory",
    );
    Ok(None)
}

/// `reserved` is the memory for the servers on this machine.
fn most_loaded_bytes(machine: u64, meminfo: &str, reserved: u64) -> u64 {
    let kib = meminfo.lines().find_map(|it| it.strip_prefix("MemAvailable:")?.strip_suffix("kB"));
    let available = kib.and_then(|kib| kib.trim().parse::<u64>().ok()).unwrap_or(0) << 10;
    let spare = available.min(machine).saturating_sub(reserved);
    (spare / LOAD_FACTOR).max((machine / 32).min(MAX_ALWAYS_LOADED))
}

#[cfg(test)]
mod tests {
    use cluster_folder::cluster_text::ClusterText;
    use cluster_folder::state::archive::Format;
    use protocol::snapshot::Snapshot;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_trial_takes_only_memory_that_no_server_needs() {
        let meminfo = "MemFree: 1 kB\nMemAvailable:   12582912 kB\n";
        assert_eq!(most_loaded_bytes(16 << 30, meminfo, 4 << 30), 2 << 30);
        assert_eq!(most_loaded_bytes(8 << 30, meminfo, 4 << 30), 1 << 30);
        assert_eq!(most_loaded_bytes(16 << 30, meminfo, 13 << 30), MAX_ALWAYS_LOADED);
        assert_eq!(most_loaded_bytes(1 << 30, "", 0), 32 << 20);
    }

    #[test]
    fn a_state_that_does_not_fit_is_not_loaded_and_the_files_are_still_checked() {
        let folder = testing::processes::Folder::made(1, 1, |cluster| {
            cluster.application = coordination::NAME.to_owned();
        });
        let paths = folder.paths();
        let header = json!({
            "taken_us": 1, "may_be_stale": false, "guests": "process", "owner": "coordination",
            "keys": [],
        });
        let mut archive = Archive {
            format: Format::Two,
            header: serde_json::from_value(header).unwrap(),
            config: ClusterText::load(&paths).unwrap(),
            key_contents: Vec::new(),
            snapshot: Snapshot::of_chunks(3, 1, [b"nonsense".to_vec()]),
        };
        assert!(try_out(&mut archive, false).unwrap().is_none());
        archive.header.clients = Some("cut =".to_owned());
        assert!(try_out(&mut archive, false).unwrap_err().to_string().contains("damaged"));
        archive.header.clients = None;
        assert!(try_out(&mut archive, true).unwrap_err().to_string().contains("not load"));
    }
}
