//! Watches the pause of a move from the operator's machine (O14).
//!
//! etcd's machines enforce the deadline by themselves. A thread here keeps the command in step with
//! them: it ends the waits that have become useless, and says every few seconds what the command
//! waits for. Nothing that is printed during a pause may block, because Ctrl-S stops a terminal.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use cluster_tools::{NoPrompts, output};
use tokio::sync::watch;

use super::pulses::Pulses;
use crate::etcd::takeover::agent::MAX_SILENCE;
use crate::etcd::takeover::deadline::LEAST_USEFUL_TIME;
use crate::etcd::takeover::report::Overrun;
use crate::etcd::takeover::{data, link};

/// The longest time between two lines.
const LINE_INTERVAL: Duration = Duration::from_secs(4);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Pause {
    state: Arc<Mutex<State>>,
    /// These exist while the steps of this run's own pause must not wait for a person.
    no_ssh_prompts: Option<NoPrompts>,
    no_password_prompt: Option<data::NoPasswordPrompt>,
}

struct State {
    /// With `--json`, standard output has only the result.
    uses_stderr: bool,
    interrupt: watch::Sender<bool>,
    pulses: Option<Arc<Pulses>>,
    /// Whether writes may be paused, by this run or by an earlier one.
    is_on: bool,
    /// Whether the steps in progress change nothing that lasts, so that Ctrl-C may end them.
    is_interruptible: bool,
    /// When this run has paused the writes.
    began: Option<Instant>,
    /// How long that has lasted, once it is over.
    length: Option<Duration>,
    /// The deadline, counted from `began`, until the run gives its steps up.
    limit: Option<Duration>,
    /// Why it has given them up.
    overrun: Option<Overrun>,
    /// The step in progress, in words.
    activity: &'static str,
    last_line: Instant,
}

