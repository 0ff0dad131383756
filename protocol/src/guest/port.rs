//! Moves events and actions between a [`Guest`] and its registers, for all drivers. The port has
//! no state, and changes the guest only through events.
//!
//! A driver passes each message to [`Port::receive`], and then runs a [`Port::turn`]. The other
//! methods are the steps of that turn.

mod status;
mod turn;

use shared_registers::ids::{Micros, Seq, ServerId};
use shared_registers::record::Record;
use shared_registers::words::{Words, WordsMut};

use super::registers::{GuestRegisters, Next};
use super::{
    Action, Applications, Command, Config, Connection, Core, Event, Guest, NotRestored, Read,
};
use crate::canary::{Canary, broken};
use crate::limits::{DELIVERIES_PER_TURN, LONGEST_READ, RECORDS_PER_PASS};
use crate::messages::ToClient;
use crate::replica::Replica;
pub use status::status;
pub use turn::{Driver, Turn};

/// The actions that an event caused, including the answers that wait for the disk.
pub type Results<'r, 'a> = &'r mut dyn Iterator<Item = &'a Action>;

/// Callbacks that observe a replica while it reads.
pub trait Watch {
    /// Called before each record.
    fn before(&mut self, _: &Record<'_>) {}

    /// Called after each record. Returns the current time.
    fn after(&mut self, now: Micros, _: &Replica, _: Results<'_, '_>) -> Micros {
        now
    }

    /// Called after [`Self::after`], with those of its results that wait for the disks.
    fn on_held(&mut self, _: Results<'_, '_>) {}

    /// Called when the guest's own votes have committed a batch (P8), or it tries to go on after a
    /// pause (U14). [`Self::after`] follows.
    fn on_own_votes(&mut self) {}

    /// Lets the driver carry out pending actions early, except for frame writes. A
    /// [turn](Port::turn) does that itself, and does not call this.
    fn flush_actions(&mut self, _: &mut Vec<Action>) {}
}

/// No observer.
impl Watch for () {}

/// The connections that deliveries go to.
pub trait Connections {
    /// Whether the connection is still open.
    fn is_open(&self, to: Connection) -> bool;
    /// Whether the connection can take a message now.
    fn has_room(&self, to: Connection) -> bool;
    /// The longest payload that a delivery may carry now. Listeners fetch longer ones.
    fn max_payload_bytes(&self) -> usize {
        usize::MAX
    }
    /// Sends a delivery or `TOO_OLD`.
    fn send(&mut self, to: Connection, message: ToClient);
}

/// Creates a guest for newly attached registers.
pub fn start<'a, R: Words, W: WordsMut>(
    config: Config,
    application: Applications<'a>,
    registers: &GuestRegisters<R, W>,
) -> Guest<'a> {
    Guest::new(config, application, registers.geometry().limits, registers.recovering().is_some())
}

/// A guest, its registers and its pending actions, borrowed from the driver.
pub struct Port<'p, 'a, R: Words, W: WordsMut> {
    now: Micros,
    guest: &'p mut Guest<'a>,
    registers: &'p mut GuestRegisters<R, W>,
    out: &'p mut Vec<Action>,
}

impl<'p, 'a, R: Words, W: WordsMut> Port<'p, 'a, R, W> {
    /// Connects a guest to its registers. `out` is as for [`Guest::step`].
    pub fn new(
        now: Micros,
        guest: &'p mut Guest<'a>,
        registers: &'p mut GuestRegisters<R, W>,
        out: &'p mut Vec<Action>,
    ) -> Self {
        Port { now, guest, registers, out }
    }

