//! Decides whether a cluster can order requests now.
//!
//! The servers' status reports go in. `Ok` or a [`Trouble`] comes out. The check sends no request,
//! so it is safe to run at any time.
//!
//! A healthy cluster has `f + 1` *active* servers: their guests read and write, and their hosts
//! accept the writes. They must be connected to a server that is or can become the sequencer, and
//! that server must have room to propose. Pending requests must make progress, and `f + 1` servers
//! must agree on what is ordered.
//!
//! A compromised guest can report anything, so the result is only for people and scripts. No server
//! acts on it.

pub(crate) mod access;
pub(crate) mod application;
pub(crate) mod attention;
pub(crate) mod backups;
pub mod capacity;
pub(crate) mod clean;
pub(crate) mod comparison;
pub(crate) mod counters;
pub(crate) mod crashes;
pub(crate) mod differing;
pub(crate) mod finding;
pub(crate) mod fit;
pub(crate) mod full_disk;
pub(crate) mod histories;
pub(crate) mod last_upgrade;
pub(crate) mod level;
pub(crate) mod liars;
pub(crate) mod lost;
pub(crate) mod moves;
pub mod operator_folder;
pub mod outages;
pub(crate) mod outdated;
mod outvoted;
pub(crate) mod own_server;
pub(crate) mod progress;
pub(crate) mod readiness;
pub(crate) mod repairs;
pub(crate) mod replacement_cause;
pub(crate) mod restarts;
pub(crate) mod retention;
pub(crate) mod revived_keys;
pub(crate) mod slow_hosts;
pub(crate) mod snapshot;
pub(crate) mod usage;
pub(crate) mod versions;
pub(crate) mod walls;
pub(crate) mod warnings;
pub(crate) mod weak_settings;

use std::fmt;
use std::time::{Duration, Instant};

use client::admin::StatusError;
use protocol::messages::Status;
use shared_registers::advice::start_or_retire;
use shared_registers::ids::{ServerId, Term};
use shared_registers::layout::waits_in_words;
use tokio::time::sleep;

use crate::health::counters::Counters;
use crate::health::finding::{Finding, inflect};
use crate::health::progress::Progress;
use crate::health::slow_hosts::{is_host_stalled, is_only_slow};
use crate::health::warnings::Warning;
use crate::session::Operator;

/// The status of one server, or why it is unknown.
pub(crate) type StatusReport = Result<Status, StatusError>;

/// The time limit for a status query.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to retry before reporting a transient problem. This covers the first sequencer change,
/// with a margin.
const TRANSIENT_WAIT: Duration = Duration::from_secs(2);
/// Ordering has stalled if requests wait this long while nothing is delivered.
const STALLED_MS: u64 = 2_000;
/// With slow disks or links, it must also last this many times their lag.
const STALLED_LAGS: u64 = 4;
/// A sync of this length may stall ordering, since a request can wait for several in a row.
const SUSPECT_SYNC_MS: u64 = 100;
/// A template for a host agent that exists but shows its guest nothing new.
pub(crate) const HOST_STALLED: &str =
    "<is|are> stalled (the process is suspended, or its disk is not responding)";
/// How long to wait before servers are asked again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Why a cluster cannot order requests, as a clause for a message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Trouble {
    why: String,
    /// The problem may end soon without intervention.
    transient: bool,
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

/// A server that is not healthy.
#[derive(Debug)]
pub(crate) struct Problem {
    pub(crate) server: ServerId,
    pub(crate) cause: Cause,
    pub(crate) why: Finding,
}

/// What is wrong with a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Silent,
    /// It is silent, and its write file names a call of the application (U10).
    Crashes,
    /// Its application keeps panicking, and its guest only answers status queries (U10).
    Panicked,
    WrongKey,
    HostStopped,
    HostStalled,
    DiskHangs,
    Recovering,
    CatchingUp,
    Incomplete,
    CutOff,
    NoSnapshots,
    NotVoting,
    /// Its host holds other records than most hosts (R12).
    OtherHistory,
    /// It stays apart from the others, for no known reason.
    Stuck,
    Retired,
}

