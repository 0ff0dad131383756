//! Finds out from the servers' reports what is left of an upgrade, and refuses one that some server
//! could not follow. Nothing is changed.

use std::path::Path;

use anyhow::{Result, bail};
use cluster_folder::cluster_text::ClusterText;
use cluster_folder::shell::quote_path;
use coordination::level::{LEVEL, capacity_for_data};
use coordination::limits::{DEFAULT_CAPACITY, LARGE_MESSAGE_BYTES, MAX_CAPACITY};
use protocol::messages::Status;
use shared_registers::cluster::Paths;

use crate::error::bad_input;
use crate::health::counters::Counters;
use crate::health::level::{self, Level};
use crate::health::{STATUS_TIMEOUT, StatusReport, fit, readiness, usage};
use crate::session::Operator;
use crate::units::mebibytes;

/// The switches that a cluster lacks.
#[derive(Default)]
pub(crate) struct Plan {
    /// Whether the plan has the switch to shared keys.
    pub(super) shares_keys: bool,
    /// Whether the application is the coordination service. Any other would execute U19's requests.
    pub(super) has_levels: bool,
    /// The capacity, if the level rises.
    pub(super) capacity: Option<u64>,
    /// What the operator must know before the capacity is set.
    pub(crate) warnings: Vec<String>,
    /// What to do about a `--capacity` that comes too late.
    pub(super) advice: Option<String>,
}

impl Plan {
    /// Asks the servers. The `given` capacity counts for a service that has none yet.
    pub(crate) async fn new(operator: &Operator, dir: &Path, given: Option<u64>) -> Result<Plan> {
        readiness::all_have_switched(operator, dir, is_upgraded).await?;
        let reports = operator.query_status(STATUS_TIMEOUT).await;
        let answers = || reports.iter().flatten();
        let mut plan = Plan {
            shares_keys: answers().any(|status| status.shares_keys() == Some(0)),
            // A cluster that names no program may run a user's, whatever its `application` says.
            has_levels: operator.cluster.application.eq_ignore_ascii_case(coordination::NAME)
                && answers().any(|status| Level::reported_by(status).is_some()),
            ..Plan::default()
        };
        let now = Level::of(&reports).filter(|_| plan.has_levels);
        if answers().count() <= operator.cluster.f || (plan.has_levels && now.is_none()) {
            bail!("nothing was changed, because too few servers answer; run this again");
        }
        match now {
            Some(now) if now.level < LEVEL.into() => {
                check_payloads(dir, &reports)?;
                plan.add_level(now, given, &reports)?;
            }
            Some(now) => {
                let other = given.filter(|bytes| *bytes != now.capacity_bytes).map(mebibytes);
                plan.advice = other
                    .map(|size| format!("To change the capacity, run {}.", fit::command(&size)));
            }
            None if given.is_some() => {
                return Err(bad_input("only the coordination service has a capacity"));
            }
            None => {}
        }
        Ok(plan)
    }

    fn add_level(
        &mut self,
        now: Level,
        given: Option<u64>,
        reports: &[StatusReport],
    ) -> Result<()> {
        let held = Vec::from_iter(reports.iter().flatten().filter_map(fit::held_by));
        let spaces = usage::spaces(reports);
        let largest = spaces.iter().map(|(_, it)| it.space.limit).max().unwrap_or(0);
        let chosen = || fit::as_automatic(choose(now, largest, &held, reports.len() / 2));
        let capacity = now.capacity().or(given).unwrap_or_else(chosen);
        self.warnings.extend(now.check(capacity).map_err(bad_input)?);
        // Even a capacity that is too large is safer than none.
        self.warnings.extend(fit::warning(reports, capacity));
        self.capacity = Some(capacity);
        Ok(())
    }

    /// One line for each switch that the operator is to agree to, and for each warning.
    pub(crate) fn steps(&self) -> Vec<String> {
        let share = self.shares_keys.then(|| "let processes share keys".to_owned());
        let raise = self.capacity.map(|bytes| {
            format!("raise the level to {LEVEL}, with a capacity of {}", mebibytes(bytes))
        });
        let warnings = self.warnings.iter().map(|warning| format!("  {warning}"));
        share.into_iter().chain(raise).chain(warnings).collect()
    }
}

