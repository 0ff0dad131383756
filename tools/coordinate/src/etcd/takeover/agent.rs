//! `difato etcd member-steps`: runs the operator's steps on a machine of etcd, one at a time.
//!
//! It holds the machine's lock until it ends (O2). If the operator's command goes away, the step in
//! progress still ends first, unless a pause reaches its deadline (O14). The command of release
//! 0.7.0 may drive it too, so the steps keep their form.

mod watchdog;

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Error, Result, bail, ensure};
use cluster_tools::error::{BadInput, bad_input};
use cluster_tools::output;
use serde::{Deserialize, Serialize};
use serde_json::{Value, to_value};

pub(super) use self::watchdog::MAX_SILENCE;
use self::watchdog::Watched;
use super::data::Identity;
use super::kubeadm::Pod;
use super::lock::{self, Lock};
use super::member::Trial;
use super::record::Stored;
use super::types::{FRONT_END_DIR, Found, FrontEnd, NewEtcd, STATE_DIR};
use super::wire::{self, StepError, Stream};
use super::{cluster_id, data, deadline, member, question, settler};
use crate::etcd::limits::{MEMBER_START_PATIENCE, SHORT_START_PATIENCE};

#[derive(Serialize, Deserialize)]
pub(crate) enum Step {
    /// Waits this long for the lock.
    Lock(Duration),
    /// Answers with a [`Loaded`].
    Load,
    /// Names the run that has the lock.
    Claim(Claim),
    /// Waits this long for the lock, and fails if anybody has had it since this claim (O10).
    Resume(Claim, Duration),
    Store(Stored),
    /// Answers with the id of the cluster that this machine's front end belongs to.
    ClusterId,
    /// Answers with the front end's client id.
    Client,
    Inspect,
    InspectAllowingPlainHttp,
    Prepare(Found, FrontEnd),
    CheckV2(Found),
    StopEtcd(Found),
    ResumeEtcd(Found),
    /// Answers with the fingerprint of this space.
    ReadSpace(String),
    TryFrontEnd,
    /// Lets a front end serve that is held. Answers whether there was one, and it serves now.
    ReleaseFrontEnd(Found),
    StartFrontEnd(Found),
    StopFrontEnd(Found),
    CheckWayBack(Found, u64),
    /// Starts etcd on throwaway data. Answers whether this machine can try that.
    StartTrial(Found, NewEtcd),
    AwaitTrial,
    EndTrial,
    Restore(Found, NewEtcd),
    DiscardRestored(Found, NewEtcd),
    StartRestored(Found, NewEtcd),
    FinishTakeOver(Pod),
    PreparePod(Pod),
    FinishHandBack(Pod),
    Probe(Found),
    Data(data::Step),
    /// Sets the deadline of the pause that is about to begin (O14).
    LimitPause(Duration),
    /// Says for how long the run with this token has not heard from the most silent machine.
    Pulse {
        token: u64,
        silence: Duration,
    },
    /// The steps of a take-over after a hand-back whose etcd has failed (O15).
    RunsEtcd,
    StartRestoredBriefly(Found, NewEtcd),
    AwaitEtcdBriefly(Found),
    CheckRestoredInPlace(Found, NewEtcd),
    PrepareAgain(Found, FrontEnd),
}

impl Step {
    /// Whether this step tries to let a side serve. The deadline goes with it even if it fails,
    /// because the machine would only try the same.
    fn ends_pause(&self) -> bool {
        match self {
            Step::Data(step) => step.thaws(),
            Step::StartFrontEnd(_)
            | Step::StartRestored(..)
            | Step::StartRestoredBriefly(..)
            | Step::AwaitEtcdBriefly(_) => true,
            _ => false,
        }
    }
}

/// What a run gives each machine. It has no `Debug`, because it can hold a key.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Claim {
    /// A random number.
    pub(super) token: u64,
    pub(super) identity: Option<Identity>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Loaded {
    #[serde(flatten)]
    pub(super) stored: Stored,
    /// The command of 0.7.0 uses moves (O8) only on a machine that sends this as true.
    #[serde(default)]
    knows_moves: bool,
    /// The same holds for deadlines (O14). Every machine sends this as true from 0.7.0 on.
    #[serde(default)]
    knows_deadlines: bool,
}

impl Loaded {
    fn new(stored: Stored) -> Loaded {
        Loaded { stored, knows_moves: true, knows_deadlines: true }
    }

    /// The machine's copy of the record. Fails if the machine's release lacks steps of a move.
    pub(super) fn of_supported_release(self, machine: &str) -> Result<Stored> {
        if !self.knows_deadlines {
            return Err(too_old(&format!("{machine}: difato on this machine")));
        }
        Ok(self.stored)
    }
}

