//! Finds addresses that other machines cannot use. The servers' addresses go in, and warnings come
//! out. They are no errors, because one machine can have all the addresses.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result};
use cluster_folder::Folder;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::SockaddrStorage;
use shared_registers::cluster::{ServerAddresses, names};

use crate::error::bad_input;

/// Whether the addresses of one network name more than one machine.
pub(crate) fn span_machines(servers: &[ServerAddresses]) -> bool {
    let machines = |list: Vec<SocketAddr>| {
        BTreeSet::from_iter(list.iter().filter(|address| !is_local(address)).map(SocketAddr::ip))
    };
    networks(servers).into_iter().any(|(_, _, list)| machines(list).len() > 1)
}

/// The name or address without its port, as `ssh` takes it.
pub(crate) fn machine(address: &SocketAddr) -> String {
    let text = names::to_text(address);
    let (host, _port) = text.rsplit_once(':').expect("an address has a port");
    host.trim_matches(['[', ']']).to_owned()
}

/// One sentence for each network that cannot work across machines, although it seems meant to.
pub(crate) fn warnings(servers: &[ServerAddresses]) -> Vec<String> {
    let warning = |(network, who, list): (&str, &str, Vec<SocketAddr>)| {
        let local = names::to_text(list.iter().find(|address| is_local(address))?);
        let outward = |address: &SocketAddr| !is_local(address) || address.ip().is_unspecified();
        (span_machines(servers) || list.iter().any(outward)).then(|| {
            format!(
                "{who} on other machines cannot connect to the {network} address {local}, so this \
                 cluster works only on one machine; for several machines, give each server an \
                 address that the others can reach, with --{network} or in cluster.toml"
            )
        })
    };
    networks(servers).into_iter().filter_map(warning).collect()
}

/// Each network's name, who connects there, and its addresses.
fn networks(servers: &[ServerAddresses]) -> [(&'static str, &'static str, Vec<SocketAddr>); 2] {
    [
        ("trusted", "host agents", servers.iter().map(|server| server.trusted).collect()),
        ("payload", "guests and clients", servers.iter().map(|server| server.payload).collect()),
    ]
}

/// Whether every machine takes the address for its own.
pub(crate) fn is_local(address: &SocketAddr) -> bool {
    let ip = address.ip().to_canonical();
    let name = names::name_of(address).unwrap_or_default();
    ip.is_loopback() || ip.is_unspecified() || format!(".{name}").contains(".localhost:")
}

/// The hosts and guests of a trial cluster have loopback addresses of their own, and no ssh.
pub(crate) fn is_trial(folder: &Folder) -> bool {
    let mut servers = folder.cluster.servers.iter();
    servers.all(|server| is_local(&server.trusted) && server.trusted.ip() != server.payload.ip())
}

const HOST_PORT: u16 = 7000;
const GUEST_PORT: u16 = 7001;

/// The addresses of each machine's host agent and guest.
pub(crate) fn of_machines(words: &[String]) -> Result<Vec<(SocketAddr, SocketAddr)>> {
    let is_separator = |c: char| c == ',' || c.is_whitespace();
    let machines = words.iter().flat_map(|word| word.split(is_separator));
    let hosts = machines.filter(|machine| !machine.is_empty()).map(address);
    hosts.map(|host| host.map(|host| (host, SocketAddr::new(host.ip(), GUEST_PORT)))).collect()
}

/// The address of a machine's host agent.
fn address(machine: &str) -> Result<SocketAddr> {
    let bare = machine.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let is_name = machine.starts_with(|c: char| c.is_ascii_alphanumeric())
        && machine.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    let found = match bare.unwrap_or(machine).parse::<IpAddr>() {
        Ok(ip) => (!ip.is_unspecified()).then(|| SocketAddr::new(ip, HOST_PORT)),
        Err(_) if is_name => names::from_text(&format!("{machine}:{HOST_PORT}")).ok(),
        Err(_) => None,
    };
    found.ok_or_else(|| {
        let advice = if machine.contains('@') {
            "; put the user for ssh into ~/.ssh/config"
        } else if names::from_text(machine).is_ok() {
            "; for other ports than 7000 and 7001, use --trusted and --payload"
        } else {
            ""
        };
        bad_input(format!("{machine:?} is not the name or the address of a machine{advice}"))
    })
}

/// Whether this machine has the address.
pub(crate) fn is_here(address: &SocketAddr) -> Result<bool, String> {
    let found = names::find(address, 0).map_err(|why| why.replace("; trying again", ""))?;
    let (ip, own) = (found.ip().to_canonical(), own_addresses().map_err(|it| format!("{it:#}"))?);
    Ok(ip.is_loopback() || ip.is_unspecified() || own.contains(&ip))
}

fn own_addresses() -> Result<Vec<IpAddr>> {
    let ip = |address: SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|it| it.ip().into());
        v4.or(address.as_sockaddr_in6().map(|it| it.ip().into()))
    };
    let interfaces = getifaddrs().context("cannot list this machine's addresses")?;
    Ok(interfaces.filter_map(|interface| ip(interface.address?)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_addresses_are_named_only_where_other_machines_need_them() {
        let (local, one, three) =
            ("127.0.1.1 localhost [::1]", "alpha alpha alpha", "a b 10.0.0.3");
        let cases: [(&str, &str, &[&str]); 9] = [
            (local, local, &[]),
            (local, one, &[]),
            (one, local, &[]),
            (three, three, &[]),
            (local, three, &["trusted address 127.0.1.1:7"]),
            (three, local, &["payload address 127.0.1.1:7"]),
            ("a a LocalHost", one, &["trusted address localhost:7"]),
            (local, "0.0.0.0 0.0.0.0 [::]", &["payload address 0.0.0.0:7"]),
            (local, "a b [::ffff:127.0.0.1]", &["trusted address", "payload address"]),
        ];
        for (trusted, payload, expected) in cases {
            let address = |host| names::from_text(&format!("{host}:7")).unwrap();
            let pairs = trusted.split(' ').map(address).zip(payload.split(' ').map(address));
            let servers =
                pairs.map(|(trusted, payload)| ServerAddresses { id: 0, trusted, payload });
            let found = warnings(&Vec::from_iter(servers));
            let all_named = found.iter().zip(expected).all(|(line, words)| line.contains(words));
            assert!(found.len() == expected.len() && all_named, "{trusted}, {payload}: {found:?}");
        }
    }
}
