//! Reads records from the registers into the replica, and decides when the guest may act. The
//! output is the replica's actions and a [`Read`] result (V0, P6).
//!
//! The guest reads all streams in causal order, from the first record or from a snapshot's cut. The
//! host may have reclaimed a needed record if the guest was down, is slow or has just started. The
//! guest then discards its replica and [catches up](super::catch_up). Subscriptions continue.

use shared_registers::canary::{Canary, broken};
use shared_registers::ids::{Micros, OrderNumber, ServerId};
use shared_registers::record::Record;
use shared_registers::words::{Words, WordsMut};

use super::catch_up::CatchUp;
use super::registers::{GuestRegisters, Next};
use super::{Action, Core, Guest, Note};
use crate::limits::RECORDS_PER_PASS;
use crate::replica::{Input, Replica};
use crate::snapshot::{Kind, Snapshot};

/// The result of [`Guest::read`].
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

/// Callbacks that observe a guest while it reads.
pub trait Watch {
    /// Called before each record.
    fn before(&mut self, _: &Record<'_>) {}

    /// Called after each record with the resulting actions. Returns the current time.
    fn after(&mut self, now: Micros, _: &Replica, _: &[Action]) -> Micros {
        now
    }

    /// Lets the driver carry out pending actions early, except for frame writes.
    fn flush_actions(&mut self, _: &mut Vec<Action>) {}
}

/// No observer.
impl Watch for () {}

impl Guest<'_> {
    /// Reads what the registers show, or goes on with catching up.
    ///
    /// # Errors
    ///
    /// [`NotRestored`]: this guest cannot go on.
    pub fn read<R: Words, W: WordsMut>(
        &mut self,
        now: Micros,
        registers: &mut GuestRegisters<R, W>,
        watch: &mut impl Watch,
        out: &mut Vec<Action>,
    ) -> Result<Read, NotRestored> {
        self.held.release_synced(self.core.replica(), registers, out);
        // P6: whatever an earlier guest wrote is in the own stream, and will have been read.
        let drained = !self.is_active() && (registers.drained() || broken(Canary::P8Undrained));
        let read = match &self.core {
            Core::Replica { .. } => self.read_records(now, registers, watch, out),
            Core::CatchingUp(_) => self.catch_up(now, registers, out)?,
        };
        self.unread = read.more;
        if !read.more && read.damaged.is_none() && (drained || self.reads_only) {
            self.begin_work(out);
        }
        self.held.release_synced(self.core.replica(), registers, out);
        Ok(read)
    }

    fn read_records<R: Words, W: WordsMut>(
        &mut self,
        mut now: Micros,
        registers: &mut GuestRegisters<R, W>,
        watch: &mut impl Watch,
        out: &mut Vec<Action>,
    ) -> Read {
        let (mut count, mut damaged) = (0, None);
        while count < self.config.records_at_once {
            let before = count;
            for writer in ServerId::all(self.config.replica.n) {
                for _ in 0..RECORDS_PER_PASS.min(self.config.records_at_once) {
                    let Core::Replica { replica, active } = &mut self.core else { break };
                    match registers.next(writer) {
                        Next::Nothing => break,
                        Next::Reclaimed => {
                            self.fall_behind(writer, registers, out);
                            return Read { more: true, damaged };
                        }
                        Next::Damaged => {
                            damaged = Some(writer);
                            break;
                        }
                        // V0
                        Next::Record(record) if !replica.can_read(&record.stamp) => break,
                        Next::Record(record) => {
                            watch.before(&record);
                            let len = out.len();
                            replica.step(now, Input::Record(record), out);
                            if !*active {
                                // Other servers have answered these old deliveries. Repeating the
                                // replies would look like a flood. A client that missed one asks
                                // for it.
                                out.truncate(len);
                            }
                            now = watch.after(now, replica, &out[len..]);
                            self.held.hold_unsynced(replica, out, len);
                            watch.flush_actions(out);
                        }
                    }
                    registers.advance(writer);
                    count += 1;
                }
            }
            if count == before {
                return Read { more: false, damaged };
            }
        }
        Read { more: true, damaged }
    }

    /// Discards the replica because an unread record was reclaimed. Keeps its snapshot parts for
    /// reuse.
    fn fall_behind<R: Words, W: WordsMut>(
        &mut self,
        writer: ServerId,
        registers: &mut GuestRegisters<R, W>,
        out: &mut Vec<Action>,
    ) {
        let Core::Replica { replica, .. } = &mut self.core else { return };
        let delivered = replica.last_delivered();
        let (parts, stable) = (replica.content().parts, replica.stable().cloned());
        self.counters.times_behind += 1;
        // The pending frames belong to the discarded replica.
        self.forget_frames(out);
        out.push(Action::Note(Note::FellBehind { writer, delivered }));
        let way = CatchUp::new(&self.config, parts, stable, registers);
        self.core = Core::CatchingUp(Box::new(way));
    }

    fn catch_up<R: Words, W: WordsMut>(
        &mut self,
        now: Micros,
        registers: &mut GuestRegisters<R, W>,
        out: &mut Vec<Action>,
    ) -> Result<Read, NotRestored> {
        let Core::CatchingUp(way) = &mut self.core else { return Ok(Read::default()) };
        let read = way.turn(now, self.config.records_at_once, registers, out);
        let Some(snapshot) = way.take_snapshot(registers) else { return Ok(read) };
        let got = way.progress().map(|(progress, source)| Note::Got(progress, source));
        out.extend(got.map(Action::Note));
        self.start_from(snapshot, out)?;
        Ok(Read { more: true, ..read })
    }

    /// Restores a replica from a snapshot. The stream cursors are already at its cut.
    fn start_from(&mut self, snapshot: Snapshot, out: &mut Vec<Action>) -> Result<(), NotRestored> {
        let checkpoint = Box::new(snapshot.checkpoint().clone());
        let parts = snapshot.parts().iter().filter(|part| part.entry().kind == Kind::Application);
        let chunks: Vec<_> = parts.map(|part| part.head().clone()).collect();
        let application = (self.application)();
        let replica = Replica::from_snapshot(self.config.replica.clone(), application, snapshot);
        let replica = replica.map_err(|_| match (self.application)().restore(&chunks) {
            Ok(()) => NotRestored::Snapshot,
            Err(_) => NotRestored::Application,
        })?;
        let delivered = replica.last_delivered();
        self.counters.snapshots_restored += 1;
        out.push(Action::Note(Note::Restored { checkpoint, delivered }));
        self.core = Core::reading(replica, self.config.stores);
        Ok(())
    }

    /// P6: lets the guest act. All exposed records must be read, and no earlier frame may be
    /// pending. [`Self::read`] calls this itself, unless something else writes to the guest's
    /// stream.
    pub fn begin_work(&mut self, out: &mut Vec<Action>) {
        if let Core::Replica { replica, active: active @ false } = &mut self.core {
            *active = true;
            self.connected.iter().for_each(|client| replica.on_connected(*client));
            let delivered = replica.last_delivered();
            let fresh = delivered == OrderNumber(0) && replica.stable().is_none();
            out.push(Action::Note(Note::Active { delivered, fresh }));
        }
    }
}
