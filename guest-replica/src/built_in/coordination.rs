//! The coordination service as a built-in application.

use std::path::Path;

use coordination::Service;
use coordination::limits::{LARGE_MESSAGE_BYTES, MAX_MESSAGE_BYTES};
use shared_registers::cluster::{Cluster, ConfigError};

use super::Constructor;

/// The service's constructor, if the settings in the file `path` suit it.
pub(super) fn select(cluster: &Cluster, path: &Path) -> Result<Constructor, ConfigError> {
    let (path, payload) = (path.display(), cluster.limits.max_payload_bytes);
    let is_large = coordination::has_large_mark(&cluster.id().0);
    let least = if is_large { LARGE_MESSAGE_BYTES } else { MAX_MESSAGE_BYTES };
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
    Ok(match is_large {
        true => || Box::new(Service::with_large_limits().warning_to(warn)),
        false => || Box::new(Service::default().warning_to(warn)),
    })
}

fn warn(text: &str) {
    tracing::warn!("{text}");
}

#[cfg(test)]
mod tests {
    use shared_registers::crypto::ClusterId;

    use super::*;
    use crate::built_in::select;

    #[test]
    fn coordination_starts_only_with_the_settings_that_it_needs() {
        let mut cluster = Cluster::new(ClusterId([1; 32]), 1, 4, coordination::NAME, Vec::new());
        let path = Path::new("cluster.toml");
        let refusal = |cluster: &Cluster| select(cluster, path).unwrap_err().to_string();
        cluster.limits.max_payload_bytes = MAX_MESSAGE_BYTES - 1;
        assert!(refusal(&cluster).contains("max_payload_bytes"));
        cluster.limits.max_payload_bytes = MAX_MESSAGE_BYTES;
        assert!(refusal(&cluster).contains("lease_clock = true"));
        cluster.lease_clock = true;
        assert_eq!(select(&cluster, path).unwrap()().application_name(), coordination::NAME);
    }

    #[test]
    fn only_the_id_selects_the_large_limits() {
        let is_large = |id, payload| {
            let mut cluster = Cluster::new(ClusterId(id), 1, 4, coordination::NAME, Vec::new());
            (cluster.lease_clock, cluster.limits.max_payload_bytes) = (true, payload);
            let gauges = select(&cluster, Path::new("cluster.toml")).ok()?().gauges();
            Some(gauges.contains(&(coordination::usage::LARGE_LIMITS.to_owned(), 1)))
        };
        let id = [1; 32];
        assert_eq!(is_large(id, LARGE_MESSAGE_BYTES), Some(false));
        let id = coordination::with_large_mark(id);
        assert_eq!(is_large(id, LARGE_MESSAGE_BYTES), Some(true));
        assert_eq!(is_large(id, LARGE_MESSAGE_BYTES - 1), None);
    }
}
