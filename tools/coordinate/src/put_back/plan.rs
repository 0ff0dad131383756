//! Compares the earlier entries with the present ones at one revision. What to write comes out, and
//! the counts of what is left as it is.

use std::collections::BTreeSet;

use anyhow::Result;
use coordination_client::admin::SpaceInfo;
use coordination_client::batch::{Content, Outcome, Test};
use coordination_client::limits::{ENTRY_COST_BYTES, MAX_OPERATIONS};
use coordination_client::{Batch, Entry, Error, Key, Refusal, Revision, Space};

use super::args::PutBackArgs;
use super::scope::Scope;
use super::source::{Cursor, Source};
use crate::progress::Progress;

/// How often the comparison begins, if a compaction or a new space key overtakes it each time.
const ATTEMPTS: usize = 3;

pub(super) struct Plan {
    /// The space at the time of the comparison.
    pub(super) space: SpaceInfo,
    /// The client that writes, and will own what it writes.
    pub(super) client: u32,
    /// The number of earlier entries that are selected, or may be.
    pub(super) examined: u64,
    /// In the order in which they were created, so that each finds what it has depended on.
    pub(super) writes: Vec<Write>,
    pub(super) left: Left,
}

pub(super) struct Write {
    pub(super) key: Key,
    pub(super) content: Content,
    created: Revision,
    pub(super) earlier_owner: u32,
    /// `None` if the entry is missing.
    pub(super) replaces: Option<Replaced>,
}

/// The present entry that a write resets.
pub(super) struct Replaced {
    pub(super) changed: Revision,
    pub(super) owner: u32,
    /// See [`cost`].
    pub(super) cost: u64,
}

/// The entries that are not written, by reason.
#[derive(Default)]
pub(super) struct Left {
    pub(super) unchanged: u64,
    /// They have another value, and `--overwrite` was not given.
    pub(super) changed: Vec<Key>,
    /// They had a lease, or have one now. Nobody would renew the one, and a write ends the other.
    pub(super) leased: u64,
    /// Only its writer can write a secret.
    pub(super) secrets: u64,
    /// They are secret or have readers now, but were not so then. Only a deletion lifts that.
    pub(super) restricted: u64,
    /// This client may not read them.
    pub(super) unreadable: u64,
    /// Their values in the backup do not open.
    pub(super) damaged: u64,
}

/// What an entry takes of its space, without the bytes of the encryption.
pub(super) fn cost(key: &Key, value: &[u8], readers: Option<&[u32]>) -> u64 {
    let readers_bytes = readers.map_or(0, size_of_val);
    ENTRY_COST_BYTES + (key.as_bytes().len() + value.len() + readers_bytes) as u64
}

pub(super) async fn make(
    space: &Space,
    scope: &Scope,
    source: &Source,
    args: &PutBackArgs,
) -> Result<Plan> {
    let mut attempt = 1;
    loop {
        let now = space.info().await?;
        source.check(space, &now, args)?;
        let client = space.coordination().client_id();
        let mut plan =
            Plan { space: now, client, examined: 0, writes: Vec::new(), left: Left::default() };
        match plan.compare(space, scope, source, args.overwrite).await {
            Err(error) if is_overtaken(&error) && attempt < ATTEMPTS => attempt += 1,
            compared => return compared.map(|()| plan),
        }
    }
}

fn is_overtaken(error: &anyhow::Error) -> bool {
    matches!(
        error.downcast_ref(),
        Some(Error::Refused(Refusal::TooOld { .. }) | Error::SpaceReplaced(_))
    )
}

impl Plan {
    async fn compare(
        &mut self,
        space: &Space,
        scope: &Scope,
        source: &Source,
        overwrite: bool,
    ) -> Result<()> {
        let range = &scope.range;
        let (mut earlier, earlier_count) = source.open(space, range).await?;
        let (mut present, present_count) = Cursor::at(space, range, self.space.revision).await?;
        let progress = Progress::new();
        progress.begin("comparing", earlier_count);
        let (mut earlier_read, mut present_read) = (0, 0);
        while let Some(old) = earlier.next().await? {
            let mut same_key = None;
            while let Some(entry) = present.next_if(|key| *key <= old.key).await? {
                present_read += 1;
                same_key = Some(entry).filter(|entry| entry.key == old.key);
            }
            if scope.selects(&old.key) {
                self.examined += 1;
                self.add(old, same_key.as_ref(), overwrite);
            }
            earlier_read += 1;
            progress.set(earlier_read);
        }
        while !self.writes.is_empty() && present.next().await?.is_some() {
            present_read += 1;
        }
        progress.end();
        if let Source::Backup(saved) = source {
            self.left.damaged = saved.unopened;
        }
        let unlisted = earlier_count.saturating_sub(earlier_read);
        self.left.unreadable += unlisted;
        self.examined += unlisted + self.left.damaged;
        if present_read < present_count {
            self.leave_hidden_entries(space).await?;
        }
        self.writes.sort_by_key(|write| write.created);
        Ok(())
    }

