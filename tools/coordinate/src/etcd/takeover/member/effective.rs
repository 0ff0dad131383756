//! A running etcd goes in, and the settings that are in effect come out, by etcd's own rules.
//!
//! These differ from the rules of a front end. A configuration file replaces all flags and
//! variables, and a repeated flag replaces its earlier value.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Result;
use cluster_tools::error::bad_input;

use super::process::Process;
use crate::etcd::flags;
use crate::etcd::takeover::types::{Access, Found, unrecognised};
use crate::etcd::yaml::{self, Entry};

const DEFAULT_URL: &str = "http://localhost:2379";
/// The settings with the addresses that a front end takes over.
pub(super) const LISTENERS: [&str; 3] =
    ["listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"];
/// The settings for TLS that a file has in a section: the key there, and the flag.
const CLIENT_TLS: [(&str, &str); 9] = [
    ("cert-file", "cert-file"),
    ("key-file", "key-file"),
    ("client-cert-file", "client-cert-file"),
    ("client-key-file", "client-key-file"),
    ("trusted-ca-file", "trusted-ca-file"),
    ("client-cert-auth", "client-cert-auth"),
    ("auto-tls", "auto-tls"),
    ("allowed-cn", "client-cert-allowed-cn"),
    ("allowed-hostname", "client-cert-allowed-hostname"),
];

/// The values by the names of their flags. None is empty, and paths are those of the machine.
#[derive(Debug, Default)]
pub(super) struct Effective(BTreeMap<String, String>);

impl Effective {
    pub(super) fn of(process: &Process, warnings: &mut Vec<String>) -> Result<Effective> {
        let mut settings = Effective::from_words(&process.arguments()?, &process.variables()?)?;
        if let Some(name) = settings.get("config-file").map(String::from) {
            let path = process.host_path(&name)?;
            let changed = path.metadata()?.modified()?;
            if process.started().is_some_and(|started| changed > started) {
                warnings.push(format!(
                    "{name} has changed since etcd started. The front end gets its new settings."
                ));
            }
            settings = Effective::from_file(&path)?;
            settings.set("config-file", &name);
        }
        settings.complete()?;
        for (_, value) in settings.0.iter_mut().filter(|(name, _)| is_path(name)) {
            *value = process.host_path(value)?.to_string_lossy().into();
        }
        Ok(settings)
    }

    pub(super) fn recorded(found: &Found) -> Effective {
        Effective(found.settings.iter().cloned().collect())
    }

    /// Reads a command line as Go does.
    pub(super) fn from_words(arguments: &[String], variables: &[String]) -> Result<Effective> {
        let mut settings = Effective::default();
        for (name, value) in variables.iter().filter_map(|it| it.split_once('=')) {
            let lower = name.trim_start_matches("ETCD_").to_ascii_lowercase().replace('_', "-");
            if let Some(flag) = flags::find(&lower).filter(|_| variable("ETCD", &lower) == name) {
                settings.set(flag.name, value);
            }
        }
        let mut words = arguments.iter().map(String::as_str).take_while(|word| *word != "--");
        while let Some(word) = words.next() {
            if !word.starts_with('-') {
                return Err(unrecognised(format!("this is `etcd {word}`, and not a member")));
            }
            let mut parts = word.trim_start_matches('-').splitn(2, '=');
            let name = parts.next().unwrap_or_default();
            let flag = flags::find(name)
                .ok_or_else(|| unrecognised(format!("etcd has the unknown flag --{name}")))?;
            let value = parts.next().or(flag.is_boolean.then_some("true")).or_else(|| words.next());
            settings.set(flag.name, value.unwrap_or_default());
        }
        Ok(settings)
    }

    /// As in etcd, a key that is unknown or in the wrong section has no effect.
    pub(super) fn from_file(path: &Path) -> Result<Effective> {
        let entries = yaml::read(path)
            .map_err(|why| unrecognised(format!("cannot read {}: {why}", path.display())))?;
        let mut settings = Effective::default();
        for Entry { section, key, value } in entries {
            let name = match section.as_deref() {
                None if is_client_tls(&key) || key.ends_with("-file") => None,
                None => Some(key),
                Some("client-transport-security") => {
                    CLIENT_TLS.iter().find(|(own, _)| *own == key).map(|(_, flag)| flag.to_string())
                }
                Some("peer-transport-security") => Some(format!("peer-{key}")),
                Some(_) => None,
            };
            let Some(flag) = name.and_then(|name| flags::find(&name)) else { continue };
            let is_nanoseconds =
                flag.name == "watch-progress-notify-interval" && value.parse::<u64>().is_ok();
            settings.set(flag.name, &if is_nanoseconds { format!("{value}ns") } else { value });
        }
        Ok(settings)
    }

    /// Adds etcd's defaults, drops what has no effect, and refuses what cannot be taken over.
    pub(super) fn complete(&mut self) -> Result<()> {
        let data_dir = format!("{}.etcd", self.name());
        self.0.entry("data-dir".into()).or_insert(data_dir);
        for name in ["listen-client-urls", "advertise-client-urls"] {
            self.0.entry(name.into()).or_insert(DEFAULT_URL.into());
        }
        // Discovery is over, and its settings can hold passwords.
        self.0.retain(|name, _| !name.starts_with("discovery"));
        self.0.retain(|name, _| name != "version" && name != "ca-file");
        let mut urls = LISTENERS.iter().flat_map(|name| self.urls(name));
        if !urls.any(|url| url.starts_with("https://")) {
            self.0.retain(|name, _| !is_client_tls(name));
        }
        self.obstacle().map_or(Ok(()), |what| Err(unrecognised(what)))
    }

