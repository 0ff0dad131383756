//! `difato status`: queries every server, and prints the reports as tables or JSON. A terminal gets
//! the [`brief`] form.
//!
//! A compromised guest can report anything. The output is for the operator, and no server acts on
//! it.

pub mod args;
mod brief;
mod guests;
mod machines;
mod spaces;
mod tables;
mod watch;

use std::io;
use std::io::IsTerminal;
use std::ops::Range;
use std::path::Path;

use anyhow::{Context, Result};
use cluster_folder::{Folder, retired};
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::ServerId;

use self::tables::{Answer, Server, append_table, render, render_repairs, render_servers};
use crate::commands::status::args::StatusArgs;
use crate::error::{CheckFailed, Exit, OutputClosed, bad_input};
use crate::health::access::lists::UnsentRotation;
use crate::health::level::Level;
use crate::health::outdated::Outdated;
use crate::health::own_server::OwnServer;
use crate::health::snapshot::Snapshot;
use crate::health::warnings::Warning;
use crate::health::{
    STATUS_TIMEOUT, access, application, attention, comparison, crashes, level, operator_folder,
    retention, usage, versions, walls, weak_settings,
};
use crate::local::fitting::fit_if_due;
use crate::remote::unit;
use crate::session::Operator;
use crate::{health, output, session};

/// Whom the keys of a folder can ask.
enum Source {
    Cluster(Operator),
    Server(OwnServer),
}

impl Source {
    fn load(dir: &Path) -> Result<Source> {
        if dir == Path::new(unit::DIR) && Paths::new(dir).cluster_toml().try_exists().is_err() {
            let why =
                "only root can read this machine's server; use sudo, or name a folder with --dir";
            return Err(bad_input(why));
        }
        match OwnServer::load(dir)? {
            Some(own) => Ok(Source::Server(own)),
            None => Operator::load(dir).map(Source::Cluster),
        }
    }
}

/// The result of asking the servers once.
struct Check {
    cluster: Cluster,
    now: Snapshot,
    answers: Vec<Answer>,
    /// The ids of the servers that were asked.
    asked: Range<usize>,
    /// The verdict, if that is about one server.
    own_verdict: Option<String>,
    /// What the folder needs. It is no part of the verdict.
    notes: Vec<Warning>,
}

impl Check {
    fn new(cluster: &Cluster, now: Snapshot) -> Check {
        let (answers, asked) = (Answer::all(now.reports.clone()), 0..cluster.n());
        Check {
            cluster: cluster.clone(),
            now,
            answers,
            asked,
            own_verdict: None,
            notes: Vec::new(),
        }
    }

    async fn run(dir: &Path, source: &Source) -> Check {
        match source {
            Source::Cluster(operator) => Check::of_cluster(dir, operator).await,
            Source::Server(own) => {
                let (now, id) = (own.check().await, own.id.index());
                let own_verdict = Some(own.verdict(&now));
                let notes = Vec::from_iter(operator_folder::lost_line(&own.folder));
                Check {
                    asked: id..id + 1,
                    own_verdict,
                    notes,
                    ..Check::new(&own.folder.cluster, now)
                }
            }
        }
    }

    /// With client 0's key, this follows to a newer generation.
    async fn of_cluster(dir: &Path, operator: &Operator) -> Check {
        let mut now = ask_all(dir, operator).await;
        let mut outdated = Outdated::find(&operator.cluster, &now.reports).await;
        let unsent = match outdated {
            Some(Outdated::Generation(_)) => None,
            _ => UnsentRotation::find(dir, &now.reports).await,
        };
        let (refusal, earlier_reports) = match unsent {
            Some(UnsentRotation { warning, reports }) => (Some(warning), reports),
            None => (outdated.as_ref().map(|it| operator_folder::outdated(dir, it)), None),
        };
        let mut notes = operator_folder::warnings(dir);
        notes.extend(comparison::warnings(dir, &now.reports, refusal.is_some()));
        notes.extend(level::unfinished(dir, &now.reports));
        if now.orders.is_ok() && outdated.is_none() {
            notes.extend(weak_settings::unconfirmed(dir, &now.reports).await);
        }
        let not_shipped = || health::backups::not_shipped(dir, &now.reports);
        notes.extend(health::backups::not_applied(dir, &now.reports).or_else(not_shipped));
        let mut cluster = operator.cluster.clone();
        if let Some(Outdated::Generation(signed)) = &outdated
            && let Ok(mut newer) = Operator::of_plan(dir, signed)
        {
            // The folder still names the program of its own generation.
            let reports = newer.query_status(STATUS_TIMEOUT).await;
            if let Some(program) = application::agreed_program(&reports) {
                newer.cluster.application = program.to_application();
            }
            now = ask_all(dir, &newer).await;
            outdated = Outdated::find(&newer.cluster, &now.reports).await;
            cluster = newer.cluster;
        }
        let mut now = now.unless(outdated.as_ref());
        // The verdict on an outdated folder is that one warning, so all others become notes.
        let warnings = if now.outdated.is_some() { &mut notes } else { &mut now.warnings };
        access::add_warnings(warnings, dir, earlier_reports.as_ref().unwrap_or(&now.reports));
        match refusal {
            Some(warning) if now.outdated.is_some() => now.outdated = Some(warning),
            refusal => notes = refusal.into_iter().chain(notes).collect(),
        }
        Check { notes, ..Check::new(&cluster, now) }
    }

