//! etcd's flags, its configuration file and its variables go in, and one value for each setting
//! comes out. Flags win, then the file, then variables. An empty value counts as unset.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Error, Result};
use cluster_tools::error::bad_input;

use super::flags::{self, Flag, Meaning};
use super::yaml::{self, Entry};

/// The section of the file with the TLS settings for programs.
const CLIENT_SECTION: &str = "client-transport-security";
/// The sections whose keys have no meaning here.
const IGNORED_SECTIONS: [&str; 3] =
    ["peer-transport-security", "discovery-config", "socket-options"];

/// Where a value is from. A later one is stronger.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Variable,
    File,
    Flag,
}

/// One value that is not empty.
pub(super) struct Given {
    flag: Flag,
    pub(super) source: Source,
    /// The flag, variable or key as the user knows it.
    pub(super) label: String,
    value: OsString,
}

impl Given {
    pub(super) fn text(&self) -> String {
        self.value.to_string_lossy().trim().into()
    }

    pub(super) fn path(&self) -> PathBuf {
        self.value.clone().into()
    }

    pub(super) fn items(&self) -> Vec<String> {
        let text = self.text();
        text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(Into::into).collect()
    }

    /// Takes the spellings of Go and of YAML.
    pub(super) fn time(&self) -> Option<Duration> {
        match self.text().parse() {
            // That is how Go reads a time from YAML.
            Ok(nanoseconds) if self.source == Source::File => {
                Some(Duration::from_nanos(nanoseconds))
            }
            _ => cluster_tools::units::time(&self.text()).ok(),
        }
    }

    pub(super) fn boolean(&self) -> Result<bool> {
        boolean(&self.text()).ok_or_else(|| self.invalid("expected true or false"))
    }

    /// The error repeats the value, so it is not for settings that can hold a secret.
    pub(super) fn invalid(&self, why: impl Display) -> Error {
        let value = self.text();
        bad_input(format!("invalid value '{}' for '{}': {why}", value.escape_debug(), self.label))
    }

    fn agrees_with(&self, other: &Given) -> Result<bool> {
        if self.flag.is_boolean {
            return Ok(self.boolean()? == other.boolean()?);
        }
        let items = |given: &Given| BTreeSet::from_iter(given.items());
        Ok(self.path() == other.path() || items(self) == items(other))
    }
}

/// All that the user has set.
#[derive(Default)]
pub(super) struct Sources {
    /// From the weakest to the strongest.
    given: Vec<Given>,
    /// The labels of what has no meaning here.
    ignored: BTreeSet<String>,
    /// The labels of variables and keys that etcd does not have.
    unknown: BTreeSet<String>,
    /// The security flags that are empty. An unset variable of a script may be the cause.
    empty: BTreeSet<String>,
}

