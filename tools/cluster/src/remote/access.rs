//! The questions of the final check (F10): which client list a host enforces, and what an account
//! of a client machine can read. They change nothing.

use std::io::{Read, Write};
use std::process::Stdio;

use anyhow::{Context, Result};
use cluster_folder::clients::list::ClientList;
use cluster_folder::clients::receive::files_read_at_start;
use cluster_folder::files::MAX_FILE_BYTES;
use serde::Deserialize;
use shared_registers::cluster::{Paths, ServerAddresses};
use shared_registers::ids::ClientId;
use zeroize::Zeroizing;

use crate::remote::client::{Account, FRONT_END_DIR, MAX_ANSWER_BYTES};
use crate::remote::ssh::Prompts;
use crate::remote::unit::DIR;
use crate::remote::{scripts, ssh};

const PRINT_ENFORCED_LIST: &str = include_str!("scripts/print-enforced-list.sh");
const PRINT_FRONT_END_STATE: &str = include_str!("scripts/print-front-end-state.sh");
const TRY_READING: &str = include_str!("scripts/try-reading.sh");

/// A machine that hangs must not hold up the command. This is twice a request's own deadline.
const STEP_SECONDS: &str = "30";
const NOT_DIFATOS: &str =
    "its answer is not that of difato; check that its login scripts print nothing";

/// The client lists of a host.
pub(crate) struct HostLists {
    pub(crate) agent_runs: bool,
    /// The version that its host agent has last loaded. `None` if the agent has loaded a rival of
    /// the list on the disk.
    pub(crate) loaded_version: Option<u32>,
    /// `None` if the host has never got a change of clients.
    pub(crate) on_disk: Option<ClientList>,
}

/// The part of `difato client list --json` that the check needs.
#[derive(Deserialize)]
struct Listing {
    version: u32,
    hosts: Vec<ListedHost>,
}

#[derive(Deserialize)]
struct ListedHost {
    id: u16,
    version: u32,
    current: bool,
}

/// Asks the host itself, because its guest could lie.
pub(crate) fn host_lists(server: &ServerAddresses, prompts: Prompts) -> Result<HostLists> {
    let mut words = ["timeout", STEP_SECONDS].map(String::from).to_vec();
    words.extend(scripts::command(PRINT_ENFORCED_LIST, &[&DIR, &server.id]));
    let mut text = Zeroizing::new(String::new());
    ssh::ask(server, prompts, &words, Stdio::null(), |said| {
        Ok(said.take(MAX_FILE_BYTES + MAX_ANSWER_BYTES).read_to_string(&mut text)?)
    })?;
    let mut parts = text.splitn(3, '\n');
    let agent_runs = parts.next() == Some("running");
    let listing = parts.next().and_then(|line| serde_json::from_str::<Listing>(line).ok());
    let listing = listing.context(NOT_DIFATOS)?;
    let file = parts.next().filter(|file| !file.is_empty());
    let parse = |file: &str| ClientList::parse(file.as_bytes()).context("its list is damaged");
    let loaded_version = match listing.hosts.iter().find(|host| host.id == server.id) {
        Some(own) => (own.current || own.version < listing.version).then_some(own.version),
        // The agent has not made its read file yet.
        None => Some(0),
    };
    Ok(HostLists { agent_runs, loaded_version, on_disk: file.map(parse).transpose()? })
}

/// What an account has answered.
pub(crate) struct Attempts {
    /// The version of the client list in its folder.
    pub(crate) list_version: u32,
    /// For each space that was named: why the account cannot read it, or `None` if it can.
    pub(crate) failures: Vec<Option<String>>,
}

/// Lets the account read these spaces with its own files. For an empty name, it only connects.
/// Returns `None` if the account has no key of this client.
pub(crate) fn try_reading(
    machine: &str,
    account: Account,
    client: u32,
    spaces: &[&str],
) -> Result<Option<Attempts>> {
    let names: String = spaces.iter().map(|space| format!("{space}\n")).collect();
    let input = ssh::feed(move |mut pipe| pipe.write_all(names.as_bytes()))?;
    let text = match account {
        Account::User => {
            let words = scripts::command(TRY_READING, &[&client, &"", &STEP_SECONDS]);
            ssh::converse_as_user(machine, &words, input, read_text)?
        }
        Account::FrontEnd => {
            let mut words = ["runuser", "--user", "difato-etcd", "--"].map(String::from).to_vec();
            words.extend(scripts::command(TRY_READING, &[&client, &FRONT_END_DIR, &STEP_SECONDS]));
            ssh::converse_as_root(machine, &words, input, read_text)?
        }
    };
    if text.is_empty() {
        return Ok(None);
    }
    parse_attempts(&text, spaces.len()).context(NOT_DIFATOS).map(Some)
}

fn parse_attempts(text: &str, count: usize) -> Option<Attempts> {
    let mut lines = text.lines();
    let list_version = lines.next()?.trim().parse().ok()?;
    let mut failures = Vec::new();
    for line in lines.take(count) {
        let (code, said) = line.split_once(' ')?;
        let code: u8 = code.parse().ok()?;
        let why = || ssh::one_line(said.as_bytes()).unwrap_or(format!("exit code {code}"));
        failures.push((code != 0).then(why));
    }
    // The script stops early only after a failure that the remaining spaces would have too.
    if failures.len() < count {
        let last = failures.last()?.clone()?;
        failures.resize(count, Some(last));
    }
    Some(Attempts { list_version, failures })
}

/// Whether the machine has a front end's folder. This needs no sudo.
pub(crate) fn has_front_end_folder(machine: &str) -> Result<bool> {
    let script = format!("ls {FRONT_END_DIR}/cluster.toml 2>/dev/null || true");
    let found = ssh::converse_as_user(machine, &["sh", "-c", &script], Stdio::null(), read_text)?;
    Ok(!found.is_empty())
}

/// What the unit `difato-etcd` does.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum UnitState {
    Running,
    /// It runs, but has started before it got its present files. A front end whose key is refused
    /// stays active (K3), so only the time of its start shows this.
    Outdated,
    Stopped,
    /// It has failed, or exits soon after each start.
    Failing,
}

pub(crate) fn front_end_state(machine: &str, client: u32) -> Result<UnitState> {
    let mut words = scripts::command(PRINT_FRONT_END_STATE, &[]);
    let files = files_read_at_start(&Paths::new(FRONT_END_DIR), ClientId(client));
    words.extend(files.iter().map(|file| file.display().to_string()));
    let state = ssh::converse_as_root(machine, &words, Stdio::null(), read_text)?;
    Ok(match state.trim() {
        "active" | "reloading" => UnitState::Running,
        "outdated" => UnitState::Outdated,
        "activating" | "failed" => UnitState::Failing,
        _ => UnitState::Stopped,
    })
}

fn read_text(output: &mut dyn Read) -> Result<String> {
    let mut bytes = Vec::new();
    output.take(MAX_ANSWER_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_answer_for_each_space_counts_as_a_read() {
        let failures = |text: &str| parse_attempts(text, 2).map(|attempts| attempts.failures);
        let because = |why: &str| Some(why.to_owned());
        assert_eq!(failures("3\n0 \n2 difato: no key\n"), Some(vec![None, because("no key")]));
        assert_eq!(failures("3\n124 \n"), Some(vec![because("exit code 124"); 2]));
        for cut_or_foreign in ["3\n", "3\n0 \n", "hello\n0 \n0 \n", "3\nyes\nyes\n"] {
            assert_eq!(failures(cut_or_foreign), None, "{cut_or_foreign}");
        }
    }
}
