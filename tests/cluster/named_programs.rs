//! A trial cluster that names its program: `cluster init --guest`, `cluster up` and `restore`.

use std::fs;
use std::path::Path;

use nix::sys::signal::Signal;
use tempfile::TempDir;
use testing::processes::command::{CommandLine, CommandOutput, Running};
use testing::processes::permit::Permit;
use testing::processes::{path, until, wall};

use crate::DIFATO;
use crate::backup::assert_refused;
use crate::ledgers::variant;

/// A developer's folder, in which `ledger` is the program that was built last.
struct Desk {
    temp: TempDir,
    _permit: Permit,
}

impl Desk {
    fn new() -> Desk {
        let desk = Desk { _permit: Permit::wait(), temp: tempfile::tempdir().unwrap() };
        desk.build("1");
        desk.run(&format!(
            "difato cluster init 'my c' --guest ledger --retain-messages 500 {}",
            wall::flag()
        ))
        .done();
        desk
    }

    fn build(&self, name: &str) {
        fs::rename(variant(self.temp.path(), name), self.temp.path().join("ledger")).unwrap();
    }

    fn script(&self, script: &str) -> CommandLine {
        let programs = path(Path::new(DIFATO).parent().unwrap());
        let script = format!("cd \"$DESK\"; PATH={programs}:$PATH\n{script}");
        CommandLine::new("bash", ["-ec", &script]).env("DESK", self.temp.path())
    }

    fn run(&self, script: &str) -> CommandOutput {
        self.script(script).run()
    }

    /// Runs a command line whose last command is `cluster up`, until that serves.
    fn up(&self, line: &str) -> Running {
        let mut up =
            self.script(&line.replace("difato cluster up", "exec difato cluster up")).spawn();
        until("the cluster serves", || {
            assert!(!up.has_ended(), "{}", up.stderr());
            up.stdout().contains("up and serving")
        });
        up
    }

    fn send(&self, dir: &str, requests: &str) -> String {
        self.run(&format!("difato send --dir {dir} --client 0 --replies {requests}")).done()
    }
}

#[test]
fn a_rebuilt_program_is_refused_with_the_line_that_gives_a_fresh_cluster() {
    let desk = Desk::new();
    let settings = fs::read_to_string(desk.temp.path().join("my c/cluster.toml")).unwrap();
    let digest = &desk.run("sha256sum ledger").done()[..64];
    assert!(settings.contains(&format!("application = \"sha256:{digest}\"")), "{settings}");
    assert!(settings.contains("durability = \"disk\""), "{settings}");
    let up = desk.up("difato cluster up 'my c' --guest ledger");
    desk.send("'my c'", "'deposit ann 100' 'pay ann bob 100'");
    let status = desk.run("difato status --dir 'my c'").done();
    assert!(status.contains(wall::name()) || wall::is_vm(), "{status}");
    desk.build("2");
    assert_refused(&desk.run("difato cluster up 'my c' --guest ledger"), 2, "stop it first");
    assert!(!up.stop(Signal::SIGINT).stderr.contains("--guest"));

    let inside = desk.run("cp ledger 'my c'; difato cluster up 'my c' --guest 'my c/ledger'");
    assert!(inside.code == Some(2) && !inside.stderr.contains("rm -r"), "{inside}");
    let linked = desk.run("ln -s 'my c' link; difato cluster up link/ --guest ledger");
    assert!(linked.stderr.contains("/my c' && difato cluster init"), "{linked}");
    let refused = desk.run("difato cluster up 'my c' --guest ledger");
    assert!(refused.code == Some(2) && refused.stderr.contains(&digest[..8]), "{refused}");
    // Without the flag, the folder's own copy runs, even if a copy of the folder has lost its mode.
    let up = desk.up("chmod 600 'my c'/programs/*; difato cluster up 'my c'");
    assert_eq!(desk.send("'my c'", "'balance bob'"), "3 v1 balance 100\n");
    up.stop(Signal::SIGINT).done();

    let _up = desk.up(refused.stderr.lines().last().unwrap());
    assert_eq!(desk.send("'my c'", "'balance bob'"), "1 v2 balance 0\n");
    desk.run("grep -x 'retain_messages = 500' 'my c/cluster.toml'").done();
}

