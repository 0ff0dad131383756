//! Tests logs and terminal output that go to a closed pipe, a stalled reader or a full disk. Only
//! that output may be lost. Service must continue, and processes must exit normally.

use std::fs::{self, File, OpenOptions};
use std::io::{PipeReader, Write, pipe};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, mkfifo};
use shared_registers::ids::ServerId;
use testing::processes::clients::Caller;
use testing::processes::command::{Process, children_of, runs};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, path, until};

use crate::up::{interrupt, up};
use crate::{DIFATO, difato, test_program};

/// All processes of a cluster of three, started one by one, that log to what `stderr` gives each.
/// They are killed when this is dropped.
struct LoggingServers {
    children: Vec<Process>,
    folder: Folder,
    _permit: Permit,
}

impl LoggingServers {
    fn start(level: &str, stderr: impl FnMut() -> Stdio) -> LoggingServers {
        LoggingServers::start_roles(level, ["host-agent", "guest-replica"], stderr)
    }

    fn start_roles(
        level: &str,
        roles: [&str; 2],
        mut stderr: impl FnMut() -> Stdio,
    ) -> LoggingServers {
        let _permit = Permit::wait();
        let folder = Builder::new(DIFATO).init();
        let mut children = Vec::new();
        for role in roles {
            for id in 0..3 {
                let mut command = Command::new(DIFATO);
                command.args([role, "--dir", path(&folder.dir), "--id", &id.to_string()]);
                command.args(["--supervised-by", &std::process::id().to_string()]);
                if role == "guard" {
                    let guest = ["--", DIFATO, "guest-replica", "--dir", path(&folder.dir), "--id"];
                    command.arg("--no-sandbox").args(guest).arg(id.to_string());
                }
                command.env("DIFATO_LOG", level).stdin(Stdio::null()).stdout(Stdio::null());
                children.push(Process::spawn(command.stderr(stderr())));
            }
        }
        let this = LoggingServers { folder, children, _permit };
        until("all servers answer", || this.folder.query_status().iter().all(Result::is_ok));
        this
    }

    /// Kills server 2. The others log that and must keep serving.
    fn lose_one(&mut self) {
        let caller = Caller::new(&self.folder, 0);
        assert_eq!(caller.invoke_all("before", 5), [1, 2, 3, 4, 5]);
        for at in [5, 2] {
            drop(self.children.remove(at));
        }
        assert_eq!(caller.invoke_all("after", 5), [6, 7, 8, 9, 10]);
        for child in &mut self.children {
            let ended = child.ended();
            assert!(ended.is_none(), "a process has died of its log: {ended:?}");
        }
    }

    /// Stops the processes and asserts exit code 0.
    fn stop(mut self) {
        for child in &self.children {
            child.signal(Signal::SIGTERM);
        }
        for mut child in std::mem::take(&mut self.children) {
            assert_eq!(child.wait().code(), Some(0));
        }
    }
}

#[test]
fn servers_go_on_when_nobody_reads_their_logs_any_more() {
    let mut readers = Vec::new();
    let mut servers = LoggingServers::start("info", || {
        let (reader, writer) = pipe().unwrap();
        readers.push(reader);
        writer.into()
    });
    readers.clear();
    servers.lose_one();
    servers.stop();
}

#[test]
fn servers_go_on_when_the_disk_for_their_logs_is_full() {
    let full = || OpenOptions::new().write(true).open("/dev/full").unwrap();
    let mut servers = LoggingServers::start("info", || full().into());
    servers.lose_one();
    servers.stop();
}

/// A full pipe and its idle reader.
fn full_pipe() -> (PipeReader, Stdio) {
    let (reader, writer) = pipe().unwrap();
    let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&writer));
    let mut filling = Command::new("dd");
    filling.args(["if=/dev/zero", "bs=4096", "oflag=nonblock", "status=none"]);
    let filled = filling.stdout(OpenOptions::new().write(true).open(path).unwrap());
    // It ends when there is no more room.
    assert!(!filled.stderr(Stdio::null()).status().unwrap().success());
    (reader, writer.into())
}

#[test]
fn servers_go_on_when_whoever_reads_their_logs_stands_still() {
    let mut readers = Vec::new();
    let mut servers = LoggingServers::start("trace", || {
        let (reader, writer) = full_pipe();
        readers.push(reader);
        writer
    });
    servers.lose_one();
    // A truncated register file is fatal to its host, and the full pipe must not block the exit.
    let mut host = servers.children.remove(1);
    let file = servers.folder.paths().read_file(ServerId(1));
    OpenOptions::new().write(true).open(file).unwrap().set_len(0).unwrap();
    until("the host agent ends", || host.ended().is_some());
    assert_eq!(host.wait().code(), Some(1));
}

#[test]
fn guards_start_their_guests_again_when_whoever_reads_their_logs_stands_still() {
    let mut readers = Vec::new();
    let servers = LoggingServers::start_roles("info", ["host-agent", "guard"], || {
        let (reader, writer) = full_pipe();
        readers.push(reader);
        writer
    });
    let guard = servers.children[3].pid();
    let [(first, _)] = children_of(guard)[..] else { panic!("a guard has one child") };
    kill(Pid::from_raw(first), Signal::SIGKILL).unwrap();
    until("there is another guest", || children_of(guard).iter().any(|(pid, _)| *pid != first));
    until("all servers answer", || servers.folder.query_status().iter().all(Result::is_ok));
    servers.stop();
}

