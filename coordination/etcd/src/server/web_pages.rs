//! Keeps out the web pages that run in a browser near the front end.
//!
//! A page can send requests to any address. By pointing its own name at that address, which is
//! called DNS rebinding, it can also read the answers, and so the decrypted values. A browser adds
//! `Origin` to each POST and WebSocket of a page, so refusing that header stops both. On loopback,
//! the `Host` is checked as well.

use std::net::IpAddr;

use hyper::header::{HOST, ORIGIN};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{Uri, Version};
use tonic::Status;

use super::routing::{authority, is_monitoring};
use super::websocket;
use crate::errors::Result;

/// From where a listener can be reached.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// A Unix socket, which no browser can open.
    Socket,
    Loopback,
    Network,
}

/// The names under which programs may call the front end.
#[derive(Default)]
pub(super) struct AllowedHosts {
    /// The names of `--host-whitelist`, without `*`.
    listed: Vec<String>,
    /// Whether `--host-whitelist` has `*`, or is not given.
    allows_any: bool,
    /// The hosts of the front end's own addresses.
    own: Vec<String>,
}

impl AllowedHosts {
    pub(super) fn new<'a>(given: &[String], own: impl Iterator<Item = &'a str>) -> AllowedHosts {
        let names = given.iter().filter(|name| *name != "*");
        let listed: Vec<String> = names.map(|name| plain(name)).collect();
        let allows_any = given.is_empty() || listed.len() < given.len();
        AllowedHosts { listed, allows_any, own: own.map(plain).collect() }
    }

    pub(super) fn check(&self, head: &Parts, reach: Reach, is_secure: bool) -> Result<()> {
        let host = authority(head);
        if head.headers.contains_key(ORIGIN) {
            self.check_origin(head, host.as_ref(), is_secure)?;
        }
        // With TLS the browser checks the name, and without TLS it does not speak HTTP/2.
        // Prometheus and load balancers may use any name for the machine.
        let is_exempt = is_secure
            || head.version == Version::HTTP_2
            || !head.headers.contains_key(HOST)
            || is_monitoring(head.uri.path());
        let host = host.map(|host| plain(host.host())).unwrap_or_default();
        if is_exempt || self.allows(&host, reach) {
            return Ok(());
        }
        Err(Status::permission_denied(if self.allows_any {
            "the Host header does not name this front end; on loopback, use its IP address, or \
             add the name to --advertise-client-urls"
        } else {
            "the Host header does not name this front end; add the name to --host-whitelist"
        }))
    }

    fn allows(&self, host: &str, reach: Reach) -> bool {
        match reach {
            Reach::Socket => true,
            _ if !self.allows_any => self.listed.iter().any(|listed| listed == host),
            Reach::Network => true,
            // `*` is etcd's default, so it stands in many configurations and must not open this.
            Reach::Loopback => self.is_trusted(host) || self.own.iter().any(|own| own == host),
        }
    }

    /// Many libraries for WebSockets send their URL as `Origin`. A page has that origin only if it
    /// came from the same name, so the name must be one that no stranger can point here.
    fn check_origin(&self, head: &Parts, host: Option<&Authority>, is_secure: bool) -> Result<()> {
        if !websocket::is_requested(head) {
            let why = "web pages may not use this port; send the request without an Origin header";
            return Err(Status::permission_denied(why));
        }
        let is_own = |host: &Authority| {
            let mut origins = head.headers.get_all(ORIGIN).iter();
            origins.all(|origin| is_origin_of(origin.as_bytes(), host, is_secure))
        };
        if host.is_some_and(|host| is_own(host) && self.is_trusted(&plain(host.host()))) {
            return Ok(());
        }
        Err(Status::permission_denied(
            "web pages may not use this port; send no Origin header, or one that equals Host and \
             names an IP address, localhost or a name in --host-whitelist",
        ))
    }

    fn is_trusted(&self, host: &str) -> bool {
        host == "localhost"
            || host.parse::<IpAddr>().is_ok()
            || self.listed.iter().any(|listed| listed == host)
    }
}

/// Without a port, `http://name` is another server than a front end with TLS under that name.
fn is_origin_of(origin: &[u8], host: &Authority, is_secure: bool) -> bool {
    Uri::try_from(origin).is_ok_and(|origin| {
        let has_own_scheme = match origin.scheme_str() {
            Some("https" | "wss") => true,
            Some("http" | "ws") => !is_secure || host.port().is_some(),
            _ => false,
        };
        has_own_scheme && origin.authority() == Some(host)
    })
}

/// Removes what does not tell two hosts apart: case, brackets and the final dot.
fn plain(host: &str) -> String {
    host.trim_matches(['[', ']']).trim_matches('.').to_ascii_lowercase()
}