    /// Passes a series of records to the guest.
    ///
    /// # Errors
    ///
    /// [`NotRestored`]: this guest cannot go on.
    pub fn read(&mut self, watch: &mut impl Watch) -> Result<Read, NotRestored> {
        if !broken(Canary::R10CountsFirst) {
            self.read_synced();
        }
        if self.guest.raises_wait_word(self.now) {
            self.registers.raise_wait_word(false);
        }
        if self.guest.waits_for_store() {
            let from = self.out.len();
            self.guest.resume(self.now, self.out);
            watch.on_own_votes();
            self.show(from, watch);
        }
        let drained = !self.guest.is_active() && self.registers.drained();
        let scans = self.guest.replica().is_none();
        let read = self.read_records(watch);
        if scans {
            let reclaimed: Vec<_> = self.writers().map(|w| self.registers.first(w)).collect();
            self.long_step(Event::Scanned { more: read.more, reclaimed: &reclaimed });
        } else {
            self.step(Event::Read { read, drained });
        }
        if let Some(why) = self.run_commands() {
            return Err(why);
        }
        if broken(Canary::R10CountsFirst) {
            self.pass_synced();
        }
        // R10: only counts that are read after the records say that those are synced.
        self.read_synced();
        Ok(Read { more: self.guest.unread, ..read })
    }

    fn read_synced(&mut self) {
        self.registers.refresh_synced();
        self.pass_synced();
    }

    fn pass_synced(&mut self) {
        let (counts, answers_wait) = (self.registers.synced(), self.registers.answers_wait());
        self.guest.step(self.now, Event::Synced { counts, answers_wait }, self.out);
    }

    fn read_records(&mut self, watch: &mut impl Watch) -> Read {
        let (most, mut count, mut damaged) = (self.guest.config.records_at_once, 0, None);
        let began = self.now;
        while count < most {
            let before = count;
            for writer in self.writers() {
                for _ in 0..RECORDS_PER_PASS.min(most) {
                    if self.guest.is_paused(writer) {
                        break;
                    }
                    let record = match self.registers.next(writer) {
                        Next::Record(record) if self.guest.can_read(&record.stamp) => record,
                        Next::Record(_) | Next::Nothing => break,
                        Next::Reclaimed => {
                            self.step(Event::Reclaimed(writer));
                            return Read { more: true, damaged };
                        }
                        Next::Damaged => {
                            damaged = Some(writer);
                            break;
                        }
                    };
                    if self.guest.replica().is_some() {
                        watch.before(&record);
                    }
                    let from = self.out.len();
                    self.guest.step(self.now, Event::Record(record), self.out);
                    self.show(from, watch);
                    watch.flush_actions(self.out);
                    self.registers.advance(writer);
                    count += 1;
                    // A replay of heavy requests could otherwise take so long that the guard would
                    // consider the guest hung.
                    let is_too_long = self.now.since(began) > LONGEST_READ;
                    if is_too_long && !broken(Canary::U5EndlessSeries) {
                        return Read { more: true, damaged };
                    }
                }
            }
            if count == before {
                if !self.writers().any(|writer| self.guest.is_paused(writer)) {
                    return Read { more: false, damaged };
                }
                self.step(Event::Exhausted);
            }
        }
        Read { more: true, damaged }
    }

    /// Passes the host's state to the guest and lets it act. Set `look` to reread the hints, both
    /// when the host rang and periodically.
    pub fn act(&mut self, look: bool) {
        if self.guest.may_write() {
            if let Some(notice) = self.registers.drop_notice() {
                self.step(Event::Dropped(notice));
            }
            self.step(Event::Room(self.registers.room(self.registers.geometry().server)));
        }
        if look {
            let mut hints = std::mem::take(&mut self.guest.hints);
            hints.clear();
            hints.extend(self.registers.hints());
            self.step(Event::Hints(&hints));
            self.guest.hints = hints;
            let least = self.writers().map(|writer| self.registers.room(writer)).min();
            if let Some((replica, least)) = self.guest.core.active_replica().zip(least) {
                replica.on_least_room(least);
                replica.measure_lag(self.now, |peer| self.registers.held_by(peer));
            }
        }
        self.exchange_marks();
        self.step(Event::Idle);
        self.step(Event::MaySync);
        self.run_commands();
    }

    fn exchange_marks(&mut self) {
        let Some(replica) = self.guest.core.active_replica() else {
            return self.registers.ignore_offers();
        };
        if replica.on_host_marks(|sequencer| self.registers.host_marks(sequencer)) {
            self.registers.allow_marks();
        }
    }

