//! `difato etcd settle`, and the unit `difato-etcd-settle`: one of etcd's machines settles a move
//! whose run has ended or is out of time (O9, O14). The [order](super::order::alone) says how.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use cluster_tools::error::{BadInput, bad_input};
use cluster_tools::output;
use coordination_client::raw::MoveStep;
use nix::unistd::geteuid;

use super::lock::{self, Lock};
use super::member::system::{set_enabled, systemctl};
use super::order::alone::{self, Machine, Trouble};
use super::record::{Alone, Phase, Record, Side, Stored};
use super::types::{Found, STATE_DIR, Starter};
use super::{UNFINISHED, data, deadline, member, question, report};
use crate::etcd::limits::SHORT_START_PATIENCE;

const UNIT: &str = "difato-etcd-settle.service";
/// For so long, a run that has lost its connection may come back.
pub(super) const GRACE: Duration = Duration::from_secs(10);
/// The pause after a failed attempt. A run can lock the machine meanwhile.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the command waits for an attempt of the unit.
const LOCK_PATIENCE: Duration = Duration::from_secs(45);
const MANUAL: &str = "docs/tasks/moving-from-etcd.md";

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
        member::remove_trial()?;
        let mut stored = Stored::load(dir)?;
        if !stored.is_due() {
            data::forget_secrets(dir);
            deadline::end()?;
            return set_enabled(UNIT, false);
        }
        if Instant::now() < next_attempt && !deadline::has_passed() {
            continue;
        }
        lock::name_holder(0)?;
        let text = attempt(&mut stored, None).unwrap_or_else(|why| format!("{why:#}"));
        // The lines of a log differ from one failure to the next.
        if text.lines().next() != last_trouble.lines().next() {
            text.lines().for_each(output::eprint);
        }
        last_trouble = text;
        next_attempt = Instant::now() + RETRY_INTERVAL;
    }
}

/// A run that has just got the lock must not put off the machine's own end of the pause (O14). Nor
/// do its steps finish the correction of a choice (O13).
pub(super) fn settle_before_run() -> Result<()> {
    let mut stored = Stored::load(Path::new(STATE_DIR))?;
    let has_time = deadline::time_left().is_none_or(|left| left >= deadline::LEAST_USEFUL_TIME);
    if has_time && !stored.is_correcting() {
        return Ok(());
    }
    if stored.is_due() {
        // The run repeats the steps, and reports what fails.
        let _ = attempt(&mut stored, None);
    }
    deadline::end()
}

/// `difato etcd settle`.
pub(super) fn settle_now(by_hand: Option<Side>) -> Result<()> {
    if !geteuid().is_root() {
        return Err(bad_input(
            "this command needs root; run it with sudo on one of etcd's machines",
        ));
    }
    let dir = Path::new(STATE_DIR);
    let is_own_job = |stored: &Stored| stored.is_due() || stored.chosen_side().is_some();
    let mut stored = Stored::load(dir)?;
    if !is_own_job(&stored) {
        return describe_known(&stored, by_hand);
    }
    // The steps below can take minutes without the cluster, and the operator needs this answer now.
    if let Some(side) = stored.final_side() {
        check_choice(side, by_hand)?;
        output::print(&knowledge(side))?;
    }
    let told = stored.final_side().map(knowledge);
    let _lock = Lock::take(LOCK_PATIENCE)?;
    stored = Stored::load(dir)?;
    if !is_own_job(&stored) {
        return describe_known(&stored, by_hand);
    }
    // The unit has ended after the first choice, and must finish a correction that is cut off.
    if by_hand.is_some() && !stored.is_due() {
        enable()?;
    }
    let result = attempt(&mut stored, by_hand);
    lock::forget_unneeded_secrets();
    let untold = |text: &str| {
        let lines: Vec<&str> = text.lines().filter(|line| Some(*line) != told.as_deref()).collect();
        lines.join("\n")
    };
    match result {
        Ok(text) => output::print(&untold(&text)),
        Err(why) => {
            let code = if why.is::<BadInput>() { 2 } else { UNFINISHED };
            Err(report::in_lines(code, &untold(&format!("{why:#}"))))
        }
    }
}

fn check_choice(right: Side, by_hand: Option<Side>) -> Result<()> {
    if by_hand.is_some_and(|chosen| chosen != right) {
        return Err(report::in_lines(2, &refusal(right)));
    }
    Ok(())
}

/// The answer of a machine that has nothing to do by itself.
fn describe_known(stored: &Stored, by_hand: Option<Side>) -> Result<()> {
    if stored.record.members.is_empty() {
        let none = "this machine has no record of a take-over";
        return if by_hand.is_some() { Err(bad_input(none)) } else { output::print(none) };
    }
    if stored.record.move_id.is_none() && !stored.record.phase.is_settled() {
        // The other machines may have a later phase.
        let text =
            "this machine cannot settle this move, or know its outcome; run its command again";
        return Err(report::in_lines(UNFINISHED, text));
    }
    let side = stored.known_side().context("the record has no outcome")?;
    check_choice(side, by_hand)?;
    output::print(&format!("{}\nno move is left for this machine to settle", knowledge(side)))
}

