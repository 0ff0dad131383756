//! Connects the guard's [core](crate::replacement) to the real clocks and files.
//!
//! The core decides when to replace a server's *guest*, the process that an attacker may control.
//! It does no I/O, so that the simulator can run it too. This module feeds it the host's *read
//! file*, which has the records of all guests, and the guest's *wait word*, a sign of life in the
//! *write file*. It also writes the [notice](crate::notice) for the operator into the write file.
//!
//! The guest can write anything into that file. So the wait word may only decide whether the guest
//! hangs, or explain an exit, and never delays a scheduled replacement.
//!
//! `docs/internals/protocol` has the rules that labels such as U7 name, and a glossary.

use std::time::{Duration, Instant, UNIX_EPOCH};

use humantime::format_duration;
use protocol::limits::{WAIT_BAD_STATE, WAIT_OFF};
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::ServerId;
use shared_registers::layout::write;

use crate::error::GuardError;
use crate::limits::{FILES_INTERVAL, SAFE_TURN};
use crate::notice::{Cause, GuardNotice};
use crate::registers::{Mapping, follow, read_wait_word, write_words};
use crate::replacement::{Replacement, Turns};
use crate::silence::Silence;
use crate::slot::{Role, Slot};
use crate::units::NEVER;
use crate::{Level, Log, host_hangs};

/// Watches one server's processes, and says when one of them must be replaced.
pub(crate) struct Observer {
    pub(crate) paths: Paths,
    began: Instant,
    /// When the read file's path is checked next.
    follow_at: Duration,
    mapping: Option<Mapping>,
    pub(crate) core: Replacement,
    period: Duration,
    /// Why the last guest has ended.
    pub(crate) cause: Cause,
    /// The watchdog timer of the host agent.
    host: Silence,
    /// How often the host agent has hung, for the notice.
    host_hangs: u64,
}

impl Observer {
    /// The guest is replaced once per `period`, if there is one. A lone server has no schedule,
    /// because no other would serve meanwhile.
    pub(crate) fn new(
        (paths, cluster, me): (&Paths, &Cluster, ServerId),
        period: Option<Duration>,
    ) -> Result<Observer, GuardError> {
        let period = period.filter(|period| *period != NEVER && cluster.f > 0);
        let turns = period.map(|period| {
            let turns = Turns::new(me, cluster.n(), period, wall());
            turns.ok_or(GuardError::Period { period, servers: cluster.n() as u32 })
        });
        Ok(Observer {
            paths: paths.clone(),
            began: Instant::now(),
            follow_at: Duration::ZERO,
            mapping: None,
            core: Replacement::new(cluster.geometry(me), turns.transpose()?),
            period: period.unwrap_or_default(),
            cause: Cause::Start,
            host: Silence::default(),
            host_hangs: 0,
        })
    }

    /// Call this between the end of a process and the start of the next.
    pub(crate) fn on_start(&mut self, role: Role) {
        let now = self.began.elapsed();
        let me = self.core.me;
        follow(&self.paths.read_file(me), &mut self.mapping, &mut self.core);
        if role == Role::HostAgent {
            return self.host.on_start(host_hangs::pulse(&self.core));
        }
        let word = read_wait_word(&self.paths.write_file(me)).unwrap_or(WAIT_OFF);
        // A guest leaves this word when it exits because its state is wrong (U7). The word counts
        // only after such an exit, or a guest that the guard has ended could hide the real cause.
        if word == WAIT_BAD_STATE && self.cause == Cause::Exited {
            self.cause = Cause::StateDiffers;
        }
        self.core.on_start(now, word);
    }

    /// Warns if a guest's stolen keys may still be valid when the next guest is replaced.
    fn warn_if_short(&self, log: &mut Log<'_>) {
        if let Some(turns) = self.core.turns.as_ref().filter(|turns| turns.turn < SAFE_TURN) {
            let least = format_duration(SAFE_TURN * turns.n as u32);
            let why = "a replaced guest's keys stay valid for 90 seconds";
            log(Level::Warn, &format!("`rejuvenate` should be at least {least}, because {why}"));
        }
    }

    /// Returns why the guest is to be replaced now, if it is. Also keeps the notice up to date.
    pub(crate) fn reason(&mut self, guest: &Slot, log: &mut Log<'_>) -> Option<(Cause, String)> {
        let now = self.began.elapsed();
        let me = self.core.me;
        // This is true only in the first call, so the warning comes once.
        if self.follow_at.is_zero() {
            self.warn_if_short(log);
        }
        // The guard writes nothing into the write file until the guest has changed its wait word. A
        // changed header is taken as the sign that the guest has started (see `started.rs`).
        let has_started = self.core.silence.quiet.is_some();
        let write_file = self.paths.write_file(me);
        if now >= self.follow_at {
            self.follow_at = now + FILES_INTERVAL;
            follow(&self.paths.read_file(me), &mut self.mapping, &mut self.core);
            if has_started && let Some(walled) = guest.walled() {
                write_words(&write_file, write::DISK_OFFER, &[walled.disk_offer()]);
            }
        }
        if has_started {
            write_words(&write_file, write::GUARD_NOTICE, &self.notice().to_words());
        }
        // Only a guest that runs can hang, so the timer is off between two guests.
        let word = read_wait_word(&write_file).filter(|_| guest.process().is_some());
        self.core.step((now, wall()), word.unwrap_or(WAIT_OFF), log)
    }

    fn notice(&self) -> GuardNotice {
        let forced_turn_at = self.core.forced_turn_at(wall()).unwrap_or_default();
        GuardNotice {
            replaced_for: self.cause as u64,
            rejuvenate_ms: self.period.as_millis() as u64,
            turns_missed: self.core.turns_missed,
            turn_blocked_by: self.core.blocked_by,
            host_agent_hangs: self.host_hangs,
            forced_turn_at_ms: forced_turn_at.as_millis() as u64,
        }
    }

    /// Returns true once if the host agent with this process id hangs.
    pub(crate) fn host_hangs(&mut self, pid: u32) -> bool {
        let hangs = host_hangs::hangs(&mut self.host, self.began.elapsed(), &self.core, pid);
        self.host_hangs += u64::from(hangs);
        hangs
    }
}

/// The system's wall-clock time. The hosts' clocks only have to differ by less than half a turn.
fn wall() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}
