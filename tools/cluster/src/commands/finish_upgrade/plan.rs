//! Finds out what is left of an upgrade. The operator's folder and the servers' reports go in, and
//! a [`Plan`] comes out. Nothing is changed.

use anyhow::{Result, bail};
use cluster_folder::Folder;
use cluster_folder::cluster_text::ClusterText;
use cluster_folder::shell::quote_path;
use coordination::first_settings::ClusterOrigin;
use coordination::level::{LEVEL, capacity_for_data};
use coordination::limits::{DEFAULT_CAPACITY, LARGE_MESSAGE_BYTES, MAX_CAPACITY};
use protocol::messages::Status;
use shared_registers::cluster::ServerAddresses;

use super::args::FinishUpgradeArgs;
use super::files;
use super::one_sync::{self, OneSync};
use crate::error::bad_input;
use crate::health::counters::Counters;
use crate::health::legacy::fixed_keys;
use crate::health::level::Level;
use crate::health::{StatusReport, fit, large_limits, restarts, usage};
use crate::remote::ssh;
use crate::side_by_side::side_by_side;
use crate::units::mebibytes;
use crate::{addresses, remote};

/// The steps, in their order.
#[derive(Default)]
pub(super) struct Plan {
    /// The question about the first list of machines that the hosts keep, or nothing.
    pub(super) inventory: String,
    /// The settings that this folder gets.
    pub(super) settings: Vec<&'static str>,
    /// The servers that get theirs over ssh, and restart.
    pub(super) restarts: Vec<ServerAddresses>,
    pub(super) one_sync: OneSync,
    pub(super) share_keys: bool,
    /// The capacity, if the level rises.
    pub(super) capacity: Option<u64>,
    pub(super) expire_keys: bool,
    /// What the operator must know before the capacity is set.
    warnings: Vec<String>,
    /// What only the operator can do.
    pub(super) left: Vec<String>,
    /// Whether the level has to wait for that.
    pub(super) is_blocked: bool,
}

impl Plan {
    pub(super) fn new(
        args: &FinishUpgradeArgs,
        folder: &Folder,
        reports: &[StatusReport],
    ) -> Result<Plan> {
        let has_fixed_keys = fixed_keys::servers(reports).is_some();
        let mut plan = Plan {
            settings: files::lacking(folder)?,
            one_sync: OneSync::new(folder, reports),
            share_keys: reports.iter().flatten().any(|it| it.shares_keys() == Some(0)),
            expire_keys: args.expire_keys && has_fixed_keys,
            ..Plan::default()
        };
        check_rings(folder)?;
        plan.add_servers(folder, reports);
        plan.left.extend(plan.one_sync.obstacle.take());
        if !plan.restarts.is_empty() && reports.iter().any(Result::is_err) {
            let why = restarts::trouble(folder.cluster.f, reports).unwrap_or_default();
            bail!("nothing was changed, because servers must restart, and not all serve: {why}");
        }
        match Level::of(reports).filter(|_| folder.cluster.application == coordination::NAME) {
            Some(_) if plan.is_blocked => {}
            Some(now) if now.level < LEVEL.into() => plan.add_level(now, args.capacity, reports)?,
            Some(now) => {
                let other = args.capacity.filter(|it| *it != now.capacity_bytes).map(mebibytes);
                let advice =
                    |size: String| format!("To change the capacity, run {}.", fit::command(&size));
                plan.left.extend(other.map(advice));
            }
            None if reports.iter().flatten().count() <= folder.cluster.f => {
                bail!("nothing was changed, because too few servers answer; run this again")
            }
            None if args.capacity.is_some() => {
                return Err(bad_input("only the coordination service has a capacity"));
            }
            None => {}
        }
        if has_fixed_keys && !args.expire_keys {
            plan.left.push(format!(
                "Fixed keys stay valid, because programs of release 0.2 need them. Once all are \
                 rebuilt:\n  {} --expire-keys",
                crate::health::level::finish_command(&args.dir)
            ));
        }
        Ok(plan)
    }

