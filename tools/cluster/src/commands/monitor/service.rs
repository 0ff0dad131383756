//! The spaces and locks for `difato dashboard --client`. A client's reads and the servers' status
//! reports go in, and the JSON of `/api/service` comes out.
//!
//! The reads may be ordered, so they happen only while a page asks, and a space is read again
//! only if it has changed. No value leaves this module but that of a lock's holder.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use coordination::limits::REPORTED_WAITS;
use coordination::usage::Fill;
use coordination::waiters::{LOCK, LockId, Waits};
use coordination_client::admin::SpaceInfo;
use coordination_client::escape::escape;
use coordination_client::{Coordination, Entry, Error, Field, Key, Range, key};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::limits::{HOLDERS_SHOWN, LETTERS_SHOWN, SERVICE_INTERVAL, SERVICE_WAIT, SPACES_SHOWN};

/// What the page shows of the service.
#[derive(Serialize)]
pub(super) struct ServiceView {
    client: u32,
    /// Why the rest may be out of date.
    error: Option<String>,
    spaces: Vec<Space>,
    /// How many further spaces there are.
    more_spaces: usize,
    /// Further clients may wait.
    more_waits: bool,
}

#[derive(Clone, Serialize)]
struct Space {
    #[serde(skip)]
    id: u64,
    #[serde(skip)]
    revision: u64,
    name: String,
    entries: u64,
    used_bytes: u64,
    bytes: u64,
    drop_oldest: bool,
    /// `None` if the client may not read the space.
    locks: Option<Locks>,
    /// Why it cannot read them despite its right: the space's key is bad, or a value is forged.
    problem: Option<String>,
}

#[derive(Clone, Default, Serialize)]
struct Locks {
    held: Vec<Lock>,
    /// Not all holders are listed.
    more: bool,
}

#[derive(Clone, Serialize)]
struct Lock {
    #[serde(skip)]
    id: LockId,
    name: String,
    holders: Vec<Holder>,
    waiters: Vec<Waiter>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Holder {
    client: u32,
    token: u64,
    /// `None` for an entry that blocks the lock, but was not written by taking it.
    value: Option<String>,
}

#[derive(Clone, Serialize)]
struct Waiter {
    client: u32,
    waits: u64,
}

/// The dashboard's client, and what it has read last.
pub(super) struct Service {
    client: Coordination,
    read_at: Option<Instant>,
    error: Option<String>,
    spaces: Vec<Space>,
    more_spaces: usize,
}

impl Service {
    pub(super) fn connect(dir: &Path, client: u32) -> Result<Service> {
        let client = Coordination::connect(dir, Some(client))?;
        Ok(Service { client, read_at: None, error: None, spaces: Vec::new(), more_spaces: 0 })
    }

    pub(super) fn client(&self) -> Coordination {
        self.client.clone()
    }

    /// Reads again, unless the last reading is fresh.
    pub(super) async fn refresh(&mut self) {
        if self.read_at.is_some_and(|at| at.elapsed() < SERVICE_INTERVAL) {
            return;
        }
        self.error = match timeout(SERVICE_WAIT, self.read()).await {
            Ok(done) => done.err().map(|error| error.to_string()),
            Err(_) => Some("the cluster does not answer this page's client".to_owned()),
        };
        self.read_at = Some(Instant::now());
    }

    /// The last reading, with these waits.
    pub(super) fn view(&self, waits: &Waits) -> ServiceView {
        let mut spaces = self.spaces.clone();
        for lock in spaces.iter_mut().flat_map(|it| &mut it.locks).flat_map(|it| &mut it.held) {
            let own = waits.range((lock.id, 0)..=(lock.id, u32::MAX));
            lock.waiters = own.map(|(&(_, client), &waits)| Waiter { client, waits }).collect();
        }
        let (client, error) = (self.client.client_id(), self.error.clone());
        let more_waits =
            waits.values().fold(0, |all, count| count.saturating_add(all)) >= REPORTED_WAITS as u64;
        ServiceView { client, error, spaces, more_spaces: self.more_spaces, more_waits }
    }

