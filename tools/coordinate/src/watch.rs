//! `difato watch`: a range goes in, and one line for each change comes out.

use anyhow::Result;
use cluster_tools::output;
use cluster_tools::session::{self, Interrupt};
use coordination_client::{Event, Range, Space, Watch};
use serde_json::json;

use crate::args::WatchArgs;
use crate::print::{self, Shown};
use crate::{keys, persist};

/// Runs `difato watch`.
pub(super) async fn run(args: &WatchArgs) -> Result<()> {
    let (range, mut interrupt) = (args.selection.range()?, Interrupt::new()?);
    args.selection.warn_of_etcd_keys(&args.place);
    session::force_exit_after_interrupt(args.count.is_some());
    let work = async |space: &Space| {
        tokio::select! {
            done = follow(space, &range, args) => done,
            never = args.place.report_outages(space) => never,
            () = interrupt.wait() => session::interrupted(args.count.is_some()),
            () = output::reader_gone() => Ok(()),
        }
    };
    args.place.connected(work).await
}

async fn follow(space: &Space, range: &Range, args: &WatchArgs) -> Result<()> {
    let mut watch = begin(space, range, args).await?;
    for _ in 0..args.count.unwrap_or(u64::MAX) {
        output::print(&line(space, &watch.next().await?, args))?;
    }
    Ok(())
}

async fn begin(space: &Space, range: &Range, args: &WatchArgs) -> Result<Watch> {
    let from_now = !args.initial && args.after.is_none();
    let now = if from_now { Some(persist(|| space.info()).await?.revision) } else { None };
    let watch = persist(|| {
        let watch = space.watch(range.clone());
        let watch = if args.old { watch.old() } else { watch };
        if let Some(revision) = args.after.or(now) { watch.after(revision) } else { watch }
    });
    let watch = watch.await?;
    if let Some(revision) = now {
        // Scripts wait for this line before they make changes for this watcher.
        output::eprint(&format!("watching the changes after revision {revision}"));
    }
    Ok(watch)
}

fn line(space: &Space, event: &Event, args: &WatchArgs) -> String {
    let show = |entry| Shown::listed(space, entry, args.reveal);
    let (new, key) = (event.new.as_ref().map(show), keys::to_text(&event.key));
    let (revision, kind) = (event.at.revision, if new.is_some() { "put" } else { "delete" });
    if !args.place.target.json {
        return format!("{revision} {kind} {}", new.map_or(key, |new| new.line()));
    }
    let mut object = new.map_or_else(|| json!({ "key": key }), |new| new.json());
    object["revision"] = revision.into();
    object["type"] = kind.into();
    if args.old {
        object["old"] = event.old.as_ref().map(|old| show(old).json()).into();
    }
    print::json_line(&object)
}
