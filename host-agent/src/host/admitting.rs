//! Moves the frames of this host's own guest from the write file into the server's stream (R1).
//!
//! The guest may be compromised, so it supplies only a record's body. The host adds the stamp: the
//! record's number, what the guest could see, and the time. A guest therefore can neither write two
//! records with one number, nor deny what it had seen. `crate::admission` judges each frame, and
//! this module appends the record or tells the guest why it was dropped.
//!
//! `docs/internals/protocol` has the rules that labels such as R1 name, and a glossary.

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use shared_registers::canary::{Canary, broken};
use shared_registers::host_side::{Counter, Frame, StreamFull, Taken};
use shared_registers::ids::{Seq, ServerId, Term};
use shared_registers::layout::DropReason;
use shared_registers::limits::MAX_FRAMES_PER_TURN;
use shared_registers::record::{Record, is_marked, proposes};
use shared_registers::words::{News, Words, WordsMut};

use super::{Host, Now, Turn};
use crate::admission::{Moment, Refusal};
use crate::limits::MAX_BYTES_PER_TURN;

impl<R: WordsMut, W: Words> Host<R, W> {
    /// Takes a bounded number of the guest's frames, so that a flood cannot starve the peers.
    pub(super) fn admit_frames(&mut self, now: Now) -> Turn {
        if self.guest_must_wait() {
            return Turn::default();
        }
        self.check_sync_mode(now);
        let mut bytes = 0;
        for _ in 0..MAX_FRAMES_PER_TURN {
            if bytes > MAX_BYTES_PER_TURN {
                break;
            }
            let (seq, drops) = match self.deferred.take() {
                Some(frame) => frame,
                None => match self.registers.take() {
                    Taken::Nothing => return Turn::default(),
                    Taken::Garbage => {
                        let next = self.registers.appended(self.me).next();
                        self.registers.notify_drop(next, DropReason::Framing, &[]);
                        if let Some(refused) = &mut self.refused {
                            refused.note(&DropReason::Framing.into(), &[], self.n);
                        }
                        self.news |= News::ELSE;
                        continue;
                    }
                    Taken::Frame(frame) => {
                        self.body.clear();
                        self.body.extend_from_slice(frame.body);
                        let frame = (frame.seq, frame.drops);
                        // `now` was read before this frame was copied, and may be older than its
                        // requests. A lease that one of them renews would then end early, so the
                        // frame waits for the next step (L1).
                        if self.is_timed() && !broken(Canary::ClockBeforeFrame) {
                            self.deferred = Some(frame);
                            break;
                        }
                        frame
                    }
                },
            };
            bytes += self.body.len();
            if let Err(full) = self.admit_frame(now, seq, drops) {
                // Only this guest waits for room. Its frame stays in the write file (R7).
                self.registers.set_stream_full(true);
                return Turn { more: false, full: self.note_full(full) };
            }
            self.registers.consume();
            self.news |= News::of(self.me);
        }
        Turn { more: self.has_frames(), full: None }
    }

    /// Whether the copied frame is a PROPOSE of the guest's current term, which moves the lease
    /// clock (L1).
    fn is_timed(&self) -> bool {
        let last_left_term =
            || self.registers.last_change(self.me, self.registers.appended(self.me));
        self.lease_clock && proposes(&self.body, last_left_term().map_or(Term(0), Term::next))
    }

    /// Admits the frame whose body was copied out, or drops it (R1).
    fn admit_frame(&mut self, now: Now, seq: Seq, drops: u64) -> Result<(), StreamFull> {
        let mut seen =
            if broken(Canary::R4Stamp) { self.copied_all() } else { self.registers.exposed_all() };
        // Own records that still wait for their sync precede this one too.
        let own = self.registers.appended(self.me);
        seen[self.me.index()] = own.0;
        let timed = self.is_timed();
        let elapsed = self.proposed_at.filter(|_| timed).map_or(0, |at| now.raw.since(at).0);
        let moment = Moment {
            drops: self.registers.drops(),
            seen,
            time: now.wall,
            elapsed: u32::try_from(elapsed).unwrap_or(u32::MAX),
            incarnation: self.registers.floor(self.me),
            is_fenced: self.is_fenced,
            is_echo: self.fill_echo(),
        };
        self.mark_proposal();
        let frame = Frame { seq, drops, body: &self.body };
        let exposed = |writer| {
            let upto = if writer == self.me { own } else { self.registers.exposed(writer) };
            self.registers.last_change(writer, upto)
        };
        let changes = || ServerId::all(self.n).map(exposed).collect();
        let admitted = self.admission.admit(&frame, moment, changes);
        if let (Err(why), Some(refused)) = (&admitted, &mut self.refused) {
            refused.note(why, &self.body, self.n);
        }
        match admitted {
            Ok((mut record, counter)) => {
                // Only a canary reads the frame again. In production this is `None`.
                let again = self.registers.fetch_again();
                record.body = again.as_deref().unwrap_or(record.body);
                self.bytes.clear();
                Record::encode(&record.stamp, record.body, &mut self.bytes);
                self.registers.check_room_with_tags(self.bytes.len())?;
                self.registers.append(&record, &self.bytes)?;
                self.start.has_admitted = true;
                if timed || record.change().is_some() {
                    // A CHANGE clears the time, so that no span between two terms is counted (L1).
                    self.proposed_at = timed.then_some(now.raw);
                }
                match counter {
                    Counter::Proposes if is_marked(record.body) => self.note_proposal(own.next()),
                    Counter::Changes => self.set_fenced(false),
                    _ => {}
                }
                self.registers.count(counter, 1);
                self.registers.count(Counter::AdmittedBytes, self.bytes.len() as u64);
                self.expose();
            }
            Err(Refusal::Stale) => self.registers.count(Counter::DroppedStale, 1),
            Err(Refusal::Unacknowledged) => {
                self.registers.count(Counter::DroppedUnacknowledged, 1);
            }
            Err(Refusal::Fenced) => {
                // A correct guest may have proposed before it saw the fence (Y2).
                self.registers.notify_without_blame(own.next(), DropReason::Change, &[]);
                self.news |= News::ELSE;
            }
            Err(Refusal::Drop { reason, orders, bad_macs }) => {
                self.registers.count(Counter::OrderMacFailed, bad_macs);
                // The loss begins at the next free sequence number, whatever the frame claimed.
                let next = self.registers.appended(self.me).next();
                self.registers.notify_drop(next, reason, &orders);
                self.news |= News::ELSE;
            }
        }
        Ok(())
    }
}
