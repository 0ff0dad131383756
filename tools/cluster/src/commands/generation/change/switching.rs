//! Runs the switch on all hosts at once, and sends the seal when all are ready. A plan goes in, and
//! each host's outcome comes out.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};
use std::{fmt, fs, thread};

use anyhow::{Context, Result, anyhow};
use cluster_folder::admin::{Admin, plan_path};
use cluster_folder::plan_file::PlanFile;
use cluster_folder::programs::Program;
use cluster_folder::state::archive::Archive;
use cluster_folder::state::backup::Backup;
use shared_registers::cluster::ServerAddresses;
use shared_registers::ids::OrderNumber;

use super::say;
use crate::commands::generation::args::ChangeArgs;
use crate::commands::generation::host_program::UNFIT;
use crate::commands::generation::sealing;
use crate::commands::generation::switch::{NOT_SEALED, READY, SWITCHED};
use crate::remote;
use crate::remote::server::Switch;
use crate::remote::ssh;

/// The most that is read of a host's output.
const MAX_OUTPUT_BYTES: u64 = 1 << 20;

/// After a failure, how long to wait for signs that an earlier run's seal has taken effect.
const GRACE: Duration = Duration::from_secs(10);
/// G7: once a server has switched, the others get at least this long to see the seal. New servers
/// wait for them meanwhile.
const LAG: Duration = Duration::from_secs(2);

/// The last word of a host's switch.
enum State {
    Started,
    Ready,
    /// It has taken the sealed state along.
    Switched,
    Ended(Result<()>),
}

/// Names a run of the switch: its server, and whether it has `--empty`.
type Run = (u16, bool);
type Event = (Run, State);

/// The switches that run.
pub(super) struct Switches {
    servers: Vec<ServerAddresses>,
    plan: Vec<u8>,
    /// Empty if the plan names no program, or if only the hosts have it.
    program: Arc<Vec<u8>>,
    backup: Option<Arc<Archive>>,
    before: Option<OrderNumber>,
    older_clients: bool,
    channel: (Sender<Event>, Receiver<Event>),
    /// Has only the last run of each server.
    states: BTreeMap<Run, State>,
    any_has_switched: bool,
}

/// Returns when all switches have ended, and fails if the cluster is not known to be sealed.
pub(super) fn switch_all(
    admin: &Admin,
    file: &PlanFile,
    (backup, program): (Option<&Backup>, Option<&Program>),
    args: &ChangeArgs,
) -> Result<Switches> {
    let mut all = Switches {
        servers: file.new.servers.clone(),
        plan: fs::read(plan_path(&admin.paths)).context("cannot read plan.toml")?,
        program: program.map(|program| program.bytes.clone()).unwrap_or_default(),
        backup: backup.map(|it| it.for_hosts.clone()),
        before: args.before,
        older_clients: args.older_clients,
        channel: channel(),
        states: BTreeMap::new(),
        any_has_switched: admin.cluster.id() == file.new.id(),
    };
    file.new.servers.iter().for_each(|server| all.start((server.id, false), args.timeout));
    all.wait(None, |all| !all.states.values().any(|state| matches!(state, State::Started)));
    all.check_program(admin, file)?;
    if file.needs_seal() {
        all.seal(admin, file, args.timeout)?;
        let sealed = Instant::now();
        all.wait(None, |all| all.any_has_switched || all.have_ended());
        all.wait(Some(sealed.elapsed().max(LAG)), |all| {
            !all.states.values().any(|state| matches!(state, State::Ready))
        });
        for id in all.lagging() {
            all.states.remove(&(id, false));
            all.start((id, true), args.timeout);
        }
    }
    all.wait(None, Switches::have_ended);
    Ok(all)
}

/// The hosts' reason to refuse a plan's program. The plan has changed no server that serves.
#[derive(Debug)]
pub(super) struct UnfitProgram(String);

impl fmt::Display for UnfitProgram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the cluster was not changed, because {}", self.0)
    }
}

impl std::error::Error for UnfitProgram {}

