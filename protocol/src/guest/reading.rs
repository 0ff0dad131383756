//! Passes records to the replica, and decides when the guest may act. The output is the replica's
//! actions, and moves of the stream cursors (V0, P6).
//!
//! The guest reads all streams in causal order, from the first record or from a snapshot's cut. The
//! host may have reclaimed a needed record if the guest was down, is slow or has just started. The
//! guest then discards its replica and [catches up](super::catch_up). Subscriptions continue.

use shared_registers::ids::{Micros, OrderNumber, Seq, ServerId};
use shared_registers::record::{Checkpoint, Record, Stamp};

use super::catch_up::CatchUp;
use super::{Action, Command, Core, Guest, Note};
use crate::canary::{Canary, broken};
use crate::limits::PINNED_BY_BACKLOG;
use crate::replica::{Input, Replica};
use crate::snapshot::{Kind, Snapshot};

/// How a series of records ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Read {
    /// More records may be ready.
    pub more: bool,
    /// A stream whose next record is invalid, which means that the file is damaged. Until it is
    /// repaired, this stream is not read further, and a starting guest does not begin to act.
    pub damaged: Option<ServerId>,
}

/// Why a guest cannot restore the snapshot that `f + 1` servers vouch for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotRestored {
    /// It is the state of another application.
    #[error("the application cannot restore the cluster's snapshot")]
    Application,
    /// The snapshot is malformed.
    #[error("the snapshot of the stable checkpoint is malformed")]
    Snapshot,
}

