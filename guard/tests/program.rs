//! The program that the unit `difato-guest` starts. What a guard does for a cluster is tested with
//! whole clusters (`tests/cluster/guard.rs`), by way of `difato guard`.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use guard::process::Process;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

const GUARD: &str = env!("CARGO_BIN_EXE_guard");
/// The time-out of every wait.
const PATIENCE: Duration = Duration::from_secs(20);

/// A folder with as much of a three-server cluster as a guard reads.
fn cluster() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut text = format!("cluster_id = \"{}\"\nf = 1\nclients = 1\n", "09".repeat(32));
    text += "application = \"log\"\nguest_keys = \"expiring\"\n[timing]\n[limits]\n";
    text += "durability = \"disk\"\n";
    for id in 0..3 {
        let addresses = format!("trusted = \"127.0.0.1:{id}1\"\npayload = \"127.0.0.1:{id}2\"\n");
        text += &format!("[[server]]\nid = {id}\n{addresses}");
    }
    fs::write(dir.path().join("cluster.toml"), text).unwrap();
    dir
}

#[track_caller]
fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        match look() {
            Some(seen) => return seen,
            None => assert!(start.elapsed() < PATIENCE, "waited in vain: {what}"),
        }
        thread::sleep(Duration::from_millis(5));
    }
}

fn runs(pid: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, state)| !state.starts_with(['Z', 'X']))
}

#[test]
fn a_guest_is_started_again_when_it_ends_and_ends_with_its_guard() {
    let dir = cluster();
    let log = tempfile::NamedTempFile::new().unwrap();
    let lives = dir.path().join("lives");
    let guest = "echo $$ >>\"$0\"; exec sleep 1000";
    let mut command = Command::new(GUARD);
    command.arg("--dir").arg(dir.path()).args(["--id=1", "--rejuvenate=30d", "--no-sandbox", "--"]);
    command.args(["sh", "-c", guest]).arg(&lives).stdin(Stdio::null());
    let mut guard = Process::spawn(command.stderr(log.reopen().unwrap())).unwrap();
    let life = |count: usize| {
        until(&format!("life {count} of the guest"), || {
            let pids = fs::read_to_string(&lives).ok()?;
            pids.lines().nth(count - 1)?.parse::<i32>().ok()
        })
    };
    kill(Pid::from_raw(life(1)), Signal::SIGKILL).unwrap();
    let second = life(2);
    assert!(runs(second));
    guard.signal(Signal::SIGTERM).unwrap();
    let ended = until("the guard ends", || guard.ended());
    let said = fs::read_to_string(log.path()).unwrap();
    assert!(ended.success() && !runs(second), "{said}");
    let lines: Vec<_> = said.lines().collect();
    assert_eq!(lines.len(), 2, "{said}");
    assert!(lines[0].contains("Z  WARN guest 1 ended by itself after "), "{said}");
    assert!(lines[1].ends_with("Z  INFO guest 1 stopped"), "{said}");
}

#[test]
fn it_says_in_one_sentence_what_it_cannot_do() {
    let dir = cluster();
    let say = |dir: &Path, args: &[&str]| {
        let said = Command::new(GUARD).arg("--dir").arg(dir).args(args).output().unwrap();
        let text = String::from_utf8(said.stderr).unwrap();
        assert_eq!(said.status.code(), Some(2), "{args:?}: {text}");
        text
    };
    let cases: [(&[&str], &str); 8] = [
        (&["--id", "0", "--", "true"], "give --no-sandbox"),
        (&["--id", "0"], "COMMAND is missing"),
        (&["--", "true"], "--id is missing"),
        (&["--id", "0", "--rejuvenate", "soon", "--", "true"], "\"soon\""),
        (&["--id", "0", "--rejuvenate", "2s", "--", "true"], "it must be at least 3s"),
        (&["--id", "0", "--loud", "--", "true"], "'--loud'"),
        (&["--id", "9", "--", "true"], "unknown server 9"),
        (&["--id", "0", "--guard", "1", "--", "true"], "'--guard'"),
    ];
    for (args, words) in cases {
        let text = say(dir.path(), args);
        assert!(text.starts_with("guard: ") && text.contains(words), "{args:?}: {text}");
        assert_eq!(text.lines().count(), 1, "{args:?}: {text}");
    }
    let text = say(Path::new("/no/such"), &["--id", "0", "--", "true"]);
    assert!(text.contains("cannot read /no/such/cluster.toml"), "{text}");
    let text = say(dir.path(), &["--id", "0", "--no-sandbox", "--", "/no/such/guest"]);
    assert!(text.contains("cannot run /no/such/guest: No such file"), "{text}");
}
