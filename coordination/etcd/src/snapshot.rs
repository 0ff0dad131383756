//! `Maintenance/Snapshot`. The keys of one revision go in, and a file that etcd restores comes out.
//!
//! The keys first go to a temporary file without a name. So a slow receiver does not need the
//! history of the space, and the front end does not hold the space in memory. Other threads do the
//! work on that file.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Write};

use bytes::Bytes;
use coordination_client::admin::SpaceInfo;
use coordination_client::batch::{Get, Outcome};
use coordination_client::calls::{LeaseId, Position};
use coordination_client::raw::{Answer, SpaceRequest};
use coordination_client::{Batch, Entry, Range, Revision};
use etcd_snapshot::{Change, Lease, Output, Version, Writer};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit, mpsc};
use tokio::task::{JoinHandle, spawn_blocking};
use tonic::Status;

use crate::admission::Work;
use crate::budget::Held;
use crate::bulk::in_background;
use crate::context::Context;
use crate::errors::{
    COMPACTED, Messages, OVERTAKEN, Result, SNAPSHOT_UNANSWERED, TIMED_OUT, UNEXPECTED, require,
};
use crate::front::{Front, single_outcome};
use crate::keys::visible;
use crate::leases::OWN_LEASES;
use crate::limits::{
    MAX_SNAPSHOTS, READ_ATTEMPTS, SCAN_COST_BYTES, SNAPSHOT_KEY_BYTES, SNAPSHOT_LAYOUT_PART,
    SNAPSHOT_LEASE_BYTES, SNAPSHOT_PAGE_ATTEMPTS, SNAPSHOT_PIECE_BYTES, SNAPSHOT_STALL,
};
use crate::messages::{Empty, SnapshotResponse};

/// The snapshots of a process share its temporary folder.
static PLACES: Semaphore = Semaphore::const_new(MAX_SNAPSHOTS);

/// No error has the code `Unavailable`, because etcdctl would try again and again, and a job hang.
pub(crate) async fn snapshot(context: Context, _: Empty) -> Result<Messages<SnapshotResponse>> {
    let start = async move {
        require(context.front.has_quorum(), SNAPSHOT_UNANSWERED)?;
        // Strangers take no place.
        context.grant().await?;
        let place = PLACES.acquire().await.expect("nothing closes it");
        for _ in 0..READ_ATTEMPTS {
            match collect(&context).await {
                Err(error) if COMPACTED.is(&error) || OVERTAKEN.is(&error) => {}
                Err(error) if TIMED_OUT.is(&error) => Err(SNAPSHOT_UNANSWERED)?,
                Err(error) => return Err(error),
                Ok(collected) => return Ok(send(&context.front, collected, place)),
            }
        }
        Err(Status::aborted(
            "the history was dropped faster than the snapshot was read; keep more of it with \
             `difato space change NAME --client 0 --history SIZE`",
        ))
    };
    Ok(stream::once(start).try_flatten().boxed())
}

struct Collected {
    revision: Revision,
    output: Output,
    memory: Held,
}

/// The memory of a snapshot without its leases: the index of its file, and the pages under way.
fn cost(info: &SpaceInfo) -> usize {
    let layout = (info.used_bytes / SNAPSHOT_LAYOUT_PART) as usize;
    SCAN_COST_BYTES + info.entries as usize * SNAPSHOT_KEY_BYTES + layout
}

/// Waits for memory, and then reads the space at its current revision.
async fn collect(context: &Context) -> Result<Collected> {
    let expected = cost(&patiently(|| context.info()).await?);
    let mut memory = context.reserve(&context.front.budget.bulk, expected).await?;
    let info = patiently(|| context.info()).await?;
    let revision = info.revision;
    // That request has confirmed the policy.
    let auth = context.front.auth.current().for_snapshot();
    let mut leases = leases(context).await?;
    memory.resize(cost(&info) + leases.len() * SNAPSHOT_LEASE_BYTES);
    let mut writer = on_disk(|| tempfile::tempfile().map(Writer::new)).await?;
    writer.set_auth(auth);
    let mut get = Get { revision: Some(revision), ..Get::new(Range::ALL) };
    let first = patiently(|| context.read(Batch::default().then(get.clone()), false));
    let (reply, space) = first.await?;
    let (_, Outcome::Get(mut page)) = single_outcome(reply)? else { Err(UNEXPECTED)? };
    // Each attempt borrows it.
    let pages = Mutex::new(context.pages(space, &page.entries));
    let writer = loop {
        for id in page.entries.iter().filter_map(|entry| entry.lease) {
            // If it is not listed, it has ended since the revision. Its keys must end in etcd too.
            leases.entry(id).or_insert(1);
        }
        let stored = store(writer, page.entries.into_iter().filter_map(write).collect());
        get.resume = page.next;
        if get.resume.is_none() {
            break stored.await?;
        }
        // The cluster works on the next pages while this one is stored.
        let next = patiently(|| async {
            let _permit = context.admit(Work::LargeRead).await?;
            context.page(&mut *pages.lock().await, &get).await
        });
        (page, writer) = tokio::try_join!(next, stored)?;
    };
    let writer = store_deletions(context, writer, revision).await?;
    let leases = Vec::from_iter(leases.into_iter().map(|(id, ttl_s)| Lease { id, ttl_s }));
    let output = on_disk(move || writer.finish(revision, &leases)).await?;
    Ok(Collected { revision, output, memory })
}

