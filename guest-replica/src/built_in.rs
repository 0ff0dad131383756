//! The applications that `cluster.toml` can name. The cluster's settings go in. The application's
//! constructor comes out, or the reason why it cannot run.

#[cfg(feature = "coordination")]
mod coordination;

use std::path::Path;

use protocol::application::{self, Application};
use shared_registers::cluster::Cluster;

use crate::error::GuestError;

/// The name of the coordination service. It is reserved in builds without that feature too.
const COORDINATION: &str = "coordination";

type Constructor = fn() -> Box<dyn Application>;

/// Whether `cluster.toml` can select this application. Such an application may be started by
/// mistake in place of a custom one.
pub(crate) fn is_built_in(name: &str) -> bool {
    name == COORDINATION || application::by_name(name).is_some()
}

/// The application of the cluster whose `cluster.toml` is at `path`, if the settings suit it.
pub(crate) fn select(cluster: &Cluster, path: &Path) -> Result<Constructor, GuestError> {
    let name = &cluster.application;
    if name == COORDINATION {
        #[cfg(feature = "coordination")]
        return Ok(coordination::select(cluster, path)?);
        #[cfg(not(feature = "coordination"))]
        return Err(GuestError::Config(shared_registers::cluster::ConfigError(format!(
            "{} sets application = {name:?}, but this guest was built without it; build the crate \
             guest-replica with its feature `coordination`",
            path.display()
        ))));
    }
    let unknown = || GuestError::Application { name: name.clone(), path: path.into() };
    application::by_name(name).ok_or_else(unknown)
}
