//! Where the earlier entries come from, and a cursor that reads them or the present ones by key.

use std::{fmt, slice, vec};

use anyhow::Result;
use cluster_tools::error::bad_input;
use coordination_client::admin::SpaceInfo;
use coordination_client::calls::ListBuilder;
use coordination_client::{Entry, Key, Range, Revision, Space};

use super::args::PutBackArgs;
use super::hints::slips;
use crate::from_backup::SavedSpace;

pub(super) enum Source {
    Revision(Revision),
    Backup(SavedSpace),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Revision(revision) => write!(f, "revision {revision}"),
            Source::Backup(saved) => f.write_str(&saved.origin),
        }
    }
}

impl Source {
    /// Fails unless it can give entries for the space as that is now.
    pub(super) fn check(&self, space: &Space, now: &SpaceInfo, args: &PutBackArgs) -> Result<()> {
        let SpaceInfo { name, revision: newest, oldest, .. } = now;
        match self {
            Source::Revision(revision) if revision > newest => Err(bad_input(format!(
                "revision {revision} does not exist yet; space {name} is at revision {newest}{}",
                slips(args)
            ))),
            Source::Revision(revision) if revision < oldest => Err(bad_input(format!(
                "revision {revision} is compacted, or from before a new space key; the history \
                 of space {name} begins at revision {oldest}, so give --backup with a backup from \
                 before the mistake, or --backup-before with its time"
            ))),
            Source::Backup(saved) if saved.contents.key.is_some() && !space.is_encrypted()? => {
                Err(bad_input(format!(
                    "space {name} was encrypted at the time of the backup, and this folder has no \
                     present key for it; run `difato space encrypt {name} --client 0` first"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Its entries, and their number with those that this client may not read.
    pub(super) async fn open(&self, space: &Space, range: &Range) -> Result<(Cursor<'_>, u64)> {
        match self {
            Source::Revision(revision) => Cursor::at(space, range, *revision).await,
            Source::Backup(saved) => {
                let entries = &saved.contents.entries;
                Ok((Cursor::Loaded(entries.iter()), entries.len() as u64))
            }
        }
    }
}

/// Entries in the order of their keys.
pub(super) enum Cursor<'a> {
    Loaded(slice::Iter<'a, Entry>),
    /// It holds one page at a time.
    Paged(Box<ListBuilder>, vec::IntoIter<Entry>),
}

impl Cursor<'_> {
    /// The entries at a revision, and their number with those that this client may not read.
    pub(super) async fn at(
        space: &Space,
        range: &Range,
        revision: Revision,
    ) -> Result<(Cursor<'static>, u64)> {
        let list = || space.list(range.clone()).at(revision);
        let count = list().count().await?;
        Ok((Cursor::Paged(Box::new(list()), Vec::new().into_iter()), count))
    }

    pub(super) async fn next(&mut self) -> Result<Option<Entry>> {
        self.next_if(|_| true).await
    }

    /// The next entry, unless there is none or its key is not `wanted`.
    pub(super) async fn next_if(&mut self, wanted: impl Fn(&Key) -> bool) -> Result<Option<Entry>> {
        let is_wanted = |rest: &[Entry]| rest.first().is_some_and(|entry| wanted(&entry.key));
        match self {
            Cursor::Loaded(rest) => {
                Ok(is_wanted(rest.as_slice()).then(|| rest.next()).flatten().cloned())
            }
            Cursor::Paged(list, rest) => {
                while rest.as_slice().is_empty()
                    && let Some(page) = list.next_page().await?
                {
                    *rest = page.entries.into_iter();
                }
                Ok(is_wanted(rest.as_slice()).then(|| rest.next()).flatten())
            }
        }
    }
}
