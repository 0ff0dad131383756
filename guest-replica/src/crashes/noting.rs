//! Wraps the application, and notes each call in the write file's header while it runs (U10).

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::compiler_fence;

use protocol::application::{Application, Bytes, Delivered, Footprint, Malformed, Polled, Query};
use protocol::snapshot::Part;
use shared_registers::ids::{ClientId, Micros, OrderNumber};
use shared_registers::layout::write::{EXECUTED, EXECUTING};
use shared_registers::words::WordsMut;

use super::note::{Call, CrashNote};

const NOBODY: ClientId = ClientId(0);

/// An application whose calls are noted while they run.
pub(crate) struct Noting<W> {
    inner: Box<dyn Application>,
    place: Place<W>,
    last_work: u64,
}

/// Where the application is in the order of requests, and where that is noted.
struct Place<W> {
    header: W,
    /// The request that runs, or else the next one.
    order: OrderNumber,
}

impl<W: WordsMut> Place<W> {
    /// A panic leaves the note in place.
    fn noted<T>(&self, call: Call, client: ClientId, run: impl FnOnce() -> T) -> T {
        self.header.store(EXECUTING, CrashNote::new(call, self.order, client).encode(), Relaxed);
        compiler_fence(SeqCst);
        let result = run();
        compiler_fence(SeqCst);
        self.header.store(EXECUTING, 0, Relaxed);
        result
    }
}

impl<W: WordsMut> Noting<W> {
    pub(crate) fn new(inner: Box<dyn Application>, header: W) -> Noting<W> {
        Noting { inner, place: Place { header, order: OrderNumber(1) }, last_work: 0 }
    }

    /// `last_work` runs before the reply leaves, so it counts as a part of the request.
    fn request(
        &mut self,
        message: &Delivered<'_>,
        execute: impl FnOnce(&mut dyn Application) -> Vec<u8>,
    ) -> Vec<u8> {
        self.place.order = message.order;
        let run = || (execute(&mut *self.inner), self.inner.last_work());
        let (reply, work) = self.place.noted(Call::Execute, message.id.client, run);
        let header = &self.place.header;
        header.store(EXECUTED, header.load(EXECUTED, Relaxed).max(message.order.0), Relaxed);
        (self.last_work, self.place.order) = (work, message.order.next());
        reply
    }
}

#[deny(clippy::missing_trait_methods)]
impl<W: WordsMut + Send> Application for Noting<W> {
    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        self.request(message, |inner| inner.execute(message))
    }

    fn execute_in_lane(&mut self, lane: ClientId, message: &Delivered<'_>) -> Vec<u8> {
        self.request(message, |inner| inner.execute_in_lane(lane, message))
    }

    fn last_work(&self) -> u64 {
        self.last_work
    }

    fn starts_after(&mut self, last: OrderNumber) {
        self.place.order = last.next();
        self.place.noted(Call::Restore, NOBODY, || self.inner.starts_after(last));
    }

    fn application_name(&self) -> &str {
        self.place.noted(Call::ApplicationName, NOBODY, || self.inner.application_name())
    }

    fn query(&self, query: &Query<'_>) -> Option<Vec<u8>> {
        self.place.noted(Call::Query, query.client, || self.inner.query(query))
    }

    fn query_shared(&self, query: &Query<'_>) -> Option<Bytes> {
        self.place.noted(Call::Query, query.client, || self.inner.query_shared(query))
    }

    fn poll(&self, client: ClientId, payload: &[u8]) -> Polled {
        self.place.noted(Call::Poll, client, || self.inner.poll(client, payload))
    }

    fn work_of(&self, client: ClientId, payload: &[u8]) -> u64 {
        self.place.noted(Call::WorkOf, client, || self.inner.work_of(client, payload))
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        self.place.noted(Call::Snapshot, NOBODY, || self.inner.snapshot())
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        self.place.noted(Call::Restore, NOBODY, || self.inner.restore(chunks))
    }

    fn advance(&mut self, micros: u64) {
        self.place.noted(Call::Advance, NOBODY, || self.inner.advance(micros));
    }

    fn waits_for_lease_clock(&self) -> bool {
        self.place.noted(Call::WaitsForLeaseClock, NOBODY, || self.inner.waits_for_lease_clock())
    }

    fn allows_marks(&self) -> bool {
        self.place.noted(Call::AllowsMarks, NOBODY, || self.inner.allows_marks())
    }

    fn has_upkeep(&self) -> bool {
        self.place.noted(Call::HasUpkeep, NOBODY, || self.inner.has_upkeep())
    }

    fn footprint(&self) -> Option<Footprint> {
        self.place.noted(Call::Footprint, NOBODY, || self.inner.footprint())
    }

    fn keep_parts(&mut self, parts: Vec<Arc<Part>>) -> Vec<Arc<Part>> {
        self.place.noted(Call::KeepParts, NOBODY, || self.inner.keep_parts(parts))
    }

    fn replaced_bytes(&self) -> u64 {
        self.place.noted(Call::ReplacedBytes, NOBODY, || self.inner.replaced_bytes())
    }

    fn take_clients_with_news(&mut self) -> Vec<ClientId> {
        self.place.noted(Call::TakeClientsWithNews, NOBODY, || self.inner.take_clients_with_news())
    }

    fn news(&self, client: ClientId) -> OrderNumber {
        self.place.noted(Call::News, client, || self.inner.news(client))
    }

    fn news_preview(&self, client: ClientId) -> Vec<u8> {
        self.place.noted(Call::NewsPreview, client, || self.inner.news_preview(client))
    }

    fn has_news_by_lane(&self) -> bool {
        self.place.noted(Call::HasNewsByLane, NOBODY, || self.inner.has_news_by_lane())
    }

    fn on_lane_closed(&mut self, lane: ClientId) {
        self.place.noted(Call::OnLaneClosed, NOBODY, || self.inner.on_lane_closed(lane));
    }

    fn on_cluster_restored(&mut self, time: Micros) {
        self.place.noted(Call::OnClusterRestored, NOBODY, || self.inner.on_cluster_restored(time));
    }

    fn gauges(&self) -> Vec<(String, u64)> {
        self.place.noted(Call::Gauges, NOBODY, || self.inner.gauges())
    }

    fn check_invariants(&self) {
        self.inner.check_invariants();
    }

    fn order_is_public(&self) -> bool {
        self.place.noted(Call::OrderIsPublic, NOBODY, || self.inner.order_is_public())
    }
}
