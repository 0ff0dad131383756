//! The state machine that servers run. Ordered requests and the lease clock go in. Replies, news
//! and snapshots come out.
//!
//! | module | purpose |
//! |---|---|
//! | `dispatch` | which code answers an ordered command |
//! | `store`, `items`, `snapshot` | the state as bytes |
//! | `spaces`, `space`, `entries`, `history`, `sorted` | spaces, their history and their indexes |
//! | `changing`, `floors` | partial changes of a space, and what outlives its deletion |
//! | `large`, `retention` | the large limits, and how long history is kept with them |
//! | `levels`, `footprint`, `capacity` | the level, the size of the state, and its bound |
//! | `defragmentation` | how room comes back after a scattered delete |
//! | `rights`, `budget` | what a client may do, and how much of it |
//! | `work` | how heavy a request is, for the turns in a batch |
//! | `conditions`, `reading`, `execution` | the tests, reads and changes of a batch |
//! | `filtering` | reads that are filtered and sorted |
//! | `receipts` | how a write's long reply is rebuilt after the servers have dropped it |
//! | `querying` | reads that are not ordered |
//! | `feeding` | polls for the next changes |
//! | `leases` | leases and their end |
//! | `tickets`, `waits`, `watches`, `interest` | clients that wait for something |
//! | `collecting`, `lanes` | how they get it, and which of their processes does |
//! | `restoring`, `importing` | a restored backup, and entries from elsewhere |
//! | `exporting` | what a command reads from a backup |
//! | `moving` | who decides whether a space's data has moved from etcd, or back |
//! | `protection`, `converting` | encrypted spaces, and how a space gets a new key |
//! | `copying`, `switching` | how it gets one while programs run |
//! | `scrubbing` | how its old values then leave the state's bytes |
//! | `invariants` | what always holds, for tests |

mod budget;
mod canary;
mod capacity;
mod changing;
mod collecting;
mod conditions;
mod converting;
mod copying;
mod defragmentation;
mod dispatch;
mod entries;
mod execution;
mod exporting;
mod feeding;
mod filtering;
mod floors;
mod footprint;
mod history;
mod importing;
mod interest;
mod invariants;
mod items;
mod lanes;
mod large;
mod leases;
mod levels;
mod moving;
mod protection;
mod querying;
mod reading;
mod receipts;
mod restoring;
mod retention;
mod rights;
mod scrubbing;
mod snapshot;
mod sorted;
mod space;
mod spaces;
mod store;
mod switching;
mod tickets;
mod waits;
mod watches;
mod work;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use protocol::application::{
    Application, ClientId, Delivered, Footprint, Malformed, Micros, OrderNumber, Polled, Query,
};
use protocol::snapshot::Part;
use serde::{Deserialize, Serialize};

use self::budget::Budget;
pub use self::exporting::StoredSpace;
use self::floors::Floors;
pub(crate) use self::items::Version;
use self::lanes::Lanes;
use self::leases::Leases;
use self::moving::Moves;
use self::protection::Caller;
use self::reading::View;
use self::receipts::Receipts;
use self::rights::Rights;
use self::space::SpaceId;
use self::spaces::Spaces;
use self::store::{ItemId, Store};
use self::tickets::{Handle, Tickets};
use self::waits::Queues;
use crate::kept_buffer::KeptBuffer;
use crate::limits::{
    DEFAULT_ENTRY_BYTES, HISTORY_CHANGES, LARGE_MESSAGE_BYTES, MASS_DELETION_KEYS, MAX_REPLY_BYTES,
    PASSED_PER_DELETED, READ_BYTES, SEGMENT_BYTES, TOTAL_BYTES,
};
use crate::rules::{self, Rules};
use crate::validation::Allowed;
use crate::wire::{self, Command, Delivery};
use crate::{
    DEFAULT_SPACE, ETCD_SPACE, Error, LeaseId, NAME, Position, Preview, Request, Revision,
    Settings, SpaceOptions, Who,
};

