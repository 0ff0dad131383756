//! Tests the connections of commands with OpenSSH itself. One sshd listens on the loopback
//! addresses of all machines. Its forced command hands each session to the script that otherwise
//! stands in for ssh, so the machines are the usual folders.

use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;

use nix::sys::signal::Signal;
use testing::processes::command::{CommandLine, Running};
use testing::processes::until;

use super::Fleet;

const PORT: u16 = 2222;
const REVOKE: &str = "difato client revoke --dir c --ssh 4 --keep-space-keys";
const REPLACE: &str = "difato cluster replace-keys --dir c --keys cluster.keys --yes";

/// The client machines `a` and `b` have the spare addresses. The jump host `gate` is another sshd,
/// which starts 6 s after a call. Sessions get the site as their home, because bash would otherwise
/// run root's `.bashrc` for each of them, and that can take longer than the session's command.
const SET_UP: &str = r#"
    mkdir -p real tmp /run/sshd
    for key in host_key user_key; do ssh-keygen -q -t ed25519 -N '' -f $key; done
    echo "* $(cat host_key.pub)" >known_hosts
    touch sshd.log users_config
    cat >sshd_config <<END
HostKey $SITE/host_key
AuthorizedKeysFile $SITE/user_key.pub
ForceCommand exec sh $SITE/enter
SetEnv HOME=$SITE
PasswordAuthentication no
KbdInteractiveAuthentication no
StrictModes no
PidFile none
LogLevel VERBOSE
MaxStartups 100
Port 2222
$(printf 'ListenAddress %s\n' $M0 $M1 $M2 $M3 $M4)
END
    cat >enter <<END
export SITE=$SITE PATH='$PATH'
cd $SITE
set -- \$SSH_CONNECTION
case \$3 in $M3) machine=a ;; $M4) machine=b ;; *) machine=\$3 ;; esac
exec bin/ssh \$machine "\$SSH_ORIGINAL_COMMAND"
END
    cat >ssh_config <<END
Include $SITE/users_config
Host a
HostName $M3
Host b
HostName $M4
Host gate
ProxyCommand sh -c 'sleep 6; exec /usr/sbin/sshd -i -f $SITE/sshd_config -E $SITE/sshd.log'
Host *
Port 2222
IdentityFile $SITE/user_key
IdentityAgent none
UserKnownHostsFile $SITE/known_hosts
KexAlgorithms curve25519-sha256
END
    printf '#!/bin/sh\nexec /usr/bin/ssh -F %s "$@"\n' $SITE/ssh_config >real/ssh
    chmod +x real/ssh
"#;

struct RealSsh {
    _sshd: Running,
    fleet: Fleet,
}

impl RealSsh {
    fn new() -> RealSsh {
        let fleet = Fleet::with_two_folders();
        fleet.run(SET_UP);
        let sshd = fleet.site.script("exec /usr/sbin/sshd -D -f sshd_config -E $SITE/sshd.log");
        let _sshd = sshd.spawn();
        until("sshd listens", || fleet.site.read("sshd.log").matches("listening").count() == 5);
        RealSsh { _sshd, fleet }
    }

    /// Sets the user's own settings, which come before the others.
    fn configure(&self, settings: &str) {
        self.fleet.run(&format!("cat >users_config <<END\n{settings}\nEND"));
    }

    /// A script whose `ssh` is the real one.
    fn script(&self, script: &str) -> CommandLine {
        self.fleet.site.script(&format!("PATH=$SITE/real:$PATH; export TMPDIR=$SITE/tmp\n{script}"))
    }

    /// The connections since the last call: to the three servers, to `a` and `b`, and to `gate`.
    fn take_connections(&self) -> [usize; 6] {
        let addresses = self.fleet.run("echo $M0 $M1 $M2 $M3 $M4 UNKNOWN");
        let log = self.fleet.site.read("sshd.log");
        self.fleet.run(": >sshd.log");
        let count = |address: &str| {
            let connections = log.lines().filter(|line| line.contains("Connection from "));
            connections.filter(|line| line.contains(&format!(" on {address} port "))).count()
        };
        let counts: Vec<usize> = addresses.split_whitespace().map(count).collect();
        counts.try_into().unwrap()
    }

