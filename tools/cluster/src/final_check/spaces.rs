//! Asks the cluster, as client 0, which spaces there are and who may read them. The machines' own
//! word would not do, because a machine that has lost a space would simply not name it.

use anyhow::{Result, bail, ensure};
use cluster_folder::Folder;
use coordination_client::admin::Who;
use coordination_client::{Coordination, Error, key_file};

use crate::health::counters::Counters;
use crate::health::{level, not_serving};
use crate::{catch_up, session};

/// A space that the operator's folder can open.
pub(super) struct KnownSpace {
    pub(super) name: String,
    pub(super) readers: Who,
    pub(super) is_encrypted: bool,
}

#[derive(Default)]
pub(super) struct Spaces {
    pub(super) known: Vec<KnownSpace>,
    /// The spaces whose present key the folder lacks, so that it cannot have handed that key out.
    pub(super) closed: Vec<String>,
}

/// All spaces, or `only` one. An error says why the machines cannot try to read now.
pub(super) fn ask(folder: &Folder, only: Option<&str>) -> Result<Spaces> {
    let (dir, f) = (folder.paths.dir(), folder.cluster.f);
    if folder.cluster.application != coordination::NAME {
        bail!("this cluster has no spaces");
    }
    let reports = catch_up::ask_guests(dir)?;
    ensure!(reports.len() - not_serving(&reports).len() > f, "too few servers serve this folder");
    let sharing = reports.iter().flatten().filter(|status| status.shares_keys() == Some(1));
    // Without shared keys, a second user of a key would stop the first.
    ensure!(
        sharing.count() > f,
        "the upgrade is unfinished until `{}`",
        level::finish_command(dir)
    );
    session::runtime()?.block_on(async {
        let service = Coordination::connect(dir, Some(0))?;
        let spaces = list(&service, folder, only).await;
        service.close().await;
        spaces
    })
}

async fn list(service: &Coordination, folder: &Folder, only: Option<&str>) -> Result<Spaces> {
    let mut spaces = Spaces::default();
    for info in service.spaces().await? {
        if only.is_some_and(|name| name != info.name) {
            continue;
        }
        if let Err(Error::SpaceKey { .. }) = service.space_unchecked(&info.name).info().await {
            spaces.closed.push(info.name);
            continue;
        }
        let is_encrypted = key_file::path(&folder.paths, &info.name).exists();
        spaces.known.push(KnownSpace { name: info.name, readers: info.options.read, is_encrypted });
    }
    Ok(spaces)
}