impl Sources {
    pub(super) fn read(
        flags: &[(Flag, OsString)],
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<Sources> {
        let mut sources = Sources::default();
        for (name, value) in variables {
            sources.add_variable(&name.to_string_lossy(), &value);
        }
        for (flag, value) in flags {
            sources.add(*flag, Source::Flag, format!("--{}", flag.name), value);
        }
        if let Some(path) = sources.get("config-file").map(Given::path) {
            sources.add_file(&path).map_err(|why| {
                bad_input(format!("cannot use the configuration file {}: {why}", path.display()))
            })?;
        }
        sources.given.sort_by_key(|given| given.source);
        sources.refuse_conflicts()?;
        Ok(sources)
    }

    fn add(&mut self, flag: Flag, source: Source, label: String, value: &OsStr) {
        if value.as_bytes().trim_ascii().is_empty() {
            if source == Source::Flag && is_for_security(flag) {
                self.empty.insert(label);
            }
            return;
        }
        if flag.meaning == Meaning::Ignored {
            self.ignored.insert(label.clone());
        }
        self.given.push(Given { flag, source, label, value: value.into() });
    }

    fn add_variable(&mut self, name: &str, value: &OsStr) {
        let Some(rest) = name.strip_prefix("ETCD_") else { return };
        let value = OsStr::from_bytes(value.as_bytes().trim_ascii());
        // Container images have `ETCD_VERSION`, and do not mean the flag.
        let flag = flags::find(&rest.to_ascii_lowercase().replace('_', "-"));
        match flag.filter(|flag| flag.name != "version") {
            Some(flag) => self.add(flag, Source::Variable, name.into(), value),
            None => self.add_unknown(name),
        }
    }

    fn add_unknown(&mut self, label: &str) {
        self.unknown.insert(label.escape_debug().to_string());
    }

    fn add_file(&mut self, path: &Path) -> Result<(), String> {
        for Entry { section, key, value } in yaml::read(path)? {
            let label = section.as_ref().map_or(key.clone(), |section| format!("{section}.{key}"));
            let flag = match (section.as_deref(), &key[..]) {
                _ if value.is_empty() => continue,
                (None, CLIENT_SECTION) => Err(format!("{CLIENT_SECTION} must hold keys"))?,
                (None, _) => flags::find(&key),
                (Some(CLIENT_SECTION), "allowed-cn" | "allowed-hostname") => {
                    flags::find(&format!("client-cert-{key}"))
                }
                (Some(CLIENT_SECTION), "skip-client-san-verification") => {
                    self.ignored.insert(label);
                    continue;
                }
                (Some(CLIENT_SECTION), _) => Some(flags::find(&key).ok_or_else(|| {
                    format!("{} is no known security setting; correct it", label.escape_debug())
                })?),
                (Some(section), _) if IGNORED_SECTIONS.contains(&section) => {
                    self.ignored.insert(section.into());
                    continue;
                }
                // A mistake in the name of the section must not leave the port open.
                (Some(_), _) if flags::find(&key).is_some_and(is_for_security) => Err(format!(
                    "{} is in an unknown section; put it into {CLIENT_SECTION}",
                    label.escape_debug()
                ))?,
                (Some(_), _) => None,
            };
            match flag {
                Some(flag) => self.add(flag, Source::File, label, value.as_ref()),
                None => self.add_unknown(&label),
            }
        }
        Ok(())
    }

    fn refuse_conflicts(&self) -> Result<()> {
        for given in self.given.iter().filter(|given| is_for_security(given.flag)) {
            let winner = self.get(given.flag.name).expect("it is given");
            if !given.agrees_with(winner)? {
                return Err(bad_input(format!(
                    "{} and {} give a security setting different values; remove one of them",
                    winner.label, given.label
                )));
            }
        }
        Ok(())
    }

    /// The value that wins. As in Go, that is the last one of a repeated flag.
    pub(super) fn get(&self, name: &str) -> Option<&Given> {
        self.all(name).pop()
    }

    /// All values of the strongest source that has one.
    pub(super) fn all(&self, name: &str) -> Vec<&Given> {
        debug_assert!(flags::find(name).is_some(), "{name} is not in the table");
        let mut all = Vec::from_iter(self.given.iter().filter(|given| given.flag.name == name));
        let strongest = all.last().map(|given| given.source);
        all.retain(|given| Some(given.source) == strongest);
        all
    }

    /// Names what is not used. Values can be secret, so there are none.
    pub(super) fn unused(&self) -> Vec<String> {
        let line = |what: &str, labels: &BTreeSet<String>| {
            let labels = Vec::from_iter(labels.iter().map(String::as_str));
            (!labels.is_empty()).then(|| format!("{what}: {}", labels.join(", ")))
        };
        let ignored = line("these settings of etcd have no meaning here", &self.ignored);
        let unknown = line("these are no settings of etcd, and are ignored", &self.unknown);
        let empty = line("these security flags are empty, and are ignored", &self.empty);
        [ignored, unknown, empty].into_iter().flatten().collect()
    }
}

/// Takes the spellings of Go and of YAML.
pub(super) fn boolean(text: &str) -> Option<bool> {
    match &text.to_ascii_lowercase()[..] {
        "1" | "t" | "true" | "y" | "yes" | "on" => Some(true),
        "0" | "f" | "false" | "n" | "no" | "off" => Some(false),
        _ => None,
    }
}

fn is_for_security(flag: Flag) -> bool {
    flag.meaning == Meaning::Security
}
