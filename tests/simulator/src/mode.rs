//! The worlds that the command can run. A seed and options go in, and a [`Report`] comes out.

use crate::rivals::{self, Rival};
use crate::{
    Options, Report, break_ins, capacity, delays, encryption, feeds, generations, self_repair,
    sharing, slow_stores,
};

/// What a run simulates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Whole clusters, in the [`engine`](crate::engine).
    Clusters,
    /// See [`break_ins`].
    BreakIns,
    /// See [`sharing`].
    Sharing,
    /// See [`generations`].
    Generations,
    /// See [`slow_stores`].
    SlowStores,
    /// See [`delays`].
    Delays,
    /// See [`self_repair`].
    SelfRepair,
    /// See [`capacity`].
    Capacity,
    /// See [`encryption`].
    Encryption,
    /// See [`feeds`].
    Feeds,
    /// Another protocol than DifATo.
    Rival(Rival),
}

impl Mode {
    /// Runs one seed.
    pub fn run(self, seed: u64, options: &Options) -> Report {
        match self {
            Mode::Clusters => crate::run(seed, options),
            Mode::BreakIns => break_ins::run(seed, options),
            Mode::Sharing => sharing::run(seed, options),
            Mode::Generations => generations::run(seed, options),
            Mode::SlowStores => slow_stores::run(seed, options),
            Mode::Delays => delays::run(seed, options),
            Mode::SelfRepair => self_repair::run(seed, options),
            Mode::Capacity => capacity::run(seed, options),
            Mode::Encryption => encryption::run(seed, options),
            Mode::Feeds => feeds::run(seed, options),
            Mode::Rival(rival) => rivals::run(rival, seed, options),
        }
    }

    /// The command that reproduces a seed.
    pub fn command(self, seed: u64, options: &Options) -> String {
        let flag = match self {
            Mode::Clusters => return options.command(seed),
            Mode::Rival(rival) => return rival.command(seed, options),
            Mode::BreakIns => "--break-ins",
            Mode::Sharing => "--sharing",
            Mode::Generations => "--generations",
            Mode::SlowStores => "--slow-stores",
            Mode::Delays => "--delays",
            Mode::SelfRepair => "--self-repair",
            Mode::Capacity => "--capacity",
            Mode::Encryption => "--encryption",
            Mode::Feeds => "--feeds",
        };
        format!("{} {flag}", options.command(seed))
    }
}
