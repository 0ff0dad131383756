//! The values of etcd's settings go in, and checked settings of a front end come out. A security
//! setting that cannot be honoured is an error.

use std::time::Duration;

use anyhow::Result;
use cluster_tools::error::bad_input;
use coordination_client::limits::{LARGE_ENTRY_BYTES, MAX_SPACE_BYTES, WIDE_OPERATIONS};
use coordination_etcd::{Address, BCRYPT_COSTS, PortSettings, TlsFiles, TlsPolicy, TlsVersion};

use super::limits::PROGRESS_INTERVALS;
use super::sources::{Given, Sources};
use super::wanted_space::WantedSpace;

const DEFAULT_ADDRESS: &str = "127.0.0.1:2379";

/// What etcd's settings ask of a front end.
pub(super) struct Settings {
    pub(super) ports: PortSettings,
    pub(super) tls: Option<TlsFiles>,
    pub(super) front: coordination_etcd::Settings,
    pub(super) space: WantedSpace,
    /// Lines for the log about what is not applied.
    pub(super) notes: Vec<String>,
}

impl Settings {
    pub(super) fn new(sources: &Sources) -> Result<Settings> {
        refuse_what_is_missing(sources)?;
        let mut notes = sources.unused();
        notes.extend(fixed_limits(sources));
        Ok(Settings {
            tls: tls_files(sources)?,
            ports: ports(sources)?,
            front: front(sources)?,
            space: WantedSpace::new(sources),
            notes,
        })
    }
}

/// Refuses the features of etcd that a front end does not have, and that it must not go without.
fn refuse_what_is_missing(sources: &Sources) -> Result<()> {
    let refuse = |given: &Given, why: &str| Err(bad_input(format!("{}: {why}", given.label)));
    if let Some(given) = sources.get("version") {
        return refuse(given, "this is not etcd; run `difato --version`");
    }
    if let Some(given) = sources.get("auto-tls").filter(|_| sources.get("cert-file").is_none())
        && given.boolean()?
    {
        return refuse(
            given,
            "a front end does not generate certificates; give --cert-file and --key-file",
        );
    }
    let trusted = sources.get("trusted-ca-file").map(Given::path);
    if let Some(given) = sources.get("ca-file").filter(|given| Some(given.path()) != trusted) {
        return refuse(given, "etcd 3.4 has dropped this setting; give --trusted-ca-file instead");
    }
    if let Some(given) = sources.get("auth-token").filter(|it| it.text() != "simple") {
        let why = "JWT is not supported, and the usual tokens are valid at all front ends; \
                   remove the setting";
        return refuse(given, why);
    }
    if let Some(given) = sources.get("proxy").filter(|it| it.text() != "off") {
        return refuse(given, "a front end is not a proxy, and allows writes; remove the setting");
    }
    Ok(())
}

fn front(sources: &Sources) -> Result<coordination_etcd::Settings> {
    // 0 stands for the default.
    let number = |name| -> Result<Option<u64>> {
        let Some(given) = sources.get(name) else { return Ok(None) };
        let number = given.text().parse().map_err(|_| given.invalid("expected a whole number"))?;
        Ok(Some(number).filter(|number| *number > 0))
    };
    let mut front = coordination_etcd::Settings::default();
    if let Some(most) = number("max-txn-ops")? {
        front.max_txn_ops = most.min(WIDE_OPERATIONS as u64) as usize;
    }
    if let Some(seconds) = number("auth-token-ttl")? {
        front.token_ttl = Duration::from_secs(seconds);
    }
    // As in etcd, a cost that bcrypt does not have is the default.
    if let Some(cost) = number("bcrypt-cost")?.filter(|it| *it >= (*BCRYPT_COSTS.start()).into()) {
        front.bcrypt_cost = cost.try_into().unwrap_or(u32::MAX);
    }
    if let Some(interval) = sources.get("watch-progress-notify-interval") {
        front.progress_interval = progress_interval(interval)?;
    }
    front.certificates_name_users =
        sources.get("client-cert-auth").map_or(Ok(false), Given::boolean)?;
    Ok(front)
}

