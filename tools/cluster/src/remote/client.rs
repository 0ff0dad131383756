//! Takes the bundle of some clients to their machine, and restarts the front end there.

use std::io::{self, Read, Write};
use std::process::Stdio;

use anyhow::{Context, Result, anyhow};
use cluster_folder::clients::install::INSTALLED_ALREADY;
use cluster_folder::clients::receive::{Installed, Received};
use serde::de::DeserializeOwned;
use serde_json::Value;
use zeroize::Zeroizing;

use crate::error::bad_input;
use crate::remote::machines::ready_line;
use crate::remote::{scripts, ssh};

const AS_FRONT_END: &str = include_str!("scripts/as-front-end.sh");
const FRONT_END_LOG_LINE: &str = include_str!("scripts/front-end-log-line.sh");
const RESTART_FRONT_END: &str = include_str!("scripts/restart-front-end.sh");

pub(super) const FRONT_END_DIR: &str = "/var/lib/difato-etcd";
/// The subcommand of `difato client` that takes a bundle.
pub(crate) const RECEIVE: &str = "receive";
/// A machine that hangs must not hold up the others for longer.
const STEP_SECONDS: &str = "60";
/// The exit code of `timeout`.
const TIMED_OUT: i32 = 124;
/// More than the answer of a folder with the keys of all clients.
pub(super) const MAX_ANSWER_BYTES: u64 = 1 << 20;

/// Who has a client's folder on a listed machine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Account {
    /// The user who logs in.
    User,
    FrontEnd,
}

impl Account {
    /// Its folder, for a message.
    pub(crate) fn folder(self) -> &'static str {
        match self {
            Account::User => "~/.config/difato",
            Account::FrontEnd => FRONT_END_DIR,
        }
    }
}

/// When a restart starts the front end.
#[derive(Clone, Copy)]
pub(crate) enum Start {
    IfRunning,
    /// Also if it is stopped, but would start at a reboot.
    IfEnabled,
    /// In any case, and from then on at each reboot.
    Enable,
}

/// Installs it for the user who logs in there. Returns what that has printed.
pub(crate) fn install(machine: &str, bundle: Zeroizing<Vec<u8>>) -> Result<String> {
    let input = ssh::feed(move |mut pipe| pipe.write_all(&bundle))?;
    ssh::run_as_user(machine, &["difato", "client", "install", "-"], input).or_else(|error| {
        match ssh::exit_code(&error) {
            // An interrupted run may have got that far.
            Some(2) if error.to_string().contains(INSTALLED_ALREADY) => Ok(error.to_string()),
            Some(2) => Err(bad_input(format!("{machine}: {error}"))),
            Some(127) => Err(bad_input(format!("{machine} lacks difato; install the package"))),
            _ => Err(error.context(format!("cannot install on {machine}"))),
        }
    })
}

/// What the account's folder has.
pub(crate) fn installed(machine: &str, account: Account) -> Result<Option<Installed>> {
    receive(machine, account, &["--describe".to_owned()], Stdio::null())
}

/// Offers a bundle to a listed machine. A front end of a `guarded` space gets `--require-auth`. It
/// may also be told which space to `serve`. `takes_older_keys` counts only with a confirmed
/// restore.
pub(super) fn send(
    machine: &str,
    account: Account,
    bundle: Zeroizing<Vec<u8>>,
    (restore_is_confirmed, takes_older_keys): (bool, bool),
    guarded: &[String],
    serve: Option<&str>,
) -> Result<Received> {
    let input = ssh::feed(move |mut pipe| pipe.write_all(&bundle))?;
    let mut flags = Vec::from_iter(guarded.iter().map(|space| format!("--guarded={space}")));
    flags.extend(restore_is_confirmed.then(|| "--confirm-restore".to_owned()));
    flags.extend(takes_older_keys.then(|| "--older-keys".to_owned()));
    flags.extend(serve.map(|space| format!("--serve={space}")));
    receive(machine, account, &flags, input)
}

/// Whether its front end has replaced a member of etcd. Its unit then names the space.
pub(crate) fn was_taken_over(machine: &str) -> Result<bool> {
    let words = ["sh", "-c", "[ -e /etc/difato/etcd-taken-over.conf ] && echo true || echo false"];
    ssh::converse_as_root(machine, &words, Stdio::null(), read_answer)
}

/// Its record of a take-over, or null.
pub(super) fn take_over_record(machine: &str) -> Result<Value> {
    let words = ["sh", "-c", "cat /var/lib/difato-take-over/record.json 2>/dev/null || echo null"];
    ssh::converse_as_root(machine, &words, Stdio::null(), read_answer)
}

/// Returns whether the front end runs.
pub(super) fn restart_front_end(machine: &str, start: Start) -> Result<bool> {
    let start = match start {
        Start::IfRunning => "if-running",
        Start::IfEnabled => "if-enabled",
        Start::Enable => "enable",
    };
    let words = scripts::command(RESTART_FRONT_END, &[&start]);
    ssh::converse_as_root(machine, &words, Stdio::null(), read_answer)
}

/// Where the front end listens, if its journal tells.
pub(crate) fn front_end_addresses(machine: &str) -> Option<String> {
    let mut words = vec!["timeout".to_owned(), STEP_SECONDS.to_owned()];
    words.extend(scripts::command(FRONT_END_LOG_LINE, &[&ready_line::PREFIX]));
    let read = |output: &mut dyn Read| Ok(io::read_to_string(output.take(MAX_ANSWER_BYTES))?);
    let line = ssh::converse_as_root(machine, &words, Stdio::null(), read).ok()?;
    Some(ready_line::urls(line.trim_end())?.replace(char::is_control, " "))
}

/// Runs `difato client receive` there.
fn receive<T: DeserializeOwned>(
    machine: &str,
    account: Account,
    flags: &[String],
    input: Stdio,
) -> Result<T> {
    let mut words =
        ["timeout", STEP_SECONDS, "difato", "client", RECEIVE].map(String::from).to_vec();
    words.extend_from_slice(flags);
    let answer = match account {
        Account::User => ssh::converse_as_user(machine, &words, input, read_answer),
        Account::FrontEnd => {
            words.splice(..0, scripts::command(AS_FRONT_END, &[&FRONT_END_DIR]));
            ssh::converse_as_root(machine, &words, input, read_answer)
        }
    };
    answer.map_err(|error| match ssh::exit_code(&error) {
        Some(TIMED_OUT) => anyhow!("{} is still busy after {STEP_SECONDS} s", account.folder()),
        Some(127) => anyhow!("it lacks difato, so add --package with the file difato.deb"),
        _ => error,
    })
}

fn read_answer<T: DeserializeOwned>(output: &mut dyn Read) -> Result<T> {
    let mut bytes = Vec::new();
    output.take(MAX_ANSWER_BYTES).read_to_end(&mut bytes)?;
    // The parser's error would repeat what the machine has sent.
    serde_json::from_slice(&bytes)
        .ok()
        .context("its answer is not that of difato; check that its login scripts print nothing")
}
