//! One round of status reports, and what they say about the cluster although `f` may be lies.

use std::time::{Duration, SystemTime};

use guest_replica::CrashNote;
use protocol::messages::Status;
use shared_registers::cluster::{Cluster, Wall};
use shared_registers::ids::{ServerId, Term};

use crate::health;
use crate::health::counters::by_name;
use crate::health::finding::inflect;
use crate::health::outdated::Outdated;
use crate::health::progress::Progress;
use crate::health::repairs::Replacement;
use crate::health::walls::ServerWall;
use crate::health::warnings::Warning;
use crate::health::{
    Cause, Problem, StatusReport, Trouble, application, crashes, differing, lost, retention, usage,
    walls, warnings,
};

/// How long the warning about data loss is shown after a power failure.
const LOSS_SHOWN_FOR: Duration = Duration::from_secs(24 * 60 * 60);

/// The state of a cluster at one time.
#[derive(Debug)]
pub(crate) struct Snapshot {
    /// By server id. The id inside a report is not used, because the guest chooses it.
    pub(crate) reports: Vec<StatusReport>,
    /// Whether the cluster can order requests.
    pub(crate) orders: Result<(), Trouble>,
    pub(crate) problems: Vec<Problem>,
    pub(crate) warnings: Vec<Warning>,
    /// By server id.
    pub(crate) retired: Vec<bool>,
    /// By server id.
    pub(crate) walls: Vec<ServerWall>,
    /// By server id: the call that its guests do not get past.
    pub(crate) crashes: Vec<Option<CrashNote>>,
    /// If this is set, the reports say nothing about the cluster's health.
    pub(crate) outdated: Option<Warning>,
}

impl Snapshot {
    pub(crate) fn new(
        reports: Vec<StatusReport>,
        orders: Result<(), Trouble>,
        retired: Vec<bool>,
        enforced: &[Option<Wall>],
    ) -> Snapshot {
        let problems = health::problems(&reports, |id| retired[id.index()]);
        let walls = walls::find(enforced, &reports);
        let mut warnings = warnings::find(&reports, &walls);
        warnings.splice(..0, differing::warning(&reports, orders.is_ok()));
        let crashes = vec![None; reports.len()];
        Snapshot { reports, orders, problems, warnings, retired, walls, crashes, outdated: None }
    }

    /// Adds what depends on the cluster's settings: crashes, guests that run something else, and a
    /// retention that does not fit. For silent guests, it takes the crashes `noted` in their files.
    pub(crate) fn with_settings(
        mut self,
        cluster: &Cluster,
        noted: &[Option<CrashNote>],
    ) -> Snapshot {
        self.crashes = self.servers().map(|(_, status)| crashes::reported(status?)).collect();
        for problem in self.problems.iter_mut().filter(|problem| problem.cause == Cause::Silent) {
            if let Some(crash @ Some(_)) = noted.get(problem.server.index()) {
                (self.crashes[problem.server.index()], problem.cause) = (*crash, Cause::Crashes);
            }
        }
        let crashes = crashes::warnings(&self.crashes, &self.reports, cluster.program().is_some());
        let differences = application::differences(&cluster.application, &self.reports);
        self.warnings.splice(..0, crashes.into_iter().chain(differences));
        self.warnings.extend(retention::warnings(&cluster.limits, &self.reports));
        self
    }

    /// Adds the servers that are stuck, unless they have a problem that explains it.
    pub(crate) fn with_progress(mut self, progress: &Progress) -> Snapshot {
        for stuck in progress.problems() {
            match self.problems.binary_search_by_key(&stuck.server, |problem| problem.server) {
                Ok(at) if self.problems[at].cause == Cause::NotVoting => self.problems[at] = stuck,
                Ok(_) => {}
                Err(at) => self.problems.insert(at, stuck),
            }
        }
        self
    }

    /// Withdraws all complaints about the servers, if it is the folder that is `outdated`.
    pub(crate) fn unless(mut self, outdated: Option<&Outdated>) -> Snapshot {
        if let Some(outdated) = outdated {
            (self.orders, self.outdated) = (Ok(()), Some(outdated.warning()));
            (self.problems, self.warnings) = Default::default();
        }
        self
    }

