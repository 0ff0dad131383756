//! `difato put-back`: brings entries back from an earlier revision or from a backup, by ordinary
//! writes, while the cluster serves.
//!
//! The command keeps no record. A second run compares again, and finds only what is still missing.
//!
//! | module | job |
//! |---|---|
//! | [`args`] | the flags |
//! | `scope` | the keys that they select |
//! | `deletions` | finds the revision before a deletion |
//! | `source` | reads the earlier entries and the present ones in step |
//! | `plan` | decides what to write, and what to leave |
//! | `checks` | refuses a plan for which the client lacks a right, or the space lacks room |
//! | `report` | shows the plan and the result |
//! | `writing` | carries the plan out, without overwriting a later change |

pub mod args;
mod checks;
mod deletions;
mod plan;
mod report;
mod scope;
mod source;
mod writing;

use anyhow::Result;
use cluster_tools::error::{Exit, bad_input};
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
    let source = match (args.revision, &args.backup) {
        (Some(revision), _) => Some(Source::Revision(revision)),
        (None, Some(file)) => {
            // Loading a large backup takes minutes.
            runtime.block_on(place.connected(async |space| checks::may_read(space, &dir).await))?;
            let opened = args.from_backup.open(file, Some(&dir))?;
            Some(Source::Backup(opened.read(&place.name(), &scope.range)?))
        }
        (None, None) => None,
    };
    runtime.block_on(place.connected(async |space| {
        checks::may_read(space, &dir).await?;
        match &source {
            Some(source) => put_back(space, &scope, source, args).await,
            None => deletions::suggest(space, &scope, args).await,
        }
    }))
}

async fn put_back(space: &Space, scope: &Scope, source: &Source, args: &PutBackArgs) -> Result<()> {
    let as_json = args.place.target.json;
    let plan = plan::make(space, scope, source, args.overwrite).await?;
    if plan.examined == 0 {
        let (name, hint) = (space.name(), etcd_hint(args));
        let text = format!("{source} has no such entry in space {name}{hint}");
        return Err(Exit::with(NO, text));
    }
    report::show_plan(&plan, source, as_json)?;
    if plan.writes.is_empty() {
        return print::result(as_json, &report::nothing_written(), "Nothing needs to be written.");
    }
    checks::check(space, &plan).await?;
    if !args.yes {
        if as_json {
            return Err(bad_input("nothing was changed; give --yes to carry out this plan"));
        }
        // The connection must go on while the operator thinks.
        spawn_blocking(|| question::ask("Carry out this plan? [y/N]")).await??;
    }
    let outcome = writing::carry_out(space, &scope.range, plan).await?;
    report::show_outcome(&outcome, as_json)
}

/// The deleted keys may be etcd's, so no search of the space can confirm this hint.
fn etcd_hint(args: &PutBackArgs) -> String {
    let hint = args.selection.etcd_key().map(|key| key.hint(&args.place.name()));
    hint.map(|hint| format!("; {hint}")).unwrap_or_default()
}
