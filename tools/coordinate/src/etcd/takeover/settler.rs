//! `difato etcd settle`, and the unit `difato-etcd-settle`: one of etcd's machines settles a move
//! whose run has ended (O9). The [order](super::order::alone) says how.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, anyhow};
use cluster_tools::error::{Exit, bad_input};
use cluster_tools::output;
use coordination_client::MoveStep;
use nix::unistd::geteuid;

use super::lock::{self, Lock};
use super::member::system::{set_enabled, systemctl};
use super::order::alone::{self, Machine, Trouble};
use super::record::{Phase, Record, Side, Stored};
use super::types::{Found, STATE_DIR, Starter};
use super::{UNFINISHED, data, member, question, report};

const UNIT: &str = "difato-etcd-settle.service";
/// For so long, a run that has lost its connection may come back.
pub(super) const GRACE: Duration = Duration::from_secs(10);
/// The pause after a failed attempt. A run can lock the machine meanwhile.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the command waits for an attempt of the unit.
const LOCK_PATIENCE: Duration = Duration::from_secs(45);

/// Starts the unit, now and at each boot. The caller has the machine's lock.
pub(super) fn enable() -> Result<()> {
    set_enabled(UNIT, true)?;
    systemctl(&["restart", "--no-block", UNIT]).map(drop)
}

/// The unit's program. It ends, and disables the unit, when no step is left for this machine.
pub(super) fn settle_when_silent() -> Result<()> {
    let dir = Path::new(STATE_DIR);
    let mut next_attempt = Instant::now() + GRACE;
    let mut last_trouble = String::new();
    loop {
        sleep(POLL_INTERVAL);
        let Some(_lock) = Lock::if_free(dir)? else {
            next_attempt = Instant::now() + GRACE;
            continue;
        };
        let mut stored = Stored::load(dir)?;
        if !stored.is_due() {
            data::forget_secrets(dir);
            return set_enabled(UNIT, false);
        }
        if Instant::now() < next_attempt {
            continue;
        }
        lock::name_holder(0)?;
        let line = attempt(&mut stored, None).unwrap_or_else(|why| format!("{why:#}"));
        if line != last_trouble {
            output::eprint(&line);
        }
        last_trouble = line;
        next_attempt = Instant::now() + RETRY_INTERVAL;
    }
}

/// `difato etcd settle`.
pub(super) fn settle_now(by_hand: Option<Side>) -> Result<()> {
    if !geteuid().is_root() {
        return Err(bad_input(
            "this command needs root; run it with sudo on one of etcd's machines",
        ));
    }
    let dir = Path::new(STATE_DIR);
    if !Stored::load(dir)?.is_due() {
        return output::print("no move is left for this machine to settle");
    }
    let _lock = Lock::take(LOCK_PATIENCE)?;
    let mut stored = Stored::load(dir)?;
    if !stored.is_due() {
        return output::print("the move was settled meanwhile");
    }
    let line = attempt(&mut stored, by_hand);
    lock::forget_unneeded_secrets();
    output::print(&line.map_err(|why| Exit::with(UNFINISHED, format!("{why:#}")))?)
}

/// Returns a line with the outcome, and with what a probe has seen.
fn attempt(stored: &mut Stored, by_hand: Option<Side>) -> Result<String> {
    let mut members = stored.record.members.iter();
    let own = members.find(|(name, _)| Some(name) == stored.machine.as_ref());
    let mut machine = ThisMachine(own.context("the record does not name this machine")?.1.clone());
    let before = stored.record.side_before();
    let command = if before == Side::Etcd { "take-over" } else { "hand-back" };
    let outcome = match alone::settle(&mut machine, stored, by_hand) {
        Err(Trouble::UnknownOutcome(why)) => return Err(unknown_outcome(command, &why)),
        Err(Trouble::Step(why)) if stored.has_followed_alone() => {
            format!("the {command} is settled here, but the cluster is not told yet ({why:#})")
        }
        Err(Trouble::Step(why)) => format!("steps of the {command} are left ({why:#})"),
        Ok(side) if side == before => format!("the {command} is undone on this machine"),
        Ok(_) => format!("the {command} is finished on this machine"),
    };
    let seen = report::describe(&[("this machine".into(), member::probe(&machine.0)?)]);
    let line = format!("{outcome}; {seen}");
    if stored.has_followed_alone() { Ok(line) } else { Err(anyhow!(line)) }
}

fn unknown_outcome(command: &str, why: &Error) -> Error {
    anyhow!(
        "the {command} was cut off at its decision, and this machine cannot learn the outcome \
         ({why:#}), so it starts neither side; if you cannot bring the cluster back, keep its \
         servers stopped until all of etcd's machines have the same side: run `sudo difato etcd \
         settle --serve etcd` here, or `--serve front-ends` if another machine's front end serves"
    )
}

struct ThisMachine(Found);

impl Machine for ThisMachine {
    fn save(&mut self, stored: &Stored) -> Result<()> {
        stored.save(Path::new(STATE_DIR))
    }

    fn undo(&mut self, record: &Record) -> Result<Option<Side>> {
        let outcome = question::step(record, MoveStep::Undo)?.and_then(|it| it.outcome);
        Ok(outcome.map(|outcome| record.side_after(outcome)))
    }

    fn follow(&mut self, record: &Record) -> Result<()> {
        let found = &self.0;
        let pod = if let Starter::StaticPod(pod) = &found.starter { Some(pod) } else { None };
        match record.phase {
            Phase::Taking => {
                member::resume_etcd(found)?;
                let warning = data::thaw_alone(found, Path::new(STATE_DIR))?;
                warning.iter().for_each(|line| output::eprint(line));
                Ok(())
            }
            Phase::Switched => {
                member::start_front_end()?;
                pod.map_or(Ok(()), |pod| pod.finish_take_over())
            }
            Phase::Returning => {
                member::start_front_end()?;
                member::discard_restored(found, &record.new_etcd())?;
                pod.map_or(Ok(()), |pod| pod.finish_take_over())
            }
            Phase::Returned => {
                member::start_restored(found, &record.new_etcd())?;
                pod.map_or(Ok(()), |pod| pod.finish_hand_back())
            }
            Phase::Etcd | Phase::Serving | Phase::HandedBack => Ok(()),
        }
    }

    fn report(&mut self, record: &Record) -> Result<()> {
        question::step(record, MoveStep::Settled).map(drop)
    }
}