    fn add_servers(&mut self, folder: &Folder, reports: &[StatusReport]) {
        let Folder { paths, cluster } = folder;
        // Such a cluster has had all these settings from its start.
        let is_recent = ClusterOrigin::of(cluster.id()).shares_keys();
        let mut restart_here = false;
        let mut to_ask = Vec::new();
        for (server, report) in cluster.servers.iter().zip(reports) {
            let Ok(status) = report else { continue };
            let is_low = cluster.application == coordination::NAME
                && large_limits::too_low(status).is_some();
            let lacks_file = self.one_sync.is_wanted && one_sync::lacks_file(status);
            let must_restart = is_low || lacks_file;
            if folder.servers().any(|id| id.0 == server.id && Folder::host_runs(paths, id)) {
                restart_here |= must_restart || !self.settings.is_empty();
                self.is_blocked |= is_low;
            } else if must_restart || !is_recent {
                to_ask.push((server, status, is_low, lacks_file));
            }
        }
        let answers = side_by_side(&to_ask, |(server, ..)| remote::server::lacks_settings(server));
        for ((server, status, is_low, lacks_file), answer) in to_ask.into_iter().zip(answers) {
            match answer {
                Ok(lacks) => {
                    self.restarts.extend((lacks || is_low || lacks_file).then_some(*server))
                }
                Err(why) => {
                    self.left.push(by_hand(server, status, lacks_file, &why));
                    self.is_blocked |= is_low;
                }
            }
        }
        self.left.extend(restart_here.then(|| {
            let dir = quote_path(paths.dir());
            format!(
                "Restart this folder's servers. Stop a trial, and run:\n  difato cluster up {dir}"
            )
        }));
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

    /// The text for the operator, unless there is no step.
    pub(super) fn describe(&self) -> Option<String> {
        let mut steps = Vec::new();
        if !self.inventory.is_empty() {
            steps.push("give the hosts this folder's list of client machines".to_owned());
        }
        if !self.settings.is_empty() {
            steps.push(format!("set {} in this folder", self.settings.join(", ")));
        }
        steps.extend(self.one_sync.describe());
        let with = if self.one_sync.is_wanted {
            "the file one-sync, and any record tags or wall that it lacks"
        } else {
            "record tags, and any wall or limit that it lacks"
        };
        let restart = |server| format!("restart {} with {with}", ssh::name(server));
        steps.extend(self.restarts.iter().map(restart));
        steps.extend(self.share_keys.then(|| "let processes share keys".to_owned()));
        steps.extend(self.capacity.map(|bytes| {
            format!("raise the level to {LEVEL}, with a capacity of {}", mebibytes(bytes))
        }));
        steps.extend(self.warnings.iter().map(|warning| format!("  {warning}")));
        if self.expire_keys {
            steps.push(
                "end fixed keys, which locks out programs of release 0.2, and restart servers in turn"
                    .to_owned(),
            );
        }
        (!steps.is_empty()).then(|| format!("Plan:\n  {}{}", steps.join("\n  "), self.inventory))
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

/// Register files cannot grow in place.
fn check_rings(Folder { paths, cluster }: &Folder) -> Result<()> {
    if !files::has_low_payload(cluster) {
        return Ok(());
    }
    ClusterText::load(paths)?.set_max_payload_bytes(LARGE_MESSAGE_BYTES).map_err(|_| {
        bad_input(format!(
            "nothing was changed, because the large limits need a ring_bytes of 64MiB and a \
             write_ring_bytes of 16MiB; run `difato backup --dir {} FILE`, and go on with the \
             cluster of `difato restore FILE --dir NEW --ring-bytes 64MiB`",
            quote_path(paths.dir())
        ))
    })
}

/// The lines for a server that this command cannot restart.
fn by_hand(
    server: &ServerAddresses,
    status: &Status,
    lacks_file: bool,
    why: &anyhow::Error,
) -> String {
    let flag = if lacks_file { " --one-sync" } else { "" };
    let (name, machine) = (ssh::name(server), addresses::machine(&server.trusted));
    let mut text = format!(
        "Cannot check {name}: {why:#}.\nUnless you have done so, run this with its folder, and \
         restart it:\n  ssh {machine} sudo difato server complete-settings --dir DIR{flag}"
    );
    if status.wall() == Some(0) {
        text += "\nIt has no wall. See \"Switch the wall on\" in docs/tasks/upgrading.md.";
    }
    text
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
