//! Lets the replica act, and follows its frames into the write file.
//!
//! The input is the host's drop notices (R1), free ring space (R7) and hints (R8). The output is
//! records to write, sync requests (R9) and snapshots to store.

use shared_registers::ids::{Micros, Seq, ServerId};

use super::registers::{DropNotice, HostHint};
use super::{Action, Command, Core, Guest, Note};
use crate::canary::{Canary, broken};
use crate::limits::WAIT_WORD_EVERY;
use crate::replica::{Input, Replica};

impl Guest<'_> {
    /// Whether the guest may append to its stream. It must have read all of it first (P6, R6).
    pub fn may_write(&self) -> bool {
        self.is_active() && !self.reads_only
    }

    /// U5: whether the wait word is to be raised now. The first time tells the guard that this
    /// program knows the rule.
    pub(super) fn raises_wait_word(&mut self, now: Micros) -> bool {
        if self.wait_checked.is_some_and(|at| now.since(at) < WAIT_WORD_EVERY) {
            return false;
        }
        let is_first = self.wait_checked.replace(now).is_none();
        let loads = !self.is_active() && !broken(Canary::U5NotLoading);
        let waits = self.reads_only || self.replica().is_some_and(Replica::cannot_beat);
        is_first || loads || self.waits_for_store() || waits && !broken(Canary::U5NotForHost)
    }

    pub(super) fn on_hints(&mut self, now: Micros, hints: &[HostHint], out: &mut Vec<Action>) {
        self.pulse.update(now, hints);
        if self.may_write() {
            self.pass_host_input(now, Input::Hints(hints), out);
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
        if let Some(seq) = self.frames.take_lost() {
            let notice = DropNotice { drops: 0, seq, reason: None, orders: Vec::new() };
            self.on_dropped(now, notice, out);
        }
        if let Core::Replica { replica, .. } = &mut self.core {
            self.claims.release(replica, &self.held);
            replica.set_ticks(self.ticks);
        }
        if !self.reads_only {
            self.pass_host_input(now, Input::Idle, out);
        }
        let Core::Replica { replica, active } = &mut self.core else { return };
        for client in self.held.take_lost_news() {
            replica.repeat_news(client);
        }
        if !replica.is_paused() {
            replica.send_news(now, out);
        }
        if let Some((term, reason)) = replica.take_left() {
            out.push(Action::Note(Note::Left(term, reason)));
        }
        // Do not store every checkpoint that is passed while replaying old records.
        if !*active && self.unread {
            return;
        }
        self.claims.store_next(replica, out);
        self.release_old_snapshots(out);
    }

    /// R9: asks for the sync that answers, claims or the pending votes need. The host keeps only
    /// the last request.
    pub(super) fn request_syncs(&mut self, now: Micros, out: &mut Vec<Action>) {
        let Guest { core, held, claims, config, .. } = self;
        let answers = core.active_replica().is_some_and(|replica| held.request_sync(now, replica));
        // A new request would replace one that still waits for this guest's vote.
        let claim = !held.awaits_sync() && claims.request_sync(held);
        let mut upto = (answers || claim).then_some(Seq(0));
        for action in out.iter() {
            if let (Action::Write { seq, body }, Some(replica)) = (action, core.replica())
                && held.request_sync_with(body, replica, &config.replica)
            {
                upto = Some(*seq);
            }
        }
        out.extend(upto.map(|upto| Action::Port(Command::Sync(upto))));
    }

    /// Section 6: lets the store delete older snapshots once the claims of the stable checkpoint
    /// are on the local disk. After a power failure, the newer snapshot cannot be trusted without
    /// them.
    fn release_old_snapshots(&mut self, out: &mut Vec<Action>) {
        let Some(replica) = self.core.replica() else { return };
        if let Some(at) = replica.settled().filter(|at| Some(*at) > self.settled)
            && self.settling.is_none()
        {
            let reader = replica.reader();
            let read =
                ServerId::all(self.config.replica.n).map(|writer| reader.read_count(writer).0);
            self.settling = Some((at, read.collect()));
        }
        let settled = self.settling.take_if(|(_, read)| self.held.has_synced(read));
        if let Some((at, _)) = settled {
            self.settled = Some(at);
            out.push(Action::Settle(at));
        }
    }

    /// Passes a local input to the replica, if it may act.
    fn pass_host_input(&mut self, now: Micros, input: Input<'_>, out: &mut Vec<Action>) {
        if let Some(replica) = self.core.active_replica() {
            replica.step(now, input, out);
        }
    }

    /// P8: counts the own votes that are written, and delivers what they commit.
    pub(super) fn count_written(&mut self, now: Micros, votes_count: bool, out: &mut Vec<Action>) {
        let Some(written) = self.frames.take_written() else { return };
        let Some(replica) = self.core.active_replica() else { return };
        if votes_count && replica.count_written(now, written, out) {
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
