//! etcd's settings go in, and the variables of a front end in its place come out. They are checked
//! by the code that starts a front end.

use std::fs;
use std::net::ToSocketAddrs;

use anyhow::{Error, Result};
use cluster_tools::error::bad_input;
use coordination_etcd::{Address, EtcdVersion, Ports};

use super::certificates::{self, ORIGINAL};
use super::effective::{Effective, LISTENERS, variable};
use crate::etcd::access::ALLOW_ANYONE;
use crate::etcd::flags::{self, Meaning};
use crate::etcd::settings::Settings;
use crate::etcd::sources::Sources;
use crate::etcd::takeover::types::{FrontEnd, unrecognised};

/// Lower ports need a privilege that the front end does not have.
const FIRST_PLAIN_PORT: u16 = 1024;
/// The file has been read, and the others become options of the space.
const NOT_PASSED: [&str; 5] = [
    "config-file",
    "auto-compaction-mode",
    "auto-compaction-retention",
    "max-request-bytes",
    "quota-backend-bytes",
];
const HEADER: &str = "\
# The settings of the etcd that `difato etcd take-over` has replaced. Those in etcd.conf override
# them. The unit difato-etcd-certificates keeps copies of the ORIGINAL files for the front end.
";

/// The flags that mean something to a front end, with their values.
fn passed(settings: &Effective) -> Vec<(&'static str, String)> {
    // In Go, 0.0.0.0 also takes connections over IPv6.
    let has_both = fs::read("/proc/sys/net/ipv6/bindv6only").is_ok_and(|it| it == b"0\n");
    let names = flags::all().filter(|flag| flag.meaning != Meaning::Ignored).map(|flag| flag.name);
    let with_value = |name| match settings.get(name)? {
        urls if has_both && LISTENERS.contains(&name) => {
            Some((name, urls.replace("//0.0.0.0:", "//[::]:")))
        }
        value => Some((name, value.into())),
    };
    names.filter(|name| !NOT_PASSED.contains(name)).filter_map(with_value).collect()
}

/// The text of an `EnvironmentFile` of systemd.
pub(super) fn text(settings: &Effective, front_end: &FrontEnd) -> String {
    let mut words = Vec::new();
    words.push(format!("--space={}", front_end.space));
    if front_end.requires_auth {
        words.push("--require-auth".into());
    }
    if front_end.allows_plain_http {
        words.push("--allow-plain-http".into());
    }
    let version = front_end.etcd_version.as_ref().and_then(|it| it.parse::<EtcdVersion>().ok());
    if let Some(version) = version.filter(|version| *version > EtcdVersion::default()) {
        words.push(format!("--etcd-version={version}"));
    }
    let mut text = HEADER.to_string() + &line("TAKEN_OVER_ARGS", &words.join(" "));
    // The variable stands for the flag, at which release 0.7.0 would not start after a downgrade.
    if !front_end.requires_auth && !unguarded_urls(settings).is_empty() {
        text += &line(ALLOW_ANYONE, "true");
    }
    for (name, value) in passed(settings) {
        if certificates::FLAGS.contains(&name) {
            text += &line(&variable(ORIGINAL, name), &value);
            text += &line(&variable("ETCD", name), &certificates::copy_of(name));
        } else if name == "advertise-client-urls" {
            text += &line(&variable("ETCD", name), &advertised(settings.urls(name), front_end));
        } else {
            text += &line(&variable("ETCD", name), &value);
        }
    }
    text
}

/// Adds the other members' URLs, because Patroni and others take their endpoints from this list.
fn advertised(mut urls: Vec<String>, front_end: &FrontEnd) -> String {
    for url in &front_end.client_urls {
        if !urls.contains(url) {
            urls.push(url.clone());
        }
    }
    urls.join(",")
}

fn line(name: &str, value: &str) -> String {
    format!("{name}=\"{}\"\n", value.replace('\\', "\\\\").replace('"', "\\\""))
}

