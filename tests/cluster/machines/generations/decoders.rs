//! Tests W9: what a guest has written is decoded only in processes without rights.

use std::fs::{self, File, Permissions};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::process::Command;

use guest_replica::decoder::{self, Budget, Decoder};
use nix::libc::EPERM;
use nix::unistd::geteuid;
use testing::processes::command::{Process, children_of, runs};
use testing::processes::{path, until};

use super::Fleet;
use crate::DIFATO;
use crate::backup::assert_refused;
use crate::server_run::without_call;

const STRACE: &str =
    "-ff -qq -y -o calls/of -e trace=execve,setuid,capset,seccomp,pread64,recvfrom,connect";

impl Fleet {
    /// One server in its second generation, whose state is only on its guest's disk.
    fn with_a_snapshot() -> Fleet {
        let fleet = Fleet::new();
        fleet.init("--f 0 --machines $M0");
        fleet.change("");
        fleet.run("difato put --dir c greeting hello");
        fleet.change("");
        fleet.await_all();
        fleet
    }

    /// Runs a command, and returns the calls of each of its threads and descendants.
    fn trace(&self, command: &str) -> Vec<String> {
        self.run(&format!("mkdir calls; strace {STRACE} {command}"));
        self.take_calls()
    }

    fn take_calls(&self) -> Vec<String> {
        let files = fs::read_dir(self.site.file("calls")).unwrap();
        let calls = files.map(|it| fs::read_to_string(it.unwrap().path()).unwrap()).collect();
        self.run("rm -r calls");
        calls
    }
}

#[test]
#[ignore = "not a test: the entry point for a decoder"]
fn as_a_hostile_decoder() {
    if !decoder::enter() {
        return;
    }
    decoder::serve(|channel, _| {
        let opened = File::open(String::from_utf8(channel.bytes(4096)?).unwrap());
        channel.send_number(opened.err().and_then(|it| it.raw_os_error()).unwrap_or(0) as u64)?;
        let eaten = std::hint::black_box(vec![0u8; channel.number()? as usize]);
        channel.send_number(eaten.len() as u64)
    })
}

#[test]
fn w9_a_decoder_cannot_open_a_key_that_its_user_may_read_nor_take_all_memory() {
    let key = tempfile::NamedTempFile::new().unwrap();
    fs::set_permissions(key.path(), Permissions::from_mode(0o644)).unwrap();
    let args = ["--ignored", "decoders::as_a_hostile_decoder"];
    let mut decoder = Decoder::start("a disk", |it| it.args(args), None, 1 << 30).unwrap();
    let errno = decoder.ask(Budget::new(0, 8), |channel| {
        channel.send_bytes(path(key.path()).as_bytes())?;
        channel.number()
    });
    assert_eq!(errno.unwrap(), EPERM as u64);
    let eaten = decoder.ask(Budget::new(0, 8), |channel| {
        channel.send_number(2 << 30)?;
        channel.number()
    });
    assert!(eaten.unwrap_err().to_string().ends_with("has run out of memory"));
}

fn field(pid: i32, name: &str) -> String {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    status.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim().to_owned()
}

fn assert_has_no_rights(decoder: i32, parent: i32) {
    let filters = |pid| field(pid, "Seccomp_filters:").parse::<u32>().unwrap();
    assert_eq!(filters(decoder), filters(parent) + 1);
    assert!(field(decoder, "Uid:").split('\t').all(|id| id != "0"));
    assert_eq!(field(decoder, "CapPrm:"), "0000000000000000");
    // A container's root may lack the right to look into another user's process.
    let Ok(variables) = fs::read_to_string(format!("/proc/{decoder}/environ")) else {
        return testing::not_checked("a decoder's variables and files (it needs CAP_SYS_PTRACE)");
    };
    assert!(variables.split_terminator('\0').all(|it| it.starts_with("DIFATO_DECODER=")));
    for fd in fs::read_dir(format!("/proc/{decoder}/fd")).unwrap() {
        let file = fs::read_link(fd.unwrap().path()).unwrap();
        let is_own = ["socket:", "/dev/null", "/0.disk"].iter().any(|it| path(&file).contains(it));
        assert!(is_own, "{file:?}");
    }
}

#[test]
fn w9_the_decoders_of_a_switch_have_no_rights_and_their_end_loses_nothing() {
    let fleet = Fleet::with_a_snapshot();
    fleet.run("difato server prepare --dir $M0 >0.pub; difato cluster plan --dir c 0.pub");
    let command = "exec difato server switch --dir $M0 c/plan.toml 7<$M0/keys/host-0.key";
    let start = || {
        let switch = fleet.site.script(command).spawn();
        until("the host is ready", || switch.stdout().starts_with("Ready"));
        let decoders = Vec::from_iter(children_of(switch.pid()).into_iter().map(|it| it.0));
        assert_eq!(decoders.len(), 2, "one for the disk, and one for the snapshot");
        decoders.iter().for_each(|pid| assert_has_no_rights(*pid, switch.pid()));
        (switch, decoders)
    };
    let (mut switch, decoders) = start();
    switch.kill();
    until("the decoders have ended with it", || !decoders.iter().any(|pid| runs(*pid)));

    let (switch, decoders) = start();
    fleet.run(&format!("kill -KILL {} {}", decoders[0], decoders[1]));
    fleet.seal();
    assert_refused(&switch.wait(), 3, "0.disk has crashed, or has run out of memory");
    assert!(fleet.run(command).contains("Switched"));
    fleet.run("difato cluster seal --dir c");
    assert_eq!(fleet.run("difato get --dir c greeting"), "hello\n");

    let said = without_call(nix::libc::SYS_seccomp, || fleet.site.run("difato backup --dir $M0 b"));
    assert!(said.code == Some(0) && said.stderr.matches("no sandbox").count() == 1, "{said}");
}

