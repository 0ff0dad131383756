//! Turns the ledger into parts of a snapshot, and back (section 6). Only parts that have changed
//! are made anew.
//!
//! The groups of [`CLIENTS_PER_PART`] clients come first. After the switch or the first `OPEN`, a
//! mark follows, and then the lanes of each key that has had any. After a seal, the next
//! generation's id comes last. Heads are little-endian:
//!
//! ```text
//! group: first client u32 | clients u32 | per client: entry
//! mark:  2^32 - 1
//! lanes: 2^32 - 2 | client u32 | lanes
//! seal:  2^32 - 3 | cluster id
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use shared_registers::codec::{Malformed, Put, Reader};
use shared_registers::crypto::{ClusterId, Digest};
use shared_registers::ids::{ClientId, Micros, OrderNumber};
use shared_registers::limits::MAX_CLIENTS;

use super::entry::{Bodies, Entry};
use super::lanes::Lanes;
use super::{Client, Last, Ledger};
use crate::lanes::recipient;
use crate::limits::CLIENTS_PER_PART;
use crate::snapshot::{Kind, Part};

const MARK: u32 = u32::MAX;
const LANES: u32 = u32::MAX - 1;
const SEAL: u32 = u32::MAX - 2;

enum Decoded {
    Group(usize, Vec<Entry>),
    Mark,
    Lanes(usize, Lanes),
    Seal(ClusterId),
}

/// Takes a head off the front of `from`.
fn decode(from: &mut Reader<'_>, bodies: Bodies<'_>) -> Result<Decoded, Malformed> {
    match from.u32()? {
        MARK => Ok(Decoded::Mark),
        LANES => Ok(Decoded::Lanes(from.u32()? as usize, Lanes::decode(from, bodies)?)),
        SEAL => Ok(Decoded::Seal(ClusterId(*from.array()?))),
        first => {
            let clients = from.u32()? as usize;
            if clients == 0 || clients > CLIENTS_PER_PART {
                return Err(Malformed);
            }
            let group = (0..clients).map(|_| Entry::decode(from, bodies));
            Ok(Decoded::Group(first as usize, group.collect::<Result<_, _>>()?))
        }
    }
}

fn decode_part(part: &Part) -> Result<Decoded, Malformed> {
    let mut bodies = part.bodies().iter();
    decode(&mut Reader::new(part.head()), &mut |_, _| bodies.next().cloned().ok_or(Malformed))
}

/// How long the head of a part is.
pub(crate) fn head_bytes(part: &[u8]) -> Result<usize, Malformed> {
    let mut from = Reader::new(part);
    decode(&mut from, &mut |_, _| Ok(Bytes::new()))?;
    Ok(part.len() - from.left())
}

/// The replies that follow a head. They must match the head.
pub(crate) fn bodies(head: &[u8], rest: &Bytes) -> Result<Vec<Bytes>, Malformed> {
    let (mut bodies, mut rest) = (Vec::new(), rest.clone());
    decode(&mut Reader::new(head), &mut |digest, len| {
        if rest.get(..len).is_none_or(|body| Digest::of(&[body]) != digest) {
            return Err(Malformed);
        }
        bodies.push(rest.split_to(len));
        Ok(Bytes::new())
    })?;
    if rest.is_empty() { Ok(bodies) } else { Err(Malformed) }
}

/// Compares replies in memory with the digests in their head.
pub(crate) fn check_bodies(head: &[u8], bodies: &[Bytes]) -> Result<(), Malformed> {
    let mut bodies = bodies.iter();
    let decoded = decode(&mut Reader::new(head), &mut |digest, _| {
        bodies.next().filter(|body| Digest::of(&[body]) == digest).cloned().ok_or(Malformed)
    });
    decoded.map(drop)
}

/// What a restored cluster keeps of a part: each client's last request, but no reply, lane or seal.
pub(crate) fn without_replies(part: &Part) -> Result<Option<Arc<Part>>, Malformed> {
    rewound(part, &BTreeMap::new())
}

/// [`without_replies`], with an `earlier` last request for some clients (U10).
pub(crate) fn rewound(
    part: &Part,
    earlier: &BTreeMap<ClientId, Last>,
) -> Result<Option<Arc<Part>>, Malformed> {
    Ok(match decode_part(part)? {
        Decoded::Group(first, group) => {
            let bare = |(client, entry): (usize, &Entry)| {
                let last = *earlier.get(&ClientId(client as u32)).unwrap_or(&entry.last);
                Entry { last, ..Entry::default() }
            };
            Some(group_part(first, Vec::from_iter((first..).zip(&group).map(bare)).iter()))
        }
        Decoded::Mark => Some(make(MARK, |_, _| {})),
        Decoded::Lanes(..) | Decoded::Seal(_) => None,
    })
}

