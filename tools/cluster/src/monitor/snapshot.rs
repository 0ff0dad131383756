//! One round of status reports, and what they say about the cluster although `f` may be lies.

use protocol::messages::Status;
use protocol::percentile::percentile;
use shared_registers::cluster::Wall;
use shared_registers::ids::{ServerId, Term};

use crate::health::{self, StatusReport, Trouble};
use crate::usage;
use crate::walls::{self, ServerWall};
use crate::warnings::{self, Warning};

/// The state of a cluster at one time.
#[derive(Debug)]
pub(super) struct Snapshot {
    /// By server id. The id inside a report is not used, because the guest chooses it.
    pub(super) reports: Vec<StatusReport>,
    /// Whether the cluster can order requests.
    pub(super) orders: Result<(), Trouble>,
    /// The servers that are not healthy, each with the reason.
    pub(super) problems: Vec<(ServerId, String)>,
    pub(super) warnings: Vec<Warning>,
    /// By server id.
    pub(super) retired: Vec<bool>,
    /// By server id.
    pub(super) walls: Vec<ServerWall>,
}

impl Snapshot {
    pub(super) fn new(
        reports: Vec<StatusReport>,
        orders: Result<(), Trouble>,
        retired: Vec<bool>,
        enforced: &[Option<Wall>],
        durability_unset: bool,
    ) -> Snapshot {
        let problems = health::problems(&reports, |id| retired[id.index()]);
        let walls = walls::find(enforced, &reports);
        let warnings = warnings::find(&reports, &walls, durability_unset);
        Snapshot { reports, orders, problems, warnings, retired, walls }
    }

    /// How many faulty servers the cluster tolerates.
    pub(super) fn f(&self) -> usize {
        self.reports.len() / 2
    }

    /// Every server, with its status if it answered.
    pub(super) fn servers(&self) -> impl Iterator<Item = (ServerId, Option<&Status>)> {
        ServerId::all(self.reports.len()).zip(self.reports.iter().map(|got| got.as_ref().ok()))
    }

    /// Why a server is not healthy.
    pub(super) fn problem(&self, id: ServerId) -> Option<&str> {
        self.problems.iter().find(|(of, _)| *of == id).map(|(_, why)| why.as_str())
    }

    pub(super) fn healthy(&self) -> usize {
        self.reports.len() - self.problems.len()
    }

    /// The highest value that `f + 1` servers have reached. With at most `f` faulty servers, it
    /// lies between the values of two correct ones.
    fn reached(&self, value: fn(&Status) -> u64) -> Option<u64> {
        let is_current = |it: &&Status| it.catching_up.is_none() && health::is_verified(it);
        usage::reached(self.f(), self.reports.iter().flatten().filter(is_current).map(value))
    }

    pub(super) fn delivered(&self) -> Option<u64> {
        self.reached(|status| status.delivered.0)
    }

    pub(super) fn term(&self) -> Option<u64> {
        self.reached(|status| status.term.0)
    }

    pub(super) fn sequencer(&self) -> Option<ServerId> {
        self.term().map(|term| Term(term).sequencer(self.reports.len()))
    }

    /// Microseconds from sending a request to its commit: the lower median of the servers that
    /// have measured it. The sequencer measures nothing.
    pub(super) fn latency_us(&self) -> Option<u64> {
        let measured = |status| {
            let round = health::counter(status, "register_round_us").filter(|us| *us > 0)?;
            Some(round.saturating_add(health::counter(status, "order_wait_us")?))
        };
        let mut times: Vec<u64> = self.reports.iter().flatten().filter_map(measured).collect();
        times.sort_unstable();
        percentile(&times, 50).copied()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use client::StatusError;
    use shared_registers::ids::OrderNumber;

    use super::*;

    /// Two correct servers, and the report of a third.
    pub(crate) fn beside(third: StatusReport, delivered: u64) -> Snapshot {
        let delivered = OrderNumber(delivered);
        let correct = Status { host_up: true, term: Term(4), delivered, ..Status::default() };
        let reports = vec![Ok(correct.clone()), Ok(correct), third];
        let orders = health::can_order(1, &reports);
        Snapshot::new(reports, orders, vec![false; 3], &[], false)
    }

    /// A report with `value` everywhere, repeated and invented counters, and too many rings.
    pub(crate) fn lie(value: u64) -> Status {
        let names = ["stalled_ms", "host_connected_to", "bad_frames", "\"} 1\n<b>lie", "lie_1"];
        let names = names.into_iter().chain(["host_records_propose", "host_records_accept"]);
        let names = names.chain(["wall", "memory_bytes", "memory_limit_bytes"]);
        Status {
            host_up: true,
            term: Term(value),
            delivered: OrderNumber(value),
            window: (value, value),
            rings: vec![(value, value); 1000],
            counters: names.cycle().take(1000).map(|name| (name.to_owned(), value)).collect(),
            ..Status::default()
        }
    }

    #[test]
    fn one_server_decides_nothing() {
        let silent = [Ok(Status::default()), Err(StatusError::TimedOut)];
        for third in [0, 1, u64::MAX].map(|value| Ok(lie(value))).into_iter().chain(silent) {
            let snapshot = beside(third, 70);
            assert_eq!(snapshot.orders, Ok(()));
            assert_eq!((snapshot.delivered(), snapshot.sequencer()), (Some(70), Some(ServerId(1))));
            assert!(snapshot.problems.iter().all(|(id, _)| id.0 == 2), "{:?}", snapshot.problems);
        }
    }

    #[test]
    fn one_server_alone_is_not_believed() {
        let reports = vec![Err(StatusError::Ended), Err(StatusError::Ended), Ok(lie(7))];
        let orders = health::can_order(1, &reports);
        let snapshot = Snapshot::new(reports, orders, vec![false; 3], &[], false);
        assert!(snapshot.orders.is_err());
        assert_eq!((snapshot.delivered(), snapshot.term()), (None, None));
    }
}
