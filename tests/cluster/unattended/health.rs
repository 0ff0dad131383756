//! Asks `difato status` whether all servers that run are healthy, and bounds how long that takes.

use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::difato;
use super::machine::Machine;

/// The time in which a fresh cluster repairs itself.
const REPAIR: Duration = Duration::from_secs(90);
/// The first and the highest value of the age `R` in rule U1.
const FIRST_AGE: Duration = Duration::from_secs(30);
const HIGHEST_AGE: Duration = Duration::from_secs(600);
/// U1 waits for 10 s. A server that was seen out for this long may have come back by that rule.
const LONG_OUT: Duration = Duration::from_secs(8);
/// Health counts once it has lasted this long. A missing vote shows only after 2 s.
const STEADY: Duration = Duration::from_secs(4);
const BETWEEN_LOOKS: Duration = Duration::from_millis(500);

/// What the looks so far have shown.
#[derive(Default)]
pub(super) struct Health {
    pub(super) sequencer: usize,
    /// Since when some server has left its term.
    out_since: Option<Instant>,
    /// How often U1 may have doubled `R`.
    doublings: u32,
}

impl Health {
    /// Returns how long after `since` the steady health began.
    pub(super) fn await_steady(&mut self, machines: &[Machine], since: Instant) -> Duration {
        let mut began = None;
        loop {
            let limit = self.limit();
            match self.next_look(machines) {
                Ok(()) if began.get_or_insert_with(Instant::now).elapsed() < STEADY => {}
                Ok(()) => return began.unwrap() - since,
                Err(why) => {
                    assert!(since.elapsed() < limit, "not healthy after {limit:?}: {why}");
                    began = None;
                }
            }
        }
    }

    /// The time for a repair grows as `R` does.
    fn limit(&self) -> Duration {
        REPAIR - FIRST_AGE + HIGHEST_AGE.min(FIRST_AGE * 2u32.saturating_pow(self.doublings))
    }

    pub(super) fn next_look(&mut self, machines: &[Machine]) -> Result<(), String> {
        sleep(BETWEEN_LOOKS);
        let said = difato("status --json").run();
        let all: Vec<Value> = serde_json::from_str(&said.stdout).expect(&said.stderr);
        if all.iter().any(|status| status["counters"]["term_left"] == 1) {
            self.out_since.get_or_insert_with(Instant::now);
        } else if self.out_since.take().is_some_and(|since| since.elapsed() >= LONG_OUT) {
            self.doublings += 1;
        }
        if let Some(machine) = machines.iter().find(|it| it.has_a_liar()) {
            return Err(format!("guest {} still lies", machine.id));
        }
        let problems = said.stderr.lines().find_map(|it| it.split_once("servers are healthy: "));
        let problems = problems.map_or("", |(_, all)| all);
        for Machine { id, .. } in machines.iter().filter(|it| it.is_on()) {
            // Warnings follow the problems in that line.
            let names_it = |problem: &str| {
                let Some((subject, rest)) = problem.split_once("server") else { return false };
                let is_problem = subject.is_empty()
                    || subject.starts_with("the host")
                    || subject.starts_with("the disk");
                let words = rest.split(' ').skip(1);
                let mut ids = words.map_while(|it| it.trim_end_matches(',').parse::<usize>().ok());
                is_problem && ids.any(|named| named == *id)
            };
            let status = &all[*id];
            let votes = status["up"] == true && status["counters"]["term_left"] == 0;
            if said.code != Some(0) || !votes || problems.split("; ").any(names_it) {
                return Err(format!("server {id}: {}", said.stderr));
            }
            self.sequencer = status["sequencer"].as_u64().unwrap() as usize;
        }
        match problems.is_empty() || !machines.iter().all(Machine::is_on) {
            true => Ok(()),
            false => Err(said.stderr),
        }
    }
}
