//! Runs the program in `tests/crowd`, which uses three front ends and checks their answers.

use std::io::Write;
use std::process::ChildStdin;
use std::time::Duration;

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
        crowd.assert_served();
        crowd
    }

    /// Each front end answers a new write.
    pub(super) fn assert_writes_succeed(&mut self) {
        self.await_service("writes");
    }

    /// Writes, watches, renewals and locks go on.
    pub(super) fn assert_served(&mut self) {
        self.await_service("all");
    }

    fn await_service(&mut self, of: &str) {
        self.front_ends.iter_mut().for_each(FrontEnd::assert_runs);
        let said = self.program.stdout().len();
        writeln!(self.input, "{of}").expect("the crowd has failed");
        poll("the crowd is served", LONGEST_WAIT, BETWEEN_LOOKS, || {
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