    /// Whether a change of generation has stopped after its seal.
    pub(crate) fn is_sealed(&self) -> bool {
        self.orders.as_ref().is_err_and(|trouble| trouble.why == health::SEALED)
    }

    /// How many faulty servers the cluster tolerates.
    pub(crate) fn f(&self) -> usize {
        self.reports.len() / 2
    }

    /// Every server, with its status if it answered.
    pub(crate) fn servers(&self) -> impl Iterator<Item = (ServerId, Option<&Status>)> {
        ServerId::all(self.reports.len()).zip(self.reports.iter().map(|got| got.as_ref().ok()))
    }

    /// Why a server is not healthy.
    pub(crate) fn problem(&self, id: ServerId) -> Option<&Problem> {
        self.problems.iter().find(|problem| problem.server == id)
    }

    pub(crate) fn healthy(&self) -> usize {
        if self.outdated.is_some() { 0 } else { self.reports.len() - self.problems.len() }
    }

    /// The highest value that `f + 1` servers have reached. With at most `f` faulty servers, it
    /// lies between the values of two correct ones.
    fn reached(&self, value: fn(&Status) -> u64) -> Option<u64> {
        let is_current = |it: &&Status| it.catching_up.is_none() && health::is_verified(it);
        usage::reached(self.f(), self.reports.iter().flatten().filter(is_current).map(value))
    }

    pub(crate) fn delivered(&self) -> Option<u64> {
        self.reached(|status| status.delivered.0)
    }

    pub(crate) fn term(&self) -> Option<u64> {
        self.reached(|status| status.term.0)
    }

    pub(crate) fn sequencer(&self) -> Option<ServerId> {
        self.term().map(|term| Term(term).sequencer(self.reports.len()))
    }

    /// One sentence on whether the cluster can order, with all problems and warnings.
    pub(crate) fn verdict(&self) -> String {
        if let Some(outdated) = &self.outdated {
            return outdated.to_string();
        }
        health::verdict(&self.orders, &self.problems, &self.warnings)
    }

    /// How many servers are healthy, and how many more may fail.
    pub(crate) fn margin(&self) -> String {
        if self.outdated.is_some() {
            return "the files in this folder cannot show its health".to_owned();
        }
        let (healthy, n, needed) = (self.healthy(), self.reports.len(), self.f() + 1);
        let count =
            format!("{healthy} of {n} servers {} healthy", if healthy == 1 { "is" } else { "are" });
        match (&self.orders, healthy.saturating_sub(needed)) {
            (Err(_), _) if healthy < needed => format!("{count}, but {needed} are needed"),
            (Err(_), _) if self.is_sealed() => format!("{count}, but a change is unfinished"),
            (Err(_), _) => count,
            (Ok(()), _) if differing::snapshots_differ(&self.reports) => {
                format!("{count}, but the snapshots differ, and the cluster will stop")
            }
            (Ok(()), _) if healthy < needed => self.margin_at_risk(),
            (Ok(()), 0) => format!("{count}; no more may fail"),
            (Ok(()), spare) => format!("{count}; {spare} may fail"),
        }
    }

    /// The margin of a cluster that relies on unhealthy servers, such as those with full disks.
    fn margin_at_risk(&self) -> String {
        let n = self.reports.len();
        let is_active = |id: &ServerId| health::why_inactive(*id, &self.reports).is_none();
        let active = ServerId::all(n).filter(is_active).count();
        let unhealthy = Vec::from_iter(self.problems.iter().map(|problem| problem.server));
        let risk = inflect("the cluster may stop unless you repair <servers>", &unhealthy);
        let spare = if active > self.f() + 1 { "" } else { "; no more may fail" };
        format!("{active} of {n} servers are active, but {risk}{spare}")
    }

    /// A warning if a recent power failure may have lost answered requests.
    pub(crate) fn loss(&self) -> Option<String> {
        lost::warning_since(SystemTime::now().checked_sub(LOSS_SHOWN_FOR)?, &self.reports)
    }

    /// A server's own word for one of its counters.
    pub(crate) fn counter(&self, id: ServerId, name: &str) -> Option<u64> {
        by_name(self.reports[id.index()].as_ref().ok()?, name)
    }

    /// When and why a guest was started or replaced, by its own word.
    pub(crate) fn replacement(&self, id: ServerId) -> Option<Replacement> {
        Replacement::reported_by(id, self.reports.len(), self.reports[id.index()].as_ref().ok()?)
    }

