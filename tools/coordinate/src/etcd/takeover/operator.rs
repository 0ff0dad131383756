//! What each action of the [order](super::order) does to the real machines and the cluster.

mod plans;
mod space;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster_folder::Folder;
use cluster_folder::machines::{self, Machine, Machines};
use cluster_folder::shell::quote;
use cluster_tools::error::bad_input;
use cluster_tools::members::setup;
use cluster_tools::output;
use cluster_tools::side_by_side::side_by_side;
use coordination_client::MoveDirection;
use shared_registers::cluster::Paths;

use super::agent::{Claim, Loaded, Step};
use super::link::{Link, on_each};
use super::member::starts_in_turn;
use super::order::{Action, Direction, World};
use super::record::{Phase, Record, Rights, Side, Stored};
use super::report::Probe;
use super::space::{Destination, is_closed};
use super::types::{Found, FrontEnd, NewEtcd, Seen, Starter, Status};
use super::{checks, cluster_id, data, kubeadm};

/// The exit codes of a machine that lacks `difato`: of sudo, of an older release, and of the shell.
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
    paused_at: Option<Instant>,
    pause: Option<Duration>,
    /// Whether etcd takes writes again after an undone take-over.
    has_thawed: bool,
    users_have_changed: bool,
    /// The record after the latest step.
    record: Record,
    has_stored: bool,
}

pub(super) struct RealWorld<'a> {
    options: &'a Options,
    cluster: &'a Destination,
    /// One for each machine of the options.
    links: Vec<Link>,
    progress: Progress,
}

impl World for RealWorld<'_> {
    fn connect(&mut self) -> Vec<Result<Stored>> {
        self.cluster.interrupt.send_replace(false);
        self.progress.has_thawed = false;
        let machines = &self.options.machines;
        let (claim, interrupt) = (&self.options.claim, &self.cluster.interrupt);
        let lock = |machine: &str| Link::lock(machine, claim, interrupt.subscribe());
        let results = match self.links.is_empty() {
            // ssh may ask for a password, so the first logins take turns.
            true => machines.iter().map(|machine| self.lock_or_install(machine, lock)).collect(),
            false => side_by_side(&self.links, |link| match link.call(Step::Load) {
                Ok(Loaded { stored, .. }) => Ok((link.clone(), stored)),
                Err(_) => lock(link.machine()),
            }),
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
        let own = |link: &Link| Stored { machine: Some(link.machine().into()), ..stored.clone() };
        side_by_side(&self.links, |link| link.call(Step::Store(own(link))))
    }

    fn act(&mut self, action: Action, record: &mut Record) -> Result<()> {
        if let Some(line) = announcement(action) {
            let since = self.progress.paused_at.map(|start| start.elapsed().as_secs_f64());
            self.say(&since.map_or(line.into(), |since| format!("{line} (after {since:.1} s)")));
        }
        let result = self.carry_out(action, record);
        self.progress.record = record.clone();
        // Ctrl-C also ends ssh, so it explains whatever has failed.
        self.cluster.check_interrupt().and(result)
    }

    fn undo(&mut self, record: &Record) -> Result<Side> {
        let id = record.move_id.context("the record names no move")?;
        let forgotten = "the cluster no longer knows this move, as after a restore";
        let outcome = self.cluster.undo(id).and_then(|outcome| outcome.context(forgotten));
        outcome.map(|outcome| record.side_after(outcome)).context(
            "the outcome is unknown, and `journalctl -u difato-etcd-settle` on etcd's machines \
             says how to go on without the cluster",
        )
    }
}