    /// Writes the frame of an [`Action::Write`], or returns it to the guest if it must wait.
    pub fn write(&mut self, seq: Seq, body: Vec<u8>) {
        self.write_waiting();
        let written = self.guest.frames.is_empty() && self.registers.write(seq, &body).is_ok();
        self.step(if written { Event::Written(seq) } else { Event::Unwritten(seq, body) });
    }

    /// Writes frames that wait, as far as there is room.
    pub(crate) fn write_waiting(&mut self) {
        while let Some((seq, body)) = self.guest.frames.oldest()
            && self.registers.write(*seq, body).is_ok()
        {
            self.step(Event::Written(*seq));
        }
    }

    /// Tells the guest that the host knows of its frames. The guest may then execute requests, so
    /// the doorbell must come first.
    pub fn rung(&mut self, watch: &mut impl Watch) {
        let progress = |guest: &Guest<'_>| {
            guest.replica().map(Replica::reader).map(|read| (read.committed(), read.taken().0))
        };
        let (before, from) = (progress(self.guest), self.out.len());
        self.step(Event::Rung { votes_count: self.registers.votes_count_at_once() });
        if progress(self.guest) != before {
            watch.on_own_votes();
            self.show(from, watch);
        }
    }

    /// Sends pending deliveries to subscribers whose connections have room, and reports closed
    /// connections. Returns whether more can be sent at once.
    pub fn deliver(&mut self, connections: &mut impl Connections) -> bool {
        let (last, from) = (self.guest.last_visible(), self.out.len());
        let all = self.guest.subscriptions.due(last);
        let ready: Vec<_> = all.filter(|(on, due)| *due || !connections.is_open(*on)).collect();
        for &(on, _) in &ready {
            for _ in 0..DELIVERIES_PER_TURN {
                if connections.has_room(on) {
                    self.step(Event::Writable(on, connections.max_payload_bytes()));
                } else if !connections.is_open(on) {
                    self.step(Event::Closed(on));
                }
                let Some(Action::Reply(_, message)) = self.out.drain(from..).next() else { break };
                connections.send(on, message);
            }
        }
        !ready.is_empty()
            && self.guest.subscriptions.due(last).any(|(on, due)| due && connections.has_room(on))
    }

    fn step(&mut self, event: Event<'_>) {
        self.guest.step(self.now, event, self.out);
    }

    /// U5: a step in which the application may restore its whole state.
    fn long_step(&mut self, event: Event<'_>) {
        if broken(Canary::U5NotLoading) {
            return self.step(event);
        }
        self.registers.raise_wait_word(true);
        self.step(event);
        self.registers.raise_wait_word(false);
    }

    fn writers(&self) -> impl Iterator<Item = ServerId> + use<R, W> {
        ServerId::all(self.registers.geometry().n)
    }

    /// Shows `watch` the results of the last event. Its actions begin at `from`.
    fn show(&mut self, from: usize, watch: &mut impl Watch) {
        if let Core::Replica { replica, .. } = &mut self.guest.core {
            let actions = &mut self.out[from..].iter().chain(self.guest.held.just_held());
            let began = self.now;
            self.now = watch.after(began, replica, actions);
            replica.on_step_timed(began, self.now);
            watch.on_held(&mut self.guest.held.just_held());
        }
    }

    /// Removes and carries out the pending commands. Returns the reason to stop, if there is one.
    fn run_commands(&mut self) -> Option<NotRestored> {
        let mut stop = None;
        self.out.retain(|action| {
            let Action::Port(command) = action else { return true };
            match *command {
                Command::Rewind(writer) => self.registers.rewind(writer),
                // If the record was reclaimed just now, the next read reports that.
                Command::Seek(writer, after) => _ = self.registers.seek(writer, after),
                Command::Sync(upto) => self.registers.want_sync(upto),
                Command::Stop(why) => stop = Some(why),
            }
            false
        });
        stop
    }
}