fn has_succeeded(calls: &str, call: &str) -> bool {
    calls.lines().any(|line| line.starts_with(call) && line.ends_with("= 0"))
}

/// A command has written the disk in `next` or `.next` itself.
fn reads_a_disk(calls: &str) -> bool {
    calls
        .lines()
        .any(|it| it.starts_with("pread64") && it.contains(".disk>") && !it.contains("next/"))
}

/// Checks that nothing reads a disk before a lock, and that each decoder makes the call `drops` and
/// locks before it gets anything. Returns whether there was a decoder, and whether one read a disk.
#[track_caller]
fn check_calls(processes: &[String], drops: &str) -> (bool, bool) {
    let mut found = (false, false);
    for calls in processes {
        let unlocked = calls.split("\nseccomp(").next().unwrap();
        assert!(!reads_a_disk(unlocked), "{calls}");
        if calls.matches("execve(\"/proc/self/exe\"").count() == 2 && calls.contains("recvfrom(") {
            assert!(has_succeeded(unlocked, drops) && has_succeeded(calls, "seccomp("), "{calls}");
            assert!(!unlocked.contains("recvfrom("), "{calls}");
            found = (true, found.1 || reads_a_disk(calls));
        }
    }
    found
}

#[test]
#[ignore = "needs root and strace: .ci/run privileged"]
fn w9_each_command_decodes_only_behind_the_lock() {
    assert!(geteuid().is_root());
    let fleet = Fleet::with_a_snapshot();
    let check = |command: &str, decodes: bool, reads_disk: bool| {
        let found = check_calls(&fleet.trace(&format!("difato {command}")), "setuid(65534)");
        assert_eq!(found, (decodes, reads_disk), "{command}");
    };
    check("status --dir $M0", false, false);
    check("backup --dir $M0 local", true, true);
    fleet.run("difato cluster save-keys --dir c k; difato cluster restore-keys --dir c k --all");
    check("backup --dir c --ssh remote", true, true);
    check("backup --check remote", true, false);
    check("put-back greeting --dir c --backup remote", true, false);
    check("etcd export remote etcd.db --dir c", true, false);
    check("restore local --dir new", true, false);
    // A backup has no keys, and the restored server needs its own.
    fleet.run("mkdir -p new/keys; cp -r $M0/keys/* new/keys");
    check("server prepare --dir $M0", true, true);
    // These two run `server switch` and `restore --plan` on the host.
    check("cluster change --dir c --yes", true, true);
    fleet.stop("$M0");
    check("cluster change --dir c --yes --backup remote", true, true);
    assert_eq!(fleet.run("difato get --dir c greeting"), "hello\n");
    fleet.stop("$M0");

    // The restored folder has snapshots to try and to move, beside a disk that a guest has written.
    fleet.run("cp $M0/snapshots/0.disk new/snapshots; rm new/snapshots/0/application; mkdir calls");
    let (_control, theirs) = UnixStream::pair().unwrap();
    let mut prepare = Command::new("strace");
    prepare.args(STRACE.split(' ')).arg(DIFATO).current_dir(fleet.site.file("."));
    prepare.args("guest-replica --dir new --id 0 --sandbox prepare".split(' '));
    assert!(Process::spawn(prepare.stdin(OwnedFd::from(theirs))).wait().success());
    assert_eq!(check_calls(&fleet.take_calls(), "setuid(65534)"), (true, true));
    check("server export --dir new --id 0 >bundle", false, false);
    check("server install bundle --dir installed", false, false);

    // Neither of these can become `nobody`.
    let as_root_alone = fleet.trace("unshare -r difato backup --dir $M0 - >/dev/null");
    assert_eq!(check_calls(&as_root_alone, "capset("), (true, true));
    fleet.run("chmod 755 .; chown -R 4242 $M0; cp -L bin/difato copy");
    let as_owner = fleet.trace("setpriv --reuid 4242 ./copy backup --dir $M0 - >/dev/null");
    assert_eq!(check_calls(&as_owner, "capset("), (true, true));

    // The server is stopped.
    let status = fleet.trace("difato status --dir $M0 || true");
    let (before, _) = status.iter().find_map(|calls| calls.split_once("connect(")).unwrap();
    assert!(has_succeeded(before, "setuid(4242)"), "{before}");
}
