//! Copies the space into a snapshot that etcd restores.
//!
//! The keys are read while programs still write, and only the last changes during the pause. The
//! snapshot also has the recent history, so that a watch can go on in etcd where it has stopped.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::BufWriter;
use std::time::Instant;

use anyhow::{Result, bail};
use cluster_tools::error::bad_input;
use coordination_client::admin::{RightChange, SpaceChange};
use coordination_client::calls::{LeaseId, Position};
use coordination_client::limits::ETCD_SPACE_BYTES;
use coordination_client::{Entry, Error, Event, Range, Refusal, Revision, Space};
use coordination_etcd::moving::{change_of, users_of};
use etcd_snapshot::{Change, Writer};
use indicatif::HumanBytes;

use super::calls::Machine;
use super::inward::read_leases;
use super::space::LeaseKeeper;
use super::steps::Step;
use super::{Rehearsal, interruptible, is_of_patroni, no_room, setting};
use crate::etcd::limits::{EXPORT_ATTEMPTS, EXPORTED_HISTORY_BYTES, EXPORTED_REVISIONS};
use crate::etcd::takeover::link::{Streams, on_each};
use crate::etcd::takeover::space::Destination;
use crate::etcd::takeover::types::{STATE_DIR, Starter};

/// A copy that lacks only the latest changes. The leases are renewed until it is dropped.
pub(crate) struct Prepared {
    draft: Draft,
    keeper: LeaseKeeper,
}

/// A snapshot in a file without a name. The leases are renewed until it is confirmed or dropped.
pub(crate) struct Exported {
    file: File,
    revision: Revision,
    _keeper: Option<LeaseKeeper>,
}

impl Exported {
    /// The streams of a step that reads it.
    pub(crate) fn as_input(&self) -> Streams<'_> {
        Streams { input: Some(&self.file), output: None }
    }
}

/// Tries the way back up to the start of etcd, while programs write. The operator's client gets
/// rights.
pub(crate) fn measure(members: &[impl Machine], to: &Destination) -> Result<Rehearsal> {
    let space = &to.space;
    admit_operator(to)?;
    let (mut rehearsal, exported) = interruptible(to, async {
        let draft = Draft::begin(space).await?;
        let rehearsal = Rehearsal {
            keys: space.info().await?.entries,
            users: users_of(space).await?.users.len() as u64,
            lease_ttls: read_leases(space).await?.iter().map(|lease| lease.ttl_s).collect(),
            has_patroni: draft.has_patroni,
            ..Rehearsal::default()
        };
        let began = Instant::now();
        let exported = complete(space, draft).await?;
        Ok((Rehearsal { pause: began.elapsed(), ..rehearsal }, exported))
    })?;
    let began = Instant::now();
    on_each(members, |member| {
        let step = Step::TryRestore(member.found().clone().into());
        member.run(step, exported.as_input())
    })?;
    rehearsal.pause += began.elapsed();
    rehearsal.bytes = exported.file.metadata()?.len();
    Ok(rehearsal)
}

/// Fails if a member would soon refuse writes with the quota that it had at the take-over.
pub(crate) fn check_quota(members: &[impl Machine], rehearsal: &Rehearsal) -> Result<()> {
    for member in members {
        let given = setting(member.found(), "quota-backend-bytes");
        let quota = match given.and_then(|text| text.parse::<i64>().ok()) {
            None | Some(0) => ETCD_SPACE_BYTES,
            // A negative number switches the quota off.
            Some(bytes) => bytes.try_into().unwrap_or(u64::MAX),
        };
        if rehearsal.bytes + rehearsal.bytes / 8 <= quota {
            continue;
        }
        let place = match &member.found().starter {
            Starter::Unit(name) => format!("the settings of {name}"),
            Starter::StaticPod(_) => format!("{STATE_DIR}/etcd.yaml"),
        };
        return Err(bad_input(format!(
            "etcd on {} had a quota of {}, which leaves no room for writes beside {} of data; on \
             each machine, put --quota-backend-bytes={} into {place}, and then give --quota-raised",
            member.name(),
            HumanBytes(quota),
            HumanBytes(rehearsal.bytes),
            2 * rehearsal.bytes
        )));
    }
    Ok(())
}

/// Lets the operator's client read, and renew all leases.
pub(super) fn admit_operator(to: &Destination) -> Result<()> {
    let operator = RightChange::Add([to.space.coordination().client_id()].into());
    let mut change = SpaceChange::default();
    (change.read, change.add) = (operator.clone(), operator);
    to.runtime.block_on(to.change(change))
}

/// Does the long part of [`export`] while programs write. The operator's client gets rights.
pub(crate) fn prepare_export(to: &Destination) -> Result<Prepared> {
    admit_operator(to)?;
    let draft = interruptible(to, Draft::begin(&to.space))?;
    Ok(Prepared { draft, keeper: LeaseKeeper::start(to, to.space.clone()) })
}

/// The snapshot of the space, which must be closed. Renewing its leases needs the right `add`, so
/// the operator's client has that until [`confirm_export`].
pub(crate) fn export(to: &Destination, prepared: Prepared) -> Result<Exported> {
    admit_operator(to)?;
    let exported = interruptible(to, complete(&to.space, prepared.draft))?;
    Ok(Exported { _keeper: Some(prepared.keeper), ..exported })
}

/// Closes the space to the operator's client too, and fails if it has changed since the snapshot.
pub(crate) fn confirm_export(to: &Destination, exported: &Exported) -> Result<()> {
    to.close()?;
    if to.runtime.block_on(to.space.info())?.revision != exported.revision {
        bail!(
            "space {} has changed after its snapshot; stop any program that uses client 0",
            to.space.name()
        );
    }
    Ok(())
}

