//! Boots a machine that `vm/run-guest` has started. It has a network device in place of a relay.
//! Its host therefore provides two more files than [`crate::machine::boot`] lists:
//!
//! | what | where the host puts it | where it is laid out |
//! |---|---|---|
//! | [which guest](GuestConfig) | `/given/guest.toml` | the network device's address and routes |
//! | addresses of the names in `cluster.toml` | `/etc/hosts` | there |

mod network;

use std::net::{IpAddr, ToSocketAddrs};
use std::path::PathBuf;

use serde::Deserialize;
use shared_registers::cluster::{Cluster, Paths};

use crate::Options;
use crate::machine::boot::{FOLDER, VmError, given, lay_out, prepare_kernel};

const GUEST: &str = "guest.toml";

/// Which guest this is: `guest.toml` from the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GuestConfig {
    /// Its server's id.
    pub id: u16,
    /// The network prefix length of its payload address in `cluster.toml`.
    pub prefix: u8,
    /// The router to other payload networks, if there is one.
    #[serde(default)]
    pub gateway: Option<IpAddr>,
}

/// Reads which guest this is.
fn guest() -> Result<GuestConfig, VmError> {
    toml::from_str(&given::read(GUEST)?).map_err(|error| VmError::Config {
        item: GUEST.to_owned(),
        why: error.message().to_owned(),
    })
}

/// Prepares the virtual machine whose init this process is. Loads modules, finds the devices, reads
/// configuration and keys from the host, and configures the network. Returns the options for
/// [`run`](crate::run).
pub fn boot() -> Result<Options, VmError> {
    prepare_kernel()?;
    let guest = guest()?;
    let wrong = |why| VmError::Config { item: given::CLUSTER.to_owned(), why };
    let cluster = Cluster::parse(&given::read(given::CLUSTER)?).map_err(wrong)?;
    let (me, _) = cluster.server(guest.id).map_err(|error| wrong(error.to_string()))?;
    let address = look_up(&cluster.payload_addresses()[usize::from(me.0)]).map_err(wrong)?;
    network::set_up(address, guest.prefix, guest.gateway)?;
    lay_out(&Paths::new(FOLDER), me)?;
    Ok(Options { dir: PathBuf::from(FOLDER), id: me.0 })
}

/// The address of `HOST:PORT`. Where that is a name, the host has put it into `/etc/hosts`.
fn look_up(payload: &str) -> Result<IpAddr, String> {
    let found = payload.to_socket_addrs().map(|mut all| all.next());
    let why = match found {
        Ok(Some(address)) => return Ok(address.ip()),
        Ok(None) => "it has no address".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(format!("cannot look up this guest's own address, {payload}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guests_own_address_may_be_a_name() {
        assert_eq!(look_up("10.99.1.1:7000"), Ok([10, 99, 1, 1].into()));
        assert!(look_up("localhost:7000").unwrap().is_loopback());
        let why = look_up("no-port").unwrap_err();
        assert!(why.contains("own address, no-port"), "{why}");
    }

    #[test]
    fn a_guest_is_told_who_it_is_and_nothing_that_it_does_not_know() {
        let parse = toml::from_str::<GuestConfig>;
        let guest = parse("id = 2\nprefix = 24\ngateway = \"10.7.0.254\"").unwrap();
        let gateway = Some("10.7.0.254".parse().unwrap());
        assert_eq!(guest, GuestConfig { id: 2, prefix: 24, gateway });
        assert_eq!(parse("id = 0\nprefix = 8").unwrap().gateway, None);
        for wrong in ["id = 0", "prefix = 8", "id = -1\nprefix = 8", "id = 0\nprefix = 8\nx = 1"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
