//! The coordination service as a built-in application.

use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use atomic_write_file::AtomicWriteFile;
use coordination::first_settings::{COPY, ClusterOrigin, PREFIX};
use coordination::limits::{LARGE_MESSAGE_BYTES, MAX_MESSAGE_BYTES};
use guard::opener::Request;
use shared_registers::cluster::{Cluster, ConfigError, decode};

use crate::Factory;
use crate::setup::{Setup, read};
use crate::supply::Supply;

pub(super) fn select(setup: &Setup) -> Result<Factory, ConfigError> {
    let path = setup.paths.cluster_toml();
    let text = match &*setup.supply {
        Supply::Guard(_) | Supply::Machine(_) => read(&setup.supply, Request::Configuration),
        // An own supply would start its threads too early.
        _ => fs::read(&path).map_err(|why| why.to_string()).and_then(|it| decode(&it)),
    };
    let text = text.map_err(|why| ConfigError(format!("{}: {why}", path.display())))?;
    let mended = ClusterOrigin::of(setup.cluster.id()).mend(&text, &[&setup.first_settings], &[]);
    if mended.is_some() {
        tracing::warn!(
            "the line `{PREFIX} ...` of {} is missing or changed; this guest uses the settings \
             that match cluster_id",
            path.display()
        );
    }
    constructor(&setup.cluster, &path, &mended.unwrap_or(text))
}

pub(super) fn copy_first_settings(setup: &Setup) -> io::Result<()> {
    let text = decode(&fs::read(setup.paths.cluster_toml())?).map_err(io::Error::other)?;
    let copy = ClusterOrigin::of(setup.cluster.id()).copy_from(&text);
    let Some(copy) = copy.filter(|it| *it != setup.first_settings) else { return Ok(()) };
    let mut file = AtomicWriteFile::open(setup.paths.dir().join(COPY))?;
    file.set_permissions(Permissions::from_mode(0o644))?;
    file.write_all(copy.as_bytes())?;
    file.commit()
}

/// The service's constructor, if the settings in the file `path` suit it.
fn constructor(cluster: &Cluster, path: &Path, text: &str) -> Result<Factory, ConfigError> {
    let path = path.display();
    let payload = cluster.limits.max_payload_bytes;
    let origin = ClusterOrigin::of(cluster.id());
    let least = if origin.has_large_limits() { LARGE_MESSAGE_BYTES } else { MAX_MESSAGE_BYTES };
    if payload < least {
        return Err(ConfigError(format!(
            "the coordination service needs max_payload_bytes of at least {least}, but {path} has \
             {payload}; correct that value, or `application` if the cluster was made for another \
             one"
        )));
    }
    if !cluster.lease_clock {
        return Err(ConfigError(format!(
            "the coordination service needs the lease clock, but {path} does not switch it on; set \
             `lease_clock = true` above the first [table], and restart the host agent too"
        )));
    }
    let make = origin.first_state(text);
    let make = make.map_err(|why| ConfigError(format!("{path}: {why}")))?;
    Ok(Box::new(move || Box::new(make().warning_to(warn))))
}

fn warn(text: &str) {
    tracing::warn!("{text}");
}

#[cfg(test)]
mod tests {
    use shared_registers::crypto::ClusterId;

    use super::*;

    #[test]
    fn coordination_starts_only_with_the_settings_that_it_needs() {
        let mut cluster = Cluster::new(ClusterId([1; 32]), 1, 4, coordination::NAME, Vec::new());
        let path = Path::new("cluster.toml");
        let refusal = |cluster: &Cluster| constructor(cluster, path, "").err().unwrap().to_string();
        cluster.limits.max_payload_bytes = MAX_MESSAGE_BYTES - 1;
        assert!(refusal(&cluster).contains("max_payload_bytes"));
        cluster.limits.max_payload_bytes = MAX_MESSAGE_BYTES;
        assert!(refusal(&cluster).contains("lease_clock = true"));
        cluster.lease_clock = true;
        assert_eq!(
            constructor(&cluster, path, "").unwrap()().application_name(),
            coordination::NAME
        );
    }

    #[test]
    fn only_the_id_selects_the_large_limits() {
        let is_large = |id, payload| {
            let mut cluster = Cluster::new(ClusterId(id), 1, 4, coordination::NAME, Vec::new());
            (cluster.lease_clock, cluster.limits.max_payload_bytes) = (true, payload);
            let gauges = constructor(&cluster, Path::new("cluster.toml"), "").ok()?().gauges();
            Some(gauges.contains(&(coordination::usage::LARGE_LIMITS.to_owned(), 1)))
        };
        let id = [1; 32];
        assert_eq!(is_large(id, LARGE_MESSAGE_BYTES), Some(false));
        let id = coordination::with_large_mark(id);
        assert_eq!(is_large(id, LARGE_MESSAGE_BYTES), Some(true));
        assert_eq!(is_large(id, LARGE_MESSAGE_BYTES - 1), None);
    }
}
