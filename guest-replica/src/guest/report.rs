//! Turns the core's notes into log lines, and its state and the counters into status replies. Also
//! keeps an eye on the disks and the votes.

pub(super) mod after_panic;

use std::sync::atomic::Ordering;

use guard::notice::GuardNotice;
use protocol::application::GAUGE_PREFIX;
use protocol::counters::{RUNS_APPLICATION, RUNS_PROGRAM};
use protocol::guest::{Note, port};
use protocol::messages::Status;
use protocol::replica::Replica;
use protocol::transfer::Progress;
use shared_registers::ids::{Micros, ServerId, Term};
use shared_registers::layout::{read, write};
use shared_registers::limits::SLOW_SYNC_MS;
use shared_registers::record::Reason;
use shared_registers::words::Words;

use super::Guest;
use super::disks::DiskWatch;
use super::timing::Timing;
use super::voters::{Voters, has_left};
use super::wall::Wall;
use crate::backup_notice;
use crate::crashes::{self, CrashNote};
use crate::limits::{
    GAUGE_BYTES, LOOK_GAP, SLOW_WRITE_MS, SNAPSHOT_MISSING_AFTER, TRANSFER_LOG_EVERY,
};
use crate::setup::Setup;
use crate::store::{damage, missing};

/// With a server's id, the status counter of the milliseconds since that server's last invalid
/// proposal.
pub const INVALID_PROPOSAL: &str = "invalid_proposal_ms:";

/// What this guest observes for the operator. The protocol uses none of it.
pub(super) struct Observations {
    looked: Micros,
    pub(super) host_disk: DiskWatch<2>,
    own_disk: DiskWatch<1>,
    voters: Voters,
    pub(super) wall: Wall,
    pub(super) timing: Timing,
    /// The call in which the guests before this one kept ending (U10).
    pub(super) crash: Option<CrashNote>,
    /// By server: when this guest last left a term because of that server's invalid proposal.
    invalid_proposals: Vec<Option<Micros>>,
    /// Whether the own stream had an open claim at the last look (U17).
    has_open_claim: bool,
    /// Whether most others had another state at the last look (J9).
    snapshots_differ: bool,
    /// The application is gone, and this guest only [tells why](after_panic).
    pub(super) has_panicked: bool,
}

impl Observations {
    pub(super) fn new(setup: &Setup) -> Observations {
        let write = format!("a write to {}", setup.store_path.display());
        Observations {
            looked: Micros(0),
            host_disk: DiskWatch::new(format!("a sync of host agent {}", setup.me), SLOW_SYNC_MS),
            own_disk: DiskWatch::new(write, SLOW_WRITE_MS),
            voters: Voters::new(setup.cluster.n()),
            wall: Wall::new(setup),
            timing: Timing::default(),
            crash: None,
            invalid_proposals: vec![None; setup.cluster.n()],
            has_open_claim: false,
            snapshots_differ: false,
            has_panicked: false,
        }
    }

    fn log_differing(&mut self, differ: bool) {
        if std::mem::replace(&mut self.snapshots_differ, differ) == differ {
            return;
        }
        if differ {
            tracing::error!(
                "this guest's snapshots differ from those of most other servers. If most servers \
                 log the same, no checkpoint becomes stable, and the cluster will stop; see \
                 \"The snapshots differ\" in docs/tasks/troubleshooting.md"
            );
        } else {
            tracing::info!("this guest's snapshots agree with those of other servers again");
        }
    }

    fn log_open_claim(&mut self, is_open: bool) {
        if std::mem::replace(&mut self.has_open_claim, is_open) == is_open {
            return;
        }
        if is_open {
            tracing::warn!(
                "an earlier guest claimed a checkpoint that this one cannot reproduce; it may have \
                 been broken into. This server counts as faulty until the next checkpoint, which \
                 comes by itself"
            );
        } else {
            tracing::info!("a new checkpoint has voided the earlier guest's claim");
        }
    }

    pub(super) fn on_note(&mut self, note: &Note, now: Micros) {
        if let Note::Left(term, Reason::Dead) = note {
            let sequencer = term.sequencer(self.invalid_proposals.len());
            self.invalid_proposals[sequencer.index()] = Some(now);
        }
    }

    fn invalid_proposals(&self, now: Micros) -> impl Iterator<Item = (String, u64)> {
        let all = self.invalid_proposals.iter().enumerate();
        all.filter_map(move |(id, at)| {
            Some((format!("{INVALID_PROPOSAL}{id}"), now.since((*at)?).0 / 1_000))
        })
    }
}

/// A snapshot transfer in progress.
pub(super) struct Transfer {
    began: Micros,
    log_at: Micros,
    /// The last logged progress, and since when it is the same.
    progress: (Progress, Micros),
}

