//! How one space of a state travels from the decoder to the command. Its values and its policy stay
//! encrypted on the way, because no decoder gets a key (W9).

use std::io::{self, ErrorKind};

use coordination::limits::{
    CAPACITY_PER_LEASE, MAX_CAPACITY, MAX_LISTED_CLIENTS, MAX_MESSAGE_BYTES,
};
use coordination::{
    Answer, Bytes, Entry, Key, KeyId, LeaseId, QueryReply, Range, Request, Revision, Service, Who,
};
use guest_replica::decoder::Channel;
use protocol::application::{Application, Query};
use shared_registers::ids::{ClientId, Micros};

use super::wire;
use crate::state::limits::NAME_BYTES;

/// No key, value or policy is longer than the request that wrote it.
const MAX_BYTES: u64 = MAX_MESSAGE_BYTES as u64;
/// No capacity has room for more leases.
const MAX_LEASES: usize = (4 * MAX_CAPACITY / CAPACITY_PER_LEASE) as usize;

/// One space of a backup.
pub struct SpaceContents {
    /// A revision that the cluster cannot have reached since the backup, as after a restore.
    pub unused_revision: Revision,
    /// The id of its key, if it is encrypted.
    pub key: Option<KeyId>,
    /// The clients that had the right `read`.
    pub readers: Who,
    /// Its policy, which is empty if it has none.
    pub policy: Bytes,
    /// The number of each lease, and its time in milliseconds.
    pub leases: Vec<(LeaseId, u64)>,
    /// The entries that were asked for, by key.
    pub entries: Vec<Entry>,
}

/// The decoder's side.
pub(super) fn send(to: &mut Channel, service: &Service, name: &str, now: Micros) -> io::Result<()> {
    let space = service.stored_space(name);
    to.send_flag(space.is_some())?;
    let Some(space) = space else { return Ok(()) };
    to.send_number(service.restore_clock(now).0.max(space.revision + 1))?;
    // If the service does not tell, every present reader counts as a new one.
    match readers_of(service, name).unwrap_or(Who::NOBODY) {
        Who::All => send_clients(to, None)?,
        Who::Only(clients) => send_clients(to, Some(&Vec::from_iter(clients)))?,
    }
    to.send_flag(space.protection.is_some())?;
    if let Some(protection) = space.protection {
        to.send_bytes(protection.key.to_string().as_bytes())?;
        to.send_bytes(&protection.policy)?;
    }
    to.send_number(space.leases.len() as u64)?;
    for lease in space.leases {
        to.send_number(lease.number as u64)?;
        to.send_number(lease.ttl_ms)?;
    }
    for entry in service.stored_entries(name) {
        to.send_flag(true)?;
        send_entry(to, &entry)?;
    }
    to.send_flag(false)
}

/// Asks as client 0, which sees the options of all spaces without their keys.
fn readers_of(service: &Service, name: &str) -> Option<Who> {
    let mut after = None;
    loop {
        let request = Request::Spaces { after }.encode();
        let reply = service.query(&Query::new(ClientId(0), &request, Micros(0)))?;
        let Ok(Answer::Spaces { spaces, .. }) = QueryReply::decode(&reply)?.reply.answer else {
            return None;
        };
        after = Some(spaces.last()?.name.clone());
        if let Some(space) = spaces.into_iter().find(|space| space.name == name) {
            return Some(space.options.read);
        }
    }
}

fn send_clients(to: &mut Channel, clients: Option<&[u32]>) -> io::Result<()> {
    to.send_flag(clients.is_some())?;
    let Some(clients) = clients else { return Ok(()) };
    to.send_number(clients.len() as u64)?;
    clients.iter().try_for_each(|client| to.send_number((*client).into()))
}

fn send_entry(to: &mut Channel, entry: &Entry) -> io::Result<()> {
    to.send_bytes(entry.key.as_bytes())?;
    to.send_bytes(&entry.value)?;
    for number in [entry.created, entry.changed, entry.version, entry.owner.into()] {
        to.send_number(number)?;
    }
    send_clients(to, entry.readers.as_deref())?;
    wire::send_optional(to, entry.lease.map(|lease| lease as u64))?;
    to.send_flag(entry.secret)
}

/// The command's side. It keeps only the entries in `range`. `None` if there is no such space.
pub(super) fn receive(from: &mut Channel, range: &Range) -> io::Result<Option<SpaceContents>> {
    if !from.flag()? {
        return Ok(None);
    }
    let unused_revision = from.count(i64::MAX as usize)? as u64;
    let readers = if from.flag()? { Who::only(clients(from)?) } else { Who::All };
    let (key, policy) = match from.flag()? {
        true => (Some(key_id(from)?), from.bytes(MAX_BYTES)?.into()),
        false => (None, Bytes::new()),
    };
    let mut leases = Vec::new();
    for _ in 0..from.count(MAX_LEASES)? {
        leases.push((from.number()? as LeaseId, from.number()?));
    }
    let (mut entries, mut previous) = (Vec::new(), Key::default());
    while from.flag()? {
        let entry = entry(from)?;
        if entry.key <= previous || entry.changed >= unused_revision {
            return Err(ErrorKind::InvalidData.into());
        }
        previous = entry.key.clone();
        if range.contains(&entry.key) {
            entries.push(entry);
        }
    }
    Ok(Some(SpaceContents { unused_revision, key, readers, policy, leases, entries }))
}

pub(super) fn key_id(from: &mut Channel) -> io::Result<KeyId> {
    let text = String::from_utf8(from.bytes(NAME_BYTES)?).ok();
    text.and_then(|text| text.parse().ok()).ok_or(ErrorKind::InvalidData.into())
}

fn entry(from: &mut Channel) -> io::Result<Entry> {
    Ok(Entry {
        key: Key::from_bytes(&from.bytes(MAX_BYTES)?).ok_or(ErrorKind::InvalidData)?,
        value: from.bytes(MAX_BYTES)?.into(),
        created: from.number()?,
        changed: from.number()?,
        version: from.number()?,
        owner: client(from)?,
        readers: from.flag()?.then(|| clients(from)).transpose()?,
        lease: wire::optional(from)?.map(|lease| lease as LeaseId),
        secret: from.flag()?,
    })
}

fn client(from: &mut Channel) -> io::Result<u32> {
    Ok(from.count(u32::MAX as usize)? as u32)
}

fn clients(from: &mut Channel) -> io::Result<Vec<u32>> {
    (0..from.count(MAX_LISTED_CLIENTS)?).map(|_| client(from)).collect()
}