/// The limits that tests and simulations shrink, to reach them with little data. They must be the
/// same on all servers, and must never change.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// See [`SEGMENT_BYTES`].
    pub segment_bytes: usize,
    /// See [`HISTORY_CHANGES`]. [`MASS_DELETION_KEYS`] shrinks with it.
    pub history_changes: usize,
    /// See [`READ_BYTES`].
    pub page_bytes: usize,
    /// See [`MAX_REPLY_BYTES`].
    pub reply_bytes: usize,
}

impl Default for Sizes {
    fn default() -> Sizes {
        Sizes {
            segment_bytes: SEGMENT_BYTES,
            history_changes: HISTORY_CHANGES,
            page_bytes: READ_BYTES,
            reply_bytes: MAX_REPLY_BYTES,
        }
    }
}

/// The small, often changing part of the state. Every snapshot holds it anew.
#[derive(Clone, Serialize, Deserialize)]
struct Head {
    /// The lease clock.
    clock_us: u64,
    settings: Settings,
    last_space: SpaceId,
    last_lease: LeaseId,
    /// For each client, the last order number that concerned its waits and watches.
    news: BTreeMap<u32, u64>,
}

/// The coordination service. The default is the first state of a cluster without large limits.
pub struct Service {
    sizes: Sizes,
    head: Head,
    /// New spaces begin above this revision. It is 0 unless the cluster was restored.
    revision_floor: Revision,
    floors: Floors,
    rules: &'static Rules,
    /// The most bytes of the footprint. It is set if and only if the level is above 0.
    capacity: Option<u64>,
    store: Store,
    spaces: Spaces,
    leases: Leases,
    tickets: Tickets,
    queues: Queues,
    lanes: Lanes,
    receipts: Receipts,
    moves: Moves,
    /// L8: the tickets that have had news since the last request.
    unannounced: BTreeSet<Handle>,
    /// Set while leases end without a request. Not part of the state.
    is_between_requests: bool,
    /// The items of the entries that the last batch has returned. Not part of the state.
    returned_items: Vec<ItemId>,
    /// The order number of the request that is being executed. Not part of the state.
    order: u64,
    /// The footprint before that request. Not part of the state.
    footprint_before: u64,
    /// The estimated work of that request. Not part of the state.
    last_work: u64,
    /// For the results of queries. Not part of the state.
    list_buffer: KeptBuffer,
    /// The clients and lanes whose news the server has not fetched. Not part of the state.
    announced: BTreeSet<u32>,
    /// Reports to the operator, and when it last did for each space. Not part of the state.
    warn: fn(&str),
    warned_us: BTreeMap<SpaceId, u64>,
}

impl Default for Service {
    fn default() -> Service {
        Service::with_sizes(Sizes::default())
    }
}

impl Service {
    /// A new service with other limits than the real ones.
    pub fn with_sizes(sizes: Sizes) -> Service {
        let settings = Settings { creators: Who::NOBODY, max_entry_bytes: DEFAULT_ENTRY_BYTES };
        let news = BTreeMap::new();
        let head = Head { clock_us: 0, settings, last_space: 0, last_lease: 0, news };
        let mut service = Service::without_spaces(sizes, head);
        let open = SpaceOptions::open_to(Who::All);
        let undivided = SpaceOptions { per_client: Some(TOTAL_BYTES), ..open.clone() };
        for (name, options) in [(DEFAULT_SPACE, open), (ETCD_SPACE, undivided)] {
            service.create_space(0, name, options).expect("client 0 can create the first spaces");
        }
        service
    }

    fn without_spaces(sizes: Sizes, head: Head) -> Service {
        Service {
            sizes,
            head,
            revision_floor: 0,
            floors: Floors::default(),
            store: Store::new(sizes.segment_bytes),
            spaces: Spaces::default(),
            leases: Leases::default(),
            tickets: Tickets::default(),
            queues: Queues::default(),
            lanes: Lanes::default(),
            receipts: Receipts::default(),
            moves: Moves::new(),
            unannounced: BTreeSet::new(),
            is_between_requests: false,
            returned_items: Vec::new(),
            order: 0,
            footprint_before: 0,
            last_work: 0,
            list_buffer: KeptBuffer::new(LARGE_MESSAGE_BYTES),
            rules: &rules::SMALL,
            capacity: None,
            announced: BTreeSet::new(),
            warn: |_| {},
            warned_us: BTreeMap::new(),
        }
    }

