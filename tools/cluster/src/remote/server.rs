//! The command lines that change a server over ssh. Hosts of release 0.7.0 understand them too.

use std::fmt::Display;
use std::io::Read;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Result, anyhow};
use cluster_folder::files::MAX_FILE_BYTES;
use shared_registers::cluster::{ServerAddresses, decode, names};
use shared_registers::crypto::PublicKey;
use shared_registers::ids::OrderNumber;

use crate::remote::unit::{DIR, UNIT};
use crate::remote::{scripts, ssh};

const ERASE_SERVER: &str = include_str!("scripts/erase-server.sh");
const RESTORE_SERVER: &str = include_str!("scripts/restore-server.sh");
const SWITCH_SERVER: &str = include_str!("scripts/switch-server.sh");
const TRUST_ADMIN_KEY: &str = include_str!("scripts/trust-admin-key.sh");

/// Lets a host make its next key. Returns the text of its offer.
pub(crate) fn prepare(server: &ServerAddresses) -> Result<String> {
    let [trusted, payload] = [&server.trusted, &server.payload].map(names::to_text);
    let words = ["difato", "server", "prepare", "--dir", DIR];
    let words = [&words[..], &["--trusted", &trusted, "--payload", &payload]].concat();
    let mut bytes = Vec::new();
    ssh::read(server, &words, |said| Ok(said.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?))?;
    decode(&bytes).map_err(|_| anyhow!("its answer is not text in UTF-8"))
}

/// The variable that stands for `difato restore --older-clients`. Release 0.7.0 sends it too.
pub(crate) const OLDER_CLIENTS: &str = "DIFATO_RESTORE_OLDER_CLIENTS";

/// How a host gets to its next generation.
#[derive(Clone, Copy)]
pub(crate) enum Switch {
    /// It waits this long for the seal, or starts empty and recovers.
    AtSeal { timeout: Duration, empty: bool },
    /// It restores a backup, up to this request. With `older_clients`, it gives up newer keys.
    Restore { before: Option<OrderNumber>, older_clients: bool },
}

/// Switches a host, and starts its unit. `input` has a program of `program_bytes`, which may be 0,
/// a plan of `plan_bytes`, and then any backup.
pub(crate) fn switch(
    server: &ServerAddresses,
    how: Switch,
    (input, program_bytes, plan_bytes): (Stdio, usize, usize),
    follow: impl FnOnce(&mut dyn Read) -> Result<()>,
) -> Result<()> {
    let words = match how {
        Switch::Restore { before, older_clients } => {
            let mut words = Vec::new();
            if older_clients {
                words.extend(["env".to_owned(), format!("{OLDER_CLIENTS}=true")]);
            }
            let arguments: [&dyn Display; 4] = [&DIR, &UNIT, &program_bytes, &plan_bytes];
            words.extend(scripts::command(RESTORE_SERVER, &arguments));
            words.extend(before.map(|it| format!("--before={it}")));
            words
        }
        Switch::AtSeal { timeout, empty } => {
            let mut words = scripts::command(SWITCH_SERVER, &[&DIR, &UNIT, &program_bytes]);
            words.push(format!("--timeout={}ms", timeout.as_millis()));
            words.extend(empty.then(|| "--empty".to_owned()));
            words
        }
    };
    ssh::exchange(server, &words, input, follow)
}

/// Erases the generation that has ended.
pub(crate) fn finish(server: &ServerAddresses) -> Result<()> {
    ssh::run_plain(server, &["difato", "server", "finish", "--dir", DIR])
}

/// Stops and erases a server that has left.
pub(crate) fn erase(server: &ServerAddresses) -> Result<()> {
    ssh::run_plain(server, &scripts::command(ERASE_SERVER, &[&DIR, &UNIT]))
}

/// Stops a server, also for the next boot.
pub(crate) fn disable(server: &ServerAddresses) -> Result<()> {
    ssh::run_plain(server, &["systemctl", "disable", "--now", UNIT])
}

/// Replaces the admin key that a server trusts from its next start on.
pub(crate) fn set_admin_key(server: &ServerAddresses, key: &PublicKey) -> Result<()> {
    let key = hex::encode(key.bytes());
    ssh::run_plain(server, &["difato", "server", "trust-admin-key", "--dir", DIR, &key])
}

/// The same, and restarts the server.
pub(crate) fn trust_admin_key(server: &ServerAddresses, key: &PublicKey) -> Result<()> {
    let key = hex::encode(key.bytes());
    ssh::run_plain(server, &scripts::command(TRUST_ADMIN_KEY, &[&DIR, &UNIT, &key]))
}
