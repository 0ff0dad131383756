//! The coordination service as a built-in application.

use std::path::Path;

use coordination::limits::MAX_MESSAGE_BYTES;
use shared_registers::cluster::{Cluster, ConfigError};

use super::Constructor;

/// The service's constructor, if the settings in the file `path` suit it.
pub(super) fn select(cluster: &Cluster, path: &Path) -> Result<Constructor, ConfigError> {
    let (path, payload) = (path.display(), cluster.limits.max_payload_bytes);
    if payload < MAX_MESSAGE_BYTES {
        return Err(ConfigError(format!(
            "the coordination service needs max_payload_bytes of at least {MAX_MESSAGE_BYTES}, but \
             {path} has {payload}; correct that value, or `application` if the cluster was made \
             for another one"
        )));
    }
    if !cluster.lease_clock {
        return Err(ConfigError(format!(
            "the coordination service needs the lease clock, but {path} does not switch it on; set \
             `lease_clock = true` above the first [table], and restart the host agent too"
        )));
    }
    Ok(|| Box::new(coordination::Service::default()))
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
}