fn locked(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Pause {
    /// `interrupt` ends the copying, as Ctrl-C does. Other requests have their own time-out.
    pub(super) fn new(uses_stderr: bool, interrupt: watch::Sender<bool>) -> Pause {
        let state = Arc::new(Mutex::new(State {
            uses_stderr,
            interrupt,
            pulses: None,
            is_on: false,
            is_interruptible: false,
            began: None,
            length: None,
            limit: None,
            overrun: None,
            activity: "connecting",
            last_line: Instant::now(),
        }));
        let watched = Arc::downgrade(&state);
        thread::spawn(move || supervise(&watched));
        Pause { state, no_ssh_prompts: None, no_password_prompt: None }
    }

    /// Call this well before the pause, so that the logins do not lengthen it.
    pub(super) fn send_pulses(&self, machines: &[String], token: u64) {
        locked(&self.state).pulses = Some(Pulses::start(machines, token));
    }

    pub(super) fn begin(&mut self, limit: Duration) {
        self.no_ssh_prompts = Some(NoPrompts::begin());
        self.no_password_prompt = Some(data::NoPasswordPrompt::begin());
        let mut state = locked(&self.state);
        (state.is_on, state.began, state.limit) = (true, Some(Instant::now()), Some(limit));
    }

    /// Runs steps that Ctrl-C ends at once. Other steps are awaited, because they move data.
    pub(super) fn interruptibly<T>(&self, steps: impl FnOnce() -> T) -> T {
        locked(&self.state).is_interruptible = true;
        let result = steps();
        locked(&self.state).is_interruptible = false;
        result
    }

    /// The record shows that an earlier run may have paused the writes.
    pub(super) fn find_begun(&self) {
        locked(&self.state).is_on = true;
    }

    /// The run has failed, and settles the move anew. Returns whether its machines are about to end
    /// the pause by themselves, which breaks its present connections.
    pub(super) fn give_up(&mut self) -> bool {
        // If somebody has switched authentication on meanwhile, only the operator's password can
        // disarm the alarm.
        self.no_password_prompt = None;
        let mut state = locked(&self.state);
        let is_nearly_over = state.time_left().is_some_and(|left| left < LEAST_USEFUL_TIME);
        state.limit = None;
        state.activity = "connecting";
        state.overrun.take().is_some() || is_nearly_over
    }

    /// The new side takes writes.
    pub(super) fn end(&mut self) {
        let mut state = locked(&self.state);
        state.length = state.began.map(|began| began.elapsed()).or(state.length);
        drop(state);
        self.leave();
    }

    /// Stops watching, because the old side takes writes again, or the run has no step left.
    pub(super) fn leave(&mut self) {
        (self.no_ssh_prompts, self.no_password_prompt) = (None, None);
        let mut state = locked(&self.state);
        (state.is_on, state.began, state.limit) = (false, None, None);
    }

    /// For how long writes have paused, if this run has seen both ends.
    pub(super) fn length(&self) -> Option<Duration> {
        locked(&self.state).length
    }

    /// Why the run's steps must fail from now on, if they must.
    pub(super) fn overrun(&self) -> Option<Overrun> {
        let mut state = locked(&self.state);
        state.check_time();
        state.overrun.clone()
    }

    pub(super) fn is_lost(&self, machine: &str) -> bool {
        locked(&self.state).lost_machines().iter().any(|lost| lost == machine)
    }

    /// Names the step that begins, in the lines that say what the command waits for.
    pub(super) fn note(&self, activity: &'static str) {
        locked(&self.state).activity = activity;
    }

    /// Also prints that step. The line is dropped if the terminal does not take it now.
    pub(super) fn announce(&self, activity: &'static str) {
        let mut state = locked(&self.state);
        state.activity = activity;
        state.print(activity);
    }
}

fn supervise(state: &Weak<Mutex<State>>) {
    while let Some(state) = state.upgrade() {
        locked(&state).check();
        drop(state);
        thread::sleep(CHECK_INTERVAL);
    }
}

impl State {
    fn check(&mut self) {
        if self.is_interruptible && *self.interrupt.borrow() {
            link::cut(|_| true);
        }
        if !self.is_on {
            return;
        }
        self.check_time();
        let lost = self.lost_machines();
        let has_overrun = self.overrun.is_some();
        link::cut(|machine| has_overrun || lost.iter().any(|other| other == machine));

        let is_prompting = data::is_prompting() || cluster_tools::is_ssh_prompting();
        if self.last_line.elapsed() >= LINE_INTERVAL && !is_prompting {
            let machines = link::awaited_machines().join(", ");
            let awaited = if machines.is_empty() { "the cluster" } else { &machines };
            self.print(&format!("still {}: waiting for {awaited}", self.activity));
        }
    }

    fn lost_machines(&self) -> Vec<String> {
        self.pulses.as_ref().map(|pulses| pulses.lost_machines()).unwrap_or_default()
    }

    fn silence(&self) -> Duration {
        self.pulses.as_ref().map(|pulses| pulses.longest_silence()).unwrap_or_default()
    }

    /// The machines count the same times, and begin a moment later.
    fn time_left(&self) -> Option<Duration> {
        let until_deadline = self.limit?.saturating_sub(self.began?.elapsed());
        Some(until_deadline.min(MAX_SILENCE.saturating_sub(self.silence())))
    }

    fn check_time(&mut self) {
        let is_over = self.time_left() == Some(Duration::ZERO);
        let Some(limit) = self.limit.take_if(|_| is_over) else { return };
        let (lost, activity) = (self.lost_machines().join(", "), self.activity);
        let seconds = MAX_SILENCE.as_secs();
        let is_deadline = self.silence() < MAX_SILENCE;
        let text = if is_deadline {
            format!("the pause has reached its deadline of {} s while {activity}", limit.as_secs())
        } else if lost.is_empty() {
            format!("this command has slept or lost its connections for {seconds} s")
        } else {
            format!("{lost} fell silent for {seconds} s while {activity}")
        };
        self.overrun = Some(Overrun { text, is_deadline });
        self.interrupt.send_replace(true);
    }

    fn print(&mut self, text: &str) {
        let line = match self.began {
            Some(began) => format!("{text} (after {:.1} s)", began.elapsed().as_secs_f64()),
            None => text.to_owned(),
        };
        if self.uses_stderr {
            output::eprint_nonblocking(&line);
        } else {
            output::print_nonblocking(&line);
        }
        self.last_line = Instant::now();
    }
}
