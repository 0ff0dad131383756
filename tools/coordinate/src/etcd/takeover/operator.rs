//! What each action of the [order](super::order) does to the real machines and the cluster.

mod listing;
mod pause;
mod plans;
mod pulses;
mod space;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Error, Result, anyhow, ensure};
use cluster_folder::shell::quote;
use cluster_tools::error::bad_input;
use cluster_tools::members::setup;
use cluster_tools::output::{self, HeldWarnings};
use cluster_tools::side_by_side::side_by_side;
use coordination_client::raw::MoveDirection;
use serde::de::DeserializeOwned;

use self::pause::Pause;
use super::agent::{Claim, Loaded, Step};
use super::link::{Link, on_each};
use super::member::starts_in_turn;
use super::order::{Action, Direction, Route, Sign, World};
use super::record::{Phase, Record, Rights, Side, Stored};
use super::report::Probe;
use super::space::{Destination, is_closed};
use super::types::{Found, FrontEnd, NewEtcd, Seen, Starter, Status};
use super::{checks, cluster_id, data, kubeadm};

/// The exit codes if a machine cannot start the steps. sudo gives 1 and the shell 127 if `difato` is
/// missing, and a `difato` without that command gives 2. The check before an installation tells
/// these cases apart, and says what to do.
const LACKS_COMMAND: [i32; 3] = [1, 2, 127];

/// A member of etcd, with the connection to its machine.
#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) link: Link,
    pub(crate) found: Found,
}

/// What the operator has asked for.
pub(super) struct Options {
    pub(super) direction: Direction,
    pub(super) machines: Vec<String>,
    pub(super) package: Option<PathBuf>,
    pub(super) yes: bool,
    pub(super) pause_deadline: Option<Duration>,
    pub(super) quota_raised: bool,
    pub(super) allows_plain_http: bool,
    pub(super) json: bool,
    pub(super) claim: Claim,
}

/// What one action leaves for later ones.
#[derive(Default)]
struct Progress {
    /// Whether the record is about this cluster.
    is_ours: bool,
    rehearsal: Option<data::Rehearsal>,
    copying: Option<data::Copying>,
    copied: Option<data::Copied>,
    prepared: Option<data::Prepared>,
    exported: Option<data::Exported>,
    /// How long the pause may last, as the plan has shown it.
    deadline: Duration,
    /// Whether etcd takes writes again after an undone take-over.
    has_thawed: bool,
    users_have_changed: bool,
    /// The record after the latest step.
    record: Record,
    has_stored: bool,
    /// Writes had stopped before this run began, so it does not know for how long they have paused.
    is_after_outage: bool,
}

pub(super) struct RealWorld<'a> {
    options: &'a Options,
    cluster: &'a Destination,
    /// One for each machine of the options.
    links: Vec<Link>,
    progress: Progress,
    pause: Pause,
    /// Printing a warning would wait for a terminal that is stopped, so steps only collect them.
    held_warnings: Option<HeldWarnings>,
}

