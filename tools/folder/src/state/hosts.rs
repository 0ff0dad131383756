//! Chooses the read file to back up, and decides whether it holds every answered request.
//!
//! A request is answered only after `f + 1` guests have voted for its PROPOSE. So any `f + 1`
//! hosts include one that has this record, or an ECHO of it. It is enough to read the files of
//! `f + 1` hosts, or the file of one that has caught up with `f` others. No guest is asked.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, anyhow, ensure};
use guard::read_file::Streams;
use protocol::guest::registers::Next;
use protocol::snapshot::Content;
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::crypto::Digest;
use shared_registers::host_side::Counter;
use shared_registers::ids::{Seq, ServerId};
use shared_registers::layout::{LinkState, SET, hint_word, read, stream_word};
use shared_registers::record::Stamp;
use shared_registers::words::{MappedReadOnly, Words};

use super::capture::{State, capture};
use super::limits::{CLOCK_SKEW, POLL, QUIET, QUIET_HEARTBEATS};
use super::now;
use super::stores::Stores;
use super::tags;
use crate::error::bad_input;
use crate::files::open_regular;
use crate::{Folder, registers, retired};

/// Returns the newest state on this machine, and whether it may lack answered requests.
pub(super) fn newest_state(
    paths: &Paths,
    cluster: &Cluster,
    stores: &mut Stores,
    timeout: Duration,
    allow_stale: bool,
) -> Result<(Content, bool)> {
    let mut hosts = local_hosts(paths, cluster)?;
    let running = hosts.iter().filter(|host| host.runs && host.is_complete()).count();
    let (mut newest, mut witnesses, mut failure) = (None::<State>, 0, None);
    let began = Instant::now();
    let patience = || timeout.saturating_sub(began.elapsed());
    for host in &mut hosts {
        let (complete, alone) = (host.is_complete(), host.runs && running <= cluster.f);
        let caught_up = complete && alone && host.await_peers(cluster, patience());
        let state = match capture(host, cluster, stores, patience()) {
            Ok(state) => state,
            Err(error) => {
                let file = paths.read_file(host.id);
                failure.get_or_insert(error.context(format!("cannot back up {}", file.display())));
                continue;
            }
        };
        newest = newest.into_iter().chain([state]).max_by_key(|state| state.progress);
        witnesses += usize::from(complete) + if caught_up { cluster.f } else { 0 };
        // The file of a stopped host may be an old copy, so all of those are read.
        if host.runs && witnesses > cluster.f {
            break;
        }
    }
    let may_be_stale = witnesses <= cluster.f;
    match newest {
        Some(state) if !may_be_stale || allow_stale => Ok((state.content, may_be_stale)),
        _ => Err(failure.unwrap_or_else(|| {
            anyhow!(
                "{} may lack answered requests, because its host agent is stopped, recovering or \
                 cut off from the others; start the host agents, or accept that with --allow-stale",
                paths.dir().display()
            )
        })),
    }
}

/// The state of the folder's only host, with every answered request.
pub(super) fn answered_state(
    paths: &Paths,
    cluster: &Cluster,
    stores: &mut Stores,
    patience: Duration,
) -> Result<Content> {
    let mut host = local_hosts(paths, cluster)?.swap_remove(0);
    ensure!(
        host.runs && host.is_complete() && host.await_peers(cluster, patience),
        "this host may lack answered requests, because it is stopped, recovering or cut off from \
         the others"
    );
    Ok(capture(&mut host, cluster, stores, patience)?.content)
}

/// The hosts whose read files are here, the running ones first.
fn local_hosts(paths: &Paths, cluster: &Cluster) -> Result<Vec<LocalHost>> {
    let (mut hosts, mut failure) = (Vec::new(), None);
    for id in ServerId::all(cluster.n()).filter(|id| !retired::is_retired(paths, cluster, *id)) {
        let file = paths.read_file(id);
        let cannot = || format!("cannot read {}", file.display());
        match LocalHost::open(paths, cluster, id).with_context(cannot) {
            Ok(host) => hosts.push(host),
            Err(_) if matches!(file.try_exists(), Ok(false)) => {}
            Err(error) => failure = Some(error),
        }
    }
    // A restored folder may have been copied whole, with the files of servers that run elsewhere.
    if hosts.iter().any(|host| host.word(read::BOOT) != 0) {
        hosts.retain(|host| host.word(read::BOOT) != 0);
    }
    // R12: a history that most hosts do not share is not the cluster's, however long it is.
    let is_shared = |host: &LocalHost| host.streams.differing().count_ones() as usize <= cluster.f;
    if hosts.iter().any(is_shared) {
        hosts.retain(is_shared);
    }
    if hosts.is_empty() {
        return Err(failure.unwrap_or_else(|| {
            bad_input(format!(
                "{} has no register files of a server in service; run the command on a host of a \
                 cluster that has been started, or give --ssh",
                paths.dir().display()
            ))
        }));
    }
    hosts.sort_by_key(|host| !host.runs);
    Ok(hosts)
}

/// A host's read file.
pub(super) struct LocalHost {
    pub(super) id: ServerId,
    /// Whether the host agent is running.
    pub(super) runs: bool,
    pub(super) streams: Streams,
    pub(super) file: File,
    words: Arc<MappedReadOnly>,
    paths: Paths,
}

