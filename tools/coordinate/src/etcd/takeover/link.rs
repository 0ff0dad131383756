//! One ssh connection to a machine of etcd. It lasts for the whole run, so that the machine stays
//! locked, and no login lengthens the pause. Steps go in, and their answers come out.

use std::io::{self, ErrorKind, PipeReader, PipeWriter, Read, Write};
use std::panic::resume_unwind;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread::{self, JoinHandle};

use anyhow::{Context, Error, Result, anyhow};
use cluster_tools::error::bad_input;
use serde::de::DeserializeOwned;

use super::agent::Step;
use super::wire::{self, BEAT_INTERVAL, StepError, Stream};

#[derive(Clone)]
pub(crate) struct Link {
    machine: Arc<str>,
    /// The connection, or why it has ended.
    state: Arc<Mutex<Result<Connection, String>>>,
}

struct Connection {
    to: PipeWriter,
    from: PipeReader,
    ssh: JoinHandle<Result<u64>>,
}

impl Link {
    /// Starts ssh. The first step shows whether that has worked.
    pub(super) fn open(machine: &str) -> Result<Link> {
        let (input, to) = io::pipe().context("cannot create a pipe")?;
        let (from, mut output) = io::pipe().context("cannot create a pipe")?;
        let name = machine.to_owned();
        let ssh = thread::spawn(move || {
            let words = ["difato", "etcd", "member-steps"];
            cluster_tools::converse(&name, &words, input.into(), move |answers| {
                Ok(io::copy(answers, &mut output)?)
            })
        });
        let state = Arc::new(Mutex::new(Ok(Connection { to, from, ssh })));
        let watched = Arc::downgrade(&state);
        thread::spawn(move || beat(&watched));
        Ok(Link { machine: machine.into(), state })
    }

    /// A link on which every step fails for this reason.
    pub(super) fn failed(machine: &str, why: &Error) -> Link {
        let why = format!("{why:#}");
        let why = why.strip_prefix(&format!("{machine}: ")).unwrap_or(&why);
        Link { machine: machine.into(), state: Arc::new(Mutex::new(Err(why.to_owned()))) }
    }

    pub(crate) fn machine(&self) -> &str {
        &self.machine
    }

    pub(super) fn is_open(&self) -> bool {
        self.state.lock().is_ok_and(|state| state.is_ok())
    }

    pub(crate) fn call<T: DeserializeOwned>(&self, step: impl Into<Step>) -> Result<T> {
        self.exchange(step, &mut io::empty(), &mut io::sink())
    }

    /// Sends all of `input`, and then fills `output`. If either fails, the connection ends.
    pub(crate) fn exchange<T: DeserializeOwned>(
        &self,
        step: impl Into<Step>,
        input: &mut dyn Read,
        output: &mut dyn Write,
    ) -> Result<T> {
        let machine = self.machine();
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let connection = state.as_mut().map_err(|why| anyhow!("{machine}: {why}"))?;
        match connection.exchange(&step.into(), input, output) {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(StepError { text, is_bad_input })) => {
                let text = format!("{machine}: {}", text.replace(char::is_control, " "));
                Err(if is_bad_input { bad_input(text) } else { anyhow!(text) })
            }
            Err(error) => {
                let connection = std::mem::replace(&mut *state, Err(String::new()));
                let why = connection.expect("it was just used").close(error);
                *state = Err(format!("{why:#}"));
                Err(why.context(machine.to_owned()))
            }
        }
    }
}

impl Connection {
    fn exchange<T: DeserializeOwned>(
        &mut self,
        step: &Step,
        input: &mut dyn Read,
        output: &mut dyn Write,
    ) -> io::Result<Result<T, StepError>> {
        wire::send_message(&mut self.to, step)?;
        wire::send_stream(&mut self.to, |to| io::copy(input, to))?;
        io::copy(&mut Stream::new(&mut self.from), output)?;
        wire::receive_message(&mut self.from)
    }

    /// Returns what ssh has said, if that explains the `error`.
    fn close(self, error: io::Error) -> Error {
        drop((self.to, self.from));
        if !matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof) {
            return error.into();
        }
        let ended = self.ssh.join().unwrap_or_else(|panic| resume_unwind(panic));
        ended.err().unwrap_or_else(|| anyhow!("the connection has ended"))
    }
}

/// Keeps an idle connection alive, as while the operator reads the plan.
fn beat(state: &Weak<Mutex<Result<Connection, String>>>) {
    loop {
        thread::sleep(BEAT_INTERVAL);
        let Some(state) = state.upgrade() else { return };
        if let Ok(Ok(connection)) = state.lock().as_deref_mut() {
            // The next step reports a failure.
            let _ = wire::send_beat(&mut connection.to);
        }
    }
}

/// Does the work for all items at the same time, and waits for all, even if one fails.
pub(crate) fn on_each<I: Sync, T: Send>(
    items: &[I],
    work: impl Fn(&I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    in_parallel(items, work).into_iter().collect()
}

pub(super) fn in_parallel<I: Sync, T: Send>(items: &[I], work: impl Fn(&I) -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let threads = Vec::from_iter(items.iter().map(|item| scope.spawn(|| work(item))));
        let ended = threads.into_iter().map(|thread| thread.join());
        ended.map(|result| result.unwrap_or_else(|panic| resume_unwind(panic))).collect()
    })
}