impl World for RealWorld<'_> {
    fn connect(&mut self) -> Vec<Result<Stored>> {
        let is_out_of_time = self.pause.give_up();
        self.cluster.interrupt.send_replace(false);
        self.progress.has_thawed = false;
        if is_out_of_time {
            let close = |link: &Link| Link::failed(link.machine(), &anyhow!("it was given up"));
            self.links = self.links.iter().map(close).collect();
        }
        let machines = &self.options.machines;
        let (claim, interrupt) = (&self.options.claim, &self.cluster.interrupt);
        let pause = &self.pause;
        let look = |stored: &Stored| {
            if !stored.record.phase.is_settled() {
                pause.find_begun();
            }
        };
        let lock = |machine: &str| Link::lock(machine, claim, interrupt.subscribe(), look);
        let lock_again = |link: &Link| {
            ensure!(!self.pause.is_lost(link.machine()), "{}: it does not answer", link.machine());
            match link.call(Step::Load) {
                Ok(Loaded { stored, .. }) => Ok((link.clone(), stored)),
                Err(_) => lock(link.machine()),
            }
        };
        let results = match self.links.is_empty() {
            // ssh may ask for a password, so the first logins take turns.
            true => machines.iter().map(|machine| self.lock_or_install(machine, lock)).collect(),
            false => side_by_side(&self.links, lock_again),
        };
        let links = machines.iter().zip(&results).map(|(machine, result)| match result {
            Ok((link, _)) => link.clone(),
            Err(why) => Link::failed(machine, why),
        });
        self.links = links.collect();
        results.into_iter().map(|result| Ok(result?.1)).collect()
    }

    fn recognise(&mut self, record: &Record) -> Result<()> {
        if record.members.is_empty() && self.options.direction == Direction::HandBack {
            return Err(super::no_take_over("these machines"));
        }
        self.progress.record = record.clone();
        // A restore changes the id, also in the folders of the front ends.
        let id = cluster_id(&self.cluster.dir)?;
        let follows = |link: &Link| link.call::<Vec<u8>>(Step::ClusterId).is_ok_and(|it| it == id);
        self.progress.is_ours = record.cluster == id || self.links.iter().any(follows);
        if record.phase.is_left_to_etcd() {
            return Ok(());
        }
        let machines = record.machines();
        let is_same = BTreeSet::from_iter(&machines) == BTreeSet::from_iter(&self.options.machines);
        if !is_same || record.space != self.cluster.space.name() {
            return Err(bad_input(format!(
                "this etcd's take-over was run with `--machines {} --space {}`; give the same",
                quote(machines.join(",")),
                quote(&record.space)
            )));
        }
        match (record.phase, self.progress.is_ours) {
            (Phase::Taking, true) if record.move_id.is_none() => self.cluster.check_not_opened(),
            (Phase::Taking | Phase::Returned, _) | (_, true) => Ok(()),
            _ => Err(bad_input(
                "another cluster has taken over this etcd, or a restore has not reached its \
                 machines; name that cluster's folder with --dir, or finish the restore",
            )),
        }
    }

    fn store(&mut self, stored: &Stored) -> Vec<Result<()>> {
        self.progress.has_stored = true;
        self.pause.note("writing the record");
        let own = |link: &Link| Stored { machine: Some(link.machine().into()), ..stored.clone() };
        let results = side_by_side(&self.links, |link| link.call(Step::Store(own(link))));
        results.into_iter().map(|result| result.map_err(|why| self.explain(why))).collect()
    }

    fn act(&mut self, action: Action, record: &mut Record) -> Result<()> {
        if matches!(action, Action::Plan(_)) {
            self.end_steps();
        } else if self.held_warnings.is_none() {
            self.held_warnings = Some(HeldWarnings::begin());
        }
        match announcement(action) {
            Some(activity) => self.pause.announce(activity),
            None => self.pause.note(quiet_activity(action)),
        }
        let result = match self.pause.overrun() {
            Some(overrun) => Err(overrun.into()),
            None => self.carry_out(action, record),
        };
        self.progress.record = record.clone();
        // These lines say which machines were set up, and would mislead at the end.
        if let Some(held) = self.held_warnings.take_if(|_| matches!(action, Action::Begin(_))) {
            held.release_without_waiting();
        }
        // Ctrl-C also ends ssh, so it explains whatever has failed.
        self.cluster.check_interrupt().and(result).map_err(|why| self.explain(why))
    }

    fn undo(&mut self, record: &Record) -> Result<Side> {
        let id = record.move_id.context("the record names no move")?;
        self.pause.note("asking for the outcome");
        let forgotten = "the cluster no longer knows this move, as after a restore";
        let outcome = self.cluster.undo(id).and_then(|outcome| outcome.context(forgotten));
        outcome.map(|outcome| record.side_after(outcome)).context(
            "the outcome is unknown, and `journalctl -u difato-etcd-settle` on etcd's machines \
             says how to go on without the cluster",
        )
    }

    fn outcome(&mut self, record: &Record) -> Result<Option<Side>> {
        let own = self.cluster.latest_move()?.filter(|latest| Some(latest.id) == record.move_id);
        let outcome = own.map(|own| own.outcome.context("the move is still undecided"));
        Ok(outcome.transpose()?.map(|outcome| record.side_after(outcome)))
    }

    fn failed_members(&mut self, record: &Record, sign: Sign) -> Option<usize> {
        let is_same = record.machines().len() == self.links.len()
            && record.space == self.cluster.space.name()
            && self.members(record).len() == self.links.len();
        let has_all = self.links.iter().all(Link::is_open);
        // No take-over can begin while the cluster does not answer.
        if !(is_same && has_all && self.progress.is_ours && self.cluster.latest_move().is_ok()) {
            return None;
        }
        self.pause.note("probing etcd");
        if sign == Sign::Stopped {
            let runs = on_each(&self.links, |link| link.call::<bool>(Step::RunsEtcd)).ok()?;
            return Some(runs.iter().filter(|runs| !**runs).count());
        }
        Some(self.probe().iter().filter(|(_, seen)| *seen != Seen::Healthy(Side::Etcd)).count())
    }
}