/// Refuses settings with which a front end would not start. Returns sentences for the plan.
pub(super) fn check(settings: &Effective, allows_plain_http: bool) -> Result<Vec<String>> {
    let mut notes = Vec::new();
    for name in LISTENERS {
        for url in settings.urls(name) {
            if let Some(why) = obstacle(&url) {
                return Err(unrecognised(format!("etcd listens on {url}, but {why}")));
            }
            if name == "listen-metrics-urls" || !is_exposed(&url) {
                continue;
            }
            if !allows_plain_http {
                return Err(bad_input(format!(
                    "etcd listens on {url}, without TLS beyond loopback; switch TLS on, or if you \
                     trust that network, give --allow-plain-http"
                )));
            }
            notes.push(format!(
                "As with etcd, {url} has no TLS. Whoever can listen on that network sees all keys, \
                 values and passwords that pass, and can change them, although the space may be \
                 encrypted."
            ));
        }
    }
    let warnings = try_out(settings, allows_plain_http).map_err(|why| {
        unrecognised(format!("a front end would not start with etcd's settings: {why}"))
    })?;
    notes.extend(warnings.iter().map(|note| format!("The front end warns: {note}.")));
    Ok(notes)
}

/// Whether a front end with these settings needs `--allow-plain-http`.
pub(super) fn has_plain_http(settings: &Effective) -> bool {
    let for_clients = LISTENERS.into_iter().filter(|name| *name != "listen-metrics-urls");
    for_clients.flat_map(|name| settings.urls(name)).any(|url| is_exposed(&url))
}

/// The URLs beyond loopback at which etcd asks programs for no certificate.
pub(super) fn unguarded_urls(settings: &Effective) -> Vec<String> {
    let has_authority = settings.get("trusted-ca-file").is_some();
    let is_unguarded = |url: &String| {
        let checks_certificates = has_authority && url.starts_with("https://");
        !checks_certificates
            && url.parse().is_ok_and(|address: Address| address.is_beyond_loopback())
    };
    let for_clients = LISTENERS.into_iter().filter(|name| *name != "listen-metrics-urls");
    for_clients.flat_map(|name| settings.urls(name)).filter(is_unguarded).collect()
}

fn is_exposed(url: &str) -> bool {
    let address = url.strip_prefix("http://").and_then(|rest| rest.to_socket_addrs().ok()?.next());
    address.is_some_and(|address| !address.ip().is_loopback())
}

fn obstacle(url: &str) -> Option<&'static str> {
    let (scheme, rest) = url.split_once("://")?;
    if scheme.starts_with("unix") {
        return Some("a take-over cannot move Unix sockets");
    }
    let address = rest.to_socket_addrs().ok()?.next()?;
    (address.port() < FIRST_PLAIN_PORT).then_some("a front end may not use a port below 1024")
}

/// Loads the files for TLS, and binds each address. It takes free ports, since etcd has its own.
fn try_out(settings: &Effective, allows_plain_http: bool) -> Result<Vec<String>> {
    let passed = passed(settings).into_iter();
    let variables = passed.map(|(name, value)| (variable("ETCD", name).into(), value.into()));
    let Settings { mut ports, tls, mut notes, .. } =
        Settings::new(&Sources::read(&[], variables)?)?;
    ports.allows_plain_http = allows_plain_http;
    for address in ports.listen.iter_mut().chain(&mut ports.unlisted).chain(&mut ports.monitoring) {
        *address = with_free_port(address)?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _entered = runtime.enter();
    notes.extend_from_slice(Ports::open(&ports, tls.as_ref())?.warnings());
    Ok(notes)
}

fn with_free_port(address: &Address) -> Result<Address> {
    let url = address.to_string();
    format!("{}0", url.trim_end_matches(|c: char| c.is_ascii_digit())).parse().map_err(Error::msg)
}
