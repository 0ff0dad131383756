//! The steps that the operator's command is waiting for.
//!
//! ssh notices a machine that has vanished only after a minute. So each step in progress is listed
//! here with its sockets, and another thread can say what the command waits for, and end that wait.

use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A process has one run, so it has one list.
static IN_PROGRESS: Mutex<Vec<Arc<Sockets>>> = Mutex::new(Vec::new());

/// The command's ends of the input and the output of ssh.
pub(super) struct Sockets {
    pub(super) machine: String,
    pub(super) to: UnixStream,
    pub(super) from: UnixStream,
    pub(super) is_cut: AtomicBool,
}

fn in_progress() -> MutexGuard<'static, Vec<Arc<Sockets>>> {
    IN_PROGRESS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Lists a step for as long as it takes.
pub(super) fn listed<T>(sockets: &Arc<Sockets>, step: impl FnOnce() -> T) -> T {
    in_progress().push(sockets.clone());
    let result = step();
    in_progress().retain(|other| !Arc::ptr_eq(other, sockets));
    result
}

/// The machines with a step in progress, sorted.
pub(in crate::etcd::takeover) fn awaited_machines() -> Vec<String> {
    let mut machines: Vec<String> = in_progress().iter().map(|call| call.machine.clone()).collect();
    machines.sort();
    machines.dedup();
    machines
}

/// Makes the steps in progress on these machines fail now.
pub(in crate::etcd::takeover) fn cut(is_chosen: impl Fn(&str) -> bool) {
    for sockets in in_progress().iter().filter(|call| is_chosen(&call.machine)) {
        sockets.is_cut.store(true, Ordering::Relaxed);
        // ssh may have closed them already.
        let _ = sockets.to.shutdown(Shutdown::Both);
        let _ = sockets.from.shutdown(Shutdown::Both);
    }
}