#[test]
fn j2_no_other_guest_starts_on_the_state_of_a_named_program() {
    let desk = Desk::new();
    desk.build("1 rebuilt");
    let refused = |script: &str, why: &str| assert_refused(&desk.run(script), 2, why);
    refused("difato guest-replica --dir 'my c' --id 0", "this is the built-in guest");
    refused("./ledger 'my c' 0", "but this is the program");

    // The file is replaced behind the back of a guard, which does not hash it.
    let run = "difato server run --dir 'my c' --id 0";
    let replaced = desk.run(&format!("cp ledger 'my c'/programs/*; {run}"));
    assert!(replaced.code == Some(2) && replaced.stderr.contains("but this is"), "{replaced}");
    refused("difato cluster up 'my c'", "is damaged");
    refused("difato server export --dir 'my c' --id 0 >bundle", "is damaged");
    refused(&format!("rm 'my c'/programs/*; {run}"), "names a program, but there is no");
}

#[test]
fn init_makes_no_folder_for_a_program_that_cannot_run() {
    let desk = Desk::new();
    desk.build("1 unsandboxed");
    for (flags, why) in [("missing", "does not exist"), ("ledger", "does not start")] {
        assert_refused(&desk.run(&format!("difato cluster init new --guest {flags}")), 2, why);
        assert!(!desk.temp.path().join("new").exists());
    }
}

#[test]
fn j7_a_restore_with_another_program_counts_the_requests_and_needs_replay() {
    let desk = Desk::new();
    let up = desk.up("difato cluster up 'my c'");
    desk.send("'my c'", "'deposit ann 100' 'pay ann bob 100'");
    desk.run("difato backup --dir 'my c' monday").done();
    up.stop(Signal::SIGINT).done();
    let checked = desk.run("difato backup --check monday --dir 'my c' --json").done();
    assert!(checked.contains(r#""folder_has_program":true"#), "{checked}");

    desk.build("2");
    let refused = |flags: &str, why: &str| {
        assert_refused(&desk.run(&format!("difato restore monday --dir new {flags}")), 2, why);
    };
    refused("", "it needs the program");
    refused("--guest ledger", "would execute the last 2 requests");
    refused("--guest ledger --before 2", "would execute the last request ");
    for (dir, flags, balance) in [
        ("same", "'my c'/programs/*", "v1 balance 100"),
        ("other", "ledger --replay", "v2 balance 0"),
    ] {
        let restore = format!("difato restore monday --dir {dir} --keys 'my c' --guest {flags}");
        let up = desk.up(&format!("{restore} && difato cluster up {dir}"));
        assert_eq!(desk.send(dir, "'balance bob'"), format!("3 {balance}\n"));
        up.stop(Signal::SIGINT).done();
    }
}

#[test]
fn a_check_of_a_backup_loads_it_with_the_folders_program() {
    let desk = Desk::new();
    desk.build("1 panics");
    let up = desk.up("difato cluster init d --guest ledger >/dev/null && difato cluster up d");
    desk.send("d", "'deposit ann 100'");
    assert_eq!(desk.run("difato send --dir d --client 0 --timeout 1s panic").code, Some(1));
    up.stop(Signal::SIGINT);
    desk.run("difato backup --dir d monday").done();
    let check = "difato backup --check monday";
    assert_refused(
        &desk.run(&format!("{check} --dir d")),
        2,
        "give --before with that order number",
    );
    assert!(desk.run(&format!("{check} --dir d --before 2")).done().contains("its state loads"));
    assert!(desk.run(check).done().contains("The state was not loaded"));
}
