//! The ssh connection to a machine of etcd. It lasts for the whole run, so that the machine stays
//! locked, and no login lengthens the pause. Steps go in, and their answers come out.
//!
//! After a drop it connects again and repeats the step, unless the run has lost the machine (O10).

mod calls;
mod connection;

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, anyhow};
use cluster_tools::error::bad_input;
use cluster_tools::output;
use cluster_tools::side_by_side::side_by_side;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

pub(super) use self::calls::{awaited_machines, cut};
pub(super) use self::connection::Connection;
use self::connection::is_drop;
use super::agent::{Claim, Loaded, MAX_SILENCE, Step};
use super::data::no_room;
use super::record::Stored;
use super::settler::GRACE;
use super::wire::{BEAT_INTERVAL, StepError};

/// How long a run waits for a machine's lock. The machine may not have missed an earlier connection
/// yet, or may be settling by itself.
const LOCK_PATIENCE: Duration = MAX_SILENCE.saturating_mul(3);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);
/// How often one step is repeated on a new connection.
const MAX_REPEATS: usize = 3;

#[derive(Clone)]
pub(crate) struct Link {
    machine: Arc<str>,
    state: Arc<Mutex<State>>,
}

struct State {
    /// The connection, or why it has ended.
    connection: Result<Connection, String>,
    /// What a new connection resumes, unless Ctrl-C has ended the last one. It is `None` until
    /// the machine is locked.
    claim: Option<(Claim, watch::Receiver<bool>)>,
}

/// The streams of a step. They are files, so that the step can be repeated.
#[derive(Clone, Copy, Default)]
pub(crate) struct Streams<'a> {
    pub(crate) input: Option<&'a File>,
    /// What it has held before is dropped.
    pub(crate) output: Option<&'a File>,
}

impl Link {
    /// Starts ssh. The first step shows whether that has worked.
    pub(super) fn open(machine: &str) -> Result<Link> {
        let link = Link::with(machine, Ok(Connection::open(machine)?));
        let (machine, watched) = (machine.to_owned(), Arc::downgrade(&link.state));
        thread::spawn(move || beat(&machine, &watched));
        Ok(link)
    }

    /// Locks the machine, and reads its copy of the record. `look` also gets that copy before a
    /// wait for the lock.
    pub(super) fn lock(
        machine: &str,
        claim: &Claim,
        interrupt: watch::Receiver<bool>,
        look: impl Fn(&Stored),
    ) -> Result<(Link, Stored)> {
        let link = Link::open(machine)?;
        if let Err(why) = link.call::<()>(Step::Lock(Duration::from_secs(1))) {
            if !link.is_open() {
                return Err(why);
            }
            output::eprint_nonblocking(&format!(
                "waiting for {machine}, which settles a move or serves another run"
            ));
            look(&link.call::<Loaded>(Step::Load)?.stored);
            link.call::<()>(Step::Lock(LOCK_PATIENCE))?;
        }
        let stored = link.call::<Loaded>(Step::Load)?.of_supported_release(machine)?;
        look(&stored);
        link.call::<()>(Step::Claim(claim.clone()))?;
        link.state().claim = Some((claim.clone(), interrupt));
        Ok((link, stored))
    }

    /// A link on which every step fails for this reason.
    pub(super) fn failed(machine: &str, why: &Error) -> Link {
        let why = format!("{why:#}");
        Link::with(machine, Err(why.strip_prefix(&format!("{machine}: ")).unwrap_or(&why).into()))
    }

