//! Finds out which of etcd's machines has fallen silent, and tells the others (O14).
//!
//! A machine does not speak while it works on a step. So a second session to each machine carries a
//! *pulse* every second, which says how long the most silent machine has not answered. A machine
//! gives the run up when that time reaches [`MAX_SILENCE`]. It does so without any further message,
//! and therefore also if this command has ended or sleeps.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use serde::de::IgnoredAny;

use crate::etcd::takeover::agent::{MAX_SILENCE, Step};
use crate::etcd::takeover::link::{Connection, Streams};

const INTERVAL: Duration = Duration::from_secs(1);
/// A longer time without an answer ends a machine's streak.
const MAX_GAP: Duration = Duration::from_secs(5);
/// A streak of this length shows that the command has been awake, and that its network works.
const LONG_STREAK: Duration = Duration::from_secs(8);

/// The pulses end when this is dropped.
pub(super) struct Pulses {
    heard: Mutex<Vec<Heard>>,
}

struct Heard {
    machine: String,
    last: Instant,
    /// Since when the machine has answered without a gap.
    streak: Instant,
}

impl Pulses {
    /// `token` is that of the run's claim.
    pub(super) fn start(machines: &[String], token: u64) -> Arc<Pulses> {
        let now = Instant::now();
        let heard = |machine: &String| Heard { machine: machine.clone(), last: now, streak: now };
        let heard = machines.iter().map(heard).collect();
        let pulses = Arc::new(Pulses { heard: Mutex::new(heard) });
        for (index, machine) in machines.iter().cloned().enumerate() {
            let pulses = Arc::downgrade(&pulses);
            thread::spawn(move || send(&pulses, index, &machine, token));
        }
        pulses
    }

    fn heard(&self) -> MutexGuard<'_, Vec<Heard>> {
        self.heard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn longest_silence(&self) -> Duration {
        self.heard().iter().map(|heard| heard.last.elapsed()).max().unwrap_or_default()
    }

    /// The machines that are silent while another one has kept answering. Otherwise the command may
    /// have slept or lost its own network, and should try them again.
    pub(super) fn lost_machines(&self) -> Vec<String> {
        let all = self.heard();
        let is_steady = |heard: &Heard| {
            heard.last.elapsed() < MAX_GAP && heard.last - heard.streak >= LONG_STREAK
        };
        if !all.iter().any(is_steady) {
            return Vec::new();
        }
        let silent = all.iter().filter(|heard| heard.last.elapsed() >= MAX_SILENCE);
        silent.map(|heard| heard.machine.clone()).collect()
    }

    fn note_answer(&self, index: usize) {
        let (heard, now) = (&mut self.heard()[index], Instant::now());
        if now - heard.last >= MAX_GAP {
            heard.streak = now;
        }
        heard.last = now;
    }
}

fn send(pulses: &Weak<Pulses>, index: usize, machine: &str, token: u64) {
    let mut kept = None;
    while let Some(pulses) = pulses.upgrade() {
        let silence = pulses.longest_silence();
        let pulse = Step::Pulse { token, silence };
        if let Ok(mut connection) = kept.take().map_or_else(|| Connection::open(machine), Ok)
            && connection.exchange_unlisted::<IgnoredAny>(&pulse, Streams::default()).is_ok()
        {
            pulses.note_answer(index);
            kept = Some(connection);
        }
        drop(pulses);
        thread::sleep(INTERVAL);
    }
}