/// The seconds of each lease.
async fn leases(context: &Context) -> Result<BTreeMap<LeaseId, u64>> {
    let mut all = BTreeMap::new();
    loop {
        let after = all.keys().next_back().copied();
        let page = patiently(|| context.ask(SpaceRequest::Leases { after })).await?;
        let (_, Answer::Leases { leases, more }) = page else { Err(UNEXPECTED)? };
        all.extend(leases.iter().map(|lease| (lease.number, lease.ttl_ms.div_ceil(1000))));
        if !more {
            all.retain(|id, _| !OWN_LEASES.contains(id));
            return Ok(all);
        }
    }
}

/// The write that made an entry, if etcd's API shows its key.
pub fn write(entry: Entry) -> Option<Change> {
    let Entry { key, value, created, changed, version, lease, .. } = entry;
    let new = Some(Version { value, created, version, lease });
    Some(Change { key: visible(&key)?, revision: changed, new })
}

/// Adds what the revision itself has deleted, because etcd lets a watch start at that revision.
async fn store_deletions(
    context: &Context,
    mut writer: Writer<File>,
    revision: Revision,
) -> Result<Writer<File>> {
    let mut from = Position { revision, index: 0 };
    while from.revision == revision {
        let request = || context.ask(SpaceRequest::Changes { range: Range::ALL, from, old: false });
        let page = match patiently(request).await {
            Ok((_, Answer::Changes(page))) => page,
            Ok(_) => Err(UNEXPECTED)?,
            // The space was compacted at this revision, and nobody can watch it here either.
            Err(error) if COMPACTED.is(&error) => break,
            Err(error) => return Err(error),
        };
        let deleted =
            page.events.iter().filter(|it| it.at.revision == revision && it.new.is_none());
        let keys = deleted.filter_map(|event| visible(&event.key));
        writer =
            store(writer, keys.map(|key| Change { key, revision, new: None }).collect()).await?;
        if !page.more {
            break;
        }
        from = page.next;
    }
    Ok(writer)
}

async fn store(mut writer: Writer<File>, changes: Vec<Change>) -> Result<Writer<File>> {
    on_disk(move || writer.add(changes).map(|()| writer)).await
}

/// Repeats a read that has timed out, so that a change of the sequencer fails no snapshot.
async fn patiently<T, F: Future<Output = Result<T>>>(read: impl Fn() -> F) -> Result<T> {
    for _ in 1..SNAPSHOT_PAGE_ATTEMPTS {
        match read().await {
            Err(error) if TIMED_OUT.is(&error) => {}
            result => return result,
        }
    }
    read().await
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T> {
    in_background(work).await?.map_err(unwritable)
}

fn unwritable(error: io::Error) -> Status {
    Status::resource_exhausted(format!(
        "difato etcd cannot keep the snapshot in {}: {error}; set its TMPDIR to a folder with room \
         for all keys",
        std::env::temp_dir().display()
    ))
}

/// The pieces, the thread that makes them, and the bytes that are still to come.
type Sending = (mpsc::Receiver<Bytes>, JoinHandle<io::Result<()>>, u64);

/// A thread writes the file for as long as the receiver takes it.
fn send(
    front: &Front,
    Collected { revision, output, memory }: Collected,
    place: SemaphorePermit<'static>,
) -> Messages<SnapshotResponse> {
    let (sender, receiver) = mpsc::channel(2);
    let mut pieces = Pieces { unsent: Vec::new(), sender, runtime: Handle::current() };
    let size = output.size();
    let thread = spawn_blocking(move || {
        let _place = place;
        let _memory = memory;
        output.write(&mut pieces)
    });
    let header = front.header(revision);
    let version = front.settings.etcd_version.without_patch();
    let next = move |(mut receiver, thread, left): Sending| {
        let header = header.clone();
        async move {
            if let Some(blob) = receiver.recv().await {
                let remaining_bytes = left - blob.len() as u64;
                let version = version.to_string();
                let answer = SnapshotResponse { header, remaining_bytes, blob, version };
                return Ok(Some((answer, (receiver, thread, remaining_bytes))));
            }
            match thread.await {
                Ok(Ok(())) => Ok(None),
                Ok(Err(error)) if error.kind() != ErrorKind::BrokenPipe => Err(unwritable(error)),
                _ => Err(Status::aborted("the snapshot was not received in time; ask again")),
            }
        }
    };
    stream::try_unfold((receiver, thread, size), next).boxed()
}

/// Cuts the file into messages.
struct Pieces {
    /// At most [`SNAPSHOT_PIECE_BYTES`].
    unsent: Vec<u8>,
    sender: mpsc::Sender<Bytes>,
    runtime: Handle,
}

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsent.len() == SNAPSHOT_PIECE_BYTES {
            self.flush()?;
        }
        let taken = bytes.len().min(SNAPSHOT_PIECE_BYTES - self.unsent.len());
        self.unsent.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        let piece = std::mem::take(&mut self.unsent).into();
        let sent = self.runtime.block_on(self.sender.send_timeout(piece, SNAPSHOT_STALL));
        sent.map_err(|_| ErrorKind::BrokenPipe.into())
    }
}