/// The names under which the application knows the open lanes of a part (M8).
pub(crate) fn open_lanes_in(part: &Part) -> Result<Vec<ClientId>, Malformed> {
    let Decoded::Lanes(client, lanes) = decode_part(part)? else { return Ok(Vec::new()) };
    Ok(lanes.open.keys().map(|session| recipient(ClientId(client as u32), *session)).collect())
}

/// The next generation, if this is the part that a seal adds.
pub(crate) fn successor_in(part: &Part) -> Option<ClusterId> {
    let id = part.head().strip_prefix(&SEAL.to_le_bytes())?.try_into().ok()?;
    (part.entry().kind == Kind::Clients).then_some(ClusterId(id))
}

fn make(first: u32, rest: impl FnOnce(&mut Vec<u8>, &mut Vec<Bytes>)) -> Arc<Part> {
    let (mut head, mut bodies) = (first.to_le_bytes().to_vec(), Vec::new());
    rest(&mut head, &mut bodies);
    Arc::new(Part::new(Kind::Clients, head.into(), bodies))
}

fn group_part<'a>(first: usize, group: impl ExactSizeIterator<Item = &'a Entry>) -> Arc<Part> {
    make(first as u32, |head, bodies| {
        head.put_u32(group.len() as u32);
        group.for_each(|entry| entry.encode(head, bodies));
    })
}

impl Ledger {
    /// Its parts of a snapshot.
    pub fn parts(&mut self) -> Vec<Arc<Part>> {
        let mut parts = Vec::new();
        let groups = self.clients.chunks(CLIENTS_PER_PART).zip(&mut self.parts);
        for (at, (group, part)) in groups.enumerate() {
            let new = || group_part(at * CLIENTS_PER_PART, group.iter().map(|client| &client.own));
            parts.push(part.get_or_insert_with(new).clone());
        }
        parts.extend(self.is_marked.then(|| make(MARK, |_, _| {})));
        for (id, Client { lanes, lanes_part, .. }) in (0..).zip(&mut self.clients) {
            let Some(lanes) = lanes else { continue };
            let encode = |head: &mut Vec<u8>, bodies: &mut Vec<Bytes>| {
                head.put_u32(id);
                lanes.encode(head, bodies);
            };
            parts.push(lanes_part.get_or_insert_with(|| make(LANES, encode)).clone());
        }
        parts.extend(self.successor.map(|next| make(SEAL, |head, _| head.extend(next.0))));
        parts
    }

    #[cfg(feature = "canaries")]
    pub(crate) fn damage_cached_part(&mut self) {
        self.parts[0] = Some(Arc::new(self.parts()[0].damaged()));
    }

    /// Restores a ledger from snapshot parts, which must hold at least `clients` clients.
    pub fn restore(
        clients: u32,
        (delivered, time, skipped): (OrderNumber, Micros, u64),
        parts: &[Arc<Part>],
    ) -> Result<Ledger, Malformed> {
        let mut ledger = Ledger { delivered, time, skipped, ..Ledger::new(0) };
        for part in parts {
            let known = ledger.clients.len();
            match (decode_part(part)?, ledger.shares_keys) {
                (Decoded::Group(first, group), false)
                    if first == known && known.is_multiple_of(CLIENTS_PER_PART) =>
                {
                    let client = |own| Client { own, ..Client::default() };
                    ledger.clients.extend(group.into_iter().map(client));
                    ledger.parts.push(Some(part.clone()));
                }
                (Decoded::Mark, false) => (ledger.shares_keys, ledger.is_marked) = (true, true),
                (Decoded::Lanes(id, lanes), true) if id < known => {
                    let client = &mut ledger.clients[id];
                    (client.lanes, client.lanes_part) = (Some(lanes), Some(part.clone()));
                }
                (Decoded::Seal(next), _) => ledger.successor = Some(next),
                _ => return Err(Malformed),
            }
        }
        if !(clients as usize..=MAX_CLIENTS).contains(&ledger.clients.len()) {
            return Err(Malformed);
        }
        ledger.large = ledger.clients.iter().map(Client::large).sum();
        Ok(ledger)
    }
}