fn announcement(action: Action) -> Option<&'static str> {
    Some(match action {
        Action::Begin(Route::FromRunningEtcd | Route::FromFiles) => "preparing the front ends",
        Action::Copy => "copying the data while writes go on",
        Action::Freeze => "pausing etcd's writes",
        Action::StopEtcd | Action::StopFailedEtcd => "stopping etcd",
        Action::Confirm | Action::AdoptFiles => "comparing the data",
        Action::TryFrontEnds => "trying the front ends",
        Action::Commit(_) => "committing the move",
        Action::StartFrontEnds => "starting the front ends",
        Action::ResumeEtcd => "undoing the unfinished take-over",
        Action::PrepareWayBack => "copying the space while writes go on",
        Action::StopFrontEnds => "stopping the front ends",
        Action::Restore => "restoring into fresh folders",
        Action::StartRestored => "starting etcd",
        _ => return None,
    })
}

/// The words for a step that is named only if it takes long.
fn quiet_activity(action: Action) -> &'static str {
    match action {
        Action::LimitPause => "setting the deadline",
        Action::Thaw => "letting etcd take writes",
        Action::CloseSpace => "closing the space",
        Action::OpenSpace => "opening the space",
        _ => "finishing the move",
    }
}

/// Runs a step on all machines at the same time.
fn on_all(members: &[Member], step: impl Fn(Found) -> Step + Sync) -> Result<()> {
    on_each(members, |it| it.link.call::<()>(step(it.found.clone()))).map(drop)
}

/// Runs a step that starts etcd. A machine that fails does not keep the others from starting.
fn start_etcd<T: DeserializeOwned + Send>(
    members: &[Member],
    step: impl Fn(Found) -> Step + Sync,
) -> Result<Vec<T>> {
    let start = |member: &Member| member.link.call(step(member.found.clone()));
    if !members.iter().any(|it| starts_in_turn(&it.found)) {
        return on_each(members, start);
    }
    let results: Vec<Result<T>> = members.iter().map(start).collect();
    results.into_iter().collect()
}

/// Runs a step on each machine with a static pod. They take turns, because they share one API.
fn on_pods(members: &[Member], step: fn(kubeadm::Pod) -> Step) -> Result<()> {
    let results = members.iter().map(|member| match &member.found.starter {
        Starter::StaticPod(pod) => member.link.call(step(pod.clone())),
        Starter::Unit(_) => Ok(()),
    });
    Vec::from_iter(results).into_iter().collect()
}

fn probe(member: &Member) -> Result<Seen> {
    let link = if member.link.is_open() {
        member.link.clone()
    } else {
        Link::open(member.link.machine())?
    };
    link.call(Step::Probe(member.found.clone()))
}

/// The members whose machines answer.
fn reached(members: &[Member]) -> Vec<Member> {
    members.iter().filter(|member| member.link.is_open()).cloned().collect()
}

impl<'a> RealWorld<'a> {
    pub(super) fn new(options: &'a Options, cluster: &'a Destination) -> Self {
        RealWorld {
            options,
            cluster,
            links: Vec::new(),
            progress: Progress::default(),
            pause: Pause::new(options.json, cluster.interrupt.clone()),
            held_warnings: None,
        }
    }

