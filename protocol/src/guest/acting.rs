//! Lets the replica act, and writes its frames.
//!
//! The input is the host's drop notices (R1), free ring space (R7) and hints (R8). The output is
//! actions, and frames in the write file.

use shared_registers::ids::{Micros, Seq, ServerId};
use shared_registers::words::{Words, WordsMut};

use super::registers::{DropNotice, GuestRegisters};
use super::{Action, Core, Event, Guest, Note, Watch};
use crate::replica::Input;

impl Guest<'_> {
    /// Passes the host's state to the replica and lets it act. Call this after [`Guest::read`]. Set
    /// `look` to reread the hints, both when the host rang and periodically.
    pub fn act<R: Words, W: WordsMut>(
        &mut self,
        now: Micros,
        registers: &mut GuestRegisters<R, W>,
        look: bool,
        out: &mut Vec<Action>,
    ) {
        if look {
            self.pulse.update(now, registers.hints());
        }
        // P6: the guest must read all of its own stream before it appends to it.
        if self.is_active() && !self.reads_only {
            let mut notice = registers.drop_notice();
            if notice.is_none() {
                notice = self.frames.take_lost().map(|seq| registers.given_up(seq));
            }
            if let Some(notice) = notice {
                self.step(now, Event::Dropped(notice), out);
            }
            if look && let Some(replica) = self.core.active_replica() {
                replica.step(now, Input::Hints(self.pulse.hints()), out);
            }
            self.step(now, Event::Room(registers.room(self.config.replica.me)), out);
        }
        if let Core::Replica { replica, .. } = &mut self.core {
            self.claims.release(replica, registers);
        }
        self.step(now, Event::Idle, out);
        self.release_old_snapshots(registers, out);
        if let Some(replica) = self.core.active_replica() {
            self.held.request_sync(now, replica, registers);
        }
        // A new request would replace one that still waits for this guest's vote.
        if !self.held.awaits_sync() {
            self.claims.request_sync(registers);
        }
    }

    /// Frames behind a dropped one are void (R1), whether they were written or not: the replica
    /// writes them again.
    pub(super) fn on_dropped(&mut self, now: Micros, notice: DropNotice, out: &mut Vec<Action>) {
        self.forget_frames(out);
        self.pass_host_input(now, Input::Dropped(notice), out);
    }

    pub(super) fn on_room(&mut self, free: u64) {
        if let Some(replica) = self.core.active_replica() {
            replica.on_room(free, &self.limits);
        }
    }

    pub(super) fn on_idle(&mut self, now: Micros, out: &mut Vec<Action>) {
        if !self.reads_only {
            self.pass_host_input(now, Input::Idle, out);
        }
        let Core::Replica { replica, active } = &mut self.core else { return };
        for client in self.held.take_lost_news() {
            replica.repeat_news(client);
        }
        replica.send_news(now, out);
        if let Some((term, reason)) = replica.take_left() {
            out.push(Action::Note(Note::Left(term, reason)));
        }
        // Do not store every checkpoint that is passed while replaying old records.
        if !*active && self.unread {
            return;
        }
        self.claims.store_next(replica, out);
    }

    /// Section 6: lets the store delete older snapshots once the claims of the stable checkpoint
    /// are on the local disk. After a power failure, the newer snapshot cannot be trusted without
    /// them.
    fn release_old_snapshots<R: Words, W: WordsMut>(
        &mut self,
        registers: &GuestRegisters<R, W>,
        out: &mut Vec<Action>,
    ) {
        let Core::Replica { replica, active } = &self.core else { return };
        if !*active && self.unread {
            return;
        }
        if let Some(at) = replica.settled().filter(|at| Some(*at) > self.settled)
            && self.settling.is_none()
        {
            let reader = replica.reader();
            let read =
                ServerId::all(self.config.replica.n).map(|writer| reader.read_count(writer).0);
            self.settling = Some((at, read.collect()));
        }
        let settled = self.settling.take_if(|(_, read)| registers.has_synced(read));
        if let Some((at, _)) = settled {
            self.settled = Some(at);
            out.push(Action::Settle(at));
        }
    }

    /// Passes a local input to the replica, if it may act.
    pub(super) fn pass_host_input(&mut self, now: Micros, input: Input<'_>, out: &mut Vec<Action>) {
        if let Some(replica) = self.core.active_replica() {
            replica.step(now, input, out);
        }
    }

    /// Writes the frame of an [`Action::Write`], or queues it until there is room. The caller must
    /// then check [`GuestRegisters::must_ring`].
    pub fn write<R: Words, W: WordsMut>(
        &mut self,
        (seq, body): (Seq, Vec<u8>),
        registers: &mut GuestRegisters<R, W>,
    ) {
        if let Some(replica) = self.core.replica() {
            self.held.before_write((seq, &body), replica, registers);
        }
        self.frames.write((seq, body), registers, &mut self.counters);
    }

    /// Writes frames that wait, as far as there is room.
    pub fn write_waiting<R: Words, W: WordsMut>(&mut self, registers: &mut GuestRegisters<R, W>) {
        self.frames.flush(registers, &mut self.counters);
    }

    /// P8: counts the own votes that are written, and delivers what they commit. Call this after
    /// frames were written, and the host was rung for them.
    pub fn count_written<R: Words, W: WordsMut>(
        &mut self,
        now: Micros,
        registers: &GuestRegisters<R, W>,
        watch: &mut impl Watch,
        out: &mut Vec<Action>,
    ) {
        let Some(written) = self.frames.take_written() else { return };
        let Some(replica) = self.core.active_replica() else { return };
        let from = out.len();
        if registers.votes_count_at_once() && replica.count_written(now, written, out) {
            watch.after(now, replica, &out[from..]);
            self.claims.store_next(replica, out);
        }
    }

    /// How many frames wait for room.
    pub fn frames_waiting(&self) -> usize {
        self.frames.len()
    }

    /// Discards all frames that are not yet written.
    pub(super) fn forget_frames(&mut self, out: &mut Vec<Action>) {
        out.retain(|action| !matches!(action, Action::Write { .. }));
        self.frames.clear();
    }
}