    /// Waits until no master runs, and the folders of the sockets are gone.
    fn await_no_masters(&self) {
        let temp = self.fleet.site.file("tmp");
        let socket = format!("ControlPath={}", temp.display());
        until("the masters have ended", || {
            let processes = fs::read_dir("/proc").unwrap().flatten();
            let mut commands = processes.flat_map(|it| fs::read(it.path().join("cmdline")));
            !commands.any(|command| String::from_utf8_lossy(&command).contains(&socket))
                && fs::read_dir(&temp).unwrap().count() == 0
        });
    }

    fn is_revoked(&self) -> bool {
        self.fleet.try_run("ssh a difato get k").stderr.contains("revoked")
    }
}

/// `ufw limit ssh` refuses the sixth connection within 30 s.
#[test]
#[ignore = "needs root and sshd: .ci/run privileged"]
fn a_revocation_and_new_keys_log_in_once_to_each_machine() {
    let ssh = RealSsh::new();
    ssh.script(REPLACE).measure().done();
    let replacing = ssh.take_connections();
    ssh.script(REVOKE).measure().done();
    assert_eq!([replacing, ssh.take_connections()], [[1, 1, 1, 1, 1, 0], [1, 1, 1, 0, 1, 0]]);
    assert!(ssh.is_revoked());
    ssh.await_no_masters();

    // No socket fits into this folder.
    let long = "export TMPDIR=\"$SITE/$(printf '100%% long %080d')\"; mkdir \"$TMPDIR\"";
    ssh.script(&format!("{long}; difato client apply --dir c --ssh")).measure().done();
    assert_eq!(ssh.take_connections(), [1, 1, 1, 0, 1, 0]);
}

#[test]
#[ignore = "needs root and sshd: .ci/run privileged"]
fn a_folder_catches_up_behind_a_jump_host_that_needs_six_seconds() {
    let ssh = RealSsh::new();
    for (proxy, at_gate) in [("ProxyJump root@gate:22", 1), ("ProxyCommand ssh -W %h:%p gate", 3)] {
        ssh.fleet.run("difato client add --dir d --ssh");
        ssh.configure(&format!("Host $M0 $M1 $M2\n{proxy}"));
        let said = ssh.script("difato client export --dir c --id 1 >bundle").measure();
        assert!(said.code == Some(0) && !said.stderr.contains("not compared"), "{said}");
        ssh.fleet.run("cmp {c,d}/clients.toml");
        assert_eq!(ssh.take_connections(), [1, 1, 1, 0, 0, at_gate]);
    }
    ssh.await_no_masters();
}

#[test]
#[ignore = "needs root and sshd: .ci/run privileged"]
fn the_users_time_out_wins_whether_it_is_shorter_or_longer() {
    let ssh = RealSsh::new();
    let behind = |seconds, timeout| {
        let proxy = format!("sh -c 'sleep {seconds}; exec ssh -W %h:%p $M4'");
        ssh.configure(&format!("Host $M0 $M1 $M2\nProxyCommand {proxy}\nConnectTimeout {timeout}"));
        ssh.script("difato client apply --dir c --ssh").measure()
    };
    let said = behind(15, 1);
    assert!(said.code != Some(0) && said.stderr.contains("timed out"), "{said}");
    behind(22, 120).done();
}

#[test]
#[ignore = "needs root and sshd: .ci/run privileged"]
fn a_silent_host_holds_up_no_revocation_and_is_called_once() {
    let ssh = RealSsh::new();
    let silent = TcpListener::bind((ssh.fleet.site.machines[0].as_str(), PORT + 1)).unwrap();
    silent.set_nonblocking(true).unwrap();
    ssh.configure(&format!("Host $M0\nPort {}\nConnectTimeout 3600", PORT + 1));
    let mut revoke = ssh.script(&format!("exec {REVOKE}")).spawn();
    until("the client is locked out", || ssh.is_revoked());
    assert!(!revoke.has_ended());

    drop(silent.accept().unwrap());
    let said = revoke.wait();
    assert!(said.code == Some(1) && said.stderr.contains(&ssh.fleet.site.machines[0]), "{said}");
    assert!(silent.accept().is_err());
}

