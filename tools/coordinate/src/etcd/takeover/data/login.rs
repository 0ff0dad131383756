//! The variables of `etcdctl` or the terminal go in, and a user of etcd comes out.

use std::env;
use std::io::{self, IsTerminal};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use anyhow::{Error, Result, ensure};
use cluster_tools::error::bad_input;
use nix::sys::termios::{SetArg, Termios, tcgetattr, tcsetattr};
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

use crate::etcd::reset_root::{ask, password};

/// The operator is asked once for all members.
pub(super) static GIVEN: Mutex<Option<Login>> = Mutex::new(None);

/// The terminal's earlier settings, while the prompt waits.
static BEFORE_PROMPT: Mutex<Option<Termios>> = Mutex::new(None);

static IS_PROMPT_REFUSED: AtomicBool = AtomicBool::new(false);

/// While this exists, a step that would ask for the password fails instead (O14).
pub(crate) struct NoPasswordPrompt(());

impl NoPasswordPrompt {
    pub(crate) fn begin() -> NoPasswordPrompt {
        IS_PROMPT_REFUSED.store(true, Ordering::Relaxed);
        NoPasswordPrompt(())
    }
}

impl Drop for NoPasswordPrompt {
    fn drop(&mut self) {
        IS_PROMPT_REFUSED.store(false, Ordering::Relaxed);
    }
}

pub(crate) fn is_prompting() -> bool {
    BEFORE_PROMPT.lock().unwrap_or_else(PoisonError::into_inner).is_some()
}

/// Lets the terminal show its input again. Returns whether the prompt was waiting.
pub(crate) fn leave_prompt() -> bool {
    let before = BEFORE_PROMPT.lock().unwrap_or_else(PoisonError::into_inner).take();
    let Some(before) = before else { return false };
    // The terminal may be closed.
    let _ = tcsetattr(io::stdin(), SetArg::TCSANOW, &before);
    true
}

#[derive(Clone, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub(crate) struct Login {
    pub(super) name: String,
    pub(super) password: String,
}

impl Login {
    /// The login, if etcd has wanted one before.
    pub(super) fn known() -> Option<Login> {
        GIVEN.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn obtain() -> Result<Login> {
        let mut given = GIVEN.lock().unwrap_or_else(PoisonError::into_inner);
        let login = given.take().map_or_else(Login::read, Ok)?;
        Ok(given.insert(login).clone())
    }

    /// As in `etcdctl`, the user's variable holds the password only if the other one is unset.
    fn read() -> Result<Login> {
        let user = variable("ETCDCTL_USER").unwrap_or_else(|| "root".to_owned().into());
        if let Some(line) = variable("ETCDCTL_PASSWORD") {
            return Login::new(&user, line.as_bytes());
        }
        let (name, line) = user.split_once(':').unwrap_or((&user, ""));
        if !line.is_empty() {
            return Login::new(name, line.as_bytes());
        }
        Login::ask_for(name)
    }

    fn new(name: &str, line: &[u8]) -> Result<Login> {
        Ok(Login { name: name.trim().into(), password: password(line)? })
    }

    fn ask_for(name: &str) -> Result<Login> {
        ensure!(
            !IS_PROMPT_REFUSED.load(Ordering::Relaxed),
            "etcd's authentication was switched on during the take-over"
        );
        if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
            return Err(bad_input(format!(
                "etcd's authentication is on, and a snapshot needs the password of its user \
                 {name:?}; put that into the variable ETCDCTL_PASSWORD, or use a terminal"
            )));
        }
        *BEFORE_PROMPT.lock().unwrap_or_else(PoisonError::into_inner) = tcgetattr(io::stdin()).ok();
        let line = ask(&format!("password of etcd's user {name}: "));
        leave_prompt();
        Login::new(name, &Zeroizing::new(line?))
    }

    pub(super) fn refusal(&self) -> Error {
        // A name with a colon may hold a password by mistake.
        let name = self.name.split(':').next().unwrap_or_default();
        bad_input(format!(
            "etcd refuses the user {name:?}, whose password is wrong or who lacks the role root; \
             put such a user's name into ETCDCTL_USER, and the password into ETCDCTL_PASSWORD"
        ))
    }
}

fn variable(name: &str) -> Option<Zeroizing<String>> {
    env::var(name).ok().filter(|value| !value.trim().is_empty()).map(Zeroizing::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn o14_no_password_is_asked_for_during_the_pause() {
        let _paused = NoPasswordPrompt::begin();
        let refusal = Login::ask_for("root").err().unwrap();
        assert!(refusal.to_string().contains("switched on during the take-over"), "{refusal}");
    }
}
