//! What each action of the [order](super::order) does to the real machines and the cluster.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use cluster_folder::Folder;
use cluster_folder::machines::{self, Machine, Machines};
use cluster_folder::shell::{quote, quote_path};
use cluster_tools::error::bad_input;
use cluster_tools::members::setup;
use cluster_tools::output;
use shared_registers::cluster::Paths;

use super::agent::{MAX_SILENCE, Step};
use super::link::{Link, in_parallel, on_each};
use super::member::starts_in_turn;
use super::order::{Action, Direction, World};
use super::record::{Phase, Record, Rights, Stored};
pub(crate) use super::space::Destination;
use super::space::is_closed;
use super::types::{Found, FrontEnd, NewEtcd, Starter, Status};
use super::{checks, cluster_id, data, kubeadm, plan};

/// How long a run waits for a machine's lock. An earlier run may not have been missed there yet.
const LOCK_PATIENCE: Duration = MAX_SILENCE.saturating_add(Duration::from_secs(10));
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
    pub(super) json: bool,
}

/// What one action leaves for later ones.
#[derive(Default)]
struct Progress {
    /// Whether the record is about this cluster.
    is_ours: bool,
    rehearsal: Option<data::Rehearsal>,
    copied: Option<data::Copied>,
    prepared: Option<data::Prepared>,
    exported: Option<data::Exported>,
    paused_at: Option<Instant>,
    pause: Option<Duration>,
    /// Whether the side that has the data takes writes again.
    serves: bool,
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
        self.progress.serves = false;
        let machines = &self.options.machines;
        let results = match self.links.is_empty() {
            // ssh may ask for a password, so the first logins take turns.
            true => machines.iter().map(|machine| self.lock_or_install(machine)).collect(),
            false => in_parallel(&self.links, |link| match link.call(Step::Load) {
                Ok(stored) => Ok((link.clone(), stored)),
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
            (Phase::Taking, true) => self.cluster.check_not_opened(),
            (Phase::Taking | Phase::Returned, _) | (_, true) => Ok(()),
            _ => Err(bad_input(
                "another cluster has taken over this etcd, or a restore has not reached its \
                 machines; name that cluster's folder with --dir, or finish the restore",
            )),
        }
    }

    fn store(&mut self, stored: &Stored) -> Vec<Result<()>> {
        self.progress.has_stored = true;
        in_parallel(&self.links, |link| link.call(Step::Store(stored.clone())))
    }

    fn act(&mut self, action: Action, record: &mut Record) -> Result<()> {
        if let Some(line) = announcement(action) {
            let since = self.progress.paused_at.map(|start| start.elapsed().as_secs_f64());
            self.say(&since.map_or(line.into(), |since| format!("{line} (after {since:.1} s)")));
        }
        let result = self.carry_out(action, record);
        // Ctrl-C also ends ssh, so it explains whatever has failed.
        self.cluster.check_interrupt().and(result)
    }
}

fn lock(machine: &str) -> Result<(Link, Stored)> {
    let link = Link::open(machine)?;
    if let Err(why) = link.call::<()>(Step::Lock(Duration::from_secs(1))) {
        if !link.is_open() {
            return Err(why);
        }
        output::eprint(&format!("waiting for another run to end on {machine}"));
        link.call::<()>(Step::Lock(LOCK_PATIENCE))?;
    }
    let stored = link.call(Step::Load)?;
    Ok((link, stored))
}

fn announcement(action: Action) -> Option<&'static str> {
    Some(match action {
        Action::PrepareFrontEnds => "preparing the front ends",
        Action::Freeze => "pausing etcd's writes",
        Action::Copy => "copying and comparing the data",
        Action::StopEtcd => "stopping etcd",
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

    pub(super) fn serves(&self) -> bool {
        self.progress.serves
    }

    pub(super) fn has_stored(&self) -> bool {
        self.progress.has_stored
    }

    /// A closed terminal must not end a run.
    fn say(&self, line: &str) {
        let line = line.replace(char::is_control, " ");
        if self.options.json || output::print(&line).is_err() {
            output::eprint(&line);
        }
    }

    fn lock_or_install(&self, machine: &str) -> Result<(Link, Stored)> {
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
        let new = NewEtcd { token: record.token.clone(), peers: record.peers.clone() };
        let progress = &mut self.progress;
        let rehearsal = || progress.rehearsal.as_ref().expect("the plan comes first");
        match action {
            Action::Plan(Direction::TakeOver) => self.plan_take_over(record)?,
            Action::Plan(Direction::HandBack) => self.plan_hand_back(members, record)?,
            Action::ReserveSpace => {
                let reserved = cluster.reserve(record);
                if let Err(why) = reserved.and_then(|()| data::fit_space(rehearsal(), cluster)) {
                    return cluster.release(record).and(Err(why));
                }
            }
            Action::PrepareFrontEnds => self.prepare_front_ends(members, record)?,
            Action::Freeze => {
                progress.paused_at = Some(Instant::now());
                data::freeze(members)?;
            }
            Action::Copy => progress.copied = Some(data::copy(members, cluster, rehearsal())?),
            Action::StopEtcd => {
                // The alarm does not keep a member from being added.
                self.check_members(members)?;
                on_all(members, Step::StopEtcd)?;
            }
            Action::Confirm => {
                data::confirm(members, cluster, progress.copied.as_ref().expect("it was made"))?;
                record.copy = cluster.info().map(|info| (info.id, info.entries))?;
            }
            Action::OpenSpace => {
                cluster.check_has_copy(record)?;
                cluster.admit(record.rights.clone().context("the record names no clients")?)?;
            }
            Action::StartFrontEnds => {
                self.start_front_ends(members).and(self.exclude_others(record))?
            }
            Action::ResumeEtcd => {
                progress.copied = None;
                start_etcd(members, Step::ResumeEtcd)?;
            }
            Action::Thaw => {
                let reached = reached(members);
                ensure!(!reached.is_empty(), "no machine answers");
                data::thaw(&reached)?;
                progress.serves = true;
            }
            Action::DiscardCopy | Action::ForgetFrontEnds if !progress.is_ours => {}
            Action::DiscardCopy => {
                cluster.discard_copy()?;
                // A run that has to finish the undoing would refuse a space that is in use.
                if progress.serves && reached(members).len() == members.len() {
                    cluster.release(record)?;
                }
            }
            Action::PrepareWayBack => {
                on_pods(members, Step::PreparePod)?;
                progress.prepared = Some(data::prepare_export(cluster)?);
            }
            Action::StopFrontEnds => {
                progress.paused_at = Some(Instant::now());
                on_all(members, Step::StopFrontEnd)?;
            }
            Action::CloseSpace => data::end_writes(cluster)?,
            Action::Restore => self.restore(members, &new)?,
            Action::DiscardRestored => {
                on_all(members, |it| Step::DiscardRestored(it, new.clone()))?
            }
            Action::StartRestored => self.start_restored(members, &new)?,
            Action::ForgetFrontEnds => self.mark_serving(false).and(self.exclude_others(record))?,
        }
        Ok(())
    }

    fn check_members(&self, members: &[Member]) -> Result<Status> {
        let mut all = on_each(members, data::status)?;
        checks::members(&self.options.machines, &all)?;
        all.pop().context("etcd has no member")
    }

    fn inspect(&self) -> Result<Vec<(String, Found)>> {
        on_each(&self.links, |link| Ok((link.machine().to_owned(), link.call(Step::Inspect)?)))
    }

    fn plan_take_over(&mut self, record: &mut Record) -> Result<()> {
        let cluster = self.cluster;
        let has_copy = record.phase == Phase::HandedBack && self.progress.is_ours;
        *record = Record {
            cluster: cluster_id(&cluster.dir)?,
            space: cluster.space.name().to_owned(),
            members: self.inspect()?,
            returned_space: record.returned_space.filter(|_| has_copy),
            ..Record::default()
        };
        let members = self.members(record);
        let status = self.check_members(&members)?;
        record.peers = status.peers;
        record.has_auth = status.has_auth;
        let statuses = on_each(&members, data::status)?;
        record.etcd_version = checks::newest_version(&self.options.machines, &statuses)?;
        let troubles = cluster.runtime.block_on(cluster_tools::check_ready(&cluster.dir))?;
        let outdated = cluster.check_free(record)?.map_or(0, |info| info.entries);
        self.say(&format!("rehearsing with a snapshot of etcd {}", status.version));
        let mut rehearsal = data::rehearse(&members, cluster)?;
        rehearsal.notes.extend(troubles);
        for Machine { name, .. } in self.other_front_ends(record)? {
            rehearsal.notes.push(format!(
                "The front end on {name} will no longer serve this space. To admit it afterwards, \
                 run `difato client setup --dir {} {} --etcd`.",
                quote_path(&cluster.dir),
                quote(&name)
            ));
        }
        self.ask(&plan::take_over(record, &rehearsal, outdated)?)?;
        self.progress.rehearsal = Some(rehearsal);
        let mut pairs = self.inspect()?.into_iter().zip(&record.members);
        let is_same = pairs.all(|((_, now), (_, before))| now.settings == before.settings);
        ensure!(
            is_same && self.check_members(&members)?.has_auth == record.has_auth,
            "etcd's settings have changed since the plan was made; run the command again"
        );
        Ok(())
    }

    fn plan_hand_back(&mut self, members: &[Member], record: &mut Record) -> Result<()> {
        let cluster = self.cluster;
        if record.phase != Phase::Serving {
            cluster.check_has_copy(record)?;
        }
        let bytes = cluster.info()?.used_bytes;
        on_all(members, |found| Step::CheckWayBack(found, bytes))?;
        let mut rehearsal = data::measure(members, cluster)?;
        if !self.options.quota_raised {
            data::check_quota(members, &rehearsal)?;
        }
        for Machine { name, .. } in self.other_front_ends(record)? {
            rehearsal.notes.push(format!("The front end on {name} will no longer serve."));
        }
        self.ask(&plan::hand_back(record, &rehearsal))?;
        let info = cluster.info()?;
        record.copy = (info.id, info.entries);
        record.returned_space = Some(info.id);
        // The operator may have admitted further clients, which a roll-back must not shut out.
        if !is_closed(&info) {
            record.rights = Some(Rights::of(info.options));
        }
        let now = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
        record.token = now.replace([':', '.'], "-");
        Ok(())
    }

    fn ask(&self, plan: &[String]) -> Result<()> {
        plan.iter().for_each(|line| self.say(line));
        if self.options.yes {
            return Ok(());
        }
        if !io::stdin().is_terminal() {
            return Err(bad_input("nothing was moved; give --yes to carry out this plan"));
        }
        self.say("Carry out this plan? [y/N]");
        let line = self.cluster.runtime.spawn_blocking(|| io::stdin().lines().next()?.ok());
        let answer = self.cluster.runtime.block_on(async {
            tokio::select! {
                line = line => line.ok().flatten().unwrap_or_default(),
                () = self.cluster.interrupted() => String::new(),
            }
        });
        if !["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()) {
            bail!("nothing was moved");
        }
        Ok(())
    }

    fn prepare_front_ends(&self, members: &[Member], record: &mut Record) -> Result<()> {
        let package = self.options.package.as_deref();
        let clients = self.options.machines.iter().map(|machine| {
            self.cluster.check_interrupt()?;
            setup::prepare_front_end(&self.cluster.dir, machine, package, &record.space)
        });
        record.rights = Some(Rights::only(clients.collect::<Result<_>>()?));
        let front_end = FrontEnd {
            space: record.space.clone(),
            requires_auth: record.has_auth,
            client_urls: members.iter().flat_map(|it| it.found.client_urls.clone()).collect(),
            etcd_version: record.etcd_version.clone(),
        };
        on_all(members, |found| Step::Prepare(found, front_end.clone()))
    }

    /// A machine that fails must not keep the others from their last steps.
    fn start_front_ends(&mut self, members: &[Member]) -> Result<()> {
        self.progress.prepared = None;
        self.progress.exported = None;
        self.progress.copied = None;
        let keeper = data::keep_leases(self.cluster);
        let started = on_all(members, Step::StartFrontEnd).inspect(|()| self.end_pause());
        drop(keeper);
        started.and(self.mark_serving(true)).and(on_pods(members, Step::FinishTakeOver))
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
            member.link.exchange::<()>(step, &mut file.reader(), &mut io::sink())
        };
        on_each(members, restore)?;
        data::confirm_export(self.cluster, file)
    }

    fn end_pause(&mut self) {
        self.progress.serves = true;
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
