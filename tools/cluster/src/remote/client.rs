//! Takes the bundle of some clients to their machine, and restarts the front end there.

use std::io::{Read, Write};
use std::process::Stdio;

use anyhow::{Context, Result, anyhow};
use cluster_folder::clients::receive::{Installed, Received};
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

use crate::error::bad_input;
use crate::remote::ssh;

const FRONT_END_DIR: &str = "/var/lib/difato-etcd";
/// Runs a command as the front end's user, with the folder `$0`, which may have been moved away.
const AS_FRONT_END: &str = concat!(
    r#"id difato-etcd >/dev/null || exit 127; cd /; "#,
    r#"[ -e "$0" ] || install -d -m 0755 -o difato-etcd -g difato-etcd "$0"; "#,
    r#"exec runuser --user difato-etcd -- "$@" --front-end --dir "$0""#,
);
/// Restarts the front end as the [`Start`] in `$1` says, and waits until it is ready. It prints
/// whether it did. A unit that fails over and over is `activating`.
const RESTART: &str = concat!(
    r#"u=difato-etcd; [ "$1" != enable ] || systemctl --quiet enable $u; "#,
    r#"case $(systemctl show --value --property ActiveState $u) in activ* | reloading) ;; *) "#,
    r#"[ "$1" != running ] && systemctl --quiet is-enabled $u || { echo false; exit; } ;; esac; "#,
    r#"since=$(date +%s); systemctl restart $u 2>/dev/null && systemctl --quiet is-active $u "#,
    r#"&& { echo true; exit; }; journalctl --sync || :; "#,
    r#"said=$(journalctl --quiet --output cat --since "@$since" --lines 1 "#,
    r#"--identifier difato _UID="$(id -u $u)") || :; "#,
    r#"echo "the unit $u does not start: ${said:-see its journal}" >&2; exit 1"#,
);
/// Prints, as JSON, the addresses that the running front end has logged.
const ADDRESSES: &str = concat!(
    r#"id=$(systemctl show --value --property InvocationID difato-etcd); journalctl --sync; "#,
    r#"journalctl --quiet --output cat _SYSTEMD_INVOCATION_ID="$id" | "#,
    r#"sed -n 's/^serving the etcd API .* as client [0-9]* on \(.*\)/"\1"/p' | head -n 1"#,
);
/// A machine that hangs must not hold up the others for longer.
const STEP_SECONDS: &str = "60";
/// The exit code of `timeout`.
const TIMED_OUT: i32 = 124;
/// More than the answer of a folder with the keys of all clients.
const MAX_ANSWER_BYTES: u64 = 1 << 20;

/// Who has a client's folder on a listed machine.
#[derive(Clone, Copy)]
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
            Some(2) if error.to_string().contains("installed already") => Ok(error.to_string()),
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

/// Offers a bundle to a listed machine. A front end of a `guarded` space gets `--require-auth`.
pub(super) fn send(
    machine: &str,
    account: Account,
    bundle: Zeroizing<Vec<u8>>,
    restore_is_confirmed: bool,
    guarded: &[String],
) -> Result<Received> {
    let input = ssh::feed(move |mut pipe| pipe.write_all(&bundle))?;
    let mut flags = Vec::from_iter(guarded.iter().map(|space| format!("--guarded={space}")));
    flags.extend(restore_is_confirmed.then(|| "--confirm-restore".to_owned()));
    receive(machine, account, &flags, input)
}

/// Returns whether the front end runs.
pub(super) fn restart_front_end(machine: &str, start: Start) -> Result<bool> {
    let start = match start {
        Start::IfRunning => "running",
        Start::IfEnabled => "enabled",
        Start::Enable => "enable",
    };
    ssh::converse(machine, &["sh", "-ec", RESTART, "sh", start], Stdio::null(), read_answer)
}

/// Where the front end listens, if its journal tells.
pub(crate) fn front_end_addresses(machine: &str) -> Option<String> {
    let words = ["timeout", STEP_SECONDS, "sh", "-ec", ADDRESSES];
    let addresses: String = ssh::converse(machine, &words, Stdio::null(), read_answer).ok()?;
    Some(addresses.replace(char::is_control, " "))
}

/// Runs `difato client receive` there.
fn receive<T: DeserializeOwned>(
    machine: &str,
    account: Account,
    flags: &[String],
    input: Stdio,
) -> Result<T> {
    let mut words = vec!["timeout", STEP_SECONDS, "difato", "client", "receive"];
    words.extend(flags.iter().map(String::as_str));
    let answer = match account {
        Account::User => ssh::converse_as_user(machine, &words, input, read_answer),
        Account::FrontEnd => {
            words.splice(..0, ["sh", "-ec", AS_FRONT_END, FRONT_END_DIR]);
            ssh::converse(machine, &words, input, read_answer)
        }
    };
    answer.map_err(|error| match ssh::exit_code(&error) {
        Some(TIMED_OUT) => anyhow!("{} is still busy after {STEP_SECONDS} s", account.folder()),
        Some(127) => anyhow!("it lacks difato, so add --package with the file difato.deb"),
        Some(2) if error.to_string().contains("'receive'") => {
            anyhow!("its release is too old, so add --package with the file difato.deb")
        }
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