/// Queries all servers, and decides whether the cluster can order. Each query takes at most
/// `time_limit`, unless disks are slow.
pub(crate) async fn check(
    operator: &Operator,
    time_limit: Duration,
) -> (Vec<StatusReport>, Result<(), Trouble>) {
    let (reports, orders, _) = check_with_progress(operator, time_limit).await;
    (reports, orders)
}

/// Like [`check`]. It also returns what it has seen of the servers' progress.
pub(crate) async fn check_with_progress(
    operator: &Operator,
    time_limit: Duration,
) -> (Vec<StatusReport>, Result<(), Trouble>, Progress) {
    let start = Instant::now();
    loop {
        let mut reports = operator.query_status(time_limit).await;
        slow_hosts::ask_again(operator, &mut reports).await;
        let orders = can_order(operator.cluster.f, &reports);
        match &orders {
            Err(trouble) if trouble.transient && start.elapsed() < TRANSIENT_WAIT => {
                sleep(POLL_INTERVAL).await
            }
            Err(_) => return (reports, orders, Progress::default()),
            Ok(()) => {
                let progress = Progress::observe(operator, &reports, time_limit).await;
                return (reports, progress.can_order(), progress);
            }
        }
    }
}

/// Gives repeated checks the patience that [`check`] has with transient problems.
#[derive(Default)]
pub(crate) struct Verdicts {
    /// When the cluster last could order, unless a lasting problem came after that.
    ordered_at: Option<Instant>,
}

impl Verdicts {
    /// Takes a result of [`can_order`], and returns the one to report.
    pub(crate) fn settle(
        &mut self,
        now: Instant,
        orders: Result<(), Trouble>,
    ) -> Result<(), Trouble> {
        let recent = self.ordered_at.is_some_and(|then| now - then <= TRANSIENT_WAIT);
        match &orders {
            Err(trouble) if trouble.transient && recent => return Ok(()),
            Err(_) => self.ordered_at = None,
            Ok(()) => self.ordered_at = Some(now),
        }
        orders
    }
}

/// Why a sealed cluster orders nothing, and what to do.
const SEALED: &str = "it is sealed, because a change of its servers or keys is unfinished; repeat \
    the command of that change, or run `difato server switch plan.toml` on each host";

/// J9: why a cluster whose snapshots differ has stopped. A warning gives the remedy.
const STOPPED_BY_SNAPSHOTS: &str = "its servers' rings are full";

/// Whether the cluster can order now. `reports` is indexed by server id.
pub(crate) fn can_order(f: usize, reports: &[StatusReport]) -> Result<(), Trouble> {
    let (n, needed) = (reports.len(), f + 1);
    if reports.iter().flatten().filter(|it| it.sealed_for() > Some(0)).count() >= needed {
        return Err(Trouble { why: SEALED.to_owned(), transient: false });
    }
    let away = Vec::from_iter(ServerId::all(n).filter_map(|id| Some(why_inactive(id, reports)?.1)));
    let active: Vec<(ServerId, &Status)> = ServerId::all(n)
        .zip(reports)
        .filter(|(id, _)| why_inactive(*id, reports).is_none())
        .filter_map(|(id, report)| Some((id, report.as_ref().ok()?)))
        .collect();
    if active.len() < needed {
        let count = active.len();
        let away = finding::line(&away);
        let why = format!("{count} of {n} servers are active, but {needed} are needed: {away}");
        return Err(Trouble { why, transient: false });
    }
    // A server that is connected to f other active servers can be their sequencer.
    let followers = |sequencer: ServerId| {
        let hears = |(id, status): &&(ServerId, &Status)| {
            *id == sequencer
                || (reaches(status, sequencer) && reaches(status_of(reports, sequencer), *id))
        };
        active.iter().filter(hears).count()
    };
    let heard: Vec<_> = active.iter().filter(|(id, _)| followers(*id) >= needed).collect();
    if heard.is_empty() {
        let reached = active.iter().map(|(id, status)| describe_links(*id, status, n));
        let reached = finding::line(&Vec::from_iter(reached));
        let why = format!("too few servers' hosts are connected with each other: {reached}");
        return Err(Trouble { why, transient: true });
    }
    let starting = active.iter().filter(|(_, status)| status.host_unconfirmed());
    let starting: Vec<Finding> = starting.map(|(id, _)| awaits_confirmation(*id)).collect();
    if active.len() - starting.len() < needed {
        return Err(Trouble { why: finding::line(&starting), transient: true });
    }
    if heard.iter().all(|(_, status)| is_full(status)) {
        if differing::snapshots_differ(reports) {
            return Err(Trouble { why: STOPPED_BY_SNAPSHOTS.to_owned(), transient: false });
        }
        let why = "its servers' rings are full, and no new checkpoint becomes stable; check \
             `snapshot_store_failures` in `difato status` to see which servers cannot store \
             snapshots";
        return Err(Trouble { why: why.to_owned(), transient: true });
    }
    check_common_term(needed, &active)?;
    if active.iter().filter(|(_, status)| orders_nothing(status)).count() >= needed {
        let syncs = active.iter().map(|(id, status)| (status.host_sync_ms(), id));
        let check = match syncs.max() {
            Some((Some(ms @ SUSPECT_SYNC_MS..), id)) => {
                format!("the disk of server {id}, where a sync has taken {ms} ms")
            }
            _ => "the guests' logs".to_owned(),
        };
        let why = format!(
            "requests are waiting and none is being ordered, although enough servers are active; \
             check {check}"
        );
        return Err(Trouble { why, transient: true });
    }
    Ok(())
}

