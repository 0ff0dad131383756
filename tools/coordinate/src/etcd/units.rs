//! Works out how systemd will start each front end of this machine the next time.
//!
//! A running process shows only the settings of its last start. The operator may have edited them
//! since, so this module reads the units and their files of variables, by the rules of
//! `systemd.exec(5)` and `systemd.service(5)`.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nix::unistd::User;

/// The operator's settings of the unit `difato-etcd`.
const OWN_SETTINGS: &str = "/etc/difato/etcd.conf";
const PROPERTIES: &str = "--property=Id,ActiveState,UnitFileState,ExecStart,Environment,\
                          EnvironmentFiles,User,WorkingDirectory";

/// The next start of a unit that runs `difato etcd`.
pub(super) struct Launch {
    pub(super) unit: String,
    /// The program, the word `etcd`, and the further arguments.
    pub(super) words: Vec<String>,
    pub(super) variables: BTreeMap<String, String>,
    /// The file of variables that overrides all others.
    pub(super) last_file: Option<PathBuf>,
    /// The working directory.
    pub(super) folder: PathBuf,
    user: String,
}

impl Launch {
    /// An empty variable counts as unset.
    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// The folder into which `difato client install` puts the keys of the unit's account.
    pub(super) fn default_dir(&self) -> Option<PathBuf> {
        let of_account = || Some(User::from_name(&self.user).ok()??.dir);
        let home = || self.variable("HOME").map(PathBuf::from).or_else(of_account);
        let named = self.variable("XDG_CONFIG_HOME").map(PathBuf::from);
        Some(named.or_else(|| Some(home()?.join(".config")))?.join("difato"))
    }
}

/// The units that run or are enabled. `next_settings` is read in place of `etcd.conf`.
pub(super) fn front_ends(next_settings: Option<&Path>) -> Result<Vec<Launch>> {
    let shown = Command::new("systemctl").args(["show", PROPERTIES, "*.service"]).output();
    let shown = shown.context("cannot run systemctl")?;
    let said = String::from_utf8_lossy(&shown.stderr);
    ensure!(shown.status.success(), "systemctl does not list the units: {}", said.trim());
    let read = |path: &Path| {
        let text = fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        text.with_context(|| format!("cannot read {}", path.display()))
    };
    // This file may be a pipe, which can be read only once.
    let next_settings = next_settings.map(read).transpose()?;
    let read_variables = |path: &Path| match &next_settings {
        Some(text) if path == Path::new(OWN_SETTINGS) => Ok(text.clone()),
        _ if path.metadata().is_err_and(|why| why.kind() == ErrorKind::NotFound) => {
            Ok(String::new())
        }
        _ => read(path),
    };
    let units = String::from_utf8_lossy(&shown.stdout);
    units.split("\n\n").filter_map(|unit| launch(unit, read_variables).transpose()).collect()
}

/// `properties` has the lines of `systemctl show` for one unit. `None` if that starts no front end.
fn launch(properties: &str, read: impl Fn(&Path) -> Result<String>) -> Result<Option<Launch>> {
    let all = |name: &'static str| {
        properties.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix('='))
    };
    let get = |name: &'static str| all(name).next().unwrap_or_default();
    let is_in_use = !matches!(get("ActiveState"), "inactive" | "failed")
        || get("UnitFileState").starts_with("enabled");
    let command =
        get("ExecStart").split(" ; ").find_map(|part| Some(part.split_once("argv[]=")?.1));
    let command: Vec<&str> = command.unwrap_or_default().split_whitespace().collect();
    let is_front_end =
        matches!(command[..], [program, "etcd", ..] if Path::new(program).ends_with("difato"));
    if !is_in_use || !is_front_end {
        return Ok(None);
    }
    let mut variables = BTreeMap::new();
    for pair in split_words(get("Environment")) {
        variables.extend(pair.split_once('=').map(|(name, value)| (name.into(), value.into())));
    }
    let mut last_file = None;
    for file in all("EnvironmentFiles").filter_map(|line| line.rsplit_once(" (ignore_errors=")) {
        variables.extend(assignments(&read(Path::new(file.0))?));
        last_file = Some(PathBuf::from(file.0));
    }
    let folder = Path::new(get("WorkingDirectory").trim_start_matches(['!', '-']));
    Ok(Some(Launch {
        unit: get("Id").to_owned(),
        words: command.iter().flat_map(|word| expand(word, &variables)).collect(),
        variables,
        last_file,
        folder: if folder.is_dir() { folder.to_owned() } else { PathBuf::from("/") },
        user: Some(get("User")).filter(|user| !user.is_empty()).unwrap_or("root").to_owned(),
    }))
}