    async fn read(&mut self) -> Result<(), Error> {
        let mut all = self.client.spaces().await?;
        all.sort_by_key(|it| {
            Reverse(Fill { used: it.used_bytes, limit: it.options.bytes }.percent())
        });
        let more_spaces = all.len().saturating_sub(SPACES_SHOWN);
        let mut reads = JoinSet::new();
        for info in all.into_iter().take(SPACES_SHOWN) {
            let known =
                self.spaces.iter().find(|it| (it.id, it.revision) == (info.id, info.revision));
            reads.spawn(read_space(self.client(), info, known.and_then(|it| it.locks.clone())));
        }
        let mut spaces: Vec<Space> =
            reads.join_all().await.into_iter().collect::<Result<_, _>>()?;
        spaces.sort_by(|one, other| one.name.cmp(&other.name));
        (self.spaces, self.more_spaces) = (spaces, more_spaces);
        Ok(())
    }
}

/// `known` are the space's locks, if they were read at this revision.
async fn read_space(
    client: Coordination,
    info: SpaceInfo,
    known: Option<Locks>,
) -> Result<Space, Error> {
    let (locks, problem) = match known {
        _ if !info.options.read.includes(client.client_id()) => (None, None),
        Some(locks) => (Some(locks), None),
        None => match read_locks(&client, &info).await {
            // One such space must not hide the others.
            Err(error @ (Error::SpaceKey { .. } | Error::Forged { .. })) => {
                (None, Some(error.to_string()))
            }
            locks => (Some(locks?), None),
        },
    };
    let SpaceInfo { id, name, options, revision, entries, used_bytes, .. } = info;
    let (bytes, drop_oldest) = (options.bytes, options.drop_oldest);
    Ok(Space { id, revision, name, entries, used_bytes, bytes, drop_oldest, locks, problem })
}

async fn read_locks(client: &Coordination, space: &SpaceInfo) -> Result<Locks, Error> {
    let list = client.space_unchecked(&space.name).list(Range::Under(key![LOCK]));
    let entries = list.limit(HOLDERS_SHOWN as u64 + 1).await?.entries;
    let mut held = BTreeMap::<Field, Vec<Holder>>::new();
    for entry in entries.iter().take(HOLDERS_SHOWN) {
        if let Some(name) = entry.key.fields().nth(1) {
            held.entry(name).or_default().push(Holder::new(entry));
        }
    }
    let lock = |(name, holders): (Field, _)| Lock {
        id: LockId::new(space.id, &Key::new([LOCK.into(), name.clone()])),
        name: match &name {
            Field::Text(text) => shorten(text.as_bytes()),
            other => shorten(other.to_string().as_bytes()),
        },
        holders,
        waiters: Vec::new(),
    };
    Ok(Locks { held: held.into_iter().map(lock).collect(), more: entries.len() > HOLDERS_SHOWN })
}

impl Holder {
    fn new(entry: &Entry) -> Holder {
        let fields = Vec::from_iter(entry.key.fields());
        let is_lock =
            matches!(fields[..], [_, Field::Text(_)] | [_, Field::Text(_), Field::Int(_)]);
        let is_holder = is_lock && entry.lease.is_some() && !entry.secret;
        let value = is_holder.then(|| shorten(&entry.value));
        Holder { client: entry.owner, token: entry.created, value }
    }
}

fn shorten(bytes: &[u8]) -> String {
    let text = escape(bytes);
    match text.char_indices().nth(LETTERS_SHOWN) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_holder_shows_its_value() {
        let value = |key, lease, secret| {
            let (value, readers) = ("é\n".repeat(LETTERS_SHOWN).into(), None);
            let (created, changed, version, owner) = Default::default();
            Holder::new(&Entry {
                key,
                value,
                created,
                changed,
                version,
                owner,
                readers,
                lease,
                secret,
            })
            .value
        };
        for key in [key![LOCK, "a"], key![LOCK, "a", 1]] {
            let shown = value(key.clone(), Some(1), false).unwrap();
            assert!(shown.starts_with(r"é\x0aé") && shown.chars().count() == LETTERS_SHOWN + 1);
            assert_eq!([value(key.clone(), None, false), value(key, Some(1), true)], [None, None]);
        }
        assert_eq!(value(key![LOCK, "a", "password"], Some(1), false), None);
    }
}