impl LocalHost {
    pub(super) fn open(paths: &Paths, cluster: &Cluster, id: ServerId) -> Result<LocalHost> {
        let file = open_regular(&paths.read_file(id))?;
        let words = Arc::new(MappedReadOnly::map(&file)?);
        let streams = registers::attach(cluster.geometry(id), words.clone());
        let streams = streams.map_err(|why| anyhow!("it {why}"))?;
        let runs = Folder::host_runs(paths, id);
        Ok(LocalHost { id, runs, streams, file, words, paths: paths.clone() })
    }

    /// Fails if a record after the `cut` of a snapshot does not fit its tag (T2). Without a
    /// snapshot, that covers all records.
    pub(super) fn check_tags(&self, cut: Option<&[u64]>) -> Result<()> {
        // Release 0.2 writes no tags, and leaves this copy behind. The host agent too ignores the
        // tags of a file that this release has used last.
        if self.word(read::CHECKS_KEPT) < self.word(read::SAYS_SYNCED).max(1) {
            return Ok(());
        }
        let geometry = self.streams.geometry();
        let Some(tags) = tags::load(&self.paths, geometry)? else { return Ok(()) };
        for writer in ServerId::all(geometry.n) {
            let after = Seq(cut.and_then(|cut| cut.get(writer.index())).copied().unwrap_or(0));
            tags::check_stream((&*self.words, geometry), &tags, writer, after)?;
        }
        Ok(())
    }

    pub(super) fn word(&self, index: usize) -> u64 {
        self.words.load(index, Ordering::Acquire)
    }

    pub(super) fn is_linked_with(&self, peer: ServerId) -> bool {
        self.runs && self.word(hint_word(peer, read::STATE)) == LinkState::Up as u64
    }

    /// How many records of a stream can be read or are reclaimed.
    pub(super) fn exposed(&self, writer: ServerId) -> Seq {
        Seq(self.word(stream_word(writer, read::EXPOSED_SEQ)))
    }

    /// R6: whether the file still has all records that its host has exposed.
    fn is_complete(&self) -> bool {
        let this_boot = fs::read("/proc/sys/kernel/random/boot_id").is_ok_and(|id| {
            Digest::of(&[id.trim_ascii()]).0[..8] == self.word(read::BOOT).to_le_bytes()
        });
        self.streams.recovering().is_none() && (this_boot || self.word(read::CLEAN) == SET)
    }

    /// Waits until this host has the streams of `f` others, as they are now.
    ///
    /// A busy peer shows that with a record that it wrote later. An idle peer shows it with
    /// heartbeats, because it would send missing records first (R5).
    fn await_peers(&mut self, cluster: &Cluster, patience: Duration) -> bool {
        let (began, me) = (Instant::now(), self.id);
        let (own_records, surely_later) = (self.streams.copied(me), now().plus(CLOCK_SKEW));
        let is_later =
            |stamp: Stamp| stamp.seen[me.index()] > own_records.0 || stamp.time > surely_later;
        let quiet = QUIET.max(Duration::from_millis(QUIET_HEARTBEATS * cluster.timing.exchange_ms));
        let peers = ServerId::all(cluster.n()).filter(|peer| *peer != me);
        // Each peer's record count, and how long it has been heard without a new record.
        let mut awaited = Vec::from_iter(peers.map(|peer| (peer, Seq(0), Duration::ZERO)));
        let beat = POLL.max(Duration::from_millis(cluster.timing.exchange_ms));
        while awaited.len() > cluster.f {
            if began.elapsed() > patience {
                return false;
            }
            let received = self.bytes_received();
            thread::sleep(beat);
            // The hints of a host agent that hangs stay as they were.
            if self.bytes_received() == received {
                continue;
            }
            awaited.retain_mut(|(peer, count, idle)| {
                let grew = std::mem::replace(count, self.exposed(*peer)) != *count;
                let is_idle = !grew && self.follows(*peer, quiet / 2);
                *idle = if is_idle { *idle + beat } else { Duration::ZERO };
                !(*idle >= quiet || grew && self.stamp(*peer, *count).is_some_and(is_later))
            });
        }
        true
    }

    fn bytes_received(&self) -> u64 {
        self.word(read::COUNTERS + Counter::LinkBytesReceived as usize)
    }

    /// Whether a peer was heard `within` this time, and nothing here holds its records back.
    fn follows(&self, peer: ServerId, within: Duration) -> bool {
        self.word(hint_word(peer, read::STATE)) != LinkState::Never as u64
            && Duration::from_micros(self.word(hint_word(peer, read::SILENCE))) < within
            && self.streams.copied(peer) == self.exposed(peer)
            && self.streams.room(peer) >= self.streams.geometry().max_record_bytes() as u64
    }

    fn stamp(&mut self, writer: ServerId, seq: Seq) -> Option<Stamp> {
        self.streams.seek(writer, Seq(seq.0.checked_sub(1)?)).ok()?;
        match self.streams.next(writer) {
            Next::Record(record) => Some(record.stamp),
            _ => None,
        }
    }
}
