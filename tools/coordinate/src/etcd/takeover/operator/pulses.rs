//! Finds out which of etcd's machines has fallen silent, and tells the others (O14).
//!
//! A machine does not speak while it works on a step. So a second session to each machine carries a
//! *pulse* every second, which says how long the most silent machine has not answered. A machine
//! gives the run up when that time reaches [`MAX_SILENCE`]. It does so without any further message,
//! and therefore also if this command has ended or sleeps.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use crate::etcd::takeover::agent::{MAX_SILENCE, Step};
use crate::etcd::takeover::link::{Connection, Streams};

const INTERVAL: Duration = Duration::from_secs(1);
/// A machine that has answered within this time shows that the command's own network works.
const RECENT: Duration = Duration::from_secs(5);

/// The pulses end when this is dropped.
pub(super) struct Pulses {
    /// Each machine, with the time of its last answer.
    heard: Mutex<Vec<(String, Instant)>>,
}

impl Pulses {
    /// `token` is that of the run's claim.
    pub(super) fn start(machines: &[String], token: u64) -> Arc<Pulses> {
        let heard = machines.iter().map(|machine| (machine.clone(), Instant::now())).collect();
        let pulses = Arc::new(Pulses { heard: Mutex::new(heard) });
        for (index, machine) in machines.iter().cloned().enumerate() {
            let pulses = Arc::downgrade(&pulses);
            thread::spawn(move || send(&pulses, index, &machine, token));
        }
        pulses
    }

    fn heard(&self) -> MutexGuard<'_, Vec<(String, Instant)>> {
        self.heard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn longest_silence(&self) -> Duration {
        self.heard().iter().map(|(_, heard)| heard.elapsed()).max().unwrap_or_default()
    }

    /// The machines that are silent while another one answers. If all are silent, the command has
    /// probably slept or lost its own network, and should try them again.
    pub(super) fn lost_machines(&self) -> Vec<String> {
        let all = self.heard();
        if all.iter().all(|(_, heard)| heard.elapsed() >= RECENT) {
            return Vec::new();
        }
        let silent = all.iter().filter(|(_, heard)| heard.elapsed() >= MAX_SILENCE);
        silent.map(|(machine, _)| machine.clone()).collect()
    }
}

fn send(pulses: &Weak<Pulses>, index: usize, machine: &str, token: u64) {
    let mut kept = None;
    while let Some(pulses) = pulses.upgrade() {
        let pulse = Step::Pulse { token, silence: pulses.longest_silence() };
        if let Ok(mut connection) = kept.take().map_or_else(|| Connection::open(machine), Ok)
            && connection.exchange_unlisted::<()>(&pulse, Streams::default()).is_ok()
        {
            pulses.heard()[index].1 = Instant::now();
            kept = Some(connection);
        }
        drop(pulses);
        thread::sleep(INTERVAL);
    }
}
