//! Helps to find the revision before a mistake. The history of a range goes in, and its largest and
//! its latest deletions come out.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use anyhow::Result;
use cluster_tools::error::bad_input;
use cluster_tools::output;
use coordination_client::calls::Position;
use coordination_client::{Error, Event, Key, Refusal, Revision, Space};
use serde_json::json;

use super::args::PutBackArgs;
use super::hints::slips;
use super::scope::Scope;
use crate::keys;
use crate::print::{self, counted};
use crate::progress::Progress;

/// So many of the largest deletions are shown, and so many of the latest.
const SHOWN: usize = 5;

/// What one revision has done to the entries without a lease.
#[derive(Clone)]
struct Deletion {
    revision: Revision,
    deleted: u64,
    /// It counts only with `--overwrite`.
    overwritten: u64,
    first_key: Key,
}

#[derive(Default)]
struct Found {
    count: u64,
    /// Of equal ones the earliest stay, because a script may have deleted one key at a time.
    largest: Vec<Deletion>,
    /// The last one may still grow.
    latest: VecDeque<Deletion>,
    /// Whether values were overwritten, which is listed only with `--overwrite`.
    has_unlisted_overwrites: bool,
    /// Whether entries with a lease have ended, which is never listed.
    has_ended_leases: bool,
}

impl Found {
    fn add(&mut self, event: Event) {
        if self.latest.back().is_none_or(|last| last.revision != event.at.revision) {
            self.rank_last();
            self.count += 1;
            let (revision, first_key) = (event.at.revision, event.key);
            self.latest.push_back(Deletion { revision, deleted: 0, overwritten: 0, first_key });
            self.latest.drain(..self.latest.len().saturating_sub(SHOWN));
        }
        if let Some(last) = self.latest.back_mut() {
            last.deleted += u64::from(event.new.is_none());
            last.overwritten += u64::from(event.new.is_some());
        }
    }

    fn rank_last(&mut self) {
        self.largest.extend(self.latest.back().cloned());
        self.largest.sort_by_key(|it| (Reverse(it.deleted + it.overwritten), it.revision));
        self.largest.truncate(SHOWN);
    }

    fn into_shown(mut self) -> Vec<Deletion> {
        self.rank_last();
        let all = self.largest.into_iter().chain(self.latest).map(|it| (it.revision, it));
        BTreeMap::from_iter(all).into_values().collect()
    }
}

/// Prints the deletions. It always fails, because the command has put nothing back.
pub(super) async fn suggest(space: &Space, scope: &Scope, args: &PutBackArgs) -> Result<()> {
    let (found, oldest) = search(space, scope, args.overwrite).await?;
    let (name, count) = (space.name(), found.count);
    let what = if args.overwrite { "change" } else { "deletion" };
    let overwrites = match found.has_unlisted_overwrites {
        true => "; --overwrite also lists the values that were overwritten",
        false => "",
    };
    if count == 0 {
        let leases = if found.has_ended_leases { ", except for entries with a lease" } else { "" };
        return Err(bad_input(format!(
            "the history of space {name} has no {what} of these keys after revision \
             {oldest}{leases}{overwrites}{}; for an earlier mistake, give --backup",
            slips(args)
        )));
    }
    let (shown, as_json) = (found.into_shown(), args.place.target.json);
    if !as_json {
        let are_all = shown.len() as u64 == count;
        let choice = if are_all { "" } else { " These are the largest and the latest." };
        output::print(&format!(
            "After revision {oldest}, space {name} has had {} of these keys.{choice}",
            counted(count, what)
        ))?;
    }
    shown.iter().try_for_each(|deletion| show(deletion, as_json))?;
    Err(bad_input(format!("nothing was changed; give --revision or --backup{overwrites}")))
}

fn show(deletion: &Deletion, as_json: bool) -> Result<()> {
    let Deletion { revision, deleted, overwritten, .. } = *deletion;
    let (key, before) = (keys::to_text(&deletion.first_key), revision - 1);
    let json = json!({
        "revision": revision, "deleted": deleted, "overwritten": overwritten, "first_key": key,
    });
    let verb = match (deleted, overwritten) {
        (_, 0) => "deleted",
        (0, _) => "overwrote",
        _ => "changed",
    };
    let entries = match deleted + overwritten {
        1 => key,
        many => format!("{many} entries, such as {key}"),
    };
    let text = format!("  revision {revision} {verb} {entries}; give --revision {before}");
    print::result(as_json, &json, &text)
}

/// Also returns the oldest revision that can be read. Its own deletions cannot be undone.
async fn search(space: &Space, scope: &Scope, overwrite: bool) -> Result<(Found, Revision)> {
    let info = space.info().await?;
    let mut oldest = info.oldest.max(1);
    let (mut found, mut from) = (Found::default(), Position::after(oldest));
    let progress = Progress::new();
    progress.begin("reading the history", info.revision.saturating_sub(oldest));
    while from.revision <= info.revision {
        let page = match space.changes(scope.range.clone(), from, true).await {
            Err(Error::Refused(Refusal::TooOld { oldest: now })) if now > oldest => {
                (oldest, found, from) = (now, Found::default(), Position::after(now));
                continue;
            }
            page => page?,
        };
        for event in page.events.into_iter().filter(|event| scope.selects(&event.key)) {
            match (&event.old, &event.new) {
                (None, _) => {}
                (Some(old), new) if old.lease.is_some() => found.has_ended_leases |= new.is_none(),
                (_, Some(_)) if !overwrite => found.has_unlisted_overwrites = true,
                _ => found.add(event),
            }
        }
        from = page.next;
        progress.set(from.revision - oldest);
    }
    progress.end();
    Ok((found, oldest))
}
