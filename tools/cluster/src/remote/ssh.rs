//! Runs a command as root on a server's machine, with the user's `ssh` and its configuration.
//!
//! A server's trusted address and the words of a command go in. Its output, or one line about its
//! failure, comes out.

use std::fmt;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::process::{ChildStdout, Command, Stdio};

use anyhow::{Context, Result, anyhow};
use cluster_folder::shell::quote;
use shared_registers::cluster::ServerAddresses;

use crate::addresses;

/// No terminal may change the bytes, and a dead machine must not hold up the command for long.
const OPTIONS: [&str; 5] = ["-T", "-o", "ConnectTimeout=20", "-o", "ServerAliveInterval=15"];
const AS_ROOT: &str = r#"[ "$(id -u)" = 0 ] || set -- sudo -n "$@"; exec "$@""#;
/// How much of the end of a command's errors is shown.
const MAX_ERROR_BYTES: u64 = 1000;

/// Runs a command that reads `input`. Its output is dropped.
pub(super) fn run(server: &ServerAddresses, words: &[&str], input: File) -> Result<()> {
    exchange(server, words, input.into(), drain)
}

/// The same without input.
pub(super) fn run_plain(server: &ServerAddresses, words: &[&str]) -> Result<()> {
    read(server, words, drain)
}

fn drain(mut output: ChildStdout) -> Result<()> {
    Ok(std::io::copy(&mut output, &mut std::io::sink()).map(drop)?)
}

/// What a command that has failed has said, and its exit code.
#[derive(Debug)]
struct Failed(String, Option<i32>);

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Failed {}

/// The exit code of the command that has failed with this error.
pub(crate) fn exit_code(error: &anyhow::Error) -> Option<i32> {
    error.downcast_ref::<Failed>()?.1
}

/// Runs a command, and lets `read` take its output.
pub(super) fn read<T>(
    server: &ServerAddresses,
    words: &[&str],
    read: impl FnOnce(ChildStdout) -> Result<T>,
) -> Result<T> {
    exchange(server, words, Stdio::null(), read)
}

/// Names a server and its machine in a message.
pub(crate) fn name(server: &ServerAddresses) -> String {
    format!("server {} ({})", server.id, addresses::machine(&server.trusted))
}

/// Runs a command that reads `input`, and lets `read` take its output.
pub(super) fn exchange<T>(
    server: &ServerAddresses,
    words: &[&str],
    input: Stdio,
    read: impl FnOnce(ChildStdout) -> Result<T>,
) -> Result<T> {
    // The login shell may be of any kind, so it gets only quoted words.
    let words = ["sh", "-c", AS_ROOT, "sh"].into_iter().chain(words.iter().copied());
    let mut errors = tempfile::tempfile().context("cannot create a temporary file")?;
    let mut child = Command::new("ssh")
        .args(OPTIONS)
        .args(["--", &addresses::machine(&server.trusted)])
        .arg(Vec::from_iter(words.map(quote)).join(" "))
        .stdin(input)
        .stdout(Stdio::piped())
        .stderr(errors.try_clone()?)
        .spawn()
        .map_err(|error| anyhow!("cannot run ssh: {error}"))?;
    let result = read(child.stdout.take().expect("it is piped"));
    let status = child.wait().context("cannot wait for ssh")?;
    if status.success() {
        return result;
    }
    let start = errors.metadata()?.len().saturating_sub(MAX_ERROR_BYTES);
    let mut said = Vec::new();
    errors.seek(SeekFrom::Start(start))?;
    errors.take(MAX_ERROR_BYTES).read_to_end(&mut said)?;
    let said = one_line(&said).unwrap_or_else(|| format!("ssh ended with {status}"));
    Err(Failed(said, status.code()).into())
}

/// What another program has printed, as one line without control characters.
pub(crate) fn one_line(said: &[u8]) -> Option<String> {
    let said = String::from_utf8_lossy(said);
    let lines = said.lines().map(|line| line.trim().trim_start_matches("difato: "));
    let lines = lines.map(|line| line.trim_end_matches('.')).filter(|line| !line.is_empty());
    let line = Vec::from_iter(lines).join(", ").replace(char::is_control, " ");
    Some(line).filter(|line| !line.is_empty())
}