    fn with(machine: &str, connection: Result<Connection, String>) -> Link {
        Link {
            machine: machine.into(),
            state: Arc::new(Mutex::new(State { connection, claim: None })),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn machine(&self) -> &str {
        &self.machine
    }

    pub(super) fn is_open(&self) -> bool {
        self.state().connection.is_ok()
    }

    pub(crate) fn call<T: DeserializeOwned>(&self, step: impl Into<Step>) -> Result<T> {
        self.exchange(step, Streams::default())
    }

    /// Sends all of the input, and then fills the output. If either fails, the connection ends.
    pub(crate) fn exchange<T: DeserializeOwned>(
        &self,
        step: impl Into<Step>,
        streams: Streams<'_>,
    ) -> Result<T> {
        let (machine, step) = (self.machine(), step.into());
        let mut state = self.state();
        let mut repeats = 0..MAX_REPEATS;
        loop {
            let connection =
                state.connection.as_mut().map_err(|why| anyhow!("{machine}: {why}"))?;
            match connection.exchange(&step, streams) {
                Ok(answer) => return answer.map_err(|error| refusal(machine, &error)),
                Err(error) => {
                    let may_repeat = repeats.next().is_some();
                    state.recover(machine, error, may_repeat).context(machine.to_owned())?;
                }
            }
        }
    }
}

/// The text keeps its line breaks, because it can end with the lines of a log.
fn refusal(machine: &str, StepError { text, is_bad_input }: &StepError) -> Error {
    let text = format!("{machine}: {}", text.replace(|c: char| c.is_control() && c != '\n', " "));
    if *is_bad_input { bad_input(text) } else { anyhow!(text) }
}

impl State {
    /// Replaces the connection on which this error has occurred, or notes why it has ended.
    fn recover(&mut self, machine: &str, error: io::Error, may_resume: bool) -> Result<()> {
        let lost = std::mem::replace(&mut self.connection, Err(String::new()));
        let lost = lost.expect("it was just used");
        let may_resume = may_resume && is_drop(&error) && !lost.is_cut();
        let why = lost.close(error);
        let resumed = match self.claim.as_ref().filter(|_| may_resume) {
            Some((claim, interrupt)) => resume(machine, claim, interrupt, why),
            None => Err(why),
        };
        let (connection, result) = match resumed {
            Ok(connection) => (Ok(connection), Ok(())),
            Err(why) => (Err(format!("{why:#}")), Err(why)),
        };
        self.connection = connection;
        result
    }
}

/// Tries for as long as the machine waits for this run.
fn resume(
    machine: &str,
    claim: &Claim,
    interrupt: &watch::Receiver<bool>,
    mut why: Error,
) -> Result<Connection> {
    let start = Instant::now();
    loop {
        thread::sleep(RECONNECT_INTERVAL);
        if *interrupt.borrow() || start.elapsed() >= GRACE {
            return Err(why);
        }
        let mut connection = Connection::open(machine)?;
        let step = Step::Resume(claim.clone(), LOCK_PATIENCE);
        match connection.exchange::<()>(&step, Streams::default()) {
            Ok(Ok(())) => {
                output::eprint_nonblocking(&format!("connected to {machine} again"));
                return Ok(connection);
            }
            Ok(Err(refused)) => return Err(anyhow!(refused.text.replace(char::is_control, " "))),
            Err(error) if connection.is_cut() => return Err(connection.close(error)),
            Err(error) => why = connection.close(error),
        }
    }
}

impl Streams<'_> {
    /// Reads the input from its start. Several readers can work at the same time.
    pub(crate) fn reader(&self) -> impl Read {
        Reader { file: self.input, offset: 0 }
    }

    /// Writes the output anew.
    pub(crate) fn writer(&self) -> io::Result<impl Write> {
        if let Some(mut file) = self.output {
            file.set_len(0)?;
            file.rewind()?;
        }
        Ok(Writer(self.output))
    }
}

struct Reader<'a> {
    file: Option<&'a File>,
    offset: u64,
}

impl Read for Reader<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let Some(file) = self.file else { return Ok(0) };
        file.read_at(into, self.offset).inspect(|read| self.offset += *read as u64)
    }
}

/// Its errors say what to do.
struct Writer<'a>(Option<&'a File>);

impl Write for Writer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(mut file) = self.0 else { return Ok(bytes.len()) };
        file.write(bytes).map_err(|why| io::Error::other(no_room(why)))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Keeps an idle connection alive, as while the operator reads the plan.
fn beat(machine: &str, state: &Weak<Mutex<State>>) {
    loop {
        thread::sleep(BEAT_INTERVAL);
        let Some(state) = state.upgrade() else { return };
        let Ok(mut state) = state.lock() else { return };
        let Ok(connection) = &mut state.connection else { return };
        if let Err(error) = connection.send_beat()
            && state.claim.is_some()
        {
            // The next step reports a failure.
            let _ = state.recover(machine, error, true);
        }
    }
}

/// Does the work for all items at the same time, and waits for all, even if one fails.
pub(crate) fn on_each<I: Sync, T: Send>(
    items: &[I],
    work: impl Fn(&I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    side_by_side(items, work).into_iter().collect()
}
