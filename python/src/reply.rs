//! Replies of the service go in. Dictionaries for the data classes of `difato._data` come out.

use coordination_client::admin::Who;
use coordination_client::key_text::to_text;
use coordination_client::{self as service};
use pyo3::prelude::*;

#[derive(IntoPyObject)]
pub(crate) struct Entry {
    key: String,
    stored: Vec<u8>,
    created: u64,
    changed: u64,
    version: u64,
    owner: u32,
    readers: Option<Vec<u32>>,
    lease: Option<i64>,
    secret: bool,
}

impl From<service::Entry> for Entry {
    fn from(entry: service::Entry) -> Entry {
        let (key, stored) = (to_text(&entry.key), entry.value.to_vec());
        let service::Entry { created, changed, version, owner, readers, lease, secret, .. } = entry;
        Entry { key, stored, created, changed, version, owner, readers, lease, secret }
    }
}

pub(crate) fn convert_all<A, B: From<A>>(all: Vec<A>) -> Vec<B> {
    all.into_iter().map(B::from).collect()
}

#[derive(IntoPyObject)]
pub(crate) struct Event {
    revision: u64,
    key: String,
    entry: Option<Entry>,
    old: Option<Entry>,
}

impl From<service::Event> for Event {
    fn from(event: service::Event) -> Event {
        let (entry, old) = (event.new.map(Entry::from), event.old.map(Entry::from));
        Event { revision: event.at.revision, key: to_text(&event.key), entry, old }
    }
}

#[derive(Default, IntoPyObject)]
pub(crate) struct Outcome {
    count: u64,
    entries: Vec<Entry>,
    more: bool,
    number: Option<i64>,
}

impl From<service::batch::Outcome> for Outcome {
    fn from(outcome: service::batch::Outcome) -> Outcome {
        let empty = Outcome::default();
        match outcome {
            service::batch::Outcome::Get(service::batch::Found {
                entries, count, next, ..
            }) => Outcome { count, entries: convert_all(entries), more: next.is_some(), ..empty },
            service::batch::Outcome::Put { number, .. } => Outcome { count: 1, number, ..empty },
            service::batch::Outcome::Delete { deleted, .. } => Outcome { count: deleted, ..empty },
            service::batch::Outcome::Batch(_) => empty,
        }
    }
}

#[derive(IntoPyObject)]
pub(crate) struct LeaseInfo {
    id: i64,
    owner: u32,
    ttl: f64,
    remaining: f64,
    keys: Vec<String>,
}

impl From<service::calls::LeaseInfo> for LeaseInfo {
    fn from(info: service::calls::LeaseInfo) -> LeaseInfo {
        let (ttl, remaining) = (info.ttl_ms as f64 / 1e3, info.left_ms as f64 / 1e3);
        let keys = info.keys.iter().map(to_text).collect();
        LeaseInfo { id: info.number, owner: info.owner, ttl, remaining, keys }
    }
}

/// A right that is `None` is everybody's.
#[derive(FromPyObject, IntoPyObject)]
pub(crate) struct SpaceOptions {
    read: Option<Vec<u32>>,
    add: Option<Vec<u32>>,
    take: Option<Vec<u32>>,
    administer: Option<Vec<u32>>,
    owner_only: bool,
    max_bytes: u64,
    per_client: Option<u64>,
    drop_oldest: bool,
}

impl From<SpaceOptions> for service::admin::SpaceOptions {
    fn from(options: SpaceOptions) -> Self {
        let SpaceOptions { owner_only, max_bytes: bytes, per_client, drop_oldest, .. } = options;
        let rights = [options.read, options.add, options.take, options.administer];
        let [read, add, take, administer] = rights.map(|ids| ids.map_or(Who::All, Who::only));
        Self { read, add, take, administer, owner_only, bytes, per_client, drop_oldest }
    }
}

impl From<service::admin::SpaceOptions> for SpaceOptions {
    fn from(options: service::admin::SpaceOptions) -> Self {
        let service::admin::SpaceOptions { owner_only, bytes, per_client, drop_oldest, .. } =
            options;
        let rights = [options.read, options.add, options.take, options.administer];
        let [read, add, take, administer] = rights.map(|who| match who {
            Who::All => None,
            Who::Only(ids) => Some(Vec::from_iter(ids)),
        });
        Self { read, add, take, administer, owner_only, max_bytes: bytes, per_client, drop_oldest }
    }
}

#[derive(IntoPyObject)]
pub(crate) struct SpaceInfo {
    name: String,
    options: SpaceOptions,
    revision: u64,
    oldest: u64,
    entries: u64,
    used_bytes: u64,
}

impl From<service::admin::SpaceInfo> for SpaceInfo {
    fn from(info: service::admin::SpaceInfo) -> SpaceInfo {
        let service::admin::SpaceInfo {
            name, options, revision, oldest, entries, used_bytes, ..
        } = info;
        SpaceInfo { name, options: options.into(), revision, oldest, entries, used_bytes }
    }
}