    /// How many requests a server is behind those that `f + 1` have delivered.
    pub(crate) fn behind(&self, id: ServerId) -> Option<u64> {
        let status = self.reports[id.index()].as_ref().ok().filter(|it| health::is_verified(it))?;
        Some(self.delivered()?.saturating_sub(status.delivered.0))
    }

    /// A word or two for a server's state.
    pub(crate) fn state(&self, id: ServerId) -> &'static str {
        if self.outdated.is_some() {
            return "unknown";
        }
        let Some(problem) = self.problem(id) else {
            return self
                .sequencer()
                .map_or("runs", |it| if it == id { "leads" } else { "follows" });
        };
        match problem.cause {
            Cause::Silent => "no answer",
            Cause::Crashes | Cause::Panicked => "crashes",
            Cause::WrongKey => "wrong key",
            Cause::HostStopped => "host down",
            Cause::HostStalled => "host stalled",
            Cause::DiskHangs => "disk hangs",
            Cause::Recovering => "recovering",
            Cause::CatchingUp => "catching up",
            Cause::Incomplete => "bad status",
            Cause::CutOff => "cut off",
            Cause::NoSnapshots => "disk full",
            Cause::NotVoting => "not voting",
            Cause::OtherHistory => "other history",
            Cause::Stuck => "stuck",
            Cause::Retired => "retired",
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use client::admin::StatusError;
    use shared_registers::ids::OrderNumber;

    use super::*;
    use crate::health::counters::tests::completed;

    /// Two correct servers, and the report of a third.
    pub(crate) fn beside(third: StatusReport, delivered: u64) -> Snapshot {
        let delivered = OrderNumber(delivered);
        let correct =
            completed(Status { host_up: true, term: Term(4), delivered, ..Status::default() });
        let reports = vec![Ok(correct.clone()), Ok(correct), third];
        let orders = health::can_order(1, &reports);
        Snapshot::new(reports, orders, vec![false; 3], &[])
    }

    /// Three servers that report these counters.
    pub(crate) fn of(counters: [&[(&str, u64)]; 3]) -> Snapshot {
        let reports = counters.map(|said| Ok(walls::tests::reporting(said))).to_vec();
        let orders = health::can_order(1, &reports);
        Snapshot::new(reports, orders, vec![false; 3], &[])
    }

    /// A report with `value` everywhere, repeated and invented counters, and too many rings.
    pub(crate) fn lie(value: u64) -> Status {
        let names = ["stalled_ms", "host_connected_to", "bad_frames", "\"} 1\n<b>lie", "lie_1"];
        let names = names.into_iter().chain(["host_records_propose", "host_records_accept"]);
        let names = names.chain(["wall", "memory_bytes", "memory_limit_bytes"]);
        let names = names.chain(["uptime_ms", "replaced_for", "turns_missed", "turn_blocked_by"]);
        completed(Status {
            host_up: true,
            term: Term(value),
            delivered: OrderNumber(value),
            window: (value, value),
            rings: vec![(value, value); 1000],
            counters: names.cycle().take(1000).map(|name| (name.to_owned(), value)).collect(),
            ..Status::default()
        })
    }

    #[test]
    fn one_server_decides_nothing() {
        let silent = [Ok(Status::default()), Err(StatusError::TimedOut)];
        for third in [0, 1, u64::MAX].map(|value| Ok(lie(value))).into_iter().chain(silent) {
            let snapshot = beside(third, 70);
            assert_eq!(snapshot.orders, Ok(()));
            assert_eq!((snapshot.delivered(), snapshot.sequencer()), (Some(70), Some(ServerId(1))));
            assert!(snapshot.problems.iter().all(|it| it.server.0 == 2), "{:?}", snapshot.problems);
        }
    }

    #[test]
    fn one_server_alone_is_not_believed() {
        let reports = vec![Err(StatusError::Ended), Err(StatusError::Ended), Ok(lie(7))];
        let orders = health::can_order(1, &reports);
        let snapshot = Snapshot::new(reports, orders, vec![false; 3], &[]);
        assert!(snapshot.orders.is_err());
        assert_eq!((snapshot.delivered(), snapshot.term()), (None, None));
    }
}
