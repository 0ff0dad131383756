//! Resolves the servers that `cluster.toml` gives as `HOST:PORT` to socket addresses.
//!
//! Every server address is stored as a [`SocketAddr`]. A name may not resolve yet when the file is
//! read, and its address may change later. So a name is stored as a placeholder address, made from
//! its hash, which must be resolved before use. The placeholder is unroutable, so a caller that
//! forgets this reaches no wrong machine.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serializer};

use crate::crypto::Digest;
use crate::ids::ServerId;

/// The names that this process has read, by placeholder address.
static NAMES: Mutex<BTreeMap<IpAddr, String>> = Mutex::new(BTreeMap::new());

/// A lookup is repeated after 1, 2, 4, ... seconds, up to 2 to this power.
const SLOWEST: usize = 6;

/// The loopback address that Debian has in `/etc/hosts` for a machine's own name. Other machines
/// cannot reach it, so lookups leave it out.
const ITSELF: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1));

/// Parses `ADDRESS:PORT`, or returns the placeholder address for `NAME:PORT`.
pub fn from_text(place: &str) -> Result<SocketAddr, String> {
    // Require a letter: the resolver would read 127.1 as an address.
    let is_name = |host: &str| {
        host.contains(|c: char| c.is_ascii_alphabetic()) && !host.contains([':', '/', '[', ' '])
    };
    let (host, port) = place.rsplit_once(':').unwrap_or_default();
    match (place.parse(), port.parse()) {
        (Ok(address), _) => Ok(address),
        (_, Ok(port @ 1..)) if is_name(host) => {
            // `/etc/hosts` knows no name with a dot at its end.
            let host = host.trim_end_matches('.').to_ascii_lowercase();
            // Use the discard-only prefix `100::/64` of RFC 6666.
            let mut stand_in = [0; 16];
            stand_in[0] = 1;
            stand_in[8..].copy_from_slice(&Digest::of(&[host.as_bytes()]).0[..8]);
            let stand_in = IpAddr::from(stand_in);
            NAMES.lock().unwrap_or_else(PoisonError::into_inner).insert(stand_in, host);
            Ok(SocketAddr::new(stand_in, port))
        }
        _ => Err(format!("`{place}` is neither ADDRESS:PORT nor NAME:PORT")),
    }
}

/// The name and port, if `address` is a placeholder.
pub fn name_of(address: &SocketAddr) -> Option<String> {
    let names = NAMES.lock().unwrap_or_else(PoisonError::into_inner);
    Some(format!("{}:{}", names.get(&address.ip())?, address.port()))
}

/// The inverse of [`from_text`]: `NAME:PORT` for a placeholder, and otherwise `ADDRESS:PORT`.
pub fn to_text(address: &SocketAddr) -> String {
    name_of(address).unwrap_or_else(|| address.to_string())
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<SocketAddr, D::Error> {
    from_text(&String::deserialize(from)?).map_err(D::Error::custom)
}

pub(super) fn serialize<S: Serializer>(address: &SocketAddr, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(&to_text(address))
}

/// Resolves the names in `places` (indexed by server) repeatedly, until the receiver is dropped. A
/// name server may start late, and a replaced machine has a new address. Lookups can be slow, so
/// they run on their own thread.
pub fn look_up(places: Vec<SocketAddr>) -> Receiver<(ServerId, Result<SocketAddr, String>)> {
    let (sender, found) = sync_channel(places.len());
    let mut names: Vec<_> = ServerId::all(places.len()).zip(places).collect();
    names.retain(|(_, place)| name_of(place).is_some());
    if !names.is_empty() {
        thread::spawn(move || {
            for turn in 0.. {
                for (id, name) in &names {
                    if sender.send((*id, find(name, turn))).is_err() {
                        return;
                    }
                }
                thread::sleep(Duration::from_secs(1 << turn.min(SLOWEST)));
            }
        });
    }
    found
}

/// Resolves `place`. If the name has several addresses, `turn` rotates through them. An error is a
/// log line for a caller that retries.
pub fn find(place: &SocketAddr, turn: usize) -> Result<SocketAddr, String> {
    let Some(name) = name_of(place) else { return Ok(*place) };
    let cannot = |why| format!("cannot find {name}: {why}; trying again");
    let found = name.to_socket_addrs().map_err(|error| cannot(error.to_string()))?;
    let mut all: Vec<_> = found.filter(|address| address.ip() != ITSELF).collect();
    // Resolvers return addresses in any order. Sorting makes all machines begin with the same one.
    all.sort_unstable();
    let one = all.get(turn % all.len().max(1)).copied();
    one.ok_or_else(|| {
        cannot(format!("/etc/hosts maps it to {ITSELF}, which other machines cannot reach"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_addresses_or_names_with_a_port() {
        for good in ["10.0.0.1:7", "[fd00::1]:7", "localhost:7", "a-1.example:65535", "4a:7"] {
            assert_eq!(to_text(&from_text(good).unwrap()), good);
        }
        assert_eq!(from_text("Alpha.example.:7"), from_text("alpha.example:7"));
        assert_ne!(from_text("alpha.example:7"), from_text("beta.example:7"));
        let bad = "10.0.0.1 10.0.1:7 10.0.0.300:7 fd00::1:7 [fd00::1] alpha alpha:0 alpha:70000 :7 \
                   . http://alpha:7 alpha:7/ alpha:";
        for bad in bad.split_whitespace().chain([""]) {
            assert!(from_text(bad).unwrap_err().contains(&format!("`{bad}`")), "{bad}");
        }
    }

    #[test]
    fn names_are_looked_up_and_addresses_are_not() {
        let places = |texts: &[&str]| texts.iter().map(|text| from_text(text).unwrap()).collect();
        let found = look_up(places(&["10.0.0.1:7", "localhost:7", "no-such-name.invalid:7"]));
        for _ in 0..2 {
            let (id, address) = found.recv().unwrap();
            assert!(id == ServerId(1) && address.unwrap().ip().is_loopback());
            let (id, address) = found.recv().unwrap();
            assert!(id == ServerId(2) && address.unwrap_err().contains("no-such-name.invalid:7"));
        }
        assert!(look_up(places(&["10.0.0.1:7"])).recv().is_err());
    }
}