/// Whether requests have waited at a server for longer than its disks and links explain.
fn orders_nothing(status: &Status) -> bool {
    let lag_ms = status.lag_ms().max(status.host_sync_ms().filter(|_| is_only_slow(status)));
    let usual_ms = lag_ms.unwrap_or(0).saturating_mul(STALLED_LAGS);
    status.stalled_ms().is_some_and(|ms| ms >= STALLED_MS.max(usual_ms))
}

/// One sentence on whether the cluster can order, which names the [`problems`] and the warnings.
pub(crate) fn verdict(
    orders: &Result<(), Trouble>,
    problems: &[Problem],
    warnings: &[Warning],
) -> String {
    let missed = describe(problems);
    let (verdict, joint) = match orders {
        Ok(()) if missed.is_empty() => ("this cluster orders requests".to_owned(), ", but "),
        Ok(()) => (degraded_message(&missed), "; "),
        Err(trouble) => (format!("this cluster cannot order requests: {trouble}"), "; "),
    };
    let warnings: Vec<&str> = warnings.iter().map(|warning| warning.what.as_str()).collect();
    if warnings.is_empty() { verdict } else { verdict + joint + &warnings.join("; ") }
}

/// One line that names each kind of problem once. It is empty if there is none.
pub(crate) fn describe(problems: &[Problem]) -> String {
    finding::line(problems.iter().map(|problem| &problem.why))
}

/// The servers that are not healthy: those [`not_serving`], and those that do not vote. Gives
/// retirement as the reason where it applies.
pub(crate) fn problems(
    reports: &[StatusReport],
    is_retired: impl Fn(ServerId) -> bool,
) -> Vec<Problem> {
    let mut missed = not_serving(reports);
    for server in ServerId::all(reports.len()) {
        if let Err(place) = missed.binary_search_by_key(&server, |problem| problem.server)
            && let Some(why) = why_not_voting(server, reports)
        {
            missed.insert(place, Problem { server, cause: Cause::NotVoting, why });
        }
    }
    for Problem { server, cause, why } in missed.iter_mut().filter(|it| is_retired(it.server)) {
        *cause = Cause::Retired;
        *why = Finding::new(
            *server,
            "<servers> <was|were> retired (to bring <it|one> back, see `difato retire --help`)",
        );
    }
    missed
}

/// Why an active server does not vote, if it says so itself or `f + 1` servers do.
fn why_not_voting(id: ServerId, reports: &[StatusReport]) -> Option<Finding> {
    let misses = |status: &&Status| status.not_voting().is_some_and(|all| has(all, id));
    let own = status_of(reports, id);
    if !misses(&own) && reports.iter().flatten().filter(misses).count() <= reports.len() / 2 {
        return None;
    }
    let why = match own.term_left() {
        true => "<it|each> has left its term without the others, and comes back with the next term",
        false => "see <its guest's log|their guests' logs>",
    };
    Some(Finding::new(id, format!("<servers> <does|do> not vote ({why})")))
}