fn too_old(program: &str) -> Error {
    bad_input(format!(
        "{program} is older than release 0.7.0; upgrade it as docs/tasks/upgrading.md says, and run \
         this command again"
    ))
}

impl From<data::Step> for Step {
    fn from(step: data::Step) -> Step {
        Step::Data(step)
    }
}

pub(super) fn run() -> Result<()> {
    let mut to = Watched(File::from(output::divert_to_stderr()?));
    let mut from = Watched(io::stdin());
    watchdog::start();
    let mut agent = Agent::default();
    let ended = agent.serve_all(&mut from, &mut to);
    lock::forget_unneeded_secrets();
    ended
}

#[derive(Default)]
struct Agent {
    /// It comes first, so that it is dropped under the lock.
    trial: Option<Trial>,
    lock: Option<Lock>,
    /// Whether the operator's command has named its run, as each supported release does first.
    has_claim: bool,
}

impl Agent {
    fn serve_all(&mut self, from: &mut dyn Read, to: &mut dyn Write) -> Result<()> {
        loop {
            let step: Step = match wire::receive_message(from) {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
                step => step?,
            };
            let result = wire::send_stream(to, |output| {
                let mut input = Stream::new(from);
                let ends_pause = step.ends_pause() && self.lock.is_some();
                let mut result = self.serve(step, &mut input, output);
                if ends_pause {
                    result = deadline::end().and(result);
                }
                io::copy(&mut input, &mut io::sink()).map(|_| result)
            })?;
            let answer = result.map_err(|error| StepError {
                text: format!("{error:#}"),
                is_bad_input: error.is::<BadInput>(),
            });
            wire::send_message(to, &answer)?;
        }
    }

    fn serve(&mut self, step: Step, input: &mut dyn Read, output: &mut dyn Write) -> Result<Value> {
        let dir = Path::new(STATE_DIR);
        match step {
            Step::Load => return Ok(to_value(Loaded::new(Stored::load(dir)?))?),
            Step::ClusterId => return Ok(to_value(cluster_id(Path::new(FRONT_END_DIR))?)?),
            Step::Probe(found) => return Ok(to_value(member::probe(&found)?)?),
            Step::Pulse { token, silence } if lock::was_last_held_by(token) => {
                deadline::note_pulse(silence)?;
            }
            Step::Pulse { .. } => {}
            Step::Lock(patience) => {
                self.lock = Some(Lock::take(patience)?);
                settler::settle_before_run()?;
            }
            Step::Resume(claim, patience) => {
                self.lock = Some(Lock::resume(claim.token, patience)?);
                self.claim(&claim)?;
            }
            _ if self.lock.is_none() => bail!("this step needs the machine's lock"),
            Step::Claim(claim) => {
                // This run could get stuck too, while it settles what an earlier one has left.
                if Stored::load(dir)?.may_be_paused() {
                    deadline::begin_unless_set()?;
                }
                self.claim(&claim)?;
            }
            // Such a command knows no moves, so it would overwrite the record of an undecided one.
            _ if !self.has_claim => return Err(too_old("difato on the operator's machine")),
            Step::Store(stored) => store(stored)?,
            Step::LimitPause(limit) => deadline::begin(limit)?,
            Step::RunsEtcd => return Ok(member::runs_etcd().into()),
            Step::Client => return Ok(question::client()?.into()),
            Step::Inspect => return Ok(to_value(member::inspect(false)?)?),
            Step::InspectAllowingPlainHttp => return Ok(to_value(member::inspect(true)?)?),
            Step::ReadSpace(space) => return Ok(to_value(question::fingerprint(&space)?)?),
            Step::Data(step) => {
                if step.freezes() && is_in_undecided_move()? {
                    step.keep_login(dir)?;
                }
                return data::serve(step, dir, input, output);
            }
            Step::StartTrial(found, new) => {
                self.trial = None;
                // That unit removes the trial, even if this process is killed.
                settler::enable()?;
                self.trial = watchdog::while_connected(|| Trial::start(&found, &new))?;
                return Ok(self.trial.is_some().into());
            }
            Step::AwaitTrial => {
                let trial = self.trial.as_mut().context("the trial was cut off")?;
                watchdog::while_connected(|| trial.await_quorum())?;
            }
            Step::EndTrial => {
                self.trial = None;
                member::remove_trial()?;
            }
            Step::PrepareAgain(found, front_end) => member::prepare_again(&found, &front_end)?,
            Step::CheckRestoredInPlace(found, new) => {
                member::check_restored_in_place(&found, &new)?
            }
            Step::AwaitEtcdBriefly(found) => data::await_etcd_briefly(&found.access, dir)?,
            Step::Prepare(found, front_end) => member::prepare(&found, &front_end)?,
            Step::CheckV2(found) => member::check_v2(&found)?,
            Step::StopEtcd(found) => member::stop_etcd(&found)?,
            Step::ResumeEtcd(found) => member::resume_etcd(&found)?,
            Step::ReleaseFrontEnd(found) => return Ok(member::release_front_end(&found)?.into()),
            Step::TryFrontEnd => member::try_front_end()?,
            // The front end may still lack its settings, and would serve without etcd's users.
            Step::StartFrontEnd(_) if Stored::load(dir)?.is_correcting() => {
                bail!("the change of sides is unfinished; see `journalctl -u difato-etcd-settle`")
            }
            Step::StartFrontEnd(_) => member::start_front_end()?,
            Step::StopFrontEnd(_) => {
                is_in_undecided_move().and_then(|_| member::stop_front_end())?
            }
            Step::CheckWayBack(found, bytes) => member::check_way_back(&found, bytes)?,
            Step::Restore(found, new) => member::restore(&found, &new, input)?,
            Step::DiscardRestored(found, new) => member::discard_restored(&found, &new)?,
            // etcd may have run for weeks since, and its old data may be gone.
            Step::StartRestored(..) | Step::StartRestoredBriefly(..)
                if Stored::load(dir)?.has_followed_alone() => {}
            Step::StartRestored(found, new) => {
                member::start_restored(&found, &new, MEMBER_START_PATIENCE)?;
            }
            Step::StartRestoredBriefly(found, new) => {
                member::start_restored(&found, &new, SHORT_START_PATIENCE)?;
            }
            Step::FinishTakeOver(pod) => pod.finish_take_over()?,
            Step::PreparePod(pod) => pod.prepare_start()?,
            Step::FinishHandBack(pod) => pod.finish_hand_back()?,
        }
        Ok(Value::Null)
    }

