//! Finds the request that crashes a guest (U10). Requests go in on their way to the application,
//! and are noted in the write file's header. The next guest reads the note.
//!
//! A busy guest that is killed may be in any request. So a request is blamed only once two guests
//! have ended in it, and none has got past it in between. No server acts on the result.

use std::fmt;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::compiler_fence;

use protocol::application::{Application, Bytes, Delivered, Footprint, Malformed, Query};
use protocol::snapshot::Part;
use shared_registers::ids::{ClientId, Micros, OrderNumber};
use shared_registers::layout::write::{ENDED_IN, EXECUTING};
use shared_registers::limits::MAX_CLIENTS;
use shared_registers::words::WordsMut;

use crate::limits::CRASH_NOTE_KEPT;

/// The bit of [`ENDED_IN`] which says that this has happened more than once.
const REPEATED: u64 = 1 << 63;

/// A request in which a guest has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Crash {
    /// The request's order number.
    pub order: OrderNumber,
    /// Its sender.
    pub client: ClientId,
}

impl Crash {
    /// The request in which the guests of this write file keep ending, by their own word.
    pub fn noted_in(write_file: &Path) -> Option<Crash> {
        let (file, mut word) = (guard::read_file::open_regular(write_file).ok()?, [0; 8]);
        file.read_exact_at(&mut word, 8 * ENDED_IN as u64).ok()?;
        Crash::repeated(u64::from_le_bytes(word))
    }

    fn repeated(word: u64) -> Option<Crash> {
        Crash::decode(word).filter(|_| word & REPEATED != 0)
    }

    /// Whether an active guest of this `age` should have `delivered` the request, and has not. A
    /// compromised guest may have noted one that never comes.
    pub(crate) fn is_invented(self, delivered: OrderNumber, age: Micros) -> bool {
        self.order > delivered && age >= CRASH_NOTE_KEPT
    }

    /// One word, so that no kill can tear the note. It holds order numbers below 2^51.
    fn encode(self) -> u64 {
        (self.order.0.wrapping_mul(MAX_CLIENTS as u64) | u64::from(self.client.0)) & !REPEATED
    }

    fn decode(word: u64) -> Option<Crash> {
        let (order, client) = ((word & !REPEATED) / MAX_CLIENTS as u64, word % MAX_CLIENTS as u64);
        (order > 0).then_some(Crash { order: OrderNumber(order), client: ClientId(client as u32) })
    }
}

impl fmt::Display for Crash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "request {} of client {}", self.order.0, self.client.0)
    }
}

/// Reads and logs the note of the previous guest. Returns the request that is to blame, if any.
pub(crate) fn take_note(header: &impl WordsMut) -> Option<Crash> {
    let last = Crash::decode(header.load(EXECUTING, Relaxed));
    header.store(EXECUTING, 0, Relaxed);
    if let Some(last) = last {
        let is_again = Crash::decode(header.load(ENDED_IN, Relaxed)) == Some(last);
        header.store(ENDED_IN, last.encode() | if is_again { REPEATED } else { 0 }, Relaxed);
        if is_again {
            tracing::error!(
                "this server's guests keep ending in {last}; trying it again. If most servers log \
                 this number, see \"A request crashes every guest\" in \
                 docs/tasks/troubleshooting.md"
            );
        } else {
            tracing::info!("the previous guest ended during {last}, which need not be the cause");
        }
    }
    Crash::repeated(header.load(ENDED_IN, Relaxed))
}

/// Clears the note once an active guest of this `age` has `delivered` its request, or never will.
pub(crate) fn clear_if_passed(header: &impl WordsMut, delivered: OrderNumber, age: Micros) {
    let noted = Crash::decode(header.load(ENDED_IN, Relaxed));
    if noted.is_some_and(|noted| noted.order <= delivered || noted.is_invented(delivered, age)) {
        header.store(ENDED_IN, 0, Relaxed);
    }
}

/// An application whose requests are noted while they run.
pub(crate) struct Noting<W> {
    pub(crate) inner: Box<dyn Application>,
    pub(crate) header: W,
}

impl<W: WordsMut> Noting<W> {
    /// A panic leaves the note in place.
    fn noted(
        &mut self,
        message: &Delivered<'_>,
        execute: impl FnOnce(&mut dyn Application) -> Vec<u8>,
    ) -> Vec<u8> {
        let note = Crash { order: message.order, client: message.id.client };
        self.header.store(EXECUTING, note.encode(), Relaxed);
        compiler_fence(SeqCst);
        let reply = execute(&mut *self.inner);
        compiler_fence(SeqCst);
        self.header.store(EXECUTING, 0, Relaxed);
        reply
    }
}