impl Guest<'_> {
    /// Whether the guest takes no record of this stream before the next
    /// [`Event::Exhausted`](super::Event::Exhausted).
    pub fn is_paused(&self, writer: ServerId) -> bool {
        matches!(&self.core, Core::CatchingUp(catch_up) if catch_up.wanted.is_paused(writer))
    }

    /// Whether the guest takes this record now (V0). If not, other streams must be read first.
    pub fn can_read(&self, stamp: &Stamp) -> bool {
        match &self.core {
            Core::Replica { replica, .. } => replica.can_read(stamp),
            Core::CatchingUp(catch_up) => !catch_up.wanted.is_paused(stamp.writer),
        }
    }

    pub(super) fn on_record(&mut self, now: Micros, record: Record<'_>, out: &mut Vec<Action>) {
        match &mut self.core {
            Core::Replica { replica, active } => {
                let len = out.len();
                replica.step(now, Input::Record(record), out);
                if !*active {
                    // Other servers have answered these old deliveries. Repeating the replies would
                    // look like a flood. A client that missed one asks for it.
                    out.truncate(len);
                }
            }
            Core::CatchingUp(catch_up) => catch_up.wanted.on_record(&record),
        }
    }

    pub(super) fn waits_for_store(&self) -> bool {
        self.replica().is_some_and(Replica::is_paused)
    }

    pub(super) fn on_stored(&mut self, checkpoint: Checkpoint) {
        if let Core::Replica { replica, .. } = &mut self.core {
            replica.on_written(&checkpoint);
        }
        self.claims.on_stored(checkpoint);
    }

    /// Says whether the store's last write has failed (U14). Call it before each turn.
    pub fn set_store_fails(&mut self, fails: bool) {
        if let Core::Replica { replica, .. } = &mut self.core {
            replica.set_store_fails(fails);
        }
    }

    /// U18: has the state stored anew, if need be through a new term.
    pub fn renew_checkpoint(&mut self) {
        if let Core::Replica { replica, .. } = &mut self.core {
            replica.renew_checkpoint();
        }
    }

    /// U14: executes what has waited for the store, if it may.
    pub(super) fn resume(&mut self, now: Micros, out: &mut Vec<Action>) {
        let (Core::Replica { replica, active }, len) = (&mut self.core, out.len()) else { return };
        replica.resume(now, out);
        if !*active {
            out.truncate(len);
        }
        self.held.hold_unsynced(replica, out, len);
    }

    pub(super) fn on_read(&mut self, read: Read, drained: bool, out: &mut Vec<Action>) {
        self.unread = read.more;
        // P6: whatever an earlier guest wrote is in the own stream, and has been read.
        let drained = drained || broken(Canary::P8Undrained);
        let has_read_all = !read.more && read.damaged.is_none() && !self.waits_for_store();
        if has_read_all && (drained || self.reads_only) {
            self.activate(out);
        }
    }

    /// Discards the replica because an unread record was reclaimed. Keeps its snapshot parts for
    /// reuse. A guest without a replica scans what remains.
    pub(super) fn on_reclaimed(&mut self, writer: ServerId, out: &mut Vec<Action>) {
        let Core::Replica { replica, .. } = &mut self.core else {
            return out.push(Action::Port(Command::Rewind(writer)));
        };
        let delivered = replica.last_delivered();
        let (parts, stable) = (replica.content().parts, replica.stable().cloned());
        self.counters.times_behind += 1;
        // The pending frames belong to the discarded replica.
        self.forget_frames(out);
        out.push(Action::Note(Note::FellBehind { writer, delivered }));
        let catch_up = CatchUp::new(&self.config, parts, stable, out);
        self.core = Core::CatchingUp(Box::new(catch_up));
    }

    pub(super) fn on_scanned(
        &mut self,
        now: Micros,
        more: bool,
        reclaimed: &[Seq],
        out: &mut Vec<Action>,
    ) {
        let Core::CatchingUp(catch_up) = &mut self.core else { return };
        self.unread = catch_up.on_scanned(now, more, reclaimed, out);
        let Some(snapshot) = catch_up.snapshot(reclaimed) else { return };
        let got = catch_up.progress().map(|(progress, source)| Note::Got(progress, source));
        out.extend(got.map(Action::Note));
        let is_stored = catch_up.is_from_store();
        // It holds the snapshot's parts too.
        **catch_up = CatchUp::new(&self.config, Vec::new(), None, &mut Vec::new());
        if let Err(why) = self.start_from(snapshot, is_stored, out) {
            out.push(Action::Port(Command::Stop(why)));
        }
    }

    /// Restores a replica from a snapshot, and continues the streams at its cut.
    fn start_from(
        &mut self,
        snapshot: Snapshot,
        is_stored: bool,
        out: &mut Vec<Action>,
    ) -> Result<(), NotRestored> {
        let checkpoint = Box::new(snapshot.checkpoint().clone());
        let parts = snapshot.parts().iter().filter(|part| part.entry().kind == Kind::Application);
        let application = (self.application)();
        // U14: a backlog may replace the whole state, and cannot pause.
        let drops = is_stored
            && application.footprint().is_some()
            && snapshot.bytes() > PINNED_BY_BACKLOG
            && snapshot.parts().last().is_some_and(|part| part.entry().kind == Kind::Backlog);
        let chunks: Vec<_> = parts.filter(|_| !drops).map(|part| part.head().clone()).collect();
        let replica = Replica::restored(self.config.replica.clone(), application, snapshot, !drops);
        let replica = replica.map_err(|_| match (self.application)().restore(&chunks) {
            Ok(()) => NotRestored::Snapshot,
            Err(_) => NotRestored::Application,
        })?;
        let delivered = replica.last_delivered();
        self.counters.snapshots_restored += 1;
        let cuts = ServerId::all(self.config.replica.n).zip(&checkpoint.cut);
        out.extend(cuts.map(|(writer, cut)| Action::Port(Command::Seek(writer, Seq(*cut)))));
        self.unread = true;
        self.core = Core::reading(replica, &self.config);
        if drops {
            self.on_stored((*checkpoint).clone());
        }
        if self.replays_cautiously {
            self.replay_cautiously();
        }
        out.push(Action::Note(Note::Restored { checkpoint, delivered }));
        self.set_clients(Micros(0), self.config.verifier.standings.clone());
        Ok(())
    }

    /// P6: lets the guest act.
    fn activate(&mut self, out: &mut Vec<Action>) {
        if let Core::Replica { replica, active: active @ false } = &mut self.core {
            *active = true;
            replica.on_start();
            self.connected.iter().for_each(|client| replica.on_connected(*client));
            let delivered = replica.last_delivered();
            let fresh = delivered == OrderNumber(0) && replica.stable().is_none();
            out.push(Action::Note(Note::Active { delivered, fresh }));
        }
    }
}