    /// The first state of a cluster that has large limits from the start.
    pub fn with_large_limits() -> Service {
        let mut service = Service::default();
        service.raise_limits();
        service
    }

    /// Sets where it reports that a budget has dropped history.
    pub fn warning_to(self, warn: fn(&str)) -> Service {
        Service { warn, ..self }
    }

    /// The lease clock, in microseconds.
    pub fn clock_us(&self) -> u64 {
        self.head.clock_us
    }

    /// Whether the lease exists. Below level 4, one that has run out ends with the next request.
    pub fn has_lease(&self, space: &str, lease: LeaseId) -> bool {
        self.spaces.find(space).is_some_and(|id| self.leases.get(id, lease).is_ok())
    }

    fn validate(&self, request: &Request) -> Result<(), Error> {
        request.validate_within(self.rules.space_bytes, self.allowed())
    }

    fn allowed(&self) -> Allowed {
        let Rules { allows_wide_batches, knows_filters, allows_long_batches, .. } = *self.rules;
        Allowed { wide: allows_wide_batches, filters: knows_filters, long: allows_long_batches }
    }

    fn rights(&self, space: SpaceId, client: u32) -> Rights {
        Rights::of(client, &self.spaces.get(space).options)
    }

    fn view<'a>(&'a self, space: SpaceId, client: u32, work: &'a mut Budget) -> View<'a> {
        let rights = self.rights(space, client);
        View::new(self.rules, &self.store, self.spaces.get(space), rights, work)
    }

    /// With large limits, the number of keys from which a deletion is a mass deletion. That may
    /// pass over the whole space, so the number grows with the space.
    fn mass_deletion_keys(&self, id: SpaceId) -> Option<usize> {
        let least = MASS_DELETION_KEYS * self.sizes.history_changes.min(HISTORY_CHANGES);
        let for_space = self.spaces.get(id).entries.len() / PASSED_PER_DELETED;
        self.rules.has_mass_deletions.then(|| least.div_ceil(HISTORY_CHANGES).max(for_space).max(1))
    }

    fn commit_if_changed(&mut self, id: SpaceId) {
        if self.spaces.get(id).count_uncommitted() > 0 {
            self.commit(id);
        }
    }

    /// Completes the next revision of a space, and tells the waits and watches that it concerns.
    fn commit(&mut self, id: SpaceId) {
        let space = self.spaces.get_mut(id);
        if space.entries.holds_any() {
            // A key that was written again has no room for its held entry to return to.
            let written = space.uncommitted().filter(|change| change.new.is_some());
            for key in Vec::from_iter(written.map(|change| change.key.clone())) {
                space.entries.release(&mut self.store, &key);
            }
        }
        let (queues, mut watches) = space.concerned();
        let at = Position::after(space.head.revision);
        // A mass deletion adds nothing to the memory, so it need not free anything.
        let added_changes = space.uncommitted().count();
        space.head.revision += 1;
        self.retain_history(id, added_changes);
        let space = self.spaces.get(id);
        self.queues.wake(queues);
        // News would tell a client that has lost its right when the entries change.
        watches.retain(|watch| space.options.read.includes(watch.client));
        for watch in watches {
            self.alert(watch, at);
        }
    }

    fn execute_from(&mut self, lane: Option<u32>, message: &Delivered<'_>) -> Vec<u8> {
        self.order = message.order.0;
        self.last_work = 0;
        self.footprint_before = self.measure().all();
        self.announce_earlier_news();
        self.expire_leases();
        self.serve_waits();
        let client = message.id.client;
        let (envelope, command) =
            wire::decode(message.payload, client.0, Delivery::Ordered, self.rules);
        if let (Some(lane), Command::Basic { request, .. }) = (lane, &command) {
            self.follow_run(lane, client.0, request);
        }
        let caller = Caller { client: client.0, envelope: envelope.as_ref() };
        let needs_receipt = self.rules.keeps_receipts
            && matches!(&command, Command::Basic { request, .. } if request.needs_receipt());
        let cancelled_in = self.space_of_cancel(client.0, &command);
        let response = self.dispatch(caller, command);
        if needs_receipt {
            self.keep_receipt(message.id, &response, cancelled_in);
        }
        self.serve_waits();
        self.settle();
        let next_expiry_us =
            self.leases.next_end_us().map(|end| end.saturating_sub(self.head.clock_us));
        let news = lane.map_or_else(|| self.news(client).0, |lane| self.news_in_reply(lane));
        response.encode(news, next_expiry_us)
    }
}

