//! Runs the test executable as a child process, which a test can then suspend or kill. The child
//! runs one named test and gets its role from the environment.
//!
//! That test is marked `#[ignore]` and reads its role with [`TestProcess::this`].

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use guard::process::exit_with_parent;
use nix::sys::signal::Signal;

const KIND: &str = "TESTING_PROCESS";
const DIR: &str = "TESTING_DIR";
const ID: &str = "TESTING_ID";
const PARENT: &str = "TESTING_PARENT";

/// The role of such a child process.
pub struct TestProcess {
    /// What the test calls it.
    pub kind: String,
    /// The cluster's folder.
    pub dir: PathBuf,
    /// Its id among the processes of its kind.
    pub id: u32,
}

impl TestProcess {
    /// A command that runs `test` as a child process. The child exits with its parent.
    pub fn command(test: &str, kind: &str, dir: &Path, id: u32) -> Command {
        let mut command =
            Command::new(std::env::current_exe().expect("this process has a program"));
        command
            .args(["--exact", test, "--ignored", "--nocapture"])
            .env(KIND, kind)
            .env(DIR, dir)
            .env(ID, id.to_string())
            .env(PARENT, std::process::id().to_string())
            .env_remove("RUST_BACKTRACE")
            .process_group(0)
            .stdin(Stdio::null());
        command
    }

    /// This process's role, if it was started by [`TestProcess::command`].
    pub fn this() -> Option<TestProcess> {
        let kind = std::env::var(KIND).ok()?;
        let variable =
            |name: &str| std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set"));
        let number = |name: &str| variable(name).parse().expect("a number");
        exit_with_parent(number(PARENT) as i32, Signal::SIGKILL).ok()?;
        Some(TestProcess { kind, dir: variable(DIR).into(), id: number(ID) })
    }
}
