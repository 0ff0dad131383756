//! Finds a backup among those that the hosts keep, for `cluster backups --list` and for `put-back
//! --backup-before`. The newest backup usually contains the mistake that one wants to undo.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use cluster_folder::Folder;
use cluster_folder::daily::Stored;
use cluster_folder::daily::name::BackupName;
use cluster_folder::shell::quote_path;
use cluster_folder::state::backup::Backup;
use cluster_folder::state::date;
use indicatif::HumanBytes;
use shared_registers::cluster::ServerAddresses;
use shared_registers::ids::OrderNumber;

use crate::error::bad_input;
use crate::remote::{daily_backups, ssh, stored_backups};
use crate::side_by_side::side_by_side;
use crate::{addresses, catch_up, output, table};

/// What the hosts have answered.
struct Listing {
    /// The oldest comes first.
    backups: Vec<(ServerAddresses, Stored)>,
    /// Each host that has not answered, with the cause.
    failures: Vec<String>,
}

fn time(since_1970: Duration) -> String {
    date(since_1970.as_micros() as u64)
}

impl Listing {
    /// Fails if no host answers.
    fn of(dir: &Path) -> Result<Listing> {
        let folder = Folder::open(dir)?;
        if folder.has_never_run() {
            return Err(bad_input("there are no backups yet, because the servers are not set up"));
        }
        if folder.servers().any(|id| folder.paths.read_file(id).exists()) {
            return Err(bad_input(format!(
                "a server runs in {}, so there is no host to ask; name the operator's folder of a \
                 cluster on several machines",
                dir.display()
            )));
        }
        // The servers may have moved. But backups are needed most when much else fails.
        catch_up::try_compare(dir);
        let servers = Folder::open(dir)?.present_servers();
        let (mut backups, mut failures) = (Vec::new(), Vec::new());
        for (server, listed) in servers.iter().zip(side_by_side(&servers, stored_backups::list)) {
            match listed {
                Ok(all) => backups.extend(all.into_iter().map(|stored| (*server, stored))),
                Err(why) => failures.push(format!("{}: {why:#}", ssh::name(server))),
            }
        }
        ensure!(failures.len() < servers.len(), "no host answers: {}", failures.join("; "));
        backups.sort_by_key(|(server, stored)| (stored.name.taken, stored.name.number, server.id));
        Ok(Listing { backups, failures })
    }
}

/// Runs `difato cluster backups --list`.
pub(super) fn print(dir: &Path) -> Result<()> {
    let Listing { backups, failures } = Listing::of(dir)?;
    let mut rows = vec![["TAKEN", "HOST", "SIZE", "FILE"].map(String::from).to_vec()];
    for (server, Stored { name, bytes }) in &backups {
        let host = addresses::machine(&server.trusted);
        rows.push(vec![time(name.taken), host, HumanBytes(*bytes).to_string(), name.to_string()]);
    }
    if backups.is_empty() {
        let command = daily_backups::command(dir);
        output::print(&format!("No backup was found. `{command}` makes one on each host."))?;
    } else {
        output::print(&table::left_aligned(&rows))?;
        output::print(&format!("The files are in {}.", stored_backups::folder().display()))?;
    }
    ensure!(failures.is_empty(), "the list lacks the backups of {}", failures.join("; and of "));
    Ok(())
}

/// The last backup that any host began at `latest` or earlier, up to the request `before`. If that
/// one cannot be used, the last one of another host takes its place.
pub fn last_up_to(dir: &Path, latest: Duration, before: Option<OrderNumber>) -> Result<Backup> {
    let Listing { backups, failures } = Listing::of(dir)?;
    for failure in &failures {
        output::eprint(&format!("a later backup may be on {failure}"));
    }
    let mut tried = BTreeSet::new();
    for (server, stored) in backups.iter().rev().filter(|(_, stored)| stored.name.taken <= latest) {
        if !tried.insert(server.id) {
            continue;
        }
        let (BackupName { taken, .. }, host) = (stored.name, ssh::name(server));
        output::eprint(&format!("fetching the backup of {} from {host}", time(taken)));
        match stored_backups::fetch(server, &stored.name) {
            Ok(archive) => {
                return Backup::cut(archive, before)
                    .map_err(|why| bad_input(format!("cannot use {}: {why}", stored.name)));
            }
            Err(why) => output::eprint(&format!("cannot use {}: {why:#}", stored.name)),
        }
    }
    let list = format!("difato cluster backups --dir {} --list", quote_path(dir));
    if !tried.is_empty() {
        bail!("no host gave a usable backup; choose an earlier time from `{list}`");
    }
    let oldest = backups.first().map(|(_, stored)| time(stored.name.taken));
    Err(bad_input(format!(
        "no backup on the hosts is from {} or earlier{}; give --backup with a shipped copy",
        time(latest),
        oldest.map_or(String::new(), |oldest| format!(", because the oldest is from {oldest}"))
    )))
}
