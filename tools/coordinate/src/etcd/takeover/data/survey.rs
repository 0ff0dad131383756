//! Examines a snapshot on the machine of its member: what etcd holds, and which users it has.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use etcd_snapshot::{Auth, Digest, KeyHashes, Snapshot};
use serde::{Deserialize, Serialize};

use super::inward::unreadable;
use super::is_of_patroni;
use crate::etcd::import;
use crate::etcd::limits::{MAX_NAMED_USERS, MAX_NOTED_USER_BYTES};
use crate::etcd::takeover::member::system;

const USERS_FILE: &str = "users.json";

#[derive(Serialize, Deserialize)]
pub(super) struct Survey {
    pub(super) keys: u64,
    /// The size of the snapshot.
    pub(super) bytes: u64,
    /// About the size of the keys without their history.
    pub(super) live_bytes: u64,
    pub(super) users: u64,
    pub(super) roles: u64,
    pub(super) has_patroni: bool,
    pub(super) untested_release: Option<String>,
    /// How long the pass over the keys took. That over a stopped member's takes as long.
    pub(super) hashing: Duration,
}

/// The `output` gets the leases.
pub(super) fn survey(snapshot: &Snapshot<File>, output: &mut dyn Write) -> Result<Survey> {
    let began = Instant::now();
    let (mut keys, mut has_patroni) = (KeyHashes::default(), false);
    let (mut writes, mut written_bytes) = (0, 0);
    let mut changes = snapshot.changes().map_err(unreadable)?;
    while let Some(change) = changes.next_change().map_err(unreadable)? {
        has_patroni |= is_of_patroni(&change.key);
        if let Some(new) = &change.new {
            writes += 1;
            written_bytes += (change.key.len() + new.value.len()) as u64;
        }
        keys.add(&change).map_err(unreadable)?;
    }
    let keys = keys.digest().count;
    let hashing = began.elapsed();
    write_leases(snapshot, output)?;
    let summary = snapshot.summary();
    Ok(Survey {
        keys,
        bytes: summary.bytes,
        live_bytes: written_bytes / writes.max(1) * keys,
        users: summary.users,
        roles: summary.roles,
        has_patroni,
        untested_release: import::untested_release(summary).map(Into::into),
        hashing,
    })
}

/// They can be too many for a message.
pub(super) fn write_leases(snapshot: &Snapshot<File>, output: &mut dyn Write) -> Result<()> {
    let leases = snapshot.leases(usize::MAX).map_err(unreadable)?;
    let pairs = Vec::from_iter(leases.iter().map(|lease| (lease.id, lease.ttl_s)));
    Ok(serde_json::to_writer(output, &pairs)?)
}

/// A digest of each user and role, by the words that name it in a message.
fn digests(snapshot: &Snapshot<File>) -> Result<BTreeMap<String, Digest>> {
    let auth = snapshot.auth(MAX_NOTED_USER_BYTES).map_err(unreadable)?;
    let users = auth.users.into_iter().map(|user| {
        (format!("the user {:?}", user.name), Auth { users: vec![user], ..Auth::default() })
    });
    let roles = auth.roles.into_iter().map(|role| {
        (format!("the role {:?}", role.name), Auth { roles: vec![role], ..Auth::default() })
    });
    let switch = Auth { is_enabled: auth.is_enabled, ..Auth::default() };
    let all = users.chain(roles).chain([("whether authentication is on".into(), switch)]);
    Ok(all.map(|(name, part)| (name, Digest::of_passwords(part))).collect())
}

/// O12: notes the users before the alarm.
pub(super) fn note_users(snapshot: &Snapshot<File>, dir: &Path) -> Result<()> {
    system::write(&dir.join(USERS_FILE), &serde_json::to_vec(&digests(snapshot)?)?[..], 0o600)
}

pub(super) fn has_noted_users(dir: &Path) -> bool {
    dir.join(USERS_FILE).exists()
}

/// What was added, changed or removed since that note.
pub(super) fn changed_users(snapshot: &Snapshot<File>, dir: &Path) -> Result<BTreeSet<String>> {
    let path = dir.join(USERS_FILE);
    let noted: BTreeMap<String, Digest> = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(BTreeSet::new()),
        read => serde_json::from_slice(&read?)
            .with_context(|| format!("{} is damaged", path.display()))?,
    };
    let now = digests(snapshot)?;
    let changed = noted.keys().chain(now.keys()).filter(|name| noted.get(*name) != now.get(*name));
    Ok(changed.cloned().collect())
}

pub(crate) fn forget_users(dir: &Path) -> Result<()> {
    system::remove(&dir.join(USERS_FILE))
}

/// `None` if nothing has changed.
pub(super) fn warning(changed: &BTreeSet<String>) -> Option<String> {
    let named = Vec::from_iter(changed.iter().take(MAX_NAMED_USERS).map(String::as_str)).join(", ");
    let more = match changed.len().saturating_sub(MAX_NAMED_USERS) {
        0 => String::new(),
        count => format!(", and {count} more"),
    };
    (!changed.is_empty()).then(|| {
        format!(
            "warning: this has changed in etcd since the take-over began: {named}{more}; review it \
             with `etcdctl user get` and `etcdctl role get`, because etcd 3.4 and 3.5 let anybody \
             change users while the alarm is raised"
        )
    })
}
