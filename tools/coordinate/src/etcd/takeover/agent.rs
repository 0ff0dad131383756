//! `difato etcd member-steps`: runs the operator's steps on a machine of etcd, one at a time.
//!
//! It holds the machine's lock until it ends (O2). If the operator's command goes away, the step in
//! progress still ends first.

use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{process, thread};

use anyhow::{Context, Result, bail};
use cluster_tools::error::BadInput;
use cluster_tools::output;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};
use serde_json::{Value, to_value};

use super::kubeadm::Pod;
use super::record::Stored;
use super::types::{Found, FrontEnd, NewEtcd, STATE_DIR};
use super::wire::{self, StepError, Stream};
use super::{cluster_id, data, member};

/// A connection that is silent for this long counts as lost, so that the lock becomes free.
pub(super) const MAX_SILENCE: Duration = Duration::from_secs(30);
const LOCK_INTERVAL: Duration = Duration::from_millis(50);
const FRONT_END_DIR: &str = "/var/lib/difato-etcd";

#[derive(Serialize, Deserialize)]
pub(crate) enum Step {
    /// Waits this long for the lock.
    Lock(Duration),
    Load,
    Store(Stored),
    /// Answers with the id of the cluster that this machine's front end belongs to.
    ClusterId,
    Inspect,
    Prepare(Found, FrontEnd),
    StopEtcd(Found),
    ResumeEtcd(Found),
    StartFrontEnd(Found),
    StopFrontEnd(Found),
    CheckWayBack(Found, u64),
    Restore(Found, NewEtcd),
    DiscardRestored(Found, NewEtcd),
    StartRestored(Found, NewEtcd),
    FinishTakeOver(Pod),
    PreparePod(Pod),
    FinishHandBack(Pod),
    Data(data::Step),
}

impl From<data::Step> for Step {
    fn from(step: data::Step) -> Step {
        Step::Data(step)
    }
}

pub(super) fn run() -> Result<()> {
    let mut to = Watched(File::from(output::divert_to_stderr()?));
    let mut from = Watched(io::stdin());
    thread::spawn(exit_after_silence);
    let mut lock = None;
    loop {
        let step = match wire::receive_message(&mut from) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
            step => step?,
        };
        let result = wire::send_stream(&mut to, |output| {
            let mut input = Stream::new(&mut from);
            let result = serve(step, &mut lock, &mut input, output);
            io::copy(&mut input, &mut io::sink()).map(|_| result)
        })?;
        let answer = result.map_err(|error| StepError {
            text: format!("{error:#}"),
            is_bad_input: error.is::<BadInput>(),
        });
        wire::send_message(&mut to, &answer)?;
    }
}

fn serve(
    step: Step,
    lock: &mut Option<Flock<File>>,
    input: &mut dyn Read,
    output: &mut dyn Write,
) -> Result<Value> {
    let dir = Path::new(STATE_DIR);
    match step {
        Step::Load => return Ok(to_value(Stored::load(dir)?)?),
        Step::ClusterId => return Ok(to_value(cluster_id(Path::new(FRONT_END_DIR))?)?),
        Step::Lock(patience) => *lock = Some(take_lock(dir, patience)?),
        _ if lock.is_none() => bail!("this step needs the machine's lock"),
        Step::Inspect => return Ok(to_value(member::inspect()?)?),
        Step::Data(step) => return data::serve(step, input, output),
        Step::Store(stored) => stored.save(dir)?,
        Step::Prepare(found, front_end) => member::prepare(&found, &front_end)?,
        Step::StopEtcd(found) => member::stop_etcd(&found)?,
        Step::ResumeEtcd(found) => member::resume_etcd(&found)?,
        Step::StartFrontEnd(found) => member::start_front_end(&found)?,
        Step::StopFrontEnd(found) => member::stop_front_end(&found)?,
        Step::CheckWayBack(found, bytes) => member::check_way_back(&found, bytes)?,
        Step::Restore(found, new) => member::restore(&found, &new, input)?,
        Step::DiscardRestored(found, new) => member::discard_restored(&found, &new)?,
        Step::StartRestored(found, new) => member::start_restored(&found, &new)?,
        Step::FinishTakeOver(pod) => pod.finish_take_over()?,
        Step::PreparePod(pod) => pod.prepare_start()?,
        Step::FinishHandBack(pod) => pod.finish_hand_back()?,
    }
    Ok(Value::Null)
}

fn take_lock(dir: &Path, patience: Duration) -> Result<Flock<File>> {
    let cannot = || format!("cannot lock {}", dir.display());
    DirBuilder::new().recursive(true).mode(0o700).create(dir).with_context(cannot)?;
    let start = Instant::now();
    loop {
        match Flock::lock(File::open(dir).with_context(cannot)?, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Ok(lock),
            Err((_, Errno::EAGAIN)) if start.elapsed() < patience => thread::sleep(LOCK_INTERVAL),
            Err((_, Errno::EAGAIN)) => bail!(
                "another take-over or hand-back is at work here, or --machines has two names for \
                 this machine; an interrupted run releases the machine when its last step has ended"
            ),
            Err((_, error)) => return Err(error).with_context(cannot),
        }
    }
}

/// Rises before and after each use of the connection. So it is odd while this process waits.
static USES: AtomicU64 = AtomicU64::new(0);

fn counted<T>(wait: impl FnOnce() -> T) -> T {
    USES.fetch_add(1, Ordering::Relaxed);
    let result = wait();
    USES.fetch_add(1, Ordering::Relaxed);
    result
}

fn exit_after_silence() {
    let mut seen = 0;
    let mut since = Instant::now();
    while since.elapsed() < MAX_SILENCE {
        thread::sleep(Duration::from_secs(1));
        let uses = USES.load(Ordering::Relaxed);
        if uses != seen || uses.is_multiple_of(2) {
            seen = uses;
            since = Instant::now();
        }
    }
    output::eprint_nonblocking("the operator's command was silent for too long");
    process::exit(1);
}

/// One direction of the connection, whose uses count in [`USES`].
struct Watched<T>(T);

impl<T: Read> Read for Watched<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        counted(|| self.0.read(buffer))
    }
}

impl<T: Write> Write for Watched<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        counted(|| self.0.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn o2_a_machine_serves_one_run_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let first = take_lock(dir.path(), Duration::ZERO).unwrap();
        let refusal = take_lock(dir.path(), Duration::ZERO).unwrap_err();
        assert!(refusal.to_string().contains("another take-over"));
        drop(first);
        take_lock(dir.path(), Duration::ZERO).unwrap();
    }
}