    fn claim(&mut self, claim: &Claim) -> Result<()> {
        self.has_claim = true;
        if let Some(identity) = &claim.identity {
            // That unit deletes the key, even if this process is killed.
            settler::enable()?;
            identity.keep(Path::new(STATE_DIR))?;
        }
        lock::name_holder(claim.token)?;
        watchdog::enforce_deadline();
        Ok(())
    }
}

fn store(new: Stored) -> Result<()> {
    let dir = Path::new(STATE_DIR);
    let old = Stored::load(dir)?;
    let new = old.replaced_by(new);
    if new.is_due() && (!old.is_due() || old.record.move_id != new.record.move_id) {
        settler::enable()?;
    }
    new.save(dir)?;
    if new.record.phase.is_settled() {
        deadline::end()?;
        data::forget_users(dir)?;
    }
    Ok(())
}

/// O10: fails if the cluster has decided the move. A run may have kept this machine's lock, and
/// lost the others.
fn is_in_undecided_move() -> Result<bool> {
    let stored = Stored::load(Path::new(STATE_DIR))?;
    if stored.record.move_id.is_none() {
        return Ok(false);
    }
    let is_undecided = question::own_move(&stored.record)?.is_some_and(|it| it.outcome.is_none());
    ensure!(is_undecided, "another run or another of etcd's machines has undone this move");
    Ok(true)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_machines_from_0_7_0_on_take_part() {
        let check = |answer: &Value| {
            from_value::<Loaded>(answer.clone()).unwrap().of_supported_release("m1").map(drop)
        };
        let mut answer = json!(Loaded::new(Stored::default()));
        assert_eq!([&answer["knows_moves"], &answer["knows_deadlines"]], [true, true]);
        check(&answer).unwrap();
        // These are the answers of 0.6.0, and then of 0.5.0.
        for missing in ["knows_deadlines", "knows_moves"] {
            answer.as_object_mut().unwrap().remove(missing);
            let refusal = check(&answer).unwrap_err().to_string();
            assert!(refusal.starts_with("m1: difato on this machine is older than"), "{refusal}");
        }
    }

    #[test]
    fn a_command_that_claims_no_machine_gets_no_step() {
        let dir = tempfile::tempdir().unwrap();
        let mut agent = Agent { lock: Lock::if_free(dir.path()).unwrap(), ..Agent::default() };
        let refusal = agent.serve(Step::AwaitTrial, &mut io::empty(), &mut io::sink()).unwrap_err();
        assert!(refusal.to_string().contains("operator's machine is older than"), "{refusal}");
    }
}