#[test]
#[ignore = "needs root and sshd: .ci/run privileged"]
fn a_host_that_a_revocation_has_passed_still_gets_the_list_and_the_catalog() {
    let ssh = RealSsh::new();
    let proxy = "sh -c 'until [ -e $SITE/go ]; do sleep 0.1; done; exec ssh -W %h:%p $M4'";
    ssh.configure(&format!("Host $M0\nProxyCommand {proxy}\nConnectTimeout 3600"));
    let revoke = ssh.script(&format!("trap 'touch go' EXIT; {REVOKE}")).spawn();
    until("the client is locked out", || ssh.is_revoked());
    ssh.fleet.run("touch go");
    revoke.wait().done();
    ssh.fleet.run("cmp {$M0,$M1}/catalog.json; cmp {$M0,$M1}/clients.toml");
}

#[test]
#[ignore = "needs root and sshd: .ci/run privileged"]
fn connections_are_private_come_back_after_a_drop_and_end_with_a_killed_command() {
    let ssh = RealSsh::new();
    // The parent of a session is the sshd of its connection. One dies, and another hangs.
    ssh.configure("Host $M2\nServerAliveInterval 3");
    ssh.fleet.site.hook(
        "[ -e $MACHINE.once ] || case $MACHINE in
             *1) touch $MACHINE.once; kill -KILL $PPID; exit ;;
             *2) touch $MACHINE.once; kill -STOP $PPID
                 while [ -e $MACHINE.once ]; do sleep 0.1; done
                 kill -KILL $PPID; exit ;;
         esac",
    );
    ssh.script(REVOKE).measure().done();
    assert_eq!(ssh.take_connections(), [1, 2, 2, 0, 1, 0]);
    ssh.fleet.run("rm *.once");
    ssh.await_no_masters();

    // The session ends when it can no longer write.
    ssh.fleet.site.hook("touch $MACHINE.waits; while echo; do sleep 0.1; done; exit");
    for signal in [Signal::SIGKILL, Signal::SIGINT] {
        // Tests that run in the background of a script inherit that SIGINT is ignored.
        let apply = "exec env --default-signal=INT difato client apply --dir c --ssh";
        let command = ssh.script(apply).spawn();
        until("all have a session", || ssh.fleet.try_run("ls {$M0,$M1,$M2}.waits").code == Some(0));
        let folders = fs::read_dir(ssh.fleet.site.file("tmp")).unwrap().flatten();
        let modes: Vec<u32> =
            folders.map(|it| it.metadata().unwrap().permissions().mode() & 0o777).collect();
        assert_eq!(modes, [0o700; 3]);
        command.stop(signal);
        ssh.await_no_masters();
        ssh.fleet.run("rm *.waits");
    }
}

#[test]
#[ignore = "needs root and sshd: .ci/run privileged"]
fn the_users_own_shared_connections_are_used_and_left_open() {
    let ssh = RealSsh::new();
    let apply = || ssh.script("difato client apply --dir c --ssh").measure().done();
    let sharing = "ControlMaster auto\nControlPath $SITE/%h.socket";
    ssh.configure(sharing);
    apply();
    assert_eq!(ssh.take_connections(), [1, 1, 1, 1, 1, 0]);

    ssh.configure(&format!("{sharing}\nControlPersist 60"));
    apply();
    apply();
    assert_eq!(ssh.take_connections(), [1, 1, 1, 1, 1, 0]);

    ssh.configure("ControlPath $SITE/%h.socket");
    apply();
    assert_eq!(ssh.take_connections(), [0; 6]);
    ssh.script("for machine in $M0 $M1 $M2 a b; do ssh -O exit $machine; done").run().done();
}

