//! Keeps one ssh connection to each machine for the whole command, by the multiplexing of OpenSSH.
//!
//! A command has dozens of steps on each machine. With a login for each, a firewall that limits
//! connections would lock the command out, and a slow jump host would slow down every step. So the
//! first step logs in, and the others are sessions of that connection. A connection that has ended,
//! as after a reboot, is opened again. A login that has failed is not repeated, so that a dead
//! machine is waited for only once.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use anyhow::Result;
use cluster_folder::shell::quote;

use super::master::{self, Master};
use super::settings::{DEFAULT_TIMEOUTS, Destination, Settings};
use super::{Failed, Prompts};
use crate::environment;

/// Whatever the configuration says for a person's login, no terminal may change the bytes, and no
/// other command or forwarding may run.
const OPTIONS: [&str; 4] =
    ["RequestTTY=no", "RemoteCommand=none", "PermitLocalCommand=no", "ClearAllForwardings=yes"];
const NO_PROMPTS: &str = "BatchMode=yes";
/// What ssh says if it has failed for lack of a password, a passphrase or a known host key.
const NEEDS_A_PERSON: [&str; 3] =
    ["Permission denied", "Host key verification failed", "Too many authentication failures"];
/// Jump hosts may name each other in a circle. Further hops are left to ssh.
const MAX_HOPS: usize = 8;
/// The variable in which a child `difato` gets the sockets of its parent, by machine, as JSON.
const PARENTS_SOCKETS: &str = "DIFATO_SSH_SOCKETS";

static CONNECTIONS: Mutex<BTreeMap<Destination, Arc<Connection>>> = Mutex::new(BTreeMap::new());
/// Held by the one login that may ask the person at the terminal.
static TERMINAL: Mutex<()> = Mutex::new(());
static NEVER_PROMPTS: AtomicBool = AtomicBool::new(false);

