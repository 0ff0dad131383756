//! A guest's *turn*: read, act, write, ring, answer, deliver. Production, simulator, fuzzer and
//! tests run this one for every correct guest. A [`Driver`] supplies the network, the store and the
//! doorbell.

use shared_registers::ids::{ClientId, Micros, Seq, ServerId};
use shared_registers::record::Record;
use shared_registers::words::{Words, WordsMut};

use super::{Connections, Port, Results, Watch};
use crate::guest::{Action, Connection, Event, Guest, NotRestored, Receipt};
use crate::limits::ACTIONS_HELD;
use crate::queries::{NamedAnswer, QueryFrame};
use crate::replica::Replica;

/// Everything around a guest except its registers.
pub trait Driver: Watch + Connections {
    /// Executes an action other than [`Action::Write`] and [`Action::Port`]. Every reply of the
    /// core leaves here. Returns the event that answers the action, if it is ready at once.
    fn execute(&mut self, action: Action) -> Option<Event<'static>>;

    /// Sends the answer to a [query](Port::query). Returns false if the connection is open and has
    /// no room for it now.
    fn answer_query(&mut self, _: Connection, _: &NamedAnswer) -> bool {
        true
    }

    /// Rings the host's doorbell.
    fn ring(&mut self);

    /// Whether the doorbell is connected. A ring that is due waits until it is.
    fn has_doorbell(&self) -> bool {
        true
    }

    /// Whether the store holds snapshots. See [`Turn::records_lost`].
    fn has_snapshots(&self) -> bool {
        false
    }

    /// Called before a frame is written. A faulty guest may change the frame or drop it.
    fn before_write(&mut self, body: Vec<u8>) -> Option<Vec<u8>> {
        Some(body)
    }

    /// Called when the frame for this position is written, or waits for room.
    fn after_write(&mut self, _: Seq) {}

    /// Called when the turn's frames are written. The guest's queues are at their longest here.
    fn before_ring(&mut self, _: &Guest<'_>) {}

    /// Called between the turn's actions and its deliveries, which may take long.
    fn before_deliveries(&mut self) {}
}

/// How a turn ended.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Turn {
    /// There is more to do at once.
    pub more: bool,
    /// See [`Read::damaged`](crate::guest::Read::damaged).
    pub damaged: Option<ServerId>,
    /// All streams are empty although the store holds snapshots. The guest has not acted and must
    /// stop, because its first new snapshot would delete them.
    pub records_lost: bool,
}

impl<R: Words, W: WordsMut> Port<'_, '_, R, W> {
    /// Passes a message or another event of the network to the guest. Its answers leave at once, so
    /// that the connection's queue bounds their memory. Frames wait for the turn.
    pub fn receive(&mut self, event: Event<'_>, driver: &mut impl Driver) -> Receipt {
        let from = self.out.len();
        let receipt = self.guest.handle(self.now, event, self.out);
        self.execute_from(from, driver);
        receipt
    }

    /// Passes a client's query to the guest, which declines it unless it is `allowed` (Q7). A
    /// result leaves in a later [turn](Self::turn).
    pub fn query(
        &mut self,
        from: (Connection, ClientId),
        (query, allowed): (&QueryFrame, bool),
        driver: &mut impl Driver,
    ) {
        if let Some(declined) = self.guest.on_query(self.now, from, query, allowed) {
            driver.answer_query(from.0, &declined.into());
        }
    }

    /// Tries a [due poll](Guest::due_polls) again, or declines it unless it is `allowed` (N4).
    pub fn retry_poll(&mut self, on: Connection, allowed: bool, driver: &mut impl Driver) {
        if let Some(declined) = self.guest.retry_poll(self.now, on, allowed) {
            driver.answer_query(on, &declined.into());
        }
        self.guest.send_answers(self.now, |to, answer| driver.answer_query(to, answer));
    }

    /// Runs one turn. `look` is as for [`Self::act`].
    ///
    /// # Errors
    ///
    /// [`NotRestored`]: this guest cannot go on.
    pub fn turn(&mut self, look: bool, driver: &mut impl Driver) -> Result<Turn, NotRestored> {
        let was_active = self.guest.is_active();
        let read = self.read(&mut ReplyingEarly(driver));
        // The pending notes say what led to the failure.
        let read = read.inspect_err(|_| self.execute_from(0, driver))?;
        let starts_to_write = !was_active && self.guest.may_write();
        if starts_to_write && self.streams_are_empty() && driver.has_snapshots() {
            return Ok(Turn { more: false, damaged: read.damaged, records_lost: true });
        }
        self.act(look);
        let more = self.finish_turn(driver) || read.more;
        Ok(Turn { more, damaged: read.damaged, records_lost: false })
    }

    /// The second half of a turn: executes the pending actions and sends deliveries. Frames and the
    /// doorbell come first, because every other server waits for them. Returns whether there is
    /// more to do at once.
    pub fn finish_turn(&mut self, driver: &mut impl Driver) -> bool {
        self.write_frames(driver);
        self.guest.exchange_vouchers(self.now, self.registers);
        driver.before_ring(self.guest);
        // If replies left before the ring, a slow application would delay this guest's votes.
        if driver.has_doorbell() && self.registers.must_ring() {
            driver.ring();
        }
        self.rung(driver);
        self.execute_from(0, driver);
        self.guest.send_answers(self.now, |to, answer| driver.answer_query(to, answer));
        driver.before_deliveries();
        self.deliver(driver) || !self.out.is_empty()
    }

    fn streams_are_empty(&self) -> bool {
        self.writers().all(|writer| self.registers.copied(writer) == Seq(0))
    }

    fn write_frames(&mut self, driver: &mut impl Driver) {
        let mut pending = std::mem::take(self.out);
        for action in pending.extract_if(.., |action| matches!(action, Action::Write { .. })) {
            if let Action::Write { seq, body } = action
                && let Some(body) = driver.before_write(body)
            {
                self.write(seq, body);
                driver.after_write(seq);
            }
        }
        pending.append(self.out);
        *self.out = pending;
        self.write_waiting();
    }

    /// Hands the driver its actions from index `from` on. Those that its answers cause wait for the
    /// next turn.
    fn execute_from(&mut self, from: usize, driver: &mut impl Driver) {
        let for_driver =
            |action: &mut Action| !matches!(action, Action::Write { .. } | Action::Port(_));
        let actions = self.out.extract_if(from.., for_driver);
        for answer in Vec::from_iter(actions.filter_map(|action| driver.execute(action))) {
            self.step(answer);
        }
    }
}

/// Watches for a driver while the guest reads, and hands it the replies when too many are pending.
struct ReplyingEarly<'d, D>(&'d mut D);

impl<D: Driver> Watch for ReplyingEarly<'_, D> {
    fn before(&mut self, record: &Record<'_>) {
        self.0.before(record);
    }

    fn after(&mut self, now: Micros, replica: &Replica, results: Results<'_, '_>) -> Micros {
        self.0.after(now, replica, results)
    }

    fn on_held(&mut self, answers: Results<'_, '_>) {
        self.0.on_held(answers);
    }

    fn on_own_votes(&mut self) {
        self.0.on_own_votes();
    }

    fn flush_actions(&mut self, out: &mut Vec<Action>) {
        if out.len() >= ACTIONS_HELD {
            let is_reply =
                |action: &mut Action| matches!(action, Action::ToClient(..) | Action::News(..));
            // No event answers a reply.
            out.extract_if(.., is_reply).for_each(|reply| _ = self.0.execute(reply));
        }
    }
}
