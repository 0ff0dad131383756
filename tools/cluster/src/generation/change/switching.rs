//! Runs the switch on all hosts at once, and sends the seal when all are ready. A plan goes in, and
//! each host's outcome comes out.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use shared_registers::cluster::ServerAddresses;

use super::say;
use crate::generation::admin::{Admin, plan_path};
use crate::generation::args::ChangeArgs;
use crate::generation::plan_file::PlanFile;
use crate::generation::sealing::{self, GRACE};
use crate::generation::switch::{NOT_SEALED, READY, SWITCHED};
use crate::server::{DIR, UNIT};
use crate::ssh;

/// These get the folder, the unit, and a flag or the plan's length. They read the plan on stdin.
const SWITCH: &str = r#"difato server switch - --dir "$1" "$3"; systemctl enable --now "$2""#;
const RESTORE: &str = concat!(
    r#"plan=$(mktemp); trap "rm -f \"\$plan\"" EXIT; head -c "$3" >"$plan"; "#,
    r#"difato restore - --dir "$1" --plan "$plan"; systemctl enable --now "$2""#,
);
/// The most that is read of a host's output.
const MAX_OUTPUT_BYTES: u64 = 1 << 20;

enum Event {
    Ready,
    /// It has switched from the sealed generation.
    Switched,
    Ended(Result<()>),
}

/// The switches that run.
pub(super) struct Switches {
    servers: Vec<ServerAddresses>,
    plan: Vec<u8>,
    backup: Option<PathBuf>,
    channel: (Sender<(u16, Event)>, Receiver<(u16, Event)>),
    /// By server: `None` while it is ready and has not ended.
    states: BTreeMap<u16, Option<Result<()>>>,
    any_has_switched: bool,
}

/// Returns when all switches have ended, and fails if the cluster is not known to be sealed.
pub(super) fn switch_all(admin: &Admin, file: &PlanFile, args: &ChangeArgs) -> Result<Switches> {
    let mut all = Switches {
        servers: file.new.servers.clone(),
        plan: fs::read(plan_path(&admin.paths)).context("cannot read plan.toml")?,
        backup: args.backup.clone(),
        channel: channel(),
        states: BTreeMap::new(),
        any_has_switched: admin.cluster.id() == file.new.id(),
    };
    let timeout = format!("--timeout={}ms", args.timeout.as_millis());
    file.new.servers.iter().for_each(|server| all.start(*server, &timeout));
    all.wait(None, |all| all.states.len() == all.servers.len());
    if file.needs_seal() && !all.any_has_switched {
        match all.check().and_then(|()| sealing::send_seal(admin, file)) {
            Ok(()) => say("All hosts are ready, and the cluster is sealed."),
            Err(error) if !all.wait(Some(GRACE), |all| all.any_has_switched) => return Err(error),
            Err(_) => {}
        }
    }
    all.wait(None, Switches::have_ended);
    // G7: the others have gone on, so these can no longer get the sealed snapshot.
    for server in file.new.servers.iter().filter(|_| file.needs_seal()) {
        let error = all.states[&server.id].as_ref().and_then(|ended| ended.as_ref().err());
        if all.any_has_switched && error.and_then(ssh::exit_code) == Some(NOT_SEALED.into()) {
            all.states.insert(server.id, None);
            all.start(*server, "--empty");
        }
    }
    all.wait(None, Switches::have_ended);
    Ok(all)
}

impl Switches {
    fn start(&self, server: ServerAddresses, flag: &str) {
        let (events, plan, backup) =
            (self.channel.0.clone(), self.plan.clone(), self.backup.clone());
        let (script, last) = match backup {
            Some(_) => (RESTORE, plan.len().to_string()),
            None => (SWITCH, flag.to_owned()),
        };
        thread::spawn(move || {
            // The command may have given up.
            let tell = |event| _ = events.send((server.id, event));
            let follow = |output: std::process::ChildStdout| {
                for line in BufReader::new(output.take(MAX_OUTPUT_BYTES)).lines() {
                    match line? {
                        line if line.starts_with(READY) => tell(Event::Ready),
                        line if line.starts_with(SWITCHED) => tell(Event::Switched),
                        _ => {}
                    }
                }
                Ok(())
            };
            let words = ["sh", "-ec", script, "sh", DIR, UNIT, &last];
            let ended =
                feed(plan, backup).and_then(|it| ssh::exchange(&server, &words, it.into(), follow));
            tell(Event::Ended(ended));
        });
    }

    /// Takes events until `is_done`, or for so long. Returns whether it is done.
    fn wait(&mut self, most: Option<Duration>, is_done: impl Fn(&Switches) -> bool) -> bool {
        let began = Instant::now();
        while !is_done(self) {
            let left = most.map_or(Duration::MAX, |most| most.saturating_sub(began.elapsed()));
            let Ok((id, event)) = self.channel.1.recv_timeout(left) else { return false };
            self.any_has_switched |= matches!(event, Event::Switched);
            self.states
                .insert(id, if let Event::Ended(ended) = event { Some(ended) } else { None });
        }
        true
    }

    fn have_ended(&self) -> bool {
        self.states.values().all(Option::is_some)
    }

    /// Fails if a switch has failed.
    pub(super) fn check(&self) -> Result<()> {
        let failed = self.states.iter().filter_map(|(id, state)| {
            let error = state.as_ref()?.as_ref().err()?;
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

/// A pipe with the plan, and then the backup.
fn feed(plan: Vec<u8>, backup: Option<PathBuf>) -> Result<io::PipeReader> {
    let backup = backup.map(File::open).transpose().context("cannot read the backup")?;
    let (reader, mut writer) = io::pipe().context("cannot create a pipe")?;
    // The host reports an input that is cut off.
    thread::spawn(move || {
        writer.write_all(&plan)?;
        backup.map(|mut backup| io::copy(&mut backup, &mut writer)).transpose()
    });
    Ok(reader)
}