    fn json(&self) -> Vec<Server<'_>> {
        let server = |id: usize| {
            Server::new(&self.answers[id], ServerId(id as u16), &self.now, &self.cluster)
        };
        self.asked.clone().map(server).collect()
    }

    /// A line on the backups of the servers that were asked.
    fn backups(&self) -> Option<String> {
        health::backups::describe(&self.now.reports[self.asked.clone()])
    }

    /// A line on what the cluster should run, and what its guests say they run.
    fn application(&self) -> String {
        application::describe(&self.cluster.application, &self.now.reports)
    }

    /// The steps for other histories and for panics, the warnings, and the verdict as the last line.
    fn verdict(&self, dir: &Path) -> String {
        let steps = attention::other_histories(&self.now, dir, &self.cluster.servers);
        let steps =
            steps.into_iter().chain(attention::panics(&self.now, dir, &self.cluster.servers));
        let steps = steps.filter(|_| self.own_verdict.is_none()).map(|it| brief::item(&it));
        let warnings = self.notes.iter().chain(&self.now.warnings).map(ToString::to_string);
        let verdict = self.own_verdict.clone().unwrap_or_else(|| self.now.verdict());
        let lines = steps.chain(self.now.loss()).chain(warnings).chain([verdict]);
        Vec::from_iter(lines).join("\n")
    }

    /// The text for people, without its last line break.
    fn text(&self, args: &StatusArgs) -> String {
        if self.now.outdated.is_some() {
            return self.verdict(&args.dir);
        }
        let is_terminal = io::stdout().is_terminal();
        let end =
            if is_terminal { brief::render(self, &args.dir) } else { self.verdict(&args.dir) };
        if is_terminal && !args.verbose {
            return end;
        }
        let (Snapshot { reports, walls, .. }, answers) =
            (&self.now, &self.answers[self.asked.clone()]);
        let servers = if args.watch { render_servers(answers) } else { render(answers) };
        let guests =
            if self.own_verdict.is_some() { String::new() } else { guests::render(walls, reports) };
        let capacity = Level::of(reports).and_then(Level::describe).unwrap_or_default();
        let tables = [
            guests,
            versions::describe(reports).unwrap_or_default(),
            if is_terminal { String::new() } else { self.application() },
            render_repairs(answers, &self.now),
            spaces::render(&usage::spaces(reports)),
            capacity,
            retention::describe(reports).filter(|_| !is_terminal).unwrap_or_default(),
            self.backups().filter(|_| !is_terminal).unwrap_or_default(),
            machines::describe(&args.dir).filter(|_| !is_terminal).unwrap_or_default(),
            end,
        ];
        tables.iter().fold(servers, |text, table| append_table(text, table))
    }
}

async fn ask_all(dir: &Path, operator: &Operator) -> Snapshot {
    let (reports, orders, progress) = health::check_with_progress(operator, STATUS_TIMEOUT).await;
    let (paths, n) = (Paths::new(dir), reports.len());
    let retired = ServerId::all(n).map(|id| retired::is_retired(&paths, &operator.cluster, id));
    let now = Snapshot::new(reports, orders, retired.collect(), &walls::enforced(&paths, n));
    let noted = crashes::noted(&paths, n);
    let mut now = now.with_progress(&progress).with_settings(&operator.cluster, &noted);
    now.warnings.splice(..0, health::full_disk::behind(&now.problems, &paths));
    now
}

/// Runs `difato status`.
pub fn run(args: StatusArgs) -> Result<()> {
    let source = Source::load(&args.dir)?;
    if matches!(source, Source::Server(_)) {
        // W9: the folder's owner reads the report. A container may forbid that change of user.
        let _ = Folder::become_owner(&args.dir);
    }
    Folder::keep_settings(&args.dir);
    session::runtime()?.block_on(fit_if_due(&args.dir));
    if args.watch {
        return watch::run(&args, source);
    }
    let check = session::runtime()?.block_on(Check::run(&args.dir, &source));
    let printed = if args.json {
        output::eprint(&check.verdict(&args.dir));
        output::print(&serde_json::to_string_pretty(&check.json()).context("cannot write JSON")?)
    } else {
        output::print(&check.text(&args))
    };
    // The exit code must be right even if the reader closed stdout early.
    match printed {
        Err(error) if !error.is::<OutputClosed>() => Err(error),
        _ if check.now.outdated.is_some() => Exit::silently(2),
        _ if check.now.orders.is_err() => Err(anyhow::Error::new(CheckFailed)),
        printed => printed,
    }
}
