//! Finds out from a client's folder whether its cluster began encrypted (S2), and at which level.

use std::fs;
use std::path::Path;

use coordination::first_settings::{COPY, ClusterOrigin, FirstSettingsError};
use coordination::level::OLDEST_SERVED_LEVEL;
use shared_registers::cluster::{Cluster, Paths, decode};

use crate::Error;

/// What the first spaces of a cluster were.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Beginning {
    Plain,
    Encrypted,
    /// The folder has lost the first settings. The spaces count as encrypted.
    Unknown,
}

impl Beginning {
    pub(crate) fn of(paths: &Paths, cluster: &Cluster) -> Beginning {
        let origin = ClusterOrigin::of(cluster.id());
        let mut text = read(&paths.cluster_toml());
        if origin.lacks_first_settings(&text) {
            match origin.mend(&text, &[&read(&paths.dir().join(COPY))], &[]) {
                Some(mended) => text = mended,
                None => return Beginning::Unknown,
            }
        }
        if origin.began_encrypted(&text) { Beginning::Encrypted } else { Beginning::Plain }
    }
}

/// Whether the cluster had a level that this library serves from its start. The cluster's id binds
/// the first settings, so no server need be asked.
pub(crate) fn began_at_served_level(paths: &Paths, cluster: &Cluster) -> bool {
    let first = ClusterOrigin::of(cluster.id()).first_settings(&read(&paths.cluster_toml()));
    first.is_ok_and(|first| first.is_some_and(|first| first.level >= OLDEST_SERVED_LEVEL))
}

fn read(path: &Path) -> String {
    fs::read(path).ok().and_then(|bytes| decode(&bytes).ok()).unwrap_or_default()
}

/// The error for a first space without a key file, after [`Beginning::Unknown`].
pub(crate) fn may_be_encrypted(paths: &Paths, space: &str) -> Error {
    let why = format!(
        "it has no key file here, and {} does not say whether it is encrypted: {}",
        paths.cluster_toml().display(),
        FirstSettingsError::Missing
    );
    Error::SpaceKey { space: space.to_owned(), why }
}