    fn obstacle(&self) -> Option<&'static str> {
        let differs = |name, usual| self.get(name).is_some_and(|value| value != usual);
        if differs("proxy", "off") {
            Some("this etcd is a proxy, and not a member")
        } else if self.get("experimental-enable-v2v3").is_some() {
            Some("etcd has --experimental-enable-v2v3, and a front end has no v2 API")
        } else if differs("auth-token", "simple") {
            Some("etcd gives out JWT (--auth-token), which a front end does not have")
        } else if self.is_on("auto-tls") && self.get("cert-file").is_none() {
            Some("etcd makes its own certificate (--auto-tls), which a front end does not do")
        } else if self.is_on("force-new-cluster") {
            Some("etcd has --force-new-cluster, so its next start would drop all other members")
        } else {
            None
        }
    }

    fn set(&mut self, name: &str, value: &str) {
        match value.trim().is_empty() {
            true => self.0.remove(name),
            false => self.0.insert(name.into(), value.into()),
        };
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        let value = self.get(name).unwrap_or_default().to_ascii_lowercase();
        matches!(&value[..], "1" | "t" | "true" | "y" | "yes" | "on")
    }

    pub(super) fn path(&self, name: &str) -> Option<PathBuf> {
        self.get(name).map(Into::into)
    }

    pub(super) fn urls(&self, name: &str) -> Vec<String> {
        let urls = self.get(name).unwrap_or_default().split(',').map(str::trim);
        urls.filter(|url| !url.is_empty()).map(str::to_ascii_lowercase).collect()
    }

    pub(super) fn name(&self) -> &str {
        self.get("name").unwrap_or("default")
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.path("data-dir").unwrap_or_default()
    }

    /// Prefers TLS, over which a certificate can name a user, and then loopback.
    pub(super) fn local_url(&self, listener: &str) -> Option<String> {
        let reachable = |url: String| {
            url.replace("//0.0.0.0:", "//127.0.0.1:").replace("//[::]:", "//127.0.0.1:")
        };
        let urls = self.urls(listener).into_iter().map(reachable);
        urls.min_by_key(|url| (!url.starts_with("https"), !url.contains("//127.")))
    }

    pub(super) fn access(&self) -> Result<Access> {
        let url = self.local_url("listen-client-urls");
        let pair = |prefix: &str| {
            self.path(&format!("{prefix}cert-file")).zip(self.path(&format!("{prefix}key-file")))
        };
        let of_kubeadm = self.path("cert-file").map(|path| {
            let base = path.with_file_name("healthcheck-client");
            (base.with_extension("crt"), base.with_extension("key"))
        });
        let of_kubeadm =
            of_kubeadm.filter(|(certificate, key)| certificate.exists() && key.exists());
        let own = ["client-", "", "peer-client-", "peer-"].into_iter().filter_map(pair);
        Ok(Access {
            url: url.ok_or_else(|| unrecognised("etcd has no address for clients"))?,
            server_certificate: self.path("cert-file"),
            authority: self.path("trusted-ca-file"),
            identities: of_kubeadm.into_iter().chain(own).collect(),
        })
    }

    /// The first setting for the TLS of clients that differs from the `earlier` one.
    pub(super) fn changed_access(&self, earlier: &Effective) -> Option<String> {
        let names = self.0.keys().chain(earlier.0.keys()).filter(|name| is_client_tls(name));
        names.into_iter().find(|name| self.get(name) != earlier.get(name)).cloned()
    }

    /// Somebody may have tidied up since the take-over.
    pub(super) fn check_files_exist(&self) -> Result<()> {
        let mut needed = self.0.iter().filter(|(name, _)| is_path(name) && *name != "wal-dir");
        match needed.find(|(_, path)| !Path::new(path).exists()) {
            Some((name, path)) if name == "data-dir" => Err(bad_input(format!(
                "etcd's data directory {path} is missing; mount its disk, or make it again as an \
                 empty folder with mode 700 that belongs to etcd's user"
            ))),
            Some((name, path)) => {
                Err(bad_input(format!("{path}, which is etcd's --{name}, is missing; put it back")))
            }
            None => Ok(()),
        }
    }

    pub(super) fn into_pairs(self) -> Vec<(String, String)> {
        self.0.into_iter().collect()
    }
}

/// The variable for a flag, such as `ETCD_KEY_FILE`.
pub(super) fn variable(prefix: &str, flag: &str) -> String {
    format!("{prefix}_{}", flag.to_ascii_uppercase().replace('-', "_"))
}

fn is_path(flag: &str) -> bool {
    flag.ends_with("-file") || flag.ends_with("-dir")
}

fn is_client_tls(flag: &str) -> bool {
    flag == "client-crl-file" || CLIENT_TLS.iter().any(|(_, own)| *own == flag)
}
