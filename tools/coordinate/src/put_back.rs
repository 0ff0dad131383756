//! `difato put-back`: brings entries back from an earlier revision or from a backup, by ordinary
//! writes, while the cluster serves.
//!
//! The command keeps no record. A second run compares again, and finds only what is still missing.
//!
//! | module | job |
//! |---|---|
//! | [`args`] | the flags |
//! | `moment` | the time of `--backup-before` |
//! | `scope` | the keys that they select |
//! | `deletions` | finds the revision before a deletion |
//! | `source` | reads the earlier entries and the present ones in step |
//! | `plan` | decides what to write, and what to leave |
//! | `checks` | refuses a plan for which the client lacks a right, or the space lacks room |
//! | `readers` | refuses a plan that would give an entry more readers than it had |
//! | `report` | shows the plan and the result |
//! | `hints` | guesses the slip when nothing is found |
//! | `writing` | carries the plan out, without overwriting a later change |

pub mod args;
mod checks;
mod deletions;
mod hints;
mod moment;
mod plan;
mod readers;
mod report;
mod scope;
mod source;
mod writing;

use anyhow::Result;
use cluster_tools::error::Exit;
use cluster_tools::{question, session};
use coordination_client::Space;
use tokio::task::spawn_blocking;

use self::args::PutBackArgs;
use self::scope::Scope;
use self::source::Source;
use crate::{NO, print};

/// Runs `difato put-back`.
pub fn run(args: &PutBackArgs) -> Result<()> {
    let (scope, place) = (Scope::of(args)?, &args.place);
    let (dir, runtime) = (place.target.dir()?, session::runtime()?);
    let mut source = args.revision.map(Source::Revision);
    if args.backup.is_some() || args.backup_before.is_some() {
        // Loading a large backup takes minutes.
        runtime.block_on(place.connected(async |space| checks::may_read(space, &dir).await))?;
    }
    let from_file = args.backup.as_ref().map(|file| args.from_backup.open(file, Some(&dir)));
    let from_host = args.backup_before.map(|latest| args.from_backup.fetch(latest, &dir));
    if let Some(opened) = from_file.or(from_host) {
        source = Some(Source::Backup(opened?.read(&place.name(), &scope.range)?));
    }
    runtime.block_on(place.connected(async |space| {
        checks::may_read(space, &dir).await?;
        match &source {
            Some(source) => put_back(space, &scope, source, args).await,
            None => deletions::suggest(space, &scope, args).await,
        }
    }))
}

async fn put_back(space: &Space, scope: &Scope, source: &Source, args: &PutBackArgs) -> Result<()> {
    let (as_json, slips) = (args.place.target.json, hints::slips(args));
    let plan = plan::make(space, scope, source, args).await?;
    let other_revision = match source {
        Source::Revision(_) => "; without --revision, this command lists the deletions",
        Source::Backup(_) => "",
    };
    if plan.examined == 0 {
        let name = space.name();
        let text = format!("{source} has no such entry in space {name}{slips}{other_revision}");
        return Err(Exit::with(NO, text));
    }
    report::show_plan(&plan, source, as_json)?;
    if plan.writes.is_empty() {
        let text = format!("Nothing is missing that could be put back{other_revision}.");
        return print::result(as_json, &report::nothing_written(), &text);
    }
    let check_readers = async || match source {
        Source::Backup(saved) if !args.allow_new_readers => {
            readers::check(space, &saved.contents, &plan.writes, &args.place.target.dir()?).await
        }
        _ => Ok(()),
    };
    check_readers().await?;
    checks::check(space, &plan).await?;
    if !args.yes {
        // The connection must go on while the operator thinks.
        spawn_blocking(|| question::ask("Carry out this plan? [y/N]")).await??;
        // The rights may have changed meanwhile.
        check_readers().await?;
    }
    let outcome = writing::carry_out(space, &scope.range, plan).await?;
    report::show_outcome(&outcome, as_json)
}