impl Switches {
    /// Fails with [`UnfitProgram`] if hosts have refused the program, and the plan can be dropped.
    fn check_program(&self, admin: &Admin, file: &PlanFile) -> Result<()> {
        let refusal = |((id, _), state): (&Run, &State)| {
            let State::Ended(Err(error)) = state else { return None };
            let why = error.to_string().split_once(UNFIT)?.1.to_owned();
            Some(format!("on {}, the program {why}", ssh::name(&self.servers[usize::from(*id)])))
        };
        let mut refusals: Vec<String> = self.states.iter().filter_map(refusal).collect();
        // Without a seal, each host that takes the program has replaced its files at once.
        let is_undecided = match file.needs_seal() {
            true => !self.any_has_switched && sealing::check_replaceable(admin, false).is_ok(),
            false => refusals.len() == self.servers.len(),
        };
        if refusals.is_empty() || !is_undecided {
            return Ok(());
        }
        Err(UnfitProgram(refusals.swap_remove(0)).into())
    }

    fn seal(&mut self, admin: &Admin, file: &PlanFile, patience: Duration) -> Result<()> {
        if self.any_has_switched {
            return Ok(());
        }
        let sealed = self.check().and_then(|()| {
            sealing::send_seal(admin, file, patience, || {
                self.wait(Some(Duration::ZERO), |_| false);
                self.check()
            })
        });
        match sealed {
            Ok(()) => say("All hosts are ready, and the cluster is sealed."),
            Err(error) if sealing::check_replaceable(admin, false).is_ok() => return Err(error),
            Err(error) if !self.wait(Some(GRACE), |all| all.any_has_switched) => return Err(error),
            Err(_) => {}
        }
        Ok(())
    }

    /// The servers that have missed the seal, if another has the state for them.
    fn lagging(&self) -> Vec<u16> {
        let has_missed = |state: &State| match state {
            State::Ended(Err(error)) => ssh::exit_code(error) == Some(NOT_SEALED.into()),
            state => matches!(state, State::Ready),
        };
        let lagging = self.states.iter().filter(|(_, it)| self.any_has_switched && has_missed(it));
        lagging.map(|((id, _), _)| *id).collect()
    }

    fn start(&mut self, run @ (id, is_empty): Run, timeout: Duration) {
        self.states.insert(run, State::Started);
        let server = self.servers[usize::from(id)];
        let (events, plan, backup) =
            (self.channel.0.clone(), self.plan.clone(), self.backup.clone());
        let program = self.program.clone();
        let how = match backup {
            Some(_) => Switch::Restore { before: self.before, older_clients: self.older_clients },
            None => Switch::AtSeal { timeout, empty: is_empty },
        };
        thread::spawn(move || {
            // The command may have given up.
            let tell = |state| _ = events.send((run, state));
            let follow = |output: &mut dyn Read| {
                for line in BufReader::new(output.take(MAX_OUTPUT_BYTES)).lines() {
                    match line? {
                        line if line.starts_with(READY) => tell(State::Ready),
                        line if line.starts_with(SWITCHED) => tell(State::Switched),
                        _ => {}
                    }
                }
                Ok(())
            };
            let (program_bytes, plan_bytes) = (program.len(), plan.len());
            let input = ssh::feed(move |mut pipe| {
                pipe.write_all(&program)?;
                pipe.write_all(&plan)?;
                backup.map_or(Ok(()), |backup| backup.write(pipe))
            });
            let ended = input.and_then(|input| {
                remote::server::switch(&server, how, (input, program_bytes, plan_bytes), follow)
            });
            tell(State::Ended(ended));
        });
    }

    /// Takes events until `is_done`, or for so long. Returns whether it is done.
    fn wait(&mut self, most: Option<Duration>, is_done: impl Fn(&Switches) -> bool) -> bool {
        let began = Instant::now();
        while !is_done(self) {
            let left = most.map_or(Duration::MAX, |most| most.saturating_sub(began.elapsed()));
            let Ok((run, state)) = self.channel.1.recv_timeout(left) else { return false };
            self.any_has_switched |= matches!(state, State::Switched);
            self.states.entry(run).and_modify(|last| *last = state);
        }
        true
    }

    fn have_ended(&self) -> bool {
        self.states.values().all(|state| matches!(state, State::Ended(_)))
    }

    /// Fails if a switch has failed.
    pub(super) fn check(&self) -> Result<()> {
        let failed = self.states.iter().filter_map(|((id, _), state)| {
            let State::Ended(Err(error)) = state else { return None };
            Some(format!("{}: {error:#}", ssh::name(&self.servers[usize::from(*id)])))
        });
        let failed = Vec::from_iter(failed);
        if failed.is_empty() { Ok(()) } else { Err(anyhow!(failed.join("; "))) }
    }

    /// How long to wait for the new generation. After a failure, it may be unable to start.
    pub(super) fn patience(&self, usual: Duration) -> Duration {
        if self.check().is_ok() { usual } else { usual.min(GRACE) }
    }
}