/// The message for a cluster that works without the servers in `missed`.
pub(crate) fn degraded_message(missed: &str) -> String {
    format!("this cluster orders requests, but not all of its servers are healthy: {missed}")
}

/// The servers that take no part in ordering, or soon will not, each with the reason. Each of them
/// reduces the number of further faults that the cluster tolerates.
pub(crate) fn not_serving(reports: &[StatusReport]) -> Vec<Problem> {
    let all = || ServerId::all(reports.len()).zip(reports);
    let active = |id: ServerId| why_inactive(id, reports).is_none();
    let why = |(id, answer): (ServerId, &StatusReport)| {
        let away = why_inactive(id, reports).or_else(|| {
            let status = answer.as_ref().ok()?;
            let mut others =
                all().map(|(other, _)| other).filter(|other| *other != id && active(*other));
            let cut_off =
                others.clone().next().is_some() && !others.any(|other| reaches(status, other));
            if cut_off {
                let why = "<is|are> connected with no other host (see <its log|their logs>)";
                Some((Cause::CutOff, of_host_agent(id, why)))
            } else if status.host_unconfirmed() {
                Some((Cause::CatchingUp, awaits_confirmation(id)))
            } else if status.snapshots_fail() {
                let why =
                    "<servers> cannot store snapshots (see <its guest's log|their guests' logs>)";
                Some((Cause::NoSnapshots, Finding::new(id, why)))
            } else if status.host_sync_hangs() || status.snapshot_write_hangs() {
                Some(disk_hangs(id))
            } else {
                None
            }
        });
        away.map(|(cause, why)| Problem { server: id, cause, why })
    };
    all().filter_map(why).collect()
}

fn status_of(reports: &[StatusReport], id: ServerId) -> &Status {
    reports[id.index()].as_ref().expect("an active server has answered")
}

/// Whether the guest has authenticated. If not, its status only says why its host gives no tickets.
pub(crate) fn is_verified(status: &Status) -> bool {
    !status.unverified()
}

/// Why a host agent is away, if it is, as the end of a sentence about it.
pub(crate) fn host_trouble(status: &Status) -> Option<String> {
    Some(inflect(host_trouble_template(status)?, &[status.id]) + unverified_mark(status))
}

fn host_trouble_template(status: &Status) -> Option<&'static str> {
    if !status.host_up {
        Some("<is|are> not running")
    } else if is_host_stalled(status) {
        Some(HOST_STALLED)
    } else if !is_verified(status) && is_only_slow(status) {
        Some("<waits for its slow disk|wait for their slow disks>")
    } else {
        None
    }
}

fn unverified_mark(status: &Status) -> &'static str {
    if is_verified(status) { "" } else { " (unverified)" }
}

/// The servers that have answered, each with its status.
pub(crate) fn answers(reports: &[StatusReport]) -> impl Iterator<Item = (ServerId, &Status)> {
    ServerId::all(reports.len()).zip(reports).filter_map(|(id, it)| Some((id, it.as_ref().ok()?)))
}

/// Why a server takes no part in ordering, if it does not.
fn why_inactive(id: ServerId, reports: &[StatusReport]) -> Option<(Cause, Finding)> {
    if let Some(why) = histories::why_odd(id, reports) {
        return Some((Cause::OtherHistory, why));
    }
    let status = match &reports[id.index()] {
        Ok(status) => status,
        Err(error) => {
            let is_key = matches!(error, StatusError::WrongKey | StatusError::NoKey);
            let cause = if is_key { Cause::WrongKey } else { Cause::Silent };
            let why = Finding::new(id, "<servers> <does|do> not answer: <figure>").figure(error);
            return Some((cause, why));
        }
    };
    if let Some(trouble) = host_trouble_template(status) {
        let cause = if status.host_up { Cause::HostStalled } else { Cause::HostStopped };
        Some((cause, of_host_agent(id, &format!("{trouble}{}", unverified_mark(status)))))
    } else if status.has_panicked() {
        Some((Cause::Panicked, Finding::new(id, "the application has panicked on <servers>")))
    } else if status.host_sync_hangs() && status.answers_wait_for_disk() {
        Some(disk_hangs(id))
    } else if status.host_recovers() {
        Some((Cause::Recovering, recovering(id, status, reports)))
    } else if status.catching_up.is_some() {
        Some((Cause::CatchingUp, Finding::new(id, "<servers> <is|are> catching up")))
    } else {
        let name = counters::lacking(status)?;
        Some((
            Cause::Incomplete,
            Finding::new(id, format!("the status of <servers> lacks `{name}`")),
        ))
    }
}