/// `$NAME` as a whole word becomes any number of words. `${NAME}` is replaced within its word.
fn expand(word: &str, variables: &BTreeMap<String, String>) -> Vec<String> {
    let value = |name: &str| variables.get(name).map_or("", String::as_str);
    if let Some(name) = word.strip_prefix('$').filter(|name| !name.starts_with('{')) {
        return split_words(value(name));
    }
    let (mut expanded, mut rest) = (String::new(), word);
    while let Some((before, from_name)) = rest.split_once("${")
        && let Some((name, after)) = from_name.split_once('}')
    {
        expanded.extend([before, value(name)]);
        rest = after;
    }
    vec![expanded + rest]
}

/// Splits at white space outside of quotes, and removes the quotes.
fn split_words(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    let (mut word, mut quote) = (None::<String>, None);
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => word.get_or_insert_default().extend(characters.next()),
            _ if quote == Some(character) => quote = None,
            '"' | '\'' if quote.is_none() => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            _ if quote.is_none() && character.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    words
}

/// The variables in the text of an `EnvironmentFile`, in their order.
fn assignments(text: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let (line, next_lines) = rest.split_once('\n').unwrap_or((rest, ""));
        rest = match line.split_once('=').filter(|_| !line.starts_with(['#', ';'])) {
            Some((name, _)) => {
                let (value, after) = take_value(&rest[name.len() + 1..]);
                found.push((name.trim().to_owned(), value));
                after.trim_start()
            }
            None => next_lines.trim_start(),
        };
    }
    found
}

/// Returns the value at the start of the text, and the text after it. Quotes and a backslash
/// continue a value on the next line.
fn take_value(text: &str) -> (String, &str) {
    let (mut value, mut quote) = (String::new(), None);
    // A quote in the middle of an unquoted value is an ordinary character.
    let mut is_unquoted = false;
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match (quote, character) {
            (None, '\n') => break,
            (Some(open), _) if open == character => quote = None,
            (Some('\''), _) => value.push(character),
            (_, '\\') => match characters.next() {
                None | Some('\n') => {}
                Some(next) if quote.is_none() || "\"\\`$".contains(next) => value.push(next),
                Some(next) => value.extend([character, next]),
            },
            (Some(_), _) => value.push(character),
            (None, '"' | '\'') if !is_unquoted => quote = Some(character),
            (None, _) if character.is_whitespace() && !is_unquoted => {}
            (None, _) => {
                is_unquoted = true;
                value.push(character);
            }
        }
    }
    if is_unquoted {
        value.truncate(value.trim_end().len());
    }
    (value, characters.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIT: &str = "\
ExecStart={ path=/usr/bin/difato ; argv[]=/usr/bin/difato etcd --name=${A}! $NONE $ARGS ; pid=0 }
Environment=A=first \"B=two words\" C=old
EnvironmentFiles=/a (ignore_errors=yes)
EnvironmentFiles=/b (ignore_errors=no)
Id=etcd.service
ActiveState=inactive
UnitFileState=enabled";

    #[test]
    fn later_files_win_and_their_variables_become_arguments() {
        let read = |path: &Path| {
            Ok(if path == Path::new("/a") { "C=a\nARGS=-x" } else { "ARGS=\"--space 'p g'\"" }
                .into())
        };
        let found = launch(UNIT, read).unwrap().unwrap();
        assert_eq!(found.words[1..], ["etcd", "--name=first!", "--space", "p g"]);
        assert_eq!(["B", "C"].map(|name| found.variable(name)), [Some("two words"), Some("a")]);
        assert_eq!(found.last_file, Some("/b".into()));
        for other in [UNIT.replace("=enabled", "=disabled"), UNIT.replace(" etcd ", " exporter ")] {
            assert!(launch(&other, read).unwrap().is_none(), "{other}");
        }
    }

    #[test]
    fn a_file_of_variables_is_read_as_systemd_reads_it() {
        let text =
            "#A=1\n ;B=2\nnoise\n C = it's é \r\nD='x\\\ny'\nE=\"a\\\"\\n\\\nb\"\nF=1\\\n2\nG=\"";
        let expected = [("C", "it's é"), ("D", "x\\\ny"), ("E", "a\"\\nb"), ("F", "12"), ("G", "")];
        assert_eq!(assignments(text), expected.map(|(name, value)| (name.into(), value.into())));
    }
}