    /// For how long writes have paused, if this run has seen both ends.
    pub(super) fn pause(&self) -> Option<Duration> {
        self.pause.length().filter(|_| !self.progress.is_after_outage)
    }

    /// No step is left that could end a pause, so the command may wait for its terminal again.
    pub(super) fn end_steps(&mut self) {
        self.pause.leave();
        self.held_warnings = None;
    }

    /// When the time of the pause is over, steps fail in many ways, which all have that one cause.
    fn explain(&self, why: Error) -> Error {
        self.pause.overrun().map_or(why, Error::from)
    }

    /// O11: what answers at each member's address now. It needs no lock.
    pub(super) fn probe(&self) -> Probe {
        let record = &self.progress.record;
        let pause = &self.pause;
        let stranded = self.members_without_quorum(record);
        let mut seen = side_by_side(&self.members(record), |member| {
            let machine = member.link.machine();
            if stranded.contains(&machine) {
                return (machine.to_owned(), Seen::Unhealthy(Side::Etcd));
            }
            let seen = if pause.is_lost(machine) { None } else { probe(member).ok() };
            (machine.to_owned(), seen.unwrap_or(Seen::Unreached))
        });
        let serves = |seen: &Seen| *seen == Seen::Healthy(Side::FrontEnds);
        if seen.iter().any(|(_, it)| serves(it))
            && self.cluster.info().is_ok_and(|it| is_closed(&it))
        {
            let shut_out = seen.iter_mut().filter(|(_, it)| serves(it));
            shut_out.for_each(|(_, it)| *it = Seen::Unhealthy(Side::FrontEnds));
        }
        seen
    }

    /// The machines whose etcd runs, if too few others do. A probe would wait in vain for these to
    /// become healthy, while production is down.
    fn members_without_quorum(&self, record: &Record) -> Vec<&str> {
        let can_ask = |link: &Link| link.is_open() && !self.pause.is_lost(link.machine());
        if !record.has_restored_etcd() || !self.links.iter().all(can_ask) {
            return Vec::new();
        }
        let runs = on_each(&self.links, |link| link.call::<bool>(Step::RunsEtcd));
        let running = self.links.iter().zip(runs.unwrap_or_default()).filter(|(_, runs)| *runs);
        let running: Vec<&str> = running.map(|(link, _)| link.machine()).collect();
        if 2 * running.len() <= self.links.len() { running } else { Vec::new() }
    }

    pub(super) fn has_stored(&self) -> bool {
        self.progress.has_stored
    }

    /// Waits for the terminal, so it is not for a pause. A closed terminal must not end a run.
    pub(super) fn say(&self, line: &str) {
        let line = line.replace(char::is_control, " ");
        if self.options.json || output::print(&line).is_err() {
            output::eprint(&line);
        }
    }

    fn lock_or_install(
        &self,
        machine: &str,
        lock: impl Fn(&str) -> Result<(Link, Stored)>,
    ) -> Result<(Link, Stored)> {
        self.cluster.check_interrupt()?;
        let lacks =
            |why| cluster_tools::exit_code(why).is_some_and(|it| LACKS_COMMAND.contains(&it));
        let locked = lock(machine);
        if self.options.direction == Direction::TakeOver && locked.as_ref().is_err_and(lacks) {
            let (machines, package) = (&self.options.machines, self.options.package.as_deref());
            setup::provide_packages(&self.cluster.dir, machines, package)?;
            return lock(machine);
        }
        locked
    }

    fn members(&self, record: &Record) -> Vec<Member> {
        let member = |link: &Link| {
            let (_, found) = record.members.iter().find(|(name, _)| name == link.machine())?;
            Some(Member { link: link.clone(), found: found.clone() })
        };
        self.links.iter().filter_map(member).collect()
    }

