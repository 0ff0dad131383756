//! Addresses as people write them: a port, a host, both, a URL, or the URL of a Unix socket.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::str::FromStr;

const DEFAULT_HOST: &str = "127.0.0.1";
const DEFAULT_PORT: u16 = 2379;

/// Where a front end listens, or where programs reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// Whether it uses TLS, if the text has said so.
    pub(crate) secure: Option<bool>,
    /// In lower case, and without brackets. For a Unix socket, its path as it was given.
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) is_socket: bool,
}

impl Address {
    /// As in etcd, all that follows the scheme is the path, even if it looks like a host and port.
    fn of_socket(text: &str) -> Option<Result<Address, &'static str>> {
        let (scheme, path) = text.split_once("://")?;
        let secure = match &scheme.to_ascii_lowercase()[..] {
            "unix" => Some(false),
            "unixs" => Some(true),
            _ => return None,
        };
        if path.is_empty() || path.contains(char::is_control) {
            return Some(Err("expected the path of a socket, as in unix:///run/etcd.sock"));
        }
        Some(Ok(Address { secure, host: path.into(), port: 0, is_socket: true }))
    }

    /// Whether other machines may reach a port with this address. A name that cannot be resolved
    /// counts as such an address.
    pub fn is_beyond_loopback(&self) -> bool {
        let is_loopback = |one: SocketAddr| one.ip().to_canonical().is_loopback();
        let resolve = || (&self.host[..], self.port).to_socket_addrs();
        !self.is_socket && !resolve().is_ok_and(|mut all| all.all(is_loopback))
    }

    pub(super) fn is_wildcard(&self) -> bool {
        !self.is_socket && self.host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
    }
}

impl FromStr for Address {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Address, Self::Err> {
        const EXPECTED: &str = "expected HOST:PORT, or an http:// or https:// URL without a path";
        if let Some(socket) = Address::of_socket(text.trim()) {
            return socket;
        }
        let text = text.trim().to_ascii_lowercase();
        let (secure, rest) = match text.split_once("://") {
            None => (None, &text[..]),
            Some(("http", rest)) => (Some(false), rest),
            Some(("https", rest)) => (Some(true), rest),
            Some(_) => return Err(EXPECTED),
        };
        let rest = rest.trim_end_matches('/');
        let is_ipv6 = |host: &str| host.parse::<Ipv6Addr>().is_ok();
        let (host, port) = match rest.rsplit_once(':') {
            _ if rest.is_empty() || rest.contains('/') => return Err(EXPECTED),
            Some((host, port)) if !rest.ends_with(']') && !is_ipv6(rest) => (host, Some(port)),
            _ if rest.bytes().all(|byte| byte.is_ascii_digit()) => ("", Some(rest)),
            _ => (rest, None),
        };
        let port = port.map_or(Ok(DEFAULT_PORT), str::parse);
        let port = port.map_err(|_| "the port must be a number from 0 to 65535")?;
        let host = if host.is_empty() { DEFAULT_HOST } else { host.trim_matches(['[', ']']) };
        let plain = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        let valid = is_ipv6(host) || (plain && !host.is_empty());
        valid.then(|| Address { secure, host: host.into(), port, is_socket: false }).ok_or(EXPECTED)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Address { secure, host, port, is_socket } = self;
        if *is_socket {
            return write!(f, "unix{}://{host}", if *secure == Some(true) { "s" } else { "" });
        }
        let scheme = secure.map_or("", |secure| if secure { "https://" } else { "http://" });
        let (open, close) = if host.contains(':') { ("[", "]") } else { ("", "") };
        write!(f, "{scheme}{open}{host}{close}:{port}")
    }
}

/// Where a connection comes from.
#[derive(Clone, Copy)]
pub(crate) enum PeerAddress {
    Tcp(SocketAddr),
    /// The user of the process at the other end of a Unix socket, if the system names it.
    Socket {
        uid: Option<u32>,
    },
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerAddress::Tcp(address) => address.fmt(f),
            PeerAddress::Socket { uid: Some(uid) } => write!(f, "a Unix socket (uid {uid})"),
            PeerAddress::Socket { uid: None } => f.write_str("a Unix socket"),
        }
    }
}

#[cfg(test)]
mod tests;
