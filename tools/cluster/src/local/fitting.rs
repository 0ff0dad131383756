//! Fits the capacity of a running cluster to its machines, unless the operator chose it (U11).
//! What hosts and guests can hold goes in, and a request of client 0 comes out.
//!
//! Hosts are trusted, so the smallest one counts. Of the guests, `f + 1` must be too small. So the
//! capacity never falls below what some correct server holds.

use std::cmp::Reverse;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_folder::fitting::{self, Held};
use cluster_folder::server_settings::with_wall_vm;
use cluster_folder::shell::quote_path;
use coordination::first_settings::FirstSettings;
use coordination::level::capacity_for_data;
use coordination::limits::{MAX_CAPACITY, MIN_CAPACITY};
use coordination_client::Coordination;
use protocol::messages::Status;
use shared_registers::cluster::{Cluster, Paths};
use tokio::time::{Instant, sleep};

use crate::health::level::Level;
use crate::health::usage::reached;
use crate::health::{STATUS_TIMEOUT, StatusReport, fit, not_serving};
use crate::local::room::Room;
use crate::output;
use crate::session::Operator;
use crate::units::mebibytes;

/// Free disk space varies, so a difference of less than this part of the capacity changes nothing.
const TOLERATED_PART: u64 = 8;
/// How long a command waits for history to give way.
const SHRINK_PATIENCE: Duration = Duration::from_secs(30);
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Whether an automatic capacity stays as it is on machines that hold so much.
pub(crate) fn is_tolerated(capacity: u64, held: Held) -> bool {
    held.by_memory >= capacity && held.by_memory_and_disk >= capacity - capacity / TOLERATED_PART
}

/// The result of one attempt.
#[derive(Default)]
pub(crate) struct Fitted {
    /// A sentence, if the capacity has changed.
    pub(crate) change: Option<String>,
    /// Whether the servers that did not answer could not change the result.
    pub(crate) is_final: bool,
}

/// What is known of the machines.
struct Machines<'a> {
    reports: &'a [StatusReport],
    hosts: Held,
    first: Option<FirstSettings>,
    /// Only a trial's capacity rises again, because only there the room of all hosts is known.
    is_trial: bool,
    /// The guests' disks count only at a set-up. Later, backups and other files come and go.
    are_new: bool,
}

impl Machines<'_> {
    fn held(&self) -> Held {
        let of_guests = |held: fn(&Status) -> Option<u64>| {
            let said = self.reports.iter().flatten().filter_map(held).map(Reverse);
            reached(self.reports.len() / 2, said).map_or(u64::MAX, |it| it.0)
        };
        self.hosts.min(Held {
            by_memory: of_guests(fit::held_in_memory),
            by_memory_and_disk: of_guests(if self.are_new {
                fit::held_beside_backups
            } else {
                fit::held_in_memory
            }),
        })
    }

    /// The new capacity, if one is needed.
    fn choose(&self, now: Level) -> Option<u64> {
        let capacity = now.capacity().filter(|it| fit::is_automatic(*it, self.first.as_ref()))?;
        let for_data = capacity_for_data(now.data_bytes).min(MAX_CAPACITY);
        let least = (for_data + 1).next_multiple_of(fit::STEP).max(MIN_CAPACITY);
        let Held { by_memory, by_memory_and_disk: by_both } = self.held();
        let tolerated = capacity / TOLERATED_PART;
        // A disk that cannot even hold the data is full, and no capacity mends that.
        let held = if by_both < least { by_memory } else { by_both };
        if !is_tolerated(capacity, Held { by_memory, by_memory_and_disk: held }) {
            return Some(fit::as_automatic(fit::rounded(held).max(least)))
                .filter(|it| *it < capacity);
        }
        let first = self.first.as_ref().filter(|it| it.automatic && self.is_trial)?;
        let mut said = self.reports.iter().map(|it| fit::held_by(it.as_ref().ok()?));
        let higher = said.try_fold(by_both.min(first.capacity), |all, it| Some(all.min(it?)))?;
        Some(fit::as_automatic(fit::rounded(higher))).filter(|it| *it > capacity + tolerated)
    }

    fn is_final(&self, capacity: u64) -> bool {
        let said = Vec::from_iter(self.reports.iter().flatten().filter_map(fit::held_by));
        said.len() == self.reports.len()
            || said.iter().filter(|held| **held >= capacity).count() > self.reports.len() / 2
            || !fit::is_automatic(capacity, self.first.as_ref())
    }

    /// Decides again by an ordered answer, because the reports may be old.
    async fn apply(&self, service: &Coordination) -> Result<Option<String>> {
        let old = service.capacity().await?;
        let Some(capacity) = self.choose(old.into()) else { return Ok(None) };
        let mut now = service.set_capacity(capacity).await?;
        let end = Instant::now() + SHRINK_PATIENCE;
        while now.footprint > now.capacity && Instant::now() < end {
            sleep(LOOK_EVERY).await;
            now = service.capacity().await?;
        }
        let why = match capacity <= self.held().by_memory {
            true if capacity < old.capacity && !self.is_trial => &format!(
                "to fit the machines; on larger ones, {} raises it again",
                fit::command(&mebibytes(old.capacity))
            ),
            true => "to fit the machines",
            false => {
                "the least that holds the data; the machines are still too small, so enlarge them"
            }
        };
        let [from, to] = [old.capacity, capacity].map(mebibytes);
        Ok(Some(format!("changed the capacity from {from} to {to}, {why}")))
    }
}

