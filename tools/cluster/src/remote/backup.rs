//! `difato backup --ssh`: the operator's folder goes in, and the state on a server's machine comes
//! out. No key leaves that machine.

use std::io::Read;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use cluster_folder::cluster_text::first_id;
use cluster_folder::state::archive::Archive;
use shared_registers::cluster::{Cluster, ServerAddresses};

use crate::output;
use crate::remote::{ssh, unit};

/// The exit code of a backup that is written, but cannot be restored as it is.
pub(crate) const FLAWED: u8 = 3;

struct Fetched {
    archive: Archive,
    /// Whether it has failed its host's trial.
    is_flawed: bool,
}

impl Fetched {
    fn rank(&self) -> impl Ord + use<> {
        (!self.archive.header.may_be_stale, !self.is_flawed, self.archive.snapshot.delivered())
    }
}

/// The backup of the first host that has every answered request, and a flawed one only if all such
/// hosts' are. With `--allow-stale`, and without such a host, the newest of all.
pub(crate) fn fetch(cluster: &Cluster, timeout: Duration, allow_stale: bool) -> Result<Archive> {
    let (mut newest, mut failures) = (None::<Fetched>, Vec::new());
    for server in &cluster.servers {
        match fetch_from(server, cluster, timeout, allow_stale) {
            Ok(fetched) => {
                if fetched.is_flawed {
                    output::eprint(&format!(
                        "the backup of {} does not load there; run `difato backup` on that host to \
                         see the cause",
                        ssh::name(server)
                    ));
                }
                newest = newest.into_iter().chain([fetched]).max_by_key(Fetched::rank);
            }
            Err(error) => failures.push(format!("{}: {error:#}", ssh::name(server))),
        }
        if newest.as_ref().is_some_and(|it| !it.archive.header.may_be_stale && !it.is_flawed) {
            break;
        }
    }
    let Fetched { archive, .. } =
        newest.ok_or_else(|| anyhow!("no host gave a backup: {}", failures.join("; ")))?;
    failures.iter().for_each(|failure| output::eprint(&format!("skipped {failure}")));
    Ok(archive)
}

fn fetch_from(
    server: &ServerAddresses,
    cluster: &Cluster,
    timeout: Duration,
    allow_stale: bool,
) -> Result<Fetched> {
    let timeout = humantime::format_duration(timeout).to_string();
    // A host of release 0.7.0 would send its keys without `--no-keys`.
    let mut words = vec!["difato", "backup", "--dir", unit::DIR, "--no-keys", "-"];
    words.extend(["--timeout", &timeout]);
    words.extend(allow_stale.then_some("--allow-stale"));
    let mut received = None;
    let ended = ssh::read(server, &words, |output: &mut dyn Read| {
        let read = Archive::read(output).map_err(|why| anyhow!("its backup is unusable: {why}"));
        read.map(|archive| received = Some(archive))
    });
    // This folder may have what the host lacks, and the result is tried out again.
    let code = ended.as_ref().err().and_then(ssh::exit_code);
    let is_flawed = code == Some(FLAWED.into());
    // A host with a copy of the operator's folder exits with 1 after a good backup if that copy
    // knows of no saved keys. Only this folder's knowledge of them counts.
    let is_whole = code == Some(1) && received.is_some();
    if !is_flawed && !is_whole {
        ended?;
    }
    let mut archive = received.context("its backup is unusable")?;
    archive.remove_keys();
    let identity = |it: &Cluster| (it.id(), first_id(it), it.f);
    ensure!(
        identity(&archive.config.cluster()?) == identity(cluster),
        "it belongs to another cluster"
    );
    Ok(Fetched { archive, is_flawed })
}