impl Application for Service {
    fn application_name(&self) -> &str {
        NAME
    }

    fn advance(&mut self, micros: u64) {
        self.head.clock_us = self.head.clock_us.saturating_add(micros);
        self.receipts.expire(self.head.clock_us);
        self.expire_without_request();
        self.do_upkeep();
        self.approach_capacity();
        self.defragment();
    }

    fn allows_marks(&self) -> bool {
        self.rules.allows_marks
    }

    fn has_upkeep(&self) -> bool {
        self.spaces.with_garbage().is_some()
            || self.exceeds_capacity()
            || self.is_defragmenting()
            || self.has_leases_to_expire()
    }

    fn footprint(&self) -> Option<Footprint> {
        Some(Footprint::new(self.measure().all(), self.capacity()))
    }

    fn keep_parts(&mut self, parts: Vec<Arc<Part>>) -> Vec<Arc<Part>> {
        self.store.keep_parts(parts)
    }

    fn replaced_bytes(&self) -> u64 {
        self.store.replaced
    }

    fn waits_for_lease_clock(&self) -> bool {
        self.leases.last_end_us() > Some(self.head.clock_us) || self.spaces.need_upkeep()
    }

    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        self.execute_from(None, message)
    }

    fn query(&self, query: &Query<'_>) -> Option<Vec<u8>> {
        self.answer_query(query).map(Vec::from)
    }

    fn query_shared(&self, query: &Query<'_>) -> Option<Bytes> {
        self.answer_query(query)
    }

    fn poll(&self, client: ClientId, payload: &[u8]) -> Polled {
        self.answer_poll(client.0, payload).unwrap_or(Polled::Declined)
    }

    fn work_of(&self, client: ClientId, payload: &[u8]) -> u64 {
        self.estimate_work(client.0, payload)
    }

    fn last_work(&self) -> u64 {
        self.last_work
    }

    fn has_news_by_lane(&self) -> bool {
        true
    }

    fn execute_in_lane(&mut self, lane: ClientId, message: &Delivered<'_>) -> Vec<u8> {
        self.execute_from(Some(lane.0), message)
    }

    fn on_lane_closed(&mut self, lane: ClientId) {
        self.lanes.remove(lane.0);
    }

    fn take_clients_with_news(&mut self) -> Vec<ClientId> {
        std::mem::take(&mut self.announced).into_iter().map(ClientId).collect()
    }

    fn news(&self, client: ClientId) -> OrderNumber {
        let of_lane = || self.lanes.all.get(&client.0).map(|lane| lane.news);
        OrderNumber(self.head.news.get(&client.0).copied().or_else(of_lane).unwrap_or(0))
    }

    fn news_preview(&self, client: ClientId) -> Vec<u8> {
        let preview = match self.lanes.all.get(&client.0) {
            Some(lane) => self.preview(self.tickets.of_run(lane.run)),
            None => self.preview(self.outside_lanes(client.0)),
        };
        if preview == Preview::default() { Vec::new() } else { preview.encode() }
    }

    fn on_cluster_restored(&mut self, time: Micros) {
        self.footprint_before = self.measure().all();
        self.begin_restored(time);
        self.settle();
    }

    fn gauges(&self) -> Vec<(String, u64)> {
        let waits = crate::waiters::to_gauges(self.waits_for_locks());
        let keys = crate::usage::keys_to_gauges(self.encrypted_spaces());
        let of_spaces = self.spaces.gauges().chain(waits).chain(keys).chain(self.move_gauges());
        self.level_gauges().chain(of_spaces).collect()
    }

    fn order_is_public(&self) -> bool {
        false
    }

    fn check_invariants(&self) {
        invariants::check(self);
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        self.to_chunks()
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        *self = Service::from_chunks(self.sizes, chunks).ok_or(Malformed)?.warning_to(self.warn);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
