//! `difato take`: a range goes in, and the entry that was deleted from it comes out.
//!
//! A deleted entry is printed, or named in the error. So a signal only cancels the wait, and the
//! command still reads the result.

use std::pin::pin;
use std::time::Duration;

use anyhow::Result;
use cluster_tools::error::{Exit, bad_input};
use cluster_tools::output;
use coordination_client::batch::{Compare, Executed, Outcome, Subject, Test};
use coordination_client::{Batch, Delete, Entry, Error, Range, Revision, Space};
use nix::sys::signal::Signal::SIGPIPE;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::args::TakeArgs;
use crate::entries::entry_json;
use crate::print::Shown;
use crate::watchdog::signals::{Signals, exit_code};
use crate::{NO, keys};

/// Runs `difato take`.
pub(super) async fn run(args: &TakeArgs) -> Result<()> {
    let (range, mut signals) = (args.selection.range()?, Signals::catch()?);
    args.selection.warn_of_etcd_keys(&args.place);
    let work = async |space: &Space| {
        space.coordination().check_sealing_key()?;
        let (cancel, cancelled) = oneshot::channel();
        let mut taking = pin!(take_first(space, range, args.patience.limit(), cancelled));
        let stop = async {
            tokio::select! {
                caught = signals.next() => caught.signal,
                () = output::reader_gone() => SIGPIPE,
                never = args.place.report_outages(space) => never,
            }
        };
        let (done, signal) = tokio::select! {
            done = &mut taking => (done?, None),
            signal = stop => {
                drop(cancel);
                (taking.await?, Some(signal))
            }
        };
        match (done, signal) {
            (Some(done), _) => deliver(space, &done, args).map(|()| 0),
            (None, Some(signal)) => Ok(exit_code(signal as i32)),
            (None, None) => {
                let name = space.name();
                Err(Exit::with(NO, format!("there is no such entry to take in space {name:?}")))
            }
        }
    };
    let code = args.place.connected(work).await?;
    signals.die_if_interrupted(code);
    Exit::silently(code)
}

async fn take_first(
    space: &Space,
    range: Range,
    limit: Option<Duration>,
    cancelled: oneshot::Receiver<()>,
) -> Result<Option<Executed>, Error> {
    let test = Test::new(range.clone(), Compare::Greater, Subject::Takeable(0));
    let batch = Batch::default().when(test).then(Delete { range, limit: Some(1), old: true });
    let cancelled = async { _ = cancelled.await };
    let done = if limit == Some(Duration::ZERO) {
        let given_up = async {
            cancelled.await;
            sleep(space.coordination().answer_time()).await;
        };
        tokio::select! {
            biased;
            done = space.batch(batch) => done,
            () = given_up => Err(Error::Unknown),
        }
    } else {
        space.wait(batch).timeout(limit.unwrap_or(Duration::MAX)).cancel_on(cancelled).await
    };
    match done {
        Err(Error::TimedOut(_) | Error::Cancelled) => Ok(None),
        done => Ok(Some(done?).filter(|done| done.outcome.passed)),
    }
}

fn deliver(space: &Space, done: &Executed, args: &TakeArgs) -> Result<()> {
    let [Outcome::Delete { old, .. }] = &done.outcome.outcomes[..] else {
        Err(Error::WrongApplication)?
    };
    let entry = old.first().ok_or(Error::WrongApplication)?;
    print(space, entry, done.revision, args).map_err(|error| {
        let (key, before) = (keys::to_text(&entry.key), done.revision.saturating_sub(1));
        bad_input(format!(
            "deleted {key} (`get --revision {before}` still finds it), but cannot print it: \
             {error:#}"
        ))
    })
}

fn print(space: &Space, entry: &Entry, revision: Revision, args: &TakeArgs) -> Result<()> {
    let shown = Shown::opened(space, entry)?;
    if args.place.target.json {
        output::print(&entry_json(&shown, revision))
    } else {
        shown.print_value(args.raw)
    }
}