fn tls_files(sources: &Sources) -> Result<Option<TlsFiles>> {
    let needs = |given: &Given, what: &str| bad_input(format!("{} needs {what}", given.label));
    let trusted = sources.get("trusted-ca-file");
    let authentication = match sources.get("client-cert-auth") {
        Some(given) if given.boolean()? => Some(given),
        _ => None,
    };
    let checks = ["client-crl-file", "client-cert-allowed-hostname", "client-cert-allowed-cn"];
    let check = authentication.or(checks.iter().find_map(|name| sources.get(name)));
    if let (Some(given), None) = (check, trusted) {
        return Err(needs(given, "an authority; give --trusted-ca-file"));
    }
    match (sources.get("cert-file"), sources.get("key-file"), trusted) {
        (Some(certificate), Some(key), _) => Ok(Some(TlsFiles {
            certificate: certificate.path(),
            key: key.path(),
            trusted: trusted.map(Given::path),
        })),
        (Some(given), None, _) => Err(needs(given, "a key; give --key-file")),
        (None, Some(given), _) => Err(needs(given, "a certificate; give --cert-file")),
        (None, None, Some(given)) => Err(needs(given, "TLS; give --cert-file and --key-file")),
        (None, None, None) => Ok(None),
    }
}

fn ports(sources: &Sources) -> Result<PortSettings> {
    let mut ports = PortSettings::default();
    ports.listen = addresses(sources, "listen-client-urls")?;
    if ports.listen.is_empty() {
        ports.listen.push(DEFAULT_ADDRESS.parse().expect("it is an address"));
    }
    ports.unlisted = addresses(sources, "listen-client-http-urls")?;
    ports.monitoring = addresses(sources, "listen-metrics-urls")?;
    ports.advertise = addresses(sources, "advertise-client-urls")?;
    ports.name = sources.get("name").map(Given::text);
    ports.allowed_hosts = items(sources, "host-whitelist")?;
    ports.tls = tls_policy(sources)?;
    Ok(ports)
}

fn tls_policy(sources: &Sources) -> Result<TlsPolicy> {
    let version = |given: &Given| match &given.text().to_ascii_uppercase()[..] {
        "TLS1.2" => Ok(TlsVersion::V1_2),
        "TLS1.3" => Ok(TlsVersion::V1_3),
        _ => Err(given.invalid("expected TLS1.2 or TLS1.3")),
    };
    let mut policy = TlsPolicy::default();
    policy.min_version = sources.get("tls-min-version").map(version).transpose()?;
    policy.max_version = sources.get("tls-max-version").map(version).transpose()?;
    policy.cipher_suites = items(sources, "cipher-suites")?;
    policy.revoked = sources.get("client-crl-file").map(Given::path);
    policy.allowed_hosts = items(sources, "client-cert-allowed-hostname")?;
    policy.allowed_common_names = items(sources, "client-cert-allowed-cn")?;
    Ok(policy)
}

/// A list of only commas is an error, because an empty list allows everything.
fn items(sources: &Sources, name: &str) -> Result<Vec<String>> {
    let Some(given) = sources.get(name) else { return Ok(Vec::new()) };
    Some(given.items()).filter(|all| !all.is_empty()).ok_or_else(|| given.invalid("expected names"))
}

/// A repeated flag adds addresses.
fn addresses(sources: &Sources, name: &str) -> Result<Vec<Address>> {
    let mut addresses = Vec::new();
    for given in sources.all(name) {
        for item in given.items() {
            addresses.push(item.parse().map_err(|why| given.invalid(why))?);
        }
    }
    Ok(addresses)
}

fn progress_interval(given: &Given) -> Result<Duration> {
    match given.time() {
        Some(Duration::ZERO) => Ok(coordination_etcd::Settings::default().progress_interval),
        Some(interval) if PROGRESS_INTERVALS.contains(&interval) => Ok(interval),
        _ => Err(given.invalid("expected a time from 100ms to 24h")),
    }
}

/// Names the settings that ask for more than is possible.
fn fixed_limits(sources: &Sources) -> impl Iterator<Item = String> {
    let limits = [
        ("max-txn-ops", WIDE_OPERATIONS as u64),
        ("bcrypt-cost", (*BCRYPT_COSTS.end()).into()),
        ("max-request-bytes", LARGE_ENTRY_BYTES),
        ("quota-backend-bytes", MAX_SPACE_BYTES),
    ];
    limits.into_iter().filter_map(|(name, most)| {
        let given = sources.get(name)?;
        let is_above = given.text().parse::<u64>().ok()? > most;
        is_above.then(|| format!("{} cannot be more than {most} here", given.label))
    })
}
