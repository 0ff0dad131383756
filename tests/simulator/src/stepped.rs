//! The common parts of the worlds that move [`Guests`](testing::guests::Guests) in steps of time.
//! Each world adds its own faults, delays and checks.

pub(crate) mod journal;
pub(crate) mod network;
pub(crate) mod process;

use coordination::Service;
use coordination::level::LEVEL;
use protocol::application::Application;

use crate::Options;
use crate::defaults::Defaults;
use crate::service::CAPACITY;

/// The rules by which a world's coordination service runs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Level {
    Oldest,
    Newest,
}

impl Level {
    /// The seeds that have a new cluster's defaults in the engine have its level here.
    pub(crate) fn of(seed: u64, options: &Options) -> Level {
        match options.overrides.defaults.for_seed(seed) {
            Defaults::Never => Level::Oldest,
            Defaults::Mostly | Defaults::Always => Level::Newest,
        }
    }

    /// The function that makes the service's first state.
    pub(crate) fn service(self) -> fn() -> Box<dyn Application> {
        match self {
            Level::Oldest => || Box::new(Service::default()),
            Level::Newest => || Box::new(Service::at_level(LEVEL, CAPACITY).expect("it is known")),
        }
    }
}
