//! Runs a command as root on a server's machine, with the user's `ssh` and its configuration.
//!
//! All commands on one machine are sessions of one connection.
//!
//! | module | job |
//! |---|---|
//! | `connections` | one connection to each machine, opened when it is first needed |
//! | `master` | the process of ssh that holds a connection |
//! | `settings` | the user's time-outs, jump hosts and shared connections |
//! | `stragglers` | going on without the hosts whose logins are late |

mod connections;
mod master;
mod settings;
pub(crate) mod stragglers;

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};
use std::process::{Command, ExitStatus, Stdio};
use std::{fmt, io, thread};

use anyhow::{Context, Result, anyhow};
use cluster_folder::shell::quote;
use shared_registers::cluster::ServerAddresses;

pub use self::connections::{NoPrompts, is_prompting as is_ssh_prompting};
pub(crate) use self::connections::{connections_for_child, never_prompt};
use crate::addresses;
use crate::error::{BadInput, bad_input};
use crate::remote::scripts;
use crate::side_by_side::side_by_side;

/// The exit code of ssh if it has no connection.
const NO_CONNECTION: i32 = 255;
/// What comes before this line, on stdout or stderr, is from a banner or from the login shell.
const MARK: &str = "difato-output-follows";
const AS_ROOT: &str = include_str!("scripts/as-root.sh");
/// What the kinds of sudo say if they need a person.
const SUDO_ASKS: [&str; 3] = ["password is required", "authentication is required", "have a tty"];
/// The most output that is searched for the [`MARK`].
const MAX_GREETING_BYTES: u64 = 1 << 20;
/// How much of the end of a command's errors is shown.
const MAX_ERROR_BYTES: u64 = 1000;

/// Runs a command without input. Its output is dropped.
pub(super) fn run_plain(server: &ServerAddresses, words: &[impl AsRef<str>]) -> Result<()> {
    read(server, words, drain)
}

pub(super) fn drain(output: &mut dyn Read) -> Result<()> {
    Ok(io::copy(output, &mut io::sink()).map(drop)?)
}

/// What a command that has failed has said, and its exit code.
#[derive(Clone, Debug)]
struct Failed(String, Option<i32>);

impl Failed {
    /// Takes the end of the `errors` of an ssh that has ended.
    fn read(mut errors: File, status: ExitStatus) -> Result<Failed> {
        let start = errors.metadata()?.len().saturating_sub(MAX_ERROR_BYTES);
        let mut said = Vec::new();
        errors.seek(SeekFrom::Start(start))?;
        after_mark(errors.take(MAX_ERROR_BYTES))?.read_to_end(&mut said)?;
        let said = one_line(&said).unwrap_or_else(|| format!("ssh ended with {status}"));
        Ok(Failed(said, status.code()))
    }
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Failed {}

/// The exit code of the command that has failed with this error.
pub fn exit_code(error: &anyhow::Error) -> Option<i32> {
    error.downcast_ref::<Failed>()?.1
}

/// Runs a command, and lets `read` take its output.
pub(super) fn read<T>(
    server: &ServerAddresses,
    words: &[impl AsRef<str>],
    read: impl FnOnce(&mut dyn Read) -> Result<T>,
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
    words: &[impl AsRef<str>],
    input: Stdio,
    read: impl FnOnce(&mut dyn Read) -> Result<T>,
) -> Result<T> {
    converse_as_root(&addresses::machine(&server.trusted), words, input, read)
}

/// Whether ssh may ask for a password, or about an unknown host key.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Prompts {
    Allowed,
    Refused,
}

/// Like [`exchange`], for a step that may have to do without prompts.
pub(super) fn ask<T>(
    server: &ServerAddresses,
    prompts: Prompts,
    words: &[impl AsRef<str>],
    input: Stdio,
    read: impl FnOnce(&mut dyn Read) -> Result<T>,
) -> Result<T> {
    let machine = addresses::machine(&server.trusted);
    call(&machine, Login::Root, prompts, words, input, read)
}

/// Runs a command as root on any machine. It reads `input`, and `read` takes its output.
///
/// This tries to log in even if that has failed before, so a caller can wait for a machine.
pub fn converse<T>(
    machine: &str,
    words: &[&str],
    input: Stdio,
    read: impl FnOnce(&mut dyn Read) -> Result<T>,
) -> Result<T> {
    connections::forget_failure(machine);
    converse_as_root(machine, words, input, read)
}

/// Like [`converse`] for words of any type, but it repeats no login that has failed.
pub(super) fn converse_as_root<T>(
    machine: &str,
    words: &[impl AsRef<str>],
    input: Stdio,
    read: impl FnOnce(&mut dyn Read) -> Result<T>,
) -> Result<T> {
    call(machine, Login::Root, Prompts::Allowed, words, input, read)
}

/// The same as the user who logs in.
pub(super) fn converse_as_user<T>(
    machine: &str,
    words: &[impl AsRef<str>],
    input: Stdio,
    read: impl FnOnce(&mut dyn Read) -> Result<T>,
) -> Result<T> {
    call(machine, Login::User, Prompts::Allowed, words, input, read)
}

/// Runs a command as the user who logs in. Returns the start of its output.
pub(super) fn run_as_user(
    machine: &str,
    words: &[impl AsRef<str>],
    input: Stdio,
) -> Result<String> {
    converse_as_user(machine, words, input, |output| {
        let mut said = Vec::new();
        output.take(MAX_ERROR_BYTES).read_to_end(&mut said)?;
        drain(output)?;
        Ok(String::from_utf8_lossy(&said).replace(|c: char| c.is_control() && c != '\n', " "))
    })
}