/// A guest that does not know a switch would go on with another state than the rest. See
/// [`readiness::all_have_switched`] for the form of the result.
pub(super) fn is_upgraded(status: &Status) -> Result<bool, String> {
    let lacks_a_switch = status.shares_keys().is_none()
        || level::known_by(status).is_some_and(|known| known < LEVEL.into());
    if !status.host_up {
        Err("has no host agent; start".to_owned())
    } else if status.catching_up.is_some() {
        Err("is catching up; wait for".to_owned())
    } else if lacks_a_switch {
        Err("runs an earlier release; upgrade".to_owned())
    } else {
        Ok(true)
    }
}

/// A capacity for the present state and the `largest` space, within what the guests say they hold.
/// `f` liars can lower it only as far as no history goes. The data always has room to grow.
fn choose(now: Level, largest: u64, held: &[u64], f: usize) -> u64 {
    let at_least = |bytes: u64| bytes.min(MAX_CAPACITY).next_multiple_of(fit::STEP);
    let for_data = |bytes: u64| at_least(capacity_for_data(bytes.saturating_add(bytes / 4)));
    let for_history = at_least(capacity_for_data(now.footprint_bytes));
    let wanted = DEFAULT_CAPACITY.max(for_history).max(for_data(largest));
    let by_most = usage::reached(f, held.iter().copied()).unwrap_or(wanted);
    let by_all = held.iter().copied().min().unwrap_or(wanted);
    fit::rounded(wanted.min(by_most).min(by_all.max(for_history)).max(for_data(now.data_bytes)))
}

/// Every level has the large limits, whose messages each guest and each host agent must accept.
fn check_payloads(dir: &Path, reports: &[StatusReport]) -> Result<()> {
    let too_low = |(id, report): (usize, &StatusReport)| {
        level::too_low_payload(report.as_ref().ok()?).map(|(_, bytes)| (id, bytes))
    };
    let Some((id, bytes)) = reports.iter().enumerate().find_map(too_low) else { return Ok(()) };
    // The edit stays in memory. It fails if the rings cannot hold such a message.
    if ClusterText::load(&Paths::new(dir))?.set_max_payload_bytes(LARGE_MESSAGE_BYTES).is_err() {
        return Err(bad_input(format!(
            "nothing was changed, because the rings of this cluster are too small for this \
             release, and register files cannot grow; stop all servers, and run `difato migrate \
             --dir {} --into NEW`, followed by copies of the servers' folders if they are on other \
             machines",
            quote_path(dir)
        )));
    }
    Err(bad_input(format!(
        "nothing was changed, because server {id} runs with max_payload_bytes = {bytes}, and the \
         large limits need {LARGE_MESSAGE_BYTES}; stop one server at a time, run `difato \
         migrate` on its folder or set that line in its cluster.toml, and start it"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_capacity_fits_the_servers_but_never_falls_below_the_data() {
        let mib = |data: u64, all: u64, held: [u64; 3]| {
            let now = Level {
                level: 0,
                capacity_bytes: 0,
                footprint_bytes: all << 20,
                data_bytes: data << 20,
            };
            let capacity = choose(now, 2 << 30, &held.map(|it| it << 20), 1);
            (capacity >> 20, now.check(capacity).unwrap().is_some())
        };
        assert_eq!(mib(1, 1, [9000; 3]), (3584, false));
        assert_eq!(mib(1, 6000, [9000; 3]), (8000, false));
        assert_eq!(mib(1, 1, [9000, 800, 9000]), (800, false));
        assert_eq!(mib(1, 600, [9000, 0, 9000]), (800, false), "a liar drops no history");
        assert_eq!(mib(1, 6000, [800, 9000, 800]), (800, true));
        assert_eq!(mib(960, 960, [800; 3]), (1600, false));
    }
}
