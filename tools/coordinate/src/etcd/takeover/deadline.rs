//! The time at which one of etcd's machines stops waiting for a run, and ends the pause itself
//! (O14).
//!
//! The run may be stuck, so the machine keeps that time by its own clock. The time is in two files,
//! because several processes need it: the steps, the pulses and the unit `difato-etcd-settle`. A
//! reboot deletes the files, and also ends the run's hold on the machine.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use nix::time::{ClockId, clock_gettime};

use super::agent::MAX_SILENCE;
use super::member::system;
use crate::etcd::limits::LEAST_PAUSE_DEADLINE;

/// Has the deadline of the pause. Only the holder of the machine's lock writes it.
const DEADLINE: &str = "/run/difato-take-over.deadline";
/// Has the time at which the most silent machine will count as lost. Pulses move that time on.
const LOSS: &str = "/run/difato-take-over.loss";
/// With less time than this left, the machine does the rest, because a run would be cut off in it.
pub(super) const LEAST_USEFUL_TIME: Duration = Duration::from_secs(5);

/// The time since the boot. Unlike the date, nobody can set it.
fn now() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).expect("Linux has this clock").into()
}

fn read(path: &str) -> Option<Duration> {
    fs::read_to_string(path).ok()?.parse().ok().map(Duration::from_millis)
}

fn write(path: &str, from_now: Duration) -> Result<()> {
    let milliseconds = now().saturating_add(from_now).as_millis().to_string();
    system::write(Path::new(path), milliseconds.as_bytes(), 0o600)
}

/// Begins a pause that may last for so long, if pulses keep coming.
pub(super) fn begin(limit: Duration) -> Result<()> {
    write(LOSS, MAX_SILENCE)?;
    write(DEADLINE, limit)
}

/// Limits the time of a run that finds the machine in a pause. A deadline that is set stays.
pub(super) fn begin_unless_set() -> Result<()> {
    if read(DEADLINE).is_some() {
        return Ok(());
    }
    system::remove(Path::new(LOSS))?;
    write(DEADLINE, LEAST_PAUSE_DEADLINE)
}

/// Takes a pulse: the run has heard from every machine within the time `silence`.
pub(super) fn note_pulse(silence: Duration) -> Result<()> {
    if read(LOSS).is_none() {
        return Ok(());
    }
    write(LOSS, MAX_SILENCE.saturating_sub(silence))
}

/// The time that a run has left. `None` outside of a pause.
pub(super) fn time_left() -> Option<Duration> {
    let deadline = read(DEADLINE)?;
    let end = read(LOSS).map_or(deadline, |loss| loss.min(deadline));
    Some(end.saturating_sub(now()))
}

pub(super) fn has_passed() -> bool {
    time_left() == Some(Duration::ZERO)
}

/// The machine has tried to start the side that has the data, so it has nothing left to enforce.
pub(super) fn end() -> Result<()> {
    system::remove(Path::new(DEADLINE))?;
    system::remove(Path::new(LOSS))
}