impl Guest<'_> {
    pub(super) fn make_status(&self) -> Status {
        let mut status = port::status(self.now, &self.core, &self.registers.files);
        status.host_up = self.registers.has_bell();
        let mut counters = self.counters.clone();
        self.store.count(&mut counters);
        counters.list(&mut status.counters);
        status.counters.push(("connections".to_owned(), self.connections.len() as u64));
        status.counters.push(("client_list".to_owned(), self.clients.version().into()));
        let Observations { host_disk, own_disk, voters, wall, timing, .. } = &self.observed;
        let left = self.core.replica().is_some_and(|own| has_left(own.reader(), self.setup.me));
        // A guest that is replaced reads `cluster.toml` again, but its host agent does not.
        let host_payload = self.registers.header.load(read::MAX_PAYLOAD, Ordering::Relaxed);
        let catalog_word = |index: usize| {
            self.registers.write_header.load(write::CATALOG_NOTICE + index, Ordering::Relaxed)
        };
        let request = self.observed.crash.and_then(CrashNote::request);
        let observed = [
            ("client_list_id", self.clients.fingerprint()),
            ("catalog", catalog_word(0)),
            ("catalog_id", catalog_word(1)),
            ("max_payload_bytes", self.setup.cluster.limits.max_payload_bytes as u64),
            ("host_max_payload_bytes", host_payload),
            ("retain_messages", self.setup.cluster.limits.retain_messages as u64),
            ("retain_bytes", self.setup.cluster.limits.retain_bytes as u64),
            ("host_sync_ms", host_disk.longest_ms()),
            ("host_sync_hangs", host_disk.hangs().into()),
            ("snapshot_write_ms", own_disk.longest_ms()),
            ("snapshot_write_hangs", own_disk.hangs().into()),
            ("answers_wait_for_disk", self.registers.files.answers_wait().into()),
            ("crashed_in_order", request.map_or(0, |crash| crash.order.0)),
            ("crashed_by_client", request.map_or(0, |crash| crash.client.0.into())),
            ("crash_note", self.observed.crash.map_or(0, CrashNote::encode)),
            ("has_panicked", self.observed.has_panicked.into()),
            ("erased_through", self.erasure.done_through().0),
            ("listener_buffer_bytes", self.connections.listener_bytes() as u64),
            ("not_voting", voters.not_voting()),
            ("term_left", left.into()),
            // The commands of release 0.7.0 take a missing counter for 1.
            ("accepts_fixed_keys", 0),
            ("disk_offer_bytes", self.registers.files.disk_offer()),
            ("uptime_ms", self.setup.started.elapsed().as_millis() as u64),
            // To the commands of release 0.7.0, a 1 would mean that a file is missing.
            ("one_sync", if self.allows_marks { 2 } else { 0 }),
            ("version", crate::release::number()),
        ];
        let observed =
            observed.into_iter().chain(wall.counters(&self.store)).chain(timing.counters());
        let observed = observed.chain(damage::counters(&self.registers.write_header));
        let observed = observed.chain(backup_notice::counters(&self.registers.write_header));
        let observed =
            observed.chain(self.guard_notice().into_iter().flat_map(GuardNotice::counters));
        status.counters.extend(observed.map(|(name, value)| (name.to_owned(), value)));
        status.counters.extend(self.observed.invalid_proposals(self.now));
        status.counters.push((format!("{RUNS_APPLICATION}{}", self.name), 1));
        if let Some(program) = self.setup.cluster.program() {
            status.counters.push((format!("{RUNS_PROGRAM}{program}"), 1));
        }
        #[cfg(feature = "faulty-guest")]
        status.counters.push(("wrong_proposals".to_owned(), self.connections.faulty.wrong()));
        status
    }

    /// The values of the guard's counters, if there is a guard and it has written them.
    pub(super) fn guard_notice(&self) -> Option<GuardNotice> {
        GuardNotice::from_words(self.registers.files.guard_notice())
    }

    /// The counters that only the operator gets, as many as fit into a frame beside the status: the
    /// settings and open items, and the application's gauges.
    pub(super) fn private_counters(&self) -> impl Iterator<Item = (String, u64)> + use<> {
        let mut room = self.setup.cluster.limits.max_payload_bytes + GAUGE_BYTES;
        let all = self.core.replica().map(Replica::gauges).unwrap_or_default();
        let gauges = all.into_iter().map(|(name, value)| (format!("{GAUGE_PREFIX}{name}"), value));
        let in_force = crate::in_force::counters(&self.setup.cluster, &self.registers.write_header);
        in_force.into_iter().chain(gauges).map_while(move |(name, value)| {
            // The name's length and the value take a word each.
            room = room.checked_sub(name.len() + 2 * size_of::<u64>())?;
            Some((name, value))
        })
    }

    /// Samples the disks, the votes and the memory.
    pub(super) fn observe(&mut self, now: Micros) {
        let Observations { looked, host_disk, own_disk, voters, wall, .. } = &mut self.observed;
        wall.look(now);
        let passed = now.since(std::mem::replace(looked, now)).min(LOOK_GAP);
        let syncs = read::SYNCING.map(|word| self.registers.header.load(word, Ordering::Relaxed));
        host_disk.look(now, passed, self.registers.has_bell().then_some(syncs));
        own_disk.look(now, passed, Some([self.store.operation()]));
        let replica = self.core.replica().filter(|_| self.core.is_active());
        voters.look(passed, replica.map(Replica::reader));
        if let Some(replica) = replica {
            self.observed.log_differing(replica.snapshots_differ());
            // If no two guests have equal snapshots, an earlier guest's claim is no sign of a lie.
            if !replica.snapshots_differ() {
                self.observed.log_open_claim(replica.has_open_claim(self.setup.me));
            }
            crashes::clear_if_passed(&self.registers.write_header, replica.last_delivered(), now);
            self.observed.crash.take_if(|crash| crash.is_over(replica.last_delivered(), now));
        }
    }

    /// Periodically logs the progress of a transfer.
    pub(super) fn log_transfer(&mut self, now: Micros) {
        let Some(transfer) = self.transfer.as_mut().filter(|transfer| now >= transfer.log_at)
        else {
            return;
        };
        transfer.log_at = now.plus(TRANSFER_LOG_EVERY);
        let Some((progress, source)) = self.core.transfer() else { return };
        transfer.log(now, "fetching a snapshot", progress, source);
        if transfer.progress.0 != progress {
            transfer.progress = (progress, now);
        }
        if source.is_none() && now.since(transfer.progress.1) >= SNAPSHOT_MISSING_AFTER {
            tracing::warn!("{}", missing::snapshot(self.setup));
        }
    }
}

