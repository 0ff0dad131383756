//! The applications that `cluster.toml` can name. The cluster's settings go in. The application's
//! constructor comes out, or the reason why it cannot run.

#[cfg(feature = "coordination")]
mod coordination;
pub(crate) mod first_settings;

use protocol::application;

use crate::error::GuestError;
use crate::setup::Setup;
use crate::{Factory, named};

/// The name of the coordination service. It is reserved in builds without that feature too.
const COORDINATION: &str = "coordination";

/// Whether `cluster.toml` can select this application. Such an application may be started by
/// mistake in place of a custom one.
pub(crate) fn is_built_in(name: &str) -> bool {
    name == COORDINATION || application::by_name(name).is_some()
}

/// Keeps a copy of the first settings, in case an edit of `cluster.toml` loses their line. A folder
/// that was copied by hand lacks that copy. The guest needs its paths for this.
#[cfg_attr(not(feature = "coordination"), expect(unused_variables))]
pub(crate) fn copy_first_settings(setup: &Setup) {
    #[cfg(feature = "coordination")]
    if let Err(error) = coordination::copy_first_settings(setup) {
        let dir = setup.paths.dir().display();
        tracing::warn!("cannot copy the first settings from cluster.toml into {dir}: {error}");
    }
}

/// The application that `cluster.toml` names, if the settings suit it.
pub(crate) fn select(setup: &Setup) -> Result<Factory, GuestError> {
    if let Some(program) = setup.cluster.program() {
        return Err(named::refusal(setup, program, "the built-in guest"));
    }
    setup.is_built_in.set(true);
    let (name, path) = (&setup.cluster.application, setup.paths.cluster_toml());
    if name == COORDINATION {
        #[cfg(feature = "coordination")]
        return Ok(coordination::select(setup)?);
        #[cfg(not(feature = "coordination"))]
        return Err(GuestError::Config(shared_registers::cluster::ConfigError(format!(
            "{} sets application = {name:?}, but this guest was built without it; build the crate \
             guest-replica with its feature `coordination`",
            path.display()
        ))));
    }
    let unknown = || GuestError::Application { name: name.clone(), path };
    Ok(Box::new(application::by_name(name).ok_or_else(unknown)?))
}