#[test]
fn a_cluster_whose_log_folder_cannot_be_made_runs_without_logs() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    fs::write(folder.paths().logs(), "in the way").unwrap();
    let up = up(&folder);
    let said = up.stderr();
    assert!(said.contains("the log of host agent 0 is discarded"), "{said}");
    assert_eq!(folder.command("send", &["--client", "0", "one"]).done(), "1\n");
    interrupt(up);
}

#[test]
fn a_log_that_is_a_pipe_without_a_reader_stops_nobody() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    fs::create_dir(folder.paths().logs()).unwrap();
    let log = folder.paths().logs().join("host-0.log");
    mkfifo(&log, Mode::S_IRWXU).unwrap();
    let up = up(&folder);
    // The search for the cause of a failure reads all logs.
    fs::remove_file(&log).unwrap();
    assert!(up.stderr().contains("the log of host agent 0 is discarded"), "{}", up.stderr());
    interrupt(up);
}

#[test]
fn up_goes_on_when_nobody_reads_what_it_says() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    let (reader, writer) = pipe().unwrap();
    let mut command = Command::new(DIFATO);
    command.args(["cluster", "up", path(&folder.dir)]).stdin(Stdio::null());
    let mut up = command.stdout(writer.try_clone().unwrap()).stderr(writer).spawn().unwrap();
    drop((command, reader));
    until("all servers answer", || folder.query_status().iter().all(Result::is_ok));
    let children = children_of(up.id() as i32);
    let (victim, _) = children.iter().find(|(_, args)| args.contains("guest-replica")).unwrap();
    kill(Pid::from_raw(*victim), Signal::SIGKILL).unwrap();
    until("`cluster up` has seen that it died", || {
        fs::metadata(format!("/proc/{victim}")).is_err()
    });
    assert_eq!(folder.command("send", &["--client", "0", "one"]).done(), "1\n");
    kill(Pid::from_raw(up.id() as i32), Signal::SIGTERM).unwrap();
    until("`cluster up` ends", || up.try_wait().unwrap().is_some());
    assert_eq!(up.wait().unwrap().code(), Some(0));
    assert!(children.iter().all(|(pid, _)| !runs(*pid)));
}

/// A terminal. It is killed on drop, together with its processes.
struct Terminal(Child);

impl Drop for Terminal {
    fn drop(&mut self) {
        for (pid, _) in children_of(self.0.id() as i32) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// After Ctrl-S, writes to a terminal block until Ctrl-Q.
#[test]
fn up_starts_serves_and_stops_in_a_terminal_that_is_stopped() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    // The command starts after the terminal is stopped.
    let go = folder.beside().join("go");
    let line = format!(
        "while [ ! -e {} ]; do sleep 0.05; done; exec {DIFATO} cluster up {}",
        path(&go),
        path(&folder.dir)
    );
    let shown = File::create(folder.beside().join("shown")).unwrap();
    let terminal = Command::new(test_program("terminal"))
        .arg(&line)
        .stdin(Stdio::piped())
        .stdout(shown)
        .spawn()
        .unwrap();
    let mut terminal = Terminal(terminal);
    let mut keys = terminal.0.stdin.take().unwrap();
    let shown = || fs::read_to_string(folder.beside().join("shown")).unwrap();
    keys.write_all(b"typed\n").unwrap();
    until("the terminal is there", || shown().contains("typed"));
    keys.write_all(b"\x13").unwrap();
    keys.write_all(b"more\n").unwrap();
    fs::write(&go, "").unwrap();
    until("all servers answer", || folder.query_status().iter().all(Result::is_ok));
    let ups = children_of(terminal.0.id() as i32);
    let [(up, _)] = &ups[..] else { panic!("{ups:?}") };
    let children = children_of(*up);
    assert_eq!(children.len(), 6, "{children:?}");
    assert_eq!(folder.command("send", &["--client", "0", "one"]).done(), "1\n");
    assert!(!shown().contains("serving"), "the terminal is not stopped: {}", shown());
    kill(Pid::from_raw(*up), Signal::SIGTERM).unwrap();
    until("all its processes end", || children.iter().all(|(pid, _)| !runs(*pid)));
    until("`cluster up` ends", || !runs(*up));
}

#[test]
fn a_command_says_why_it_fails_to_whoever_reads_slowly() {
    let (mut reader, writer) = full_pipe();
    let mut failing = difato_into(writer);
    // It waits for its reader, as is usual for a command.
    let mut said = Vec::new();
    let reading = std::thread::spawn(move || {
        std::io::Read::read_to_end(&mut reader, &mut said).unwrap();
        said
    });
    until("it ends", || failing.try_wait().unwrap().is_some());
    let said = reading.join().unwrap();
    assert!(String::from_utf8_lossy(&said).contains("cluster.toml"), "the reason was lost");
    // The same with a reader that is quick.
    let said = difato(["status", "--dir", "/no/such"]).run();
    assert!(said.stderr.contains("cluster.toml"), "{said}");
}

fn difato_into(stderr: Stdio) -> Child {
    let mut command = Command::new(DIFATO);
    command.args(["status", "--dir", "/no/such"]).stderr(stderr).spawn().unwrap()
}