struct Connection {
    destination: Destination,
    settings: OnceLock<Option<Settings>>,
    /// Locked during a login, so that all who need the machine meanwhile share its outcome.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    master: Option<Master>,
    /// Why the last login has failed, and whether it could ask a person.
    failure: Option<(Failed, Prompts)>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Makes all further logins of this command behave as with [`Prompts::Refused`].
pub(crate) fn never_prompt() {
    NEVER_PROMPTS.store(true, Ordering::Relaxed);
}

/// Does the same until it is dropped, for steps that must not wait for a person.
pub struct NoPrompts {
    were_refused: bool,
}

impl NoPrompts {
    /// Refuses prompts from now on.
    pub fn begin() -> NoPrompts {
        NoPrompts { were_refused: NEVER_PROMPTS.swap(true, Ordering::Relaxed) }
    }
}

impl Drop for NoPrompts {
    fn drop(&mut self) {
        NEVER_PROMPTS.store(self.were_refused, Ordering::Relaxed);
    }
}

/// What a step that has asked for `wanted` gets now.
fn in_force(wanted: Prompts) -> Prompts {
    if never_prompts() { Prompts::Refused } else { wanted }
}

/// A command that must not wait for a person sets this variable to 1 for its children.
const PARENT_NEVER_PROMPTS: &str = "DIFATO_PARENT_NEVER_PROMPTS";

fn never_prompts() -> bool {
    NEVER_PROMPTS.load(Ordering::Relaxed)
        || environment::value(PARENT_NEVER_PROMPTS).is_some_and(|value| value == "1")
}

/// Logs in unless the connection is open. Returns the arguments of ssh for a session on it.
pub(super) fn session_arguments(machine: &str, prompts: Prompts) -> Result<Vec<String>> {
    let prompts = in_force(prompts);
    let connection = Connection::to(Destination::of_machine(machine));
    let socket = connection.open(prompts, 0)?;
    Ok(connection.session_arguments(socket.as_deref(), prompts))
}

/// Lets the next step try to log in, even if that has failed before.
pub(super) fn forget_failure(machine: &str) {
    let mut next = Some(Destination::of_machine(machine));
    for _ in 0..=MAX_HOPS {
        let Some(connection) = next.map(Connection::to) else { return };
        locked(&connection.state).failure = None;
        next = connection.settings().and_then(Settings::jump_host);
    }
}

/// Takes note that a session has lost its connection. If the machine has died, the session has
/// waited for it already.
pub(super) fn note_loss(machine: &str, failure: &Failed) {
    let connection = Connection::to(Destination::of_machine(machine));
    let has_timed_out = failure.0.contains("timed out");
    let mut state = locked(&connection.state);
    if has_timed_out && state.master.as_ref().is_some_and(|it| !master::is_open(&it.socket)) {
        state.failure = Some((failure.clone(), Prompts::Allowed));
    }
}

/// Whether a login may be asking the person at the terminal right now.
pub fn is_prompting() -> bool {
    TERMINAL.try_lock().is_err()
}

/// The environment with which a child `difato` uses the connections of this process.
pub(crate) fn connections_for_child() -> [(&'static str, String); 2] {
    let connections: Vec<Arc<Connection>> = locked(&CONNECTIONS).values().cloned().collect();
    let mut sockets = parents_sockets();
    for connection in connections.iter().filter(|it| it.destination.options.is_empty()) {
        // A login that is still in progress must not hold up the child.
        if let Ok(state) = connection.state.try_lock()
            && let Some(master) = &state.master
        {
            sockets.insert(connection.destination.machine.clone(), master.socket.clone());
        }
    }
    let never_prompts = if never_prompts() { "1" } else { "" };
    [
        (PARENTS_SOCKETS, serde_json::json!(sockets).to_string()),
        (PARENT_NEVER_PROMPTS, never_prompts.to_owned()),
    ]
}

fn parents_sockets() -> BTreeMap<String, String> {
    let sockets = environment::value(PARENTS_SOCKETS).unwrap_or_default();
    serde_json::from_slice(sockets.as_encoded_bytes()).unwrap_or_default()
}

fn needs_a_person(failure: &Failed) -> bool {
    NEEDS_A_PERSON.iter().any(|words| failure.0.contains(words))
}

impl Connection {
    fn to(destination: Destination) -> Arc<Connection> {
        let new = |destination: &Destination| {
            let (settings, state) = Default::default();
            Arc::new(Connection { destination: destination.clone(), settings, state })
        };
        locked(&CONNECTIONS).entry(destination).or_insert_with_key(new).clone()
    }

    fn settings(&self) -> Option<&Settings> {
        self.settings.get_or_init(|| Settings::of(&self.destination)).as_ref()
    }

    /// The options of both a login and a session. A session logs in by itself if its master has
    /// just ended, or if the server allows no further session.
    fn options(&self, prompts: Prompts) -> Vec<String> {
        let mut options = OPTIONS.map(String::from).to_vec();
        options.extend((prompts == Prompts::Refused).then(|| NO_PROMPTS.to_owned()));
        match self.settings() {
            Some(settings) => options.extend(settings.timeouts()),
            None => options.extend(DEFAULT_TIMEOUTS.map(String::from)),
        }
        options
    }

    fn session_arguments(&self, socket: Option<&str>, prompts: Prompts) -> Vec<String> {
        let mut options = self.options(prompts);
        if let Some(socket) = socket {
            options.extend(["ControlMaster=no".to_owned(), format!("ControlPath={socket}")]);
        }
        self.destination.arguments(&options)
    }

    /// Returns the socket of an open connection, or `None` if each session is left to ssh and the
    /// user's settings. `hops` counts the machines behind this one, if it is a jump host.
    fn open(&self, prompts: Prompts, hops: usize) -> Result<Option<String>> {
        let Some(settings) = self.settings() else { return Ok(None) };
        if let Some(socket) = self.known_outcome(&locked(&self.state), settings, prompts)? {
            return Ok(Some(socket));
        }

        // No lock is held meanwhile, so jump hosts that name each other cause no deadlock.
        let proxy = match settings.jump_host().filter(|_| hops < MAX_HOPS) {
            Some(jump_host) => Connection::to(jump_host).proxy_option(prompts, hops + 1)?,
            None => None,
        };

        let mut state = locked(&self.state);
        if let Some(socket) = self.known_outcome(&state, settings, prompts)? {
            return Ok(Some(socket));
        }
        let is_known_to_ask = state.failure.is_some();
        *state = State::default();
        match self.log_in(settings, proxy, prompts, is_known_to_ask) {
            Ok(master) => {
                state.master = master;
                Ok(state.master.as_ref().map(|master| master.socket.clone()))
            }
            Err(error) => {
                state.failure = error.downcast_ref::<Failed>().map(|why| (why.clone(), prompts));
                Err(error)
            }
        }
    }

    /// The socket of an open connection, or the earlier failure. `None` if a login is due.
    fn known_outcome(
        &self,
        state: &State,
        settings: &Settings,
        prompts: Prompts,
    ) -> Result<Option<String>> {
        let own = state.master.as_ref().map(|master| master.socket.clone());
        let is_plain_name = self.destination.options.is_empty();
        let parents = parents_sockets().remove(&self.destination.machine).filter(|_| is_plain_name);
        let users = settings.users_socket().filter(|path| master::is_plain(path));
        let mut sockets = [own, parents, users.map(str::to_owned)].into_iter().flatten();
        if let Some(socket) = sockets.find(|socket| master::is_open(socket)) {
            return Ok(Some(socket));
        }

        let Some((failure, tried)) = &state.failure else { return Ok(None) };
        let may_ask_now = *tried == Prompts::Refused && prompts == Prompts::Allowed;
        if may_ask_now && needs_a_person(failure) { Ok(None) } else { Err(failure.clone().into()) }
    }

    /// The option with which a login passes through the shared connection to this jump host. With
    /// its own `ProxyJump`, ssh would log in to the jump host once for each machine, all at once.
    fn proxy_option(&self, prompts: Prompts, hops: usize) -> Result<Option<String>> {
        let name = &self.destination.machine;
        let socket =
            self.open(prompts, hops).map_err(|error| match error.downcast::<Failed>() {
                Ok(Failed(said, code)) => {
                    Failed(format!("the jump host {name}: {said}"), code).into()
                }
                Err(other) => other,
            })?;
        Ok(socket.map(|socket| {
            let arguments = self.session_arguments(Some(&socket), Prompts::Refused);
            let quoted: Vec<_> = arguments.iter().map(quote).collect();
            format!("ProxyCommand=ssh -W '[%h]:%p' {}", quoted.join(" ").replace('%', "%%"))
        }))
    }

    /// Logins run side by side, but their prompts would garble each other at a terminal. So a login
    /// first tries without prompts, and takes its turn at the terminal only if it needs a person.
    fn log_in(
        &self,
        settings: &Settings,
        proxy: Option<String>,
        prompts: Prompts,
        is_known_to_ask: bool,
    ) -> Result<Option<Master>> {
        let users_socket = settings.users_socket().filter(|_| settings.keeps_connections());
        if users_socket.is_some_and(|path| !master::is_plain(path)) {
            return Ok(None);
        }
        let attempt = |prompts| {
            let options: Vec<String> = proxy.iter().cloned().chain(self.options(prompts)).collect();
            Master::log_in(&self.destination, &options, users_socket)
        };

        let has_terminal = File::open("/dev/tty").is_ok();
        if !has_terminal {
            return attempt(prompts);
        }
        if !is_known_to_ask && !settings.proxy_may_prompt() {
            let unattended = attempt(Prompts::Refused);
            let failure = unattended.as_ref().err().and_then(|why| why.downcast_ref::<Failed>());
            if prompts == Prompts::Refused || !failure.is_some_and(needs_a_person) {
                return unattended;
            }
        }
        let _turn = locked(&TERMINAL);
        attempt(prompts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn o14_ssh_asks_nothing_during_the_pause() {
        let connection = Connection::to(Destination::of_machine("machine.invalid"));
        // The test must not depend on the user's settings for ssh.
        assert!(connection.settings.set(None).is_ok());
        let asks_nothing = |prompts| {
            let arguments = connection.session_arguments(None, prompts);
            arguments.iter().any(|argument| argument.contains(NO_PROMPTS))
        };
        assert!(!asks_nothing(Prompts::Allowed));
        let _pause = NoPrompts::begin();
        assert!(asks_nothing(in_force(Prompts::Allowed)));
    }
}
