//! Runs the program in `tests/crowd`, which uses three front ends and checks their answers.

use std::io::Write;
use std::process::ChildStdin;
use std::time::{Duration, Instant};

use testing::processes::command::{CommandLine, Running};
use testing::processes::{path, poll};

use super::front_end::{CERTIFICATE, FrontEnd};
use super::{file, say, seed};

/// The program gives up sooner, and says what it has waited for.
const LONGEST_WAIT: Duration = Duration::from_secs(600);
const BETWEEN_LOOKS: Duration = Duration::from_millis(50);

pub(super) struct Crowd {
    pub(super) front_ends: [FrontEnd; 3],
    program: Running,
    input: ChildStdin,
}

impl Crowd {
    /// It starts in a calm period.
    pub(super) fn start() -> Crowd {
        let program = std::env::var("CROWD").expect("CROWD names the build of tests/crowd");
        let history = format!("{program}-history-{}.json", seed());
        let front_ends = FrontEnd::start_three();
        let urls = front_ends.each_ref().map(FrontEnd::url);
        let (program, input) = CommandLine::new(&program, ["run", &history])
            .args([path(&file(CERTIFICATE))])
            .args(urls.iter().map(String::as_str))
            .env("UNATTENDED_SEED", seed().to_string())
            .spawn_fed();
        let mut crowd = Crowd { front_ends, program, input };
        crowd.begin_calm();
        crowd
    }

    /// Each front end answers a new write.
    pub(super) fn assert_writes_succeed(&mut self) {
        self.run_command("await-writes");
    }

    /// Writes, watches, renewals and locks go on.
    pub(super) fn assert_served(&mut self) {
        self.run_command("await-all");
    }

    /// From now on, a call may fail only if etcd would fail it too. The servers must be healthy.
    pub(super) fn begin_calm(&mut self) {
        self.assert_served();
        self.run_command("begin-calm");
    }

    /// A fault may follow.
    pub(super) fn end_calm(&mut self) {
        self.run_command("end-calm");
    }

    /// Many calls with large values and replies come at once.
    pub(super) fn burst(&mut self) {
        let start = Instant::now();
        self.run_command("burst");
        say(&format!("a burst took {:.1?}", start.elapsed()));
    }

    /// While that front end stands still, a holder's lease ends, and then that of its waiters.
    pub(super) fn pause_waiters(&mut self, front: usize) {
        self.run_command(&format!("queue-waiters {}", self.front_ends[front].url()));
        self.front_ends[front].pause();
        self.run_command("revoke-in-pause");
        self.front_ends[front].resume();
        self.run_command("await-waiters");
    }

    /// `tests/crowd/commands.go` has the commands.
    fn run_command(&mut self, command: &str) {
        self.front_ends.iter_mut().for_each(FrontEnd::assert_runs);
        let said = self.program.stdout().len();
        writeln!(self.input, "{command}").expect("the crowd has failed");
        poll(&format!("the crowd has done `{command}`"), LONGEST_WAIT, BETWEEN_LOOKS, || {
            assert!(!self.program.has_ended(), "the crowd has failed");
            (self.program.stdout().len() > said).then_some(())
        });
    }

    /// Enough has happened, and the history breaks no rule.
    pub(super) fn finish(mut self) {
        let said = self.program.stdout().len();
        drop(self.input);
        poll("the crowd ends", LONGEST_WAIT, BETWEEN_LOOKS, || {
            self.program.has_ended().then_some(())
        });
        let verdict = self.program.wait();
        verdict.stdout[said..].lines().for_each(say);
        assert_eq!(verdict.code, Some(0), "{}", verdict.stderr);
        self.front_ends.iter_mut().for_each(FrontEnd::assert_runs);
    }
}
