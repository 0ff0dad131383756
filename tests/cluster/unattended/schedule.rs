//! Fits the mishaps of the seeded run between the guests' turns. A guest that is being replaced
//! counts as a fault, and three servers promise service only with one.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::Value;
use testing::processes::poll;

use super::clients::DEFAULT_LEASE;
use super::{PERIOD, Site, difato, say};

/// Guards count the turns from 1970, and replace a guest in the first half of its turn.
const TURN: Duration = Duration::from_secs(PERIOD.as_secs() / 3);
/// For the victim to come back before the next guest goes.
const RECOVERY: Duration = Duration::from_secs(4);
/// U18: a guard forces the third turn.
const LONGEST_LIFE: Duration = PERIOD.saturating_mul(3).saturating_add(TURN);
const BETWEEN_LOOKS: Duration = Duration::from_millis(500);

/// Waits until the other guests have caught up, and have no turn for that time.
pub(super) fn await_gap(victim: usize, time: Duration) {
    poll("the other guests are between their turns", LONGEST_LIFE, BETWEEN_LOOKS, || {
        let asked = UNIX_EPOCH.elapsed().unwrap();
        let said = difato("status --json").run();
        let all: Vec<Value> = serde_json::from_str(&said.stdout).expect(&said.stderr);
        let end = UNIX_EPOCH.elapsed().unwrap() + time + RECOVERY;
        (0..3).all(|id| id == victim || stays(id, &all[id], asked, end)).then_some(())
    });
}

/// Whether that guest serves from `now` until `end`. Both count from 1970.
fn stays(id: usize, status: &Value, now: Duration, end: Duration) -> bool {
    let Some(age) = status["guest"]["age_ms"].as_u64().map(Duration::from_millis) else {
        return false;
    };
    let since_turn = (now - TURN * id as u32).as_millis() % PERIOD.as_millis();
    let since_turn = Duration::from_millis(since_turn as u64);
    // The age is measured after `now`, so it gets an allowance.
    let is_due = since_turn < TURN / 2 && age > since_turn + BETWEEN_LOOKS;
    let serves = status["up"] == true && status["catching_up"].is_null();
    serves && !is_due && end < now - since_turn + PERIOD
}

impl Site {
    pub(super) fn await_end_of_liar(&mut self, liar: usize) {
        poll("the liar is replaced", LONGEST_LIFE, Duration::ZERO, || {
            let _ = self.health.next_look(&self.machines);
            (!self.machines[liar].has_a_liar()).then_some(())
        });
    }

    /// Runs a step during which a guest lies. No guard can know that, so another guest may be
    /// replaced. Clients then get no two equal answers, and only that excuses a lost lock.
    pub(super) fn beside_liar(&mut self, liar: usize, step: impl FnOnce(&mut Site)) {
        let before = self.turns();
        step(self);
        let after = self.turns();
        let Some(other) = (0..3).find(|id| *id != liar && after[*id] > before[*id]) else {
            return self.clients.assert_lock_is_held();
        };
        await_gap(liar, Duration::ZERO);
        if !self.clients.is_lock_held() {
            say(&format!("two faults ended the lock: guest {liar} lied, and {other} was replaced"));
            self.clients.take_lock(DEFAULT_LEASE);
        }
    }
}
