//! Whether a cluster has finished its last upgrade, which it must before a machine gets a package.
//!
//! The programs of this release serve only the newest level, with shared keys and keys that expire.
//! In any other cluster, a new server or front end would not start. A verdict takes `f + 1`
//! servers, so `f` liars can neither hide an unfinished upgrade nor keep a machine from being
//! replaced.

use std::path::Path;

use anyhow::{Result, bail};
use cluster_folder::{Folder, migrate};
use coordination::level::OLDEST_SERVED_LEVEL;
use protocol::messages::Status;
use shared_registers::cluster::{Cluster, Paths};

use crate::error::bad_input;
use crate::health::counters::Counters;
use crate::health::level::{Level, finish_command};
use crate::health::{STATUS_TIMEOUT, StatusReport, usage};
use crate::session::{self, Operator};

/// What an upgrade has left undone. The remedy for an earlier variant also cures the later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Undone {
    FixedKeys,
    UnsharedKeys,
    LowLevel,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Finished,
    Unfinished(Undone),
    /// Too few servers answer.
    Unknown,
}

/// Fails if the upgrade is known to be unfinished. A cluster that does not answer passes, because
/// new machines also get the package before a first start, and after a disaster.
pub(crate) fn check(dir: &Path) -> Result<()> {
    check_folder(dir)?;
    let has_run = Folder::open(dir).is_ok_and(|folder| !folder.has_never_run());
    // The command itself reports what is wrong with the folder.
    let Some(operator) = Operator::load_or_derive(dir).ok().filter(|_| has_run) else {
        return Ok(());
    };
    match judge(&operator.cluster, &ask(&operator)?) {
        Verdict::Unfinished(undone) => Err(refusal(dir, undone)),
        Verdict::Finished | Verdict::Unknown => Ok(()),
    }
}

/// Fails unless the upgrade is known to be finished. A package that works is replaced only then.
pub(crate) fn confirm(dir: &Path) -> Result<()> {
    check_folder(dir)?;
    let operator = Operator::load_or_derive(dir)?;
    confirm_by(dir, &operator.cluster, &ask(&operator)?)
}

/// Like [`confirm`], with reports that the caller has at hand.
pub(crate) fn confirm_by(dir: &Path, cluster: &Cluster, reports: &[StatusReport]) -> Result<()> {
    match judge(cluster, reports) {
        Verdict::Finished => Ok(()),
        Verdict::Unfinished(undone) => Err(refusal(dir, undone)),
        Verdict::Unknown => bail!(
            "nothing was changed, because too few servers say whether the last upgrade was \
             finished; start the servers and run this again, or install the package by hand"
        ),
    }
}

/// The error for a folder with fixed keys names only the remedy that stops the cluster.
fn check_folder(dir: &Path) -> Result<()> {
    let is_refused = Cluster::load(&Paths::new(dir)).is_err();
    if is_refused && migrate::check(dir).is_ok_and(|findings| findings.has_fixed_keys) {
        return Err(refusal(dir, Undone::FixedKeys));
    }
    Ok(())
}

fn ask(operator: &Operator) -> Result<Vec<StatusReport>> {
    Ok(session::runtime()?.block_on(operator.query_status(STATUS_TIMEOUT)))
}

fn judge(cluster: &Cluster, reports: &[StatusReport]) -> Verdict {
    let each = usage::current(reports).map(undone_by);
    tally(cluster.f, &each.collect::<Vec<_>>())
}

/// A guest that lacks one of these counters is from before the change that it counts.
fn undone_by(status: &Status) -> Option<Undone> {
    // Only the coordination service reports a level. The setting `application` does not show that
    // it runs, because a cluster that names no program may run a user's instead.
    let level = Level::reported_by(status).map(|reported| reported.level);
    if status.accepts_fixed_keys() != Some(0) {
        Some(Undone::FixedKeys)
    } else if status.shares_keys() != Some(1) {
        Some(Undone::UnsharedKeys)
    } else if level.is_some_and(|level| level < OLDEST_SERVED_LEVEL.into()) {
        Some(Undone::LowLevel)
    } else {
        None
    }
}

fn tally(f: usize, answers: &[Option<Undone>]) -> Verdict {
    let mut undone: Vec<_> = answers.iter().flatten().copied().collect();
    undone.sort_unstable();
    match undone.get(f) {
        Some(vouched) => Verdict::Unfinished(*vouched),
        None if answers.len() - undone.len() > f => Verdict::Finished,
        None => Verdict::Unknown,
    }
}

fn refusal(dir: &Path, undone: Undone) -> anyhow::Error {
    let finish = finish_command(dir);
    let (what, command) = match undone {
        Undone::FixedKeys => ("it has fixed keys".to_owned(), format!("{finish} --expire-keys")),
        Undone::UnsharedKeys => ("its processes cannot share keys".to_owned(), finish),
        Undone::LowLevel => (format!("its level is below {OLDEST_SERVED_LEVEL}"), finish),
    };
    bad_input(format!(
        "nothing was changed, because the cluster has not finished its last upgrade: {what}; \
         upgrade older servers to 0.7.0, and run `{command}` with the release that the servers \
         run, which works while they serve; or stop all programs of the cluster, install this \
         release by hand, and run `difato migrate --dir DIR` on each folder"
    ))
}

#[cfg(test)]
mod tests {
    use protocol::application::GAUGE_PREFIX;

    use super::*;
    use crate::health::walls::tests::reporting;

    #[test]
    fn each_switch_of_an_upgrade_counts_and_a_missing_counter_is_no_switch() {
        let gauges = ["level", "capacity_bytes", "footprint_bytes", "data_bytes"]
            .map(|name| format!("{GAUGE_PREFIX}{name}"));
        let saying = |fixed, shares, level| {
            let mut counters = vec![("accepts_fixed_keys", fixed), ("shares_keys", shares)];
            counters.extend(gauges.iter().map(|name| (name.as_str(), level)));
            reporting(&counters)
        };
        assert_eq!(undone_by(&saying(0, 1, 5)), None);
        assert_eq!(undone_by(&saying(1, 1, 5)), Some(Undone::FixedKeys));
        assert_eq!(undone_by(&saying(0, 0, 5)), Some(Undone::UnsharedKeys));
        assert_eq!(undone_by(&saying(0, 1, 4)), Some(Undone::LowLevel));
        assert_eq!(undone_by(&saying(0, 1, 0)), Some(Undone::LowLevel));
        let of_a_users_program = reporting(&[("accepts_fixed_keys", 0), ("shares_keys", 1)]);
        assert_eq!(undone_by(&of_a_users_program), None);
        assert_eq!(undone_by(&Status::default()), Some(Undone::FixedKeys));
    }

    #[test]
    fn one_liar_neither_passes_nor_blocks_an_upgrade_nor_chooses_the_advice() {
        let (low, fixed) = (Some(Undone::LowLevel), Some(Undone::FixedKeys));
        assert_eq!(tally(1, &[None, fixed, None]), Verdict::Finished);
        assert_eq!(tally(1, &[low, None, low]), Verdict::Unfinished(Undone::LowLevel));
        assert_eq!(tally(1, &[low, fixed, low]), Verdict::Unfinished(Undone::LowLevel));
        assert_eq!(tally(1, &[fixed, low, fixed]), Verdict::Unfinished(Undone::FixedKeys));
        for too_few in [&[][..], &[None], &[None, low]] {
            assert_eq!(tally(1, too_few), Verdict::Unknown);
        }
    }
}