/// A compaction, or a new key of the space, has dropped what the copy still needed.
fn is_overtaken(error: &anyhow::Error) -> bool {
    matches!(
        error.downcast_ref(),
        Some(Error::Refused(Refusal::TooOld { .. }) | Error::SpaceReplaced(_))
    )
}

async fn complete(space: &Space, draft: Draft) -> Result<Exported> {
    match draft.finish(space).await {
        Err(error) if is_overtaken(&error) => Draft::begin(space).await?.finish(space).await,
        finished => finished,
    }
}

/// The keys of one revision, and all changes from there on.
struct Draft {
    writer: Writer<File>,
    base: Revision,
    /// The copy is complete up to here.
    revision: Revision,
    /// The revision of the last change in the copy.
    last_change: Revision,
    has_patroni: bool,
}

impl Draft {
    /// Each further attempt takes less history, which is then less likely to be dropped.
    async fn begin(space: &Space) -> Result<Draft> {
        let mut revisions = EXPORTED_REVISIONS;
        for _ in 1..EXPORT_ATTEMPTS {
            match Draft::read(space, revisions).await {
                Err(error) if is_overtaken(&error) => revisions /= 100,
                read => return read,
            }
        }
        Draft::read(space, 0).await
    }

    async fn read(space: &Space, revisions: u64) -> Result<Draft> {
        let base = choose_base(space, revisions).await?;
        let writer = Writer::new(tempfile::tempfile().map_err(no_room)?);
        let mut draft = Draft { writer, base, revision: base, last_change: 0, has_patroni: false };
        let mut pages = space.list(Range::ALL).at(base);
        while let Some(page) = pages.next_page().await? {
            draft.add(page.entries.into_iter().filter_map(change_of).collect())?;
        }
        draft.catch_up(space).await?;
        Ok(draft)
    }

    fn add(&mut self, changes: Vec<Change>) -> Result<()> {
        for change in &changes {
            self.last_change = self.last_change.max(change.revision);
            self.has_patroni |= is_of_patroni(&change.key);
        }
        self.writer.add(changes).map_err(no_room)
    }

    /// Adds the changes up to the present revision.
    async fn catch_up(&mut self, space: &Space) -> Result<()> {
        let mut history = History::new(space, self.revision, space.info().await?.revision);
        while let Some(events) = history.next_page(false).await? {
            self.add(events.into_iter().filter_map(to_change).collect())?;
        }
        self.revision = history.until;
        Ok(())
    }

    async fn finish(mut self, space: &Space) -> Result<Exported> {
        // Leases can run out in a closed space. None may outlive its keys, or the reverse.
        let listed_at = space.info().await?.revision;
        let mut leases = read_leases(space).await?;
        self.catch_up(space).await?;
        let ended = ended_leases(History::new(space, listed_at, self.revision)).await?;
        leases.retain(|lease| !ended.contains(&lease.id));
        self.writer.set_auth(users_of(space).await?);
        // etcd lets a watch start at the compacted revision. It continues from the later of that
        // and its last change.
        let has_history = self.base < self.revision && self.last_change == self.revision;
        let compacted = if has_history { self.base + 1 } else { self.revision };
        let file = tempfile::tempfile().map_err(no_room)?;
        let output = self.writer.finish(compacted, &leases).map_err(no_room)?;
        output.write(&mut BufWriter::new(&file)).map_err(no_room)?;
        Ok(Exported { file, revision: self.revision, _keeper: None })
    }
}

fn to_change(event: Event) -> Option<Change> {
    if let Some(entry) = event.new {
        return change_of(entry);
    }
    let key = event.key.only_bytes()?.into_owned().into();
    Some(Change { key, revision: event.at.revision, new: None })
}

/// In a closed space, only the end of its lease changes a key.
async fn ended_leases(mut history: History<'_>) -> Result<BTreeSet<LeaseId>> {
    let mut ended = BTreeSet::new();
    while let Some(events) = history.next_page(true).await? {
        ended.extend(events.into_iter().filter_map(|event| event.old?.lease));
    }
    Ok(ended)
}

/// A revision whose later changes have replaced at most [`EXPORTED_HISTORY_BYTES`].
async fn choose_base(space: &Space, most_revisions: u64) -> Result<Revision> {
    let info = space.info().await?;
    let mut revisions = most_revisions.min(info.revision.saturating_sub(info.oldest.max(1)));
    let size = |entry: Entry| entry.key.as_bytes().len() + entry.value.len();
    loop {
        let mut history = History::new(space, info.revision - revisions, info.revision);
        let mut bytes = 0;
        while bytes <= EXPORTED_HISTORY_BYTES
            && let Some(events) = history.next_page(true).await?
        {
            bytes += events.into_iter().filter_map(|event| event.old).map(size).sum::<usize>();
        }
        if bytes <= EXPORTED_HISTORY_BYTES || revisions <= 1 {
            return Ok(info.revision - revisions);
        }
        revisions = revisions.div_ceil(4);
    }
}

/// Reads the changes between two revisions.
struct History<'a> {
    space: &'a Space,
    next: Position,
    until: Revision,
}

impl History<'_> {
    fn new(space: &Space, after: Revision, until: Revision) -> History<'_> {
        History { space, next: Position::after(after), until }
    }

    /// With `old`, each change has the entry that it has replaced.
    async fn next_page(&mut self, old: bool) -> Result<Option<Vec<Event>>> {
        if self.next.revision > self.until {
            return Ok(None);
        }
        let mut page = self.space.changes(Range::ALL, self.next, old).await?;
        page.events.retain(|event| event.at.revision <= self.until);
        self.next = page.next;
        Ok(Some(page.events))
    }
}