    fn carry_out(&mut self, action: Action, record: &mut Record) -> Result<()> {
        let cluster = self.cluster;
        let members = &self.members(record);
        let new = record.new_etcd();
        let progress = &mut self.progress;
        match action {
            Action::Plan(Route::FromRunningEtcd) => self.plan_take_over(record)?,
            Action::Plan(Route::FromFiles) => self.plan_from_files(members, record)?,
            Action::Plan(Route::ToEtcd) => self.plan_hand_back(members, record)?,
            Action::Begin(route) => self.begin(route, record)?,
            Action::PrepareFrontEnds => self.prepare_front_ends(members, record)?,
            Action::Copy => progress.copying = Some(data::copy(members, cluster)?),
            Action::LimitPause => self.limit_pause(members)?,
            Action::Freeze => {
                let copying = progress.copying.as_mut().expect("it was begun");
                data::freeze_and_copy(members, cluster, copying)?;
            }
            Action::StopFailedEtcd => {
                progress.is_after_outage = true;
                on_all(members, Step::StopEtcd)?;
            }
            Action::AdoptFiles => self.adopt_files(members, record)?,
            Action::StopEtcd => {
                // The alarm does not keep a member from being added, or the v2 store from changing.
                // These checks also show that the run still has all machines (O10).
                self.check_members(members)?;
                on_all(members, Step::CheckV2)?;
                on_all(members, Step::StopEtcd)?;
            }
            Action::Confirm => {
                let copying = progress.copying.take().expect("it was begun");
                progress.copied = Some(data::confirm(members, cluster, copying)?);
                record.copy = cluster.info().map(|info| (info.id, info.entries))?;
            }
            Action::TryFrontEnds => {
                on_all(members, |_| Step::TryFrontEnd)?;
                progress.copied.as_ref().expect("it was made").check_leases(cluster)?;
            }
            Action::Commit(direction) => {
                let rights = match direction {
                    Direction::TakeOver => record.rights.clone(),
                    Direction::HandBack => Some(Rights::closed([])),
                };
                let (id, rights) =
                    record.move_id.zip(rights).context("the record names no move")?;
                cluster.commit(id, rights)?;
            }
            Action::OpenSpace => self.open_space(record)?,
            Action::StartFrontEnds => self.start_front_ends(members, record)?,
            Action::ResumeEtcd => {
                progress.copying = None;
                progress.copied = None;
                start_etcd::<()>(members, Step::ResumeEtcd)?;
            }
            // A take-over from files raises no alarm.
            Action::Thaw if record.has_restored_etcd() => {
                on_all(members, Step::AwaitEtcdBriefly)?;
                self.pause.leave();
            }
            Action::Thaw => self.thaw(members)?,
            Action::DiscardCopy | Action::ForgetFrontEnds | Action::Conclude
                if !progress.is_ours => {}
            Action::DiscardCopy => self.discard_copy(members, record)?,
            Action::PrepareWayBack => {
                on_pods(members, Step::PreparePod)?;
                progress.prepared = Some(data::prepare_export(cluster)?);
            }
            Action::StopFrontEnds => on_all(members, Step::StopFrontEnd)?,
            Action::CloseSpace => cluster.close()?,
            Action::Restore => self.restore(members, &new)?,
            Action::DiscardRestored => {
                on_all(members, |it| Step::DiscardRestored(it, new.clone()))?
            }
            Action::StartRestored => self.start_restored(members, &new)?,
            Action::ForgetFrontEnds => {
                self.check_has_machine()?;
                self.mark_serving(false).and(self.list_others(record))?;
            }
            Action::Conclude => {
                // The report rests on the probe, and `status` shows what is left.
                if let Err(why) = self.conclude(record) {
                    output::eprint(&format!(
                        "cannot tell the cluster that the move is over: {why:#}"
                    ));
                }
            }
        }
        Ok(())
    }

    fn check_members(&self, members: &[Member]) -> Result<Status> {
        let mut all = on_each(members, data::status)?;
        checks::members(&self.options.machines, &all)?;
        all.pop().context("etcd has no member")
    }

    fn begin(&self, route: Route, record: &mut Record) -> Result<()> {
        if route == Route::ToEtcd {
            let rights = || record.rights.clone().context("the record names no clients");
            let (id, _) = self.cluster.begin(MoveDirection::Outward, || self.clients(), rights)?;
            record.move_id = Some(id);
        } else {
            self.begin_take_over(route, record)?;
        }
        self.pause.send_pulses(&self.options.machines, self.options.claim.token);
        Ok(())
    }