/// Logs what the core noted, and keeps track of the `transfer`.
pub(super) fn log_note(now: Micros, note: &Note, servers: usize, transfer: &mut Option<Transfer>) {
    match note {
        Note::Active { delivered, .. } => tracing::info!(%delivered, "caught up; now active"),
        Note::FellBehind { writer, delivered } => {
            let (log_at, progress) = (now.plus(TRANSFER_LOG_EVERY), (Progress::default(), now));
            *transfer = Some(Transfer { began: now, log_at, progress });
            tracing::warn!(
                %writer,
                %delivered,
                "fell behind: unread records were reclaimed; catching up from a snapshot"
            );
        }
        Note::Wants(stable) => {
            tracing::info!(term = %stable.term, batch = %stable.batch.0, "need a snapshot");
        }
        Note::Got(progress, source) => {
            if let Some(transfer) = transfer.take() {
                transfer.log(now, "got a snapshot", *progress, *source);
            }
        }
        Note::Restored { checkpoint, delivered } => {
            tracing::info!(
                batch = %checkpoint.batch.0,
                %delivered,
                "restored from a snapshot; reading the records that follow it"
            );
        }
        Note::Left(term, reason) => {
            log_left(*term, term.sequencer(servers), *reason);
        }
    }
}

impl Transfer {
    fn log(&self, now: Micros, what: &str, progress: Progress, source: Option<ServerId>) {
        let mib = |bytes: u64| format!("{:.1}", bytes as f64 / f64::from(1 << 20));
        tracing::info!(
            parts = %format_args!("{}/{}", progress.parts.0, progress.parts.1),
            mib = %format_args!("{}/{}", mib(progress.bytes.0), mib(progress.bytes.1)),
            from = source.map(|server| tracing::field::display(format!("server {server}"))),
            lies = progress.lies,
            seconds = %format_args!("{:.1}", now.since(self.began).0 as f64 / 1e6),
            "{what}",
        );
    }
}

/// Logs why this guest left a term. It is an operator's first question after a pause in service.
fn log_left(term: Term, sequencer: ServerId, reason: Reason) {
    let why = match reason {
        Reason::Order(digest) => format!("request {digest:?} was not delivered in time"),
        Reason::Batch => "a batch was not committed in time, or the term was not opened".to_owned(),
        Reason::Dead => "it made an invalid proposal".to_owned(),
        Reason::Slow => "it kept requests waiting".to_owned(),
        Reason::HostDown => "its host or its guest is down".to_owned(),
        Reason::Follow => {
            "some server has left its term, or the cluster needs a checkpoint".to_owned()
        }
    };
    tracing::warn!(%term, "voting to replace sequencer {sequencer}: {why}");
}
