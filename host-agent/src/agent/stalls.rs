//! Tells the operator why a server does not take part or is slow. The host waits on purpose in
//! these states, and without a log line each would look like a hang:
//!
//! * It is *unconfirmed*: the other hosts have not yet said that its file is up to date (R13).
//! * It is *recovering* lost records from the other hosts (R6).
//! * It has another *history* than a peer: different records at the same positions (R12).
//! * It *syncs first*, before it sends each record, because a peer is away (R10).
//! * The *ring* that stores a server's records is full until the next checkpoint (R7).
//!
//! The event loop calls these functions in every iteration. So each remembers what it has said, and
//! logs only on a change or after an interval.
//!
//! `docs/internals/protocol` has the rules that labels such as R13 name, and a glossary.

use shared_registers::advice::start_or_retire;
use shared_registers::host_side::StreamFull;
use shared_registers::ids::Micros;
use shared_registers::layout::{read, waits_in_words};

use super::Agent;
use crate::host::Turn;
use crate::limits::{CONFIRMATION_LOG_MS, FULL_LOG_MS, RECOVERY_LOG_MS};
use crate::net::{Level, Log};

/// The log line after a power failure of more than `f` machines (R6, durability `process`).
const MAY_BE_GONE: &str = "more than f servers lost their unsynced records; requests that were \
    answered in the last seconds before that failure may be missing";

impl Agent {
    /// Logs what the peers have shown about this host's records (R12, R13).
    pub(super) fn log_histories(&mut self, log: &mut Log<'_>) {
        let me = self.me;
        if let Some(peer) = self.host.take_outdated_by() {
            let line = format!(
                "host {peer} knows a later state of server {me} than {} has, as after a snapshot \
                 was put back; this host recovers from the others",
                self.paths.read_file(me).display()
            );
            log(Level::Error, &line);
        }
        let differing = self.host.registers().differing();
        if std::mem::replace(&mut self.differing, differing) == differing {
            return;
        }
        if differing == 0 {
            return log(Level::Info, &format!("host agent {me}: no history differs any more"));
        }
        let line = format!(
            "the history of host {me} differs from that of {}, so they exchange no records, and \
             answered writes may be missing; keep all files, and run `difato status`",
            waits_in_words(differing.into())
        );
        log(Level::Error, &line);
    }

    /// Logs for whom a starting host waits, unless all peers answer at once (R13).
    pub(super) fn log_confirmation(&mut self, now: Micros, log: &mut Log<'_>) {
        let me = self.me;
        let passed_over = self.host.take_passed_over();
        if passed_over != 0 {
            let whom = waits_in_words(passed_over);
            log(Level::Info, &format!("host agent {me} continues without an answer from {whom}"));
        }
        let is_slow = self.host.is_unconfirmed() && now >= Micros::from_ms(CONFIRMATION_LOG_MS);
        if !is_slow || std::mem::replace(&mut self.has_logged_wait, true) {
            return;
        }
        let f = self.host.registers().geometry().n / 2;
        let until = if self.host.has_quorum_of_confirmations() {
            let hosts = self.host.unanswered_peers().map(|peer| 1 << peer.0).sum();
            format!("it has an answer from {}, or has waited 5 s", waits_in_words(hosts))
        } else {
            format!("{f} of the other hosts can confirm that its files are up to date")
        };
        log(Level::Info, &format!("host agent {me} admits no records until {until}"));
    }

    /// Logs which hosts a recovery waits for, and when it is complete (R6).
    pub(super) fn log_recovery(&mut self, now: Micros, log: &mut Log<'_>) {
        let me = self.me;
        let waits = self.host.waits_for();
        let Some(hosts) = waits else {
            if self.waits_logged.take().is_some() {
                let held = self.host.registers().copied(me);
                let line = format!("host agent {me} has recovered: its stream has {held} records");
                log(Level::Info, &line);
                let lost_at = self.host.registers().header(read::LOST_AT);
                if std::mem::replace(&mut self.lost_at, lost_at) != lost_at {
                    log(Level::Error, MAY_BE_GONE);
                }
            }
            return;
        };
        let interval = Micros::from_ms(RECOVERY_LOG_MS);
        if self.waits_logged.is_some_and(|(said, at)| said == hosts && now.since(at) < interval) {
            return;
        }
        self.waits_logged = Some((hosts, now));
        // Right after the start no link is up yet, so it is too early to advise starting or
        // retiring the hosts without one.
        let absent = if now < interval { 0 } else { hosts & !self.net.linked() };
        let whom = waits_in_words(hosts) + &start_or_retire(absent);
        log(Level::Info, &format!("host agent {me} is recovering and waits for {whom}"));
    }

    /// Logs when requests begin or cease to take longer because a peer is away (R10).
    pub(super) fn log_sync_mode(&mut self, now: Micros, log: &mut Log<'_>) {
        let me = self.me;
        let misses = self.host.misses_a_peer(now);
        if std::mem::replace(&mut self.missed_a_peer, misses) != misses {
            let what = if misses {
                "another host is away, so each record is synced before it is passed on"
            } else {
                "all other hosts are back or retired"
            };
            log(Level::Info, &format!("host agent {me}: {what}"));
        }
    }

    /// Logs a full ring, since nothing else shows why the server stalls (R7). The server resumes by
    /// itself.
    pub(super) fn log_full(&mut self, turn: Turn, log: &mut Log<'_>) {
        let Some(full @ StreamFull(writer)) = turn.full else { return };
        let me = self.me;
        let now = self.mono();
        if self.full_logged.is_some_and(|at| now.since(at) < Micros::from_ms(FULL_LOG_MS)) {
            return;
        }
        self.full_logged = Some(now);
        let next = self.host.registers().copied(writer).next();
        let what = if writer == me {
            format!("the guest's writes wait from record {next} on")
        } else {
            format!("copying from server {writer} waits from record {next} on")
        };
        log(Level::Info, &format!("host agent {me}: {full}; {what}, until the next checkpoint"));
    }
}