    fn limit_pause(&mut self, members: &[Member]) -> Result<()> {
        let deadline = self.progress.deadline;
        self.pause.begin(deadline);
        on_all(members, |_| Step::LimitPause(deadline))
    }

    fn prepare_front_ends(&self, members: &[Member], record: &Record) -> Result<()> {
        let mut front_end: FrontEnd = record.front_end();
        front_end.allows_plain_http |= self.options.allows_plain_http;
        let step = if record.has_restored_etcd() { Step::PrepareAgain } else { Step::Prepare };
        on_all(members, |found| step(found, front_end.clone()))
    }

    fn adopt_files(&mut self, members: &[Member], record: &mut Record) -> Result<()> {
        self.progress.copied =
            Some(match data::compare_files(members, &record.new_etcd(), self.cluster)? {
                data::Files::Unchanged(copied) => {
                    self.pause.announce("reopening the space, because etcd's files show no change");
                    copied
                }
                data::Files::Changed(files) => {
                    self.pause
                        .announce("importing etcd's files, because they differ from the space");
                    data::import_files(members, self.cluster, files)?
                }
            });
        record.copy = self.cluster.info().map(|info| (info.id, info.entries))?;
        Ok(())
    }

    fn thaw(&mut self, members: &[Member]) -> Result<()> {
        let reached = reached(members);
        ensure!(!reached.is_empty(), "no machine answers");
        data::thaw(&reached)?;
        self.progress.has_thawed = true;
        self.pause.announce("etcd takes writes again");
        self.pause.leave();
        if let Some(warning) = data::check_users(&reached)? {
            self.progress.users_have_changed = true;
            output::eprint(&warning);
        }
        Ok(())
    }

    /// A machine that fails must not keep the others from their last steps.
    fn start_front_ends(&mut self, members: &[Member], record: &Record) -> Result<()> {
        self.progress.prepared = None;
        self.progress.exported = None;
        self.progress.copied = None;
        let keeper = data::keep_leases(self.cluster);
        let release = |member: &Member| {
            member.link.call(Step::ReleaseFrontEnd(member.found.clone())).unwrap_or(false)
        };
        // The next step reports a failure.
        if !side_by_side(members, release).contains(&false) {
            self.pause.end();
        }
        let started = on_all(members, Step::StartFrontEnd).inspect(|()| self.pause.end());
        drop(keeper);
        self.check_has_machine()?;
        let listed = self.mark_serving(true).and(self.list_others(record));
        started.and(listed).and(on_pods(members, Step::FinishTakeOver))
    }

    fn start_restored(&mut self, members: &[Member], new: &NewEtcd) -> Result<()> {
        self.progress.exported = None;
        // A take-over goes back to the front ends if etcd does not come up soon (O15). That needs
        // all machines.
        let is_brief =
            self.options.direction == Direction::TakeOver && self.links.iter().all(Link::is_open);
        let start = if is_brief { Step::StartRestoredBriefly } else { Step::StartRestored };
        let started = start_etcd::<()>(members, |found| start(found, new.clone())).map(drop);
        let reached = reached(members);
        // A machine that answers can be repaired. Only a lost one is passed over.
        if started.is_err() && (reached.len() == members.len() || reached.is_empty()) {
            return started;
        }
        if is_brief {
            on_all(&reached, Step::AwaitEtcdBriefly)?;
        } else {
            data::await_etcd(&reached)?;
        }
        self.pause.end();
        started.and(on_pods(members, Step::FinishHandBack))
    }

    fn restore(&mut self, members: &[Member], new: &NewEtcd) -> Result<()> {
        let file = data::export(self.cluster, self.progress.prepared.take().expect("it was made"))?;
        let file = &*self.progress.exported.insert(file);
        let restore = |member: &Member| {
            let step = Step::Restore(member.found.clone(), new.clone());
            member.link.exchange::<()>(step, file.as_input())
        };
        on_each(members, restore)?;
        data::confirm_export(self.cluster, file)
    }
}