fn knowledge(side: Side) -> String {
    let who = if side == Side::Etcd { "etcd has" } else { "the front ends have" };
    format!("this machine knows the outcome: {who} the data (--serve {})", side.flag())
}

fn refusal(right: Side) -> String {
    format!(
        "{}\nso it refuses --serve {}; choose --serve {} on the other machines too",
        knowledge(right),
        right.other().flag(),
        right.flag()
    )
}

/// Returns lines with what the machine knows, what it has done, and what a probe has seen.
fn attempt(stored: &mut Stored, by_hand: Option<Side>) -> Result<String> {
    let own = stored.own_member().context("the record does not name this machine")?;
    let mut machine = ThisMachine(own.clone());
    let before = stored.record.side_before();
    let command = if before == Side::Etcd { "take-over" } else { "hand-back" };
    deadline::end()?;
    let (outcome, done) = match alone::settle(&mut machine, stored, by_hand) {
        Err(Trouble::UnknownOutcome(why)) => {
            return Err(anyhow!(
                "this machine does not know the outcome of the {command} ({why:#})\n\
                 it starts neither side, and asks the cluster again\n\
                 bring the cluster back; if you cannot, first run `sudo difato etcd settle` on \
                 every machine, and see {MANUAL}#if-the-cluster-fails-at-the-commit"
            ));
        }
        Err(Trouble::KnownOutcome(right)) => return Err(bad_input(refusal(right))),
        Err(Trouble::EarlierChoice(side)) => {
            return Err(bad_input(format!(
                "--serve {} was chosen here earlier, and that side may have taken writes\n\
                 only the cluster's outcome can replace it; see {MANUAL}#if-both-sides-serve",
                side.flag()
            )));
        }
        Err(Trouble::Step(why)) if stored.has_followed_alone() => (
            None,
            format!("the {command} is settled here, but the cluster is not told yet ({why:#})"),
        ),
        Err(Trouble::Step(why)) => (None, format!("steps of the {command} are left: {why:#}")),
        Ok(outcome) if stored.own_record().side() == Some(before) => {
            (outcome, format!("the {command} is undone on this machine"))
        }
        Ok(outcome) => (outcome, format!("the {command} is finished on this machine")),
    };
    let known = match (outcome.or(stored.known_side()), stored.chosen_side()) {
        (Some(right), Some(chosen)) if right != chosen => format!(
            "{}\nbut --serve {} was chosen here; unless all machines have that side, see \
             {MANUAL}#if-both-sides-serve",
            knowledge(right),
            chosen.flag()
        ),
        (Some(right), _) => knowledge(right),
        (None, Some(chosen)) => format!(
            "this machine does not know the outcome, and follows the choice --serve {}",
            chosen.flag()
        ),
        (None, None) => "this machine does not know the outcome".to_owned(),
    };
    let seen = report::describe(&[("this machine".into(), member::probe(&machine.0)?)]);
    // The unit logs a text only if its first line is new, so the line with the progress is first.
    let text = format!("{done}\n{known}\n{seen}");
    if stored.has_followed_alone() { Ok(text) } else { Err(anyhow!(text)) }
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

    fn outcome(&mut self, record: &Record) -> Result<Option<Side>> {
        let Some(latest) = question::own_move(record)? else { return Ok(None) };
        Ok(Some(record.side_after(latest.outcome.context("the move is still undecided")?)))
    }

    fn follow(&mut self, record: &Record, alone: Alone) -> Result<()> {
        let found = &self.0;
        let pod = if let Starter::StaticPod(pod) = &found.starter { Some(pod) } else { None };
        if alone.corrects_choice && alone.side == Side::FrontEnds {
            // The start of etcd has removed the front end's settings.
            member::stop_etcd(found)?;
            member::prepare_again(found, &record.front_end())?;
        }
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
                // The cluster may turn out to have committed the move.
                if !alone.is_by_hand {
                    member::discard_restored(found, &record.new_etcd())?;
                }
                pod.map_or(Ok(()), |pod| pod.finish_take_over())
            }
            Phase::Returned => {
                member::start_restored(found, &record.new_etcd(), SHORT_START_PATIENCE)?;
                pod.map_or(Ok(()), |pod| pod.finish_hand_back())
            }
            Phase::Etcd | Phase::Serving | Phase::HandedBack => Ok(()),
        }
    }

    fn report(&mut self, record: &Record, follows_outcome: bool) -> Result<()> {
        let step = if follows_outcome { MoveStep::Settled } else { MoveStep::Dissent };
        question::step(record, step).map(drop)
    }
}