fn of_host_agent(id: ServerId, trouble: &str) -> Finding {
    Finding::new(id, format!("the host <agent|agents> of <servers> {trouble}"))
}

/// R13: such a host admits nothing, although its links are up.
fn awaits_confirmation(id: ServerId) -> Finding {
    of_host_agent(id, "<has|have> started, and <waits|wait> for the other hosts to answer")
}

fn disk_hangs(id: ServerId) -> (Cause, Finding) {
    (Cause::DiskHangs, Finding::new(id, "the <disk|disks> of <servers> <does|do> not respond"))
}

/// Whether a bit mask of servers includes this one.
fn has(servers: u64, id: ServerId) -> bool {
    servers >> id.0 & 1 == 1
}

/// The hosts that a recovering one waits for, and what to do about those that are away. A liar
/// cannot make this advise the retirement of a server that runs.
fn recovering(id: ServerId, status: &Status, reports: &[StatusReport]) -> Finding {
    let hosts = status.host_waits_for().unwrap_or(0) & ((1 << reports.len()) - 1);
    let runs = |status: &Status| status.host_up && !is_host_stalled(status);
    let away = |report: &StatusReport| u64::from(!report.as_ref().is_ok_and(runs));
    let away = reports.iter().rev().fold(0, |all, report| all << 1 | away(report));
    let absent = Vec::from_iter(ServerId::all(reports.len()).filter(|id| has(hosts & away, *id)));
    let advice = match absent.len() {
        0 | 1 => start_or_retire(hosts & away),
        _ => inflect(
            " (start hosts <ids>; only if one is gone for good, see `difato retire --help`)",
            &absent,
        ),
    };
    let whom = match hosts {
        0 => "records that <its own stream depends|their own streams depend> on",
        _ => "<figure>",
    };
    let why = "the <host|hosts> of <servers> <is|are> recovering and waiting for";
    Finding::new(id, format!("{why} {whom}{advice}")).figure(waits_in_words(hosts))
}

/// Whether a server reports that its host is connected to the host of `other`.
pub(crate) fn reaches(status: &Status, other: ServerId) -> bool {
    status.host_connected_to().is_some_and(|hosts| has(hosts, other))
}

fn describe_links(id: ServerId, status: &Status, n: usize) -> Finding {
    let others = ServerId::all(n).filter(|other| *other != id && reaches(status, *other));
    let others: Vec<String> = others.map(|other| other.to_string()).collect();
    match &others[..] {
        [] => Finding::new(id, "<servers> <reaches|reach> no other host"),
        others => Finding::new(id, format!("<servers> <reaches|reach> {}", others.join(", "))),
    }
}

/// Whether a server may propose nothing more before a checkpoint is stable (R7).
fn is_full(status: &Status) -> bool {
    let (used, room) = status.window;
    (room > 0 && used >= room) || status.host_stream_full()
}

/// Votes count only within one term. Servers in different terms converge when there is a request to
/// order, so differing terms are a problem only while requests wait. Clients resend to all servers,
/// so `f + 1` must say so.
fn check_common_term(needed: usize, active: &[(ServerId, &Status)]) -> Result<(), Trouble> {
    let count = |term: Term| active.iter().filter(|(_, status)| status.term == term).count();
    let together = active.iter().any(|(_, status)| count(status.term) >= needed);
    let waiting = active.iter().filter(|(_, status)| status.held.orders > 0).count() >= needed;
    if together || !waiting {
        return Ok(());
    }
    let terms =
        active.iter().map(|(id, it)| Finding::new(*id, format!("<servers> in term {}", it.term)));
    let terms = finding::clauses(&Vec::from_iter(terms)).join(", ");
    let why = format!("its servers do not agree on the sequencer: {terms}");
    Err(Trouble { why, transient: true })
}

#[cfg(test)]
mod tests;