#[test]
#[ignore = "needs root and sshd: .ci/run privileged"]
fn prompts_at_a_terminal_come_one_at_a_time() {
    let ssh = RealSsh::new();
    ssh.configure("Host $M0 $M1 $M2\nUserKnownHostsFile $SITE/new_hosts");
    let at_terminal = format!("SHELL=/bin/sh exec script --quiet --return -c '{REVOKE}' /dev/null");
    let (command, mut keyboard) = ssh.script(&at_terminal).spawn_fed();
    let prompts = || command.stdout().matches("continue connecting").count();
    for number in 1..=3 {
        until("ssh asks", || prompts() >= number);
        // Once all three have tried without prompts, the others could ask too.
        until("all have tried", || {
            ssh.fleet.site.read("sshd.log").matches("Connection closed by").count() >= 3
        });
        assert_eq!(prompts(), number, "{}", command.stdout());
        keyboard.write_all(b"yes\n").unwrap();
    }
    command.wait().done();
    assert!(ssh.is_revoked());
}

/// The front end stands in for the unit of the machine `a`. It restarts when it has a new key.
#[test]
#[ignore = "needs root, sshd and etcdctl: .ci/run privileged"]
fn a_watch_and_a_waiting_lock_outlast_new_keys_that_reach_their_front_end_slowly() {
    let ssh = RealSsh::new();
    let (fleet, site) = (&ssh.fleet, &ssh.fleet.site);
    ssh.configure("Host a\nProxyCommand sh -c 'sleep 2; exec ssh -W %h:%p $M4'");
    site.hook(
        r#"case $MACHINE:$command in a:*receive*)
               key=a.home/.config/difato/keys/client-4.key; before=$(cat $key)
               cmp -s $key c/keys/client-4.key || sleep 2
               sh -c "$command"; status=$?
               [ "$before" = "$(cat $key)" ] || { sleep 2; kill $(cat front.pid); }
               exit $status
           esac"#,
    );
    let unit = "while :; do
        setpriv --pdeathsig KILL difato etcd --dir a.home/.config/difato --listen $M3:2379 &
        echo $! >front.pid; wait $! || sleep 0.1
    done";
    let unit = site.script(unit).spawn();
    until("the front end serves", || unit.stdout().lines().count() == 1);
    let etcdctl = |words: &str| {
        let flags = "--endpoints $M3:2379 --dial-timeout 60s --command-timeout 60s";
        site.script(&format!("exec etcdctl {flags} {words}"))
    };
    etcdctl("put counter before").run().done();
    let watch = etcdctl("watch counter --rev 1").spawn();
    let holder = etcdctl("lock job --ttl 600").spawn();
    until("both run", || watch.stdout().contains("before") && holder.stdout().contains("job/"));
    let waiter = etcdctl("lock job --ttl 600").spawn();
    let queue = || etcdctl("get --prefix job/ --keys-only").run().done();
    until("the second lock waits", || queue().matches("job/").count() == 2);

    let replace = ssh.script(&format!("exec {REPLACE}")).spawn();
    until("the plan is made", || replace.stdout().contains("Plan:"));
    until("the replacement has begun", || site.file("c/replacing-keys").exists());
    until("the front end has restarted", || unit.stdout().lines().count() == 2);
    until("a put succeeds", || etcdctl("put counter after").run().code == Some(0));
    until("the watch has gone on", || watch.stdout().contains("after"));
    // Each step visits the slow machine, so each gets a wait of its own.
    let steps = ["Restarted server 2", "new host keys", "space default has", "space etcd has"];
    for step in steps.into_iter().chain(["All keys are replaced"]) {
        until(step, || replace.stdout().contains(step));
    }
    replace.wait().done();
    assert_eq!(waiter.stdout(), "");
    holder.stop(Signal::SIGINT);
    until("the second lock has its turn", || waiter.stdout().contains("job/"));
    fleet.works("a");
}