/// Fails if sudo wants a password on any of these machines. Other trouble is left to the command.
pub(crate) fn check_sudo(servers: &[ServerAddresses]) -> Result<()> {
    let mut servers = servers.to_vec();
    if stragglers::is_urgent() {
        let late = stragglers::late_logins(&servers, servers.len() / 2 + 1, Prompts::Allowed);
        servers.retain(|server| late.iter().all(|other| other.id != server.id));
    }
    let probes = side_by_side(&servers, |server| run_plain(server, &["difato", "--version"]));
    match probes.into_iter().filter_map(Result::err).find(|error| error.is::<BadInput>()) {
        Some(why) => Err(bad_input(format!("the cluster was not changed, because {why}"))),
        None => Ok(()),
    }
}

/// A pipe that `write` fills meanwhile. The reader must notice an input that is cut off.
pub(crate) fn feed(
    write: impl FnOnce(io::PipeWriter) -> io::Result<()> + Send + 'static,
) -> Result<Stdio> {
    let (reader, writer) = io::pipe().context("cannot create a pipe")?;
    thread::spawn(move || write(writer));
    Ok(reader.into())
}

/// Who runs a command on the machine.
#[derive(Clone, Copy)]
pub(super) enum Login {
    User,
    Root,
}

/// What the login shell gets. That shell may be of any kind, so these are only quoted words.
pub(super) fn command_line(login: Login, words: &[impl AsRef<str>]) -> String {
    let run = match login {
        Login::User => r#"exec "$@""#.to_owned(),
        Login::Root => scripts::code_lines(AS_ROOT).join("; "),
    };
    let script = format!("echo {MARK}; echo {MARK} >&2; {run}");
    let words =
        ["exec", "sh", "-c", &script, "sh"].into_iter().chain(words.iter().map(AsRef::as_ref));
    Vec::from_iter(words.map(quote)).join(" ")
}

fn call<T>(
    machine: &str,
    login: Login,
    prompts: Prompts,
    words: &[impl AsRef<str>],
    input: Stdio,
    read: impl FnOnce(&mut dyn Read) -> Result<T>,
) -> Result<T> {
    let arguments = connections::session_arguments(machine, prompts)?;
    let errors = tempfile::tempfile().context("cannot create a temporary file")?;
    let mut child = Command::new("ssh")
        .args(arguments)
        .arg(command_line(login, words))
        .stdin(input)
        .stdout(Stdio::piped())
        .stderr(errors.try_clone()?)
        .spawn()
        .map_err(|error| anyhow!("cannot run ssh: {error}"))?;
    let output = after_mark(child.stdout.take().expect("it is piped"));
    let result = output.and_then(|mut output| read(&mut output));
    let status = child.wait().context("cannot wait for ssh")?;
    if status.success() {
        return result;
    }
    let failure = Failed::read(errors, status)?;
    if status.code() == Some(NO_CONNECTION) {
        connections::note_loss(machine, &failure);
    }
    let said = &failure.0;
    if said.contains("sudo") && SUDO_ASKS.iter().any(|words| said.contains(words)) {
        return Err(bad_input(format!(
            "sudo on {machine} wants a password or a terminal; give your user NOPASSWD there, or \
             set `User root` for it in ~/.ssh/config"
        )));
    }
    Err(failure.into())
}

/// What follows the [`MARK`]. A command that is forced in `authorized_keys` prints none, and then
/// all output counts.
fn after_mark(output: impl Read) -> Result<impl Read> {
    let (mut output, mut before, mark) = (BufReader::new(output), Vec::new(), format!("{MARK}\n"));
    let mut greeting = output.by_ref().take(MAX_GREETING_BYTES);
    while greeting.read_until(b'\n', &mut before)? > 0 {
        if before.ends_with(mark.as_bytes()) {
            before.clear();
            break;
        }
    }
    Ok(io::Cursor::new(before).chain(output))
}

/// What another program has printed, as one line without control characters.
pub(crate) fn one_line(said: &[u8]) -> Option<String> {
    let said = String::from_utf8_lossy(said);
    let lines = said.lines().map(|line| line.trim().trim_start_matches("difato: "));
    let lines = lines.map(|line| line.trim_end_matches('.')).filter(|line| !line.is_empty());
    let line = Vec::from_iter(lines).join(", ").replace(char::is_control, " ");
    Some(line).filter(|line| !line.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_command_is_sent_as_the_filters_of_operators_expect_it() {
        let released = concat!(
            "exec sh -c 'echo difato-output-follows; echo difato-output-follows >&2; ",
            r#"[ "$(id -u)" = 0 ] || set -- env LC_ALL=C sudo -n "$@"; exec "$@"' sh difato backup"#,
        );
        assert_eq!(command_line(Login::Root, &["difato", "backup"]), released);
    }

    #[test]
    fn only_what_comes_before_the_first_mark_is_dropped() {
        let rest = |text: &str| io::read_to_string(after_mark(text.as_bytes()).unwrap()).unwrap();
        assert_eq!(rest(&format!("Ready\nno line end{MARK}\na\n{MARK}\n")), format!("a\n{MARK}\n"));
        let unmarked = "line\n".repeat(MAX_GREETING_BYTES as usize / 4);
        assert!(rest(&unmarked) == unmarked);
    }
}
