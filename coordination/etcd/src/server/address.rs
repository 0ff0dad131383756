//! Addresses as people write them: a port, a host, both, or a URL.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

const DEFAULT_HOST: &str = "127.0.0.1";
const DEFAULT_PORT: u16 = 2379;

/// Where a front end listens, or where programs reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// Whether it uses TLS, if the text has said so.
    pub(crate) secure: Option<bool>,
    /// In lower case, and without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl Address {
    pub(super) fn is_wildcard(&self) -> bool {
        self.host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
    }
}

impl FromStr for Address {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Address, Self::Err> {
        const EXPECTED: &str = "expected HOST:PORT, or an http:// or https:// URL without a path";
        let text = text.trim().to_ascii_lowercase();
        let (secure, rest) = match text.split_once("://") {
            None => (None, &text[..]),
            Some(("http", rest)) => (Some(false), rest),
            Some(("https", rest)) => (Some(true), rest),
            Some(("unix" | "unixs", _)) => {
                return Err(
                    "a front end has no Unix sockets; expected HOST:PORT, or a URL with it",
                );
            }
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
        valid.then(|| Address { secure, host: host.into(), port }).ok_or(EXPECTED)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Address { secure, host, port } = self;
        let scheme = secure.map_or("", |secure| if secure { "https://" } else { "http://" });
        let (open, close) = if host.contains(':') { ("[", "]") } else { ("", "") };
        write!(f, "{scheme}{open}{host}{close}:{port}")
    }
}

#[cfg(test)]
mod tests;