/// Fits the capacity to these reports and `hosts`. If it fits already, no request is sent.
pub(crate) async fn fit_to(
    dir: &Path,
    cluster: &Cluster,
    reports: &[StatusReport],
    hosts: Held,
) -> Result<Fitted> {
    if !cluster.application.eq_ignore_ascii_case(coordination::NAME) {
        return Ok(Fitted { change: None, is_final: true });
    }
    let Some(now) = Level::of(reports) else { return Ok(Fitted::default()) };
    if !now.is_served() {
        // `finish-upgrade` chooses the capacity, and `status` names that command.
        return Ok(Fitted { change: None, is_final: true });
    }
    let paths = Paths::new(dir);
    let is_vm = matches!(with_wall_vm(&paths), Ok(Some(_)));
    let trial = Room::of_trial(&paths, cluster).map(|room| room.held(cluster, is_vm));
    let machines = Machines {
        reports,
        hosts: hosts.min(trial.unwrap_or(Held::ANY)).min(fitting::held_by_hosts(&paths)),
        are_new: fitting::is_due(&paths),
        first: fit::first_settings(dir),
        is_trial: trial.is_some(),
    };
    let chosen = machines.choose(now);
    let mut fitted = Fitted::default();
    if let Some(capacity) = chosen {
        let request = async {
            let service = Coordination::connect(dir, Some(0))?;
            let change = machines.apply(&service).await;
            service.close().await;
            change
        };
        fitted.change = request.await.with_context(|| {
            format!(
                "the capacity does not fit the machines until you run `difato cluster fit --dir \
                 {} --at-most {}`",
                quote_path(dir),
                mebibytes(capacity)
            )
        })?;
    }
    fitted.is_final = machines.is_final(chosen.unwrap_or(now.capacity_bytes));
    if fitted.is_final {
        fitting::mark_done(&paths);
    }
    Ok(fitted)
}

/// Asks the servers of `dir` once, fits the capacity, and prints any change.
pub(crate) async fn fit_now(dir: &Path, hosts: Held) -> Result<()> {
    let operator = Operator::load_or_derive(dir)?;
    let reports = operator.query_status(STATUS_TIMEOUT).await;
    let fitted = fit_to(dir, &operator.cluster, &reports, hosts).await?;
    fitted.change.inspect(|change| output::eprint(change));
    Ok(())
}