    fn add(&mut self, old: Entry, present: Option<&Entry>, overwrite: bool) {
        let is_foreign_secret = |entry: &Entry| entry.secret && entry.owner != self.client;
        let count = match present {
            Some(present) if is_same(&old, present) => &mut self.left.unchanged,
            _ if old.lease.is_some() => &mut self.left.leased,
            _ if is_foreign_secret(&old) => &mut self.left.secrets,
            // A backup has such entries too. As their new owner, this client could read them.
            _ if !may_read(&old, self.client) => &mut self.left.unreadable,
            Some(present) if present.lease.is_some() => &mut self.left.leased,
            Some(present) if is_foreign_secret(present) => &mut self.left.secrets,
            Some(present) if would_lift(&old, present) => &mut self.left.restricted,
            Some(_) if !overwrite => return self.left.changed.push(old.key),
            _ => return self.writes.push(Write::new(old, present, self.client)),
        };
        *count += 1;
    }

    /// A list leaves out the entries that the client may not read, so those look missing.
    async fn leave_hidden_entries(&mut self, space: &Space) -> Result<()> {
        let missing = Vec::from_iter(self.writes.iter().filter(|it| it.replaces.is_none()));
        let mut hidden = BTreeSet::new();
        // Keys may be long, and a request is bounded.
        for some in missing.chunks(MAX_OPERATIONS / 4) {
            let exists = |write: &&Write| Batch::default().when(Test::exists(&write.key));
            let all = some.iter().map(exists).fold(Batch::default(), Batch::then);
            for (write, outcome) in some.iter().zip(space.batch(all).await?.outcome.outcomes) {
                if matches!(outcome, Outcome::Batch(test) if test.passed) {
                    hidden.insert(write.key.clone());
                }
            }
        }
        self.writes.retain(|write| !hidden.contains(&write.key));
        self.left.unreadable += hidden.len() as u64;
        Ok(())
    }
}

impl Write {
    fn new(old: Entry, present: Option<&Entry>, client: u32) -> Write {
        let Entry { key, value, created, owner, mut readers, secret, .. } = old;
        // The earlier owner could read the entry without being listed.
        if let Some(readers) = readers.as_mut().filter(|it| owner != client && !it.contains(&owner))
        {
            readers.push(owner);
        }
        // The service takes a secret with an empty list for a put that has named no readers.
        if let Some(none) = readers.as_mut().filter(|readers| secret && readers.is_empty())
            && present.is_some()
        {
            none.push(client);
        }
        let replaces = present.map(|entry| Replaced {
            changed: entry.changed,
            owner: entry.owner,
            cost: cost(&entry.key, &entry.value, entry.readers.as_deref()),
        });
        let content = Content { value, readers, secret };
        Write { key, content, created, earlier_owner: owner, replaces }
    }

    pub(super) fn cost(&self) -> u64 {
        cost(&self.key, &self.content.value, self.content.readers.as_deref())
    }
}

/// Whether writing the `old` entry would end the secrecy or the readers of the present one.
fn would_lift(old: &Entry, present: &Entry) -> bool {
    (present.secret && !old.secret) || (present.readers.is_some() && old.readers.is_none())
}

fn may_read(entry: &Entry, client: u32) -> bool {
    entry.owner == client || entry.readers.as_ref().is_none_or(|readers| readers.contains(&client))
}

/// An entry that one of its readers has put back counts as the same, although its owner differs.
fn is_same(old: &Entry, present: &Entry) -> bool {
    let audience = |entry: &Entry| {
        let listed = entry.readers.as_ref()?.iter().copied();
        Some(BTreeSet::from_iter(listed.chain([entry.owner])))
    };
    (&old.value, old.secret) == (&present.value, present.secret)
        && audience(old) == audience(present)
}
