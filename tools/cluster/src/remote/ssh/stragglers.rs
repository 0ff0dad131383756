//! Lets a command go on with a majority of the hosts, while the logins to the others continue.
//!
//! A time-out that is long enough for a slow jump host is too long for a revocation to wait for a
//! dead machine. So the measure here is not a fixed time, but the speed of the other hosts.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use shared_registers::cluster::ServerAddresses;

use super::{Prompts, connections};
use crate::addresses;

/// How much later than the majority a login may end, and still be waited for.
const GRACE: Duration = Duration::from_secs(2);

/// Set while a revocation is on its way to the hosts.
static IS_URGENT: AtomicBool = AtomicBool::new(false);
/// The machines that have had their [`GRACE`], and are still logging in.
static LATE: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

pub(crate) fn set_urgent(is_urgent: bool) {
    IS_URGENT.store(is_urgent, Ordering::Relaxed);
}

pub(crate) fn is_urgent() -> bool {
    IS_URGENT.load(Ordering::Relaxed)
}

/// Logs in to all `servers` side by side. Returns those that are still logging in a short time
/// after `enough` have succeeded. A login that fails is not late: its step reports the cause.
pub(crate) fn late_logins(
    servers: &[ServerAddresses],
    enough: usize,
    prompts: Prompts,
) -> Vec<ServerAddresses> {
    let machine = |server: &ServerAddresses| addresses::machine(&server.trusted);
    let late = || LATE.lock().unwrap_or_else(PoisonError::into_inner);
    let (sender, ended) = channel();
    for server in servers {
        let (sender, id, machine) = (sender.clone(), server.id, machine(server));
        // The thread may outlive this call. Later steps on that machine wait for its outcome.
        thread::spawn(move || {
            let has_succeeded = connections::session_arguments(&machine, prompts).is_ok();
            late().remove(&machine);
            let _ = sender.send((id, has_succeeded));
        });
    }
    drop(sender);

    let mut waiting = servers.to_vec();
    let mut succeeded = 0;
    loop {
        let may_go_on = succeeded >= enough;
        if may_go_on && waiting.iter().all(|server| late().contains(&machine(server))) {
            return waiting;
        }
        match ended.recv_timeout(GRACE) {
            Ok((id, has_succeeded)) => {
                waiting.retain(|server| server.id != id);
                succeeded += usize::from(has_succeeded);
            }
            // A person who is typing a password is not a dead machine.
            Err(RecvTimeoutError::Timeout) if may_go_on && !connections::is_prompting() => {
                late().extend(waiting.iter().map(machine));
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return waiting,
        }
    }
}