/// Finishes a set-up with bundles, in which no command has seen the machines. A failure only warns.
pub async fn fit_if_due(dir: &Path) {
    if fitting::is_due(&Paths::new(dir))
        && let Ok(operator) = Operator::load_or_derive(dir)
    {
        let reports = operator.query_status(STATUS_TIMEOUT).await;
        // A request would wait for a cluster that has not started.
        if reports.len() - not_serving(&reports).len() > operator.cluster.f {
            match fit_to(dir, &operator.cluster, &reports, Held::ANY).await {
                Ok(fitted) => fitted.change.iter().for_each(|change| output::eprint(change)),
                Err(why) => output::eprint(&format!("{why:#}")),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use client::admin::StatusError;

    use super::*;
    use crate::health::walls::tests::reporting;

    const MIB: u64 = 1 << 20;
    const FIRST: u64 = 2048 * MIB;

    fn guest(mib: u64) -> StatusReport {
        Ok(reporting(&[("memory_capacity_bytes", mib.saturating_mul(MIB))]))
    }

    /// The new capacity of a trial, in MiB.
    fn choose(reports: &[StatusReport], hosts: Held, capacity: u64, data: u64) -> Option<u64> {
        let first = Some(FirstSettings::new(FIRST, true));
        let now =
            Level { level: 3, capacity_bytes: capacity, footprint_bytes: data, data_bytes: data };
        let new = Machines { reports, hosts, first, is_trial: true, are_new: true }.choose(now)?;
        assert!(fit::is_automatic(new, None) && now.check(new).is_ok());
        Some(new.div_ceil(MIB))
    }

    #[test]
    fn u11_one_liar_neither_lowers_nor_keeps_nor_raises_the_capacity() {
        for lie in [0, 1, 400, u64::MAX] {
            let among = |mib| [mib, lie, mib].map(guest);
            assert_eq!(choose(&among(8192), Held::ANY, FIRST, 0), None);
            assert_eq!(choose(&among(1024), Held::ANY, FIRST, 0), Some(512));
            assert_eq!(choose(&among(1024), Held::ANY, 512 * MIB - 1, 0), None);
            let one_down = [guest(8192), guest(lie), Err(StatusError::TimedOut)];
            assert_eq!(choose(&one_down, Held::ANY, FIRST, 0), None);
        }
    }

    #[test]
    fn u11_the_data_and_the_operators_choice_stay() {
        let large = [8192; 3].map(guest);
        let small = Held::at_most(100 * MIB);
        assert_eq!(choose(&large, small, FIRST, 0), Some(96));
        assert_eq!(choose(&large, small, FIRST, 300 * MIB), Some(416));
        assert_eq!(choose(&large, small, 1024 * MIB, 0), None);
        assert_eq!(choose(&large, Held::ANY, 1024 * MIB, 0), None);
        assert_eq!(choose(&large, Held::ANY, 1024 * MIB - 1, 0), Some(2048));
    }

    #[test]
    fn u11_the_disks_of_guests_count_only_at_a_set_up_and_with_room_for_backups() {
        let sizes = [
            ("memory_capacity_bytes", 8192),
            ("disk_limit_bytes", 4096),
            ("disk_offer_bytes", 4096),
        ];
        let reports = [(); 3].map(|()| Ok(reporting(&sizes.map(|(name, mib)| (name, mib * MIB)))));
        assert_eq!(choose(&reports, Held::ANY, FIRST, 0), Some(720));
        let later = Machines {
            reports: &reports,
            hosts: Held::ANY,
            first: None,
            is_trial: false,
            are_new: false,
        };
        assert!(later.held().by_memory_and_disk > FIRST);
    }

    #[test]
    fn u11_a_small_disk_counts_but_not_a_full_one_or_a_slight_change() {
        for (mib, expected) in [(2000, None), (512, Some(512)), (0, None)] {
            let hosts = Held { by_memory_and_disk: mib * MIB, ..Held::ANY };
            assert_eq!(choose(&[8192; 3].map(guest), hosts, FIRST, 0), expected);
        }
    }
}