fn announcement(action: Action) -> Option<&'static str> {
    Some(match action {
        Action::Begin(Direction::TakeOver) => "preparing the front ends",
        Action::Copy => "copying the data while writes go on",
        Action::Freeze => "pausing etcd's writes",
        Action::StopEtcd => "stopping etcd",
        Action::Confirm => "comparing the data",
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

/// Runs a step on all machines at the same time.
fn on_all(members: &[Member], step: impl Fn(Found) -> Step + Sync) -> Result<()> {
    on_each(members, |it| it.link.call::<()>(step(it.found.clone()))).map(drop)
}

/// Runs a step that starts etcd. A machine that fails does not keep the others from starting.
fn start_etcd(members: &[Member], step: impl Fn(Found) -> Step + Sync) -> Result<()> {
    if !members.iter().any(|it| starts_in_turn(&it.found)) {
        return on_all(members, step);
    }
    let results = Vec::from_iter(members.iter().map(|it| it.link.call(step(it.found.clone()))));
    results.into_iter().collect::<Result<Vec<()>>>().map(drop)
}

/// Runs a step on each machine with a static pod. They take turns, because they share one API.
fn on_pods(members: &[Member], step: fn(kubeadm::Pod) -> Step) -> Result<()> {
    let results = members.iter().map(|member| match &member.found.starter {
        Starter::StaticPod(pod) => member.link.call(step(pod.clone())),
        Starter::Unit(_) => Ok(()),
    });
    Vec::from_iter(results).into_iter().collect()
}

fn probe(member: &Member, record: &Record) -> Result<Seen> {
    let link = match &member.link {
        link if !link.is_open() => Link::open(link.machine())?,
        link if link.knows_moves() => link.clone(),
        // Release 0.5.0 can only read at the member's address.
        _ => {
            let side = record.side().context("the side is unknown")?;
            return data::await_etcd(std::slice::from_ref(member)).map(|()| Seen::Healthy(side));
        }
    };
    link.call(Step::Probe(member.found.clone()))
}

/// The members whose machines answer.
fn reached(members: &[Member]) -> Vec<Member> {
    members.iter().filter(|member| member.link.is_open()).cloned().collect()
}

impl<'a> RealWorld<'a> {
    pub(super) fn new(options: &'a Options, cluster: &'a Destination) -> Self {
        RealWorld { options, cluster, links: Vec::new(), progress: Progress::default() }
    }

    /// For how long writes have paused, if this run has seen both ends.
    pub(super) fn pause(&self) -> Option<Duration> {
        self.progress.pause
    }

    /// O11: what answers at each member's address now. It needs no lock.
    pub(super) fn probe(&self) -> Probe {
        let record = &self.progress.record;
        let mut seen = side_by_side(&self.members(record), |member| {
            (member.link.machine().to_owned(), probe(member, record).unwrap_or(Seen::Unreached))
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

    pub(super) fn has_stored(&self) -> bool {
        self.progress.has_stored
    }

    /// A closed terminal must not end a run.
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
            setup::provide_package(machine, self.options.package.as_deref())?;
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
            Action::Plan(Direction::TakeOver) => self.plan_take_over(record)?,
            Action::Plan(Direction::HandBack) => self.plan_hand_back(members, record)?,
            Action::Begin(Direction::TakeOver) => self.begin_take_over(record)?,
            Action::Begin(Direction::HandBack) if !self.links.iter().all(Link::knows_moves) => {
                cluster.leave_move();
                record.move_id = None;
            }
            Action::Begin(Direction::HandBack) => {
                let rights = || record.rights.clone().context("the record names no clients");
                let (id, _) = cluster.begin(MoveDirection::Outward, || self.clients(), rights)?;
                record.move_id = id;
            }
            Action::PrepareFrontEnds => self.prepare_front_ends(members, record)?,
            Action::Copy => progress.copying = Some(data::copy(members, cluster)?),
            Action::Freeze => {
                progress.paused_at = Some(Instant::now());
                data::freeze_and_copy(
                    members,
                    cluster,
                    progress.copying.as_mut().expect("it was begun"),
                )?;
            }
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
                start_etcd(members, Step::ResumeEtcd)?;
            }
            Action::Thaw => self.thaw(members)?,
            Action::DiscardCopy | Action::ForgetFrontEnds | Action::Conclude
                if !progress.is_ours => {}
            Action::DiscardCopy => self.discard_copy(members, record)?,
            Action::PrepareWayBack => {
                on_pods(members, Step::PreparePod)?;
                progress.prepared = Some(data::prepare_export(cluster)?);
            }
            Action::StopFrontEnds => {
                progress.paused_at = Some(Instant::now());
                on_all(members, Step::StopFrontEnd)?;
            }
            Action::CloseSpace => cluster.close()?,
            Action::Restore => self.restore(members, &new)?,
            Action::DiscardRestored => {
                on_all(members, |it| Step::DiscardRestored(it, new.clone()))?
            }
            Action::StartRestored => self.start_restored(members, &new)?,
            Action::ForgetFrontEnds => {
                self.check_has_machine()?;
                self.mark_serving(false).and(self.exclude_others(record))?;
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

    fn prepare_front_ends(&self, members: &[Member], record: &Record) -> Result<()> {
        let front_end = FrontEnd {
            space: record.space.clone(),
            requires_auth: record.has_auth,
            client_urls: members.iter().flat_map(|it| it.found.client_urls.clone()).collect(),
            etcd_version: record.etcd_version.clone(),
            allows_plain_http: self.options.allows_plain_http,
        };
        on_all(members, |found| Step::Prepare(found, front_end.clone()))
    }

    fn thaw(&mut self, members: &[Member]) -> Result<()> {
        let mut reached = reached(members);
        ensure!(!reached.is_empty(), "no machine answers");
        data::thaw(&reached)?;
        self.progress.has_thawed = true;
        self.progress.paused_at = None;
        reached.retain(|member| member.link.knows_moves());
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
        let release = |it: &Member| {
            it.link.knows_moves()
                && it.link.call(Step::ReleaseFrontEnd(it.found.clone())).unwrap_or(false)
        };
        // The next step reports a failure.
        if !side_by_side(members, release).contains(&false) {
            self.end_pause();
        }
        let started = on_all(members, Step::StartFrontEnd).inspect(|()| self.end_pause());
        drop(keeper);
        self.check_has_machine()?;
        let listed = self.mark_serving(true).and(self.exclude_others(record));
        started.and(listed).and(on_pods(members, Step::FinishTakeOver))
    }

    fn start_restored(&mut self, members: &[Member], new: &NewEtcd) -> Result<()> {
        self.progress.exported = None;
        let started = start_etcd(members, |found| Step::StartRestored(found, new.clone()));
        let reached = reached(members);
        // A machine that answers can be repaired. Only a lost one is passed over.
        if started.is_err() && (reached.len() == members.len() || reached.is_empty()) {
            return started;
        }
        data::await_etcd(&reached)?;
        self.end_pause();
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

    fn end_pause(&mut self) {
        if let Some(start) = self.progress.paused_at.take() {
            self.progress.pause = Some(start.elapsed());
        }
    }

    /// The listed front ends of the space that are not on etcd's machines.
    fn other_front_ends(&self, record: &Record) -> Result<Vec<Machine>> {
        let listed = Machines::load(&Paths::new(&self.cluster.dir))?;
        let others = listed.active().filter(|it| {
            it.front_end == Some(machines::FrontEnd::Serving)
                && it.front_end_spaces.contains(&record.space)
                && !self.options.machines.iter().any(|own| own.eq_ignore_ascii_case(&it.name))
        });
        Ok(others.cloned().collect())
    }

    /// Notes who has lost the space in a move, so that no restore or upgrade starts them.
    fn exclude_others(&self, record: &Record) -> Result<()> {
        if !matches!(record.phase, Phase::Switched | Phase::Returned) {
            return Ok(());
        }
        let folder = Folder::lock(&self.cluster.dir)?;
        for mut other in self.other_front_ends(record)? {
            // One with the keys of several spaces may serve another of them.
            if other.front_end_spaces.len() == 1 {
                other.front_end = Some(machines::FrontEnd::Excluded);
                folder.list_machine(&other)?;
            }
        }
        Ok(())
    }

    fn mark_serving(&self, serves: bool) -> Result<()> {
        // A folder from older saved keys lacks these machines, and must still finish a run.
        let listed = Machines::load(&Paths::new(&self.cluster.dir))?;
        let mut machines = self.options.machines.iter().filter(|it| listed.find(it).is_some());
        machines.try_for_each(|machine| setup::mark_serving(&self.cluster.dir, machine, serves))
    }
}