#[deny(clippy::missing_trait_methods)]
impl<W: WordsMut + Send> Application for Noting<W> {
    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        self.noted(message, |inner| inner.execute(message))
    }

    fn execute_in_lane(&mut self, lane: ClientId, message: &Delivered<'_>) -> Vec<u8> {
        self.noted(message, |inner| inner.execute_in_lane(lane, message))
    }

    fn application_name(&self) -> &str {
        self.inner.application_name()
    }

    fn query(&self, query: &Query<'_>) -> Option<Vec<u8>> {
        self.inner.query(query)
    }

    fn query_shared(&self, query: &Query<'_>) -> Option<Bytes> {
        self.inner.query_shared(query)
    }

    fn poll(&self, client: ClientId, payload: &[u8]) -> protocol::application::Polled {
        self.inner.poll(client, payload)
    }

    fn work_of(&self, client: ClientId, payload: &[u8]) -> u64 {
        self.inner.work_of(client, payload)
    }

    fn last_work(&self) -> u64 {
        self.inner.last_work()
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        self.inner.snapshot()
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        self.inner.restore(chunks)
    }

    fn advance(&mut self, micros: u64) {
        self.inner.advance(micros);
    }

    fn waits_for_lease_clock(&self) -> bool {
        self.inner.waits_for_lease_clock()
    }

    fn allows_marks(&self) -> bool {
        self.inner.allows_marks()
    }

    fn has_upkeep(&self) -> bool {
        self.inner.has_upkeep()
    }

    fn footprint(&self) -> Option<Footprint> {
        self.inner.footprint()
    }

    fn keep_parts(&mut self, parts: Vec<Arc<Part>>) -> Vec<Arc<Part>> {
        self.inner.keep_parts(parts)
    }

    fn replaced_bytes(&self) -> u64 {
        self.inner.replaced_bytes()
    }

    fn take_clients_with_news(&mut self) -> Vec<ClientId> {
        self.inner.take_clients_with_news()
    }

    fn news(&self, client: ClientId) -> OrderNumber {
        self.inner.news(client)
    }

    fn news_preview(&self, client: ClientId) -> Vec<u8> {
        self.inner.news_preview(client)
    }

    fn has_news_by_lane(&self) -> bool {
        self.inner.has_news_by_lane()
    }

    fn on_lane_closed(&mut self, lane: ClientId) {
        self.inner.on_lane_closed(lane);
    }

    fn on_cluster_restored(&mut self, time: Micros) {
        self.inner.on_cluster_restored(time);
    }

    fn gauges(&self) -> Vec<(String, u64)> {
        self.inner.gauges()
    }

    fn order_is_public(&self) -> bool {
        self.inner.order_is_public()
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
    use std::sync::Arc;

    use protocol::application::{Log, OrderId};
    use shared_registers::words::VecWords;

    use super::*;

    const CLIENT: ClientId = ClientId(MAX_CLIENTS as u32 - 1);

    /// Runs a guest up to the end of a request, or into it. Returns what its successor blames.
    fn run(header: &Arc<VecWords>, order: u64, dies: bool) -> Option<Crash> {
        let mut guest = Noting { inner: Box::new(Log), header: header.clone() };
        let id = OrderId { client: CLIENT, session: 1, count: 1 };
        let message = Delivered { order: OrderNumber(order), id, time: Micros(0), payload: b"" };
        let _ = catch_unwind(AssertUnwindSafe(|| {
            guest.noted(&message, |_| if dies { resume_unwind(Box::new(())) } else { Vec::new() })
        }));
        take_note(header)
    }

    #[test]
    fn u10_only_a_second_end_in_the_same_request_blames_it() {
        let header = Arc::new(VecWords::new(32));
        for (order, dies) in [(5, false), (5, false), (6, true), (7, true), (6, false)] {
            assert_eq!(run(&header, order, dies), None, "{order}");
        }
        let blamed = Some(Crash { order: OrderNumber(7), client: CLIENT });
        assert_eq!(run(&header, 7, true), blamed);
        clear_if_passed(&header, OrderNumber(6), Micros(0));
        assert_eq!(take_note(&header), blamed);
        clear_if_passed(&header, OrderNumber(7), Micros(0));
        assert_eq!(run(&header, 7, true), None, "it was executed in between");
    }

    #[test]
    fn u10_an_invented_note_does_not_stay() {
        let header = VecWords::new(32);
        header.store(ENDED_IN, u64::MAX, Relaxed);
        let note = take_note(&header).unwrap();
        assert!(!note.is_invented(OrderNumber(1), Micros(0)));
        assert!(!note.is_invented(note.order, CRASH_NOTE_KEPT));
        clear_if_passed(&header, OrderNumber(1), CRASH_NOTE_KEPT);
        assert_eq!(take_note(&header), None);
    }
}
