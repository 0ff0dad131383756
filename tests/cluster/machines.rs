//! Tests the commands for several machines. Each machine is a folder and a loopback address, and
//! scripts stand in for `ssh`, `sudo`, `systemctl` and `dpkg`.

mod bundles;
mod generations;
mod operating;

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use nix::sys::signal::Signal;
use tempfile::TempDir;
use testing::processes::command::{CommandLine, CommandOutput, Running};
use testing::processes::{path, poll, wall};

use crate::DIFATO;

/// The file `MACHINE.down` cuts a machine off. The user `root` is on the machines that end in `1`.
/// It prints no settings for `-G`, so each step is a call of its own.
const SSH: &str = r#"
    [ "$1" != -G ] || exit 0
    while case $1 in -o) shift 2 ;; -*) shift ;; *) false ;; esac; do :; done
    export MACHINE=$1 HOME=$SITE/$1.home; shift
    [ ! -e "$SITE/$MACHINE.down" ] || { echo "ssh: no route to $MACHINE" >&2; exit 255; }
    folder="s|/var/lib/difato-server|$MACHINE|; s|server install -$|& --dir $MACHINE|"
    command=$(printf %s "$*" | sed "$folder; s|/usr/lib/difato[/-]new|new|g")
    [ ! -e "$SITE/ssh-hook" ] || . "$SITE/ssh-hook"
    exec sh -c "$command"
"#;
const ID: &str = r#"case $MACHINE in *1) echo 0 ;; *) echo 1000 ;; esac"#;
const SUDO: &str = r#"
    [ ! -e "$MACHINE.password" ] || { echo "sudo: a password is required" >&2; exit 1; }
    [ "$3" = --version ] || echo "$MACHINE" >>sudo.log
    [ "$1" != -n ] || shift; exec "$@"
"#;
/// The test restarts a server when it sees the file `MACHINE.restart`, and then removes that. The
/// tests of `generations` run one while there is a file `MACHINE.enabled`.
const SYSTEMCTL: &str = r#"
    [ "$1" != show ] || exec cat memory-max
    echo "$*" >>systemctl.log
    [ ! -e unit-fails ] || { echo "Job for the unit failed." >&2; exit 1; }
    case $1 in
        enable) touch "$MACHINE.enabled" ;;
        stop | disable)
            rm -f "$MACHINE.enabled"
            while [ -e "$MACHINE.pid" ]; do kill "$(cat "$MACHINE.pid")" 2>&-; sleep 0.05; done ;;
    esac
    [ "$1" = restart ] || exit 0
    if old=$(cat "$MACHINE.pid" 2>&-); then
        kill "$old"
        while [ "$(cat "$MACHINE.pid" 2>&-)" = "$old" ]; do sleep 0.02; done
        exit
    fi
    touch "$MACHINE.restart"
    while [ -e "$MACHINE.restart" ]; do sleep 0.02; done
"#;
const DPKG: &str = r#"
    [ "$1" != --print-architecture ] || { cat "$MACHINE.architecture" 2>&- || echo amd64; exit; }
    cp "$3" "$MACHINE.deb"
"#;
/// With the file `broken-package`, a package has a command that cannot run.
const DPKG_DEB: &str = r#"
    case $1:$3 in
        --field:Architecture) echo amd64 ;;
        --extract:*) mkdir "$3/usr"; [ -e broken-package ] || ln -s "$SITE/bin" "$3/usr" ;;
        *) tail -n 1 "$2" ;;
    esac
"#;
/// Fetches a backup of the cluster `c`, whether or not its keys are saved.
const BACK_UP: &str = r#"
    difato backup --dir c --ssh "$@" 2>backup.log || grep -q 'a restore also needs keys' backup.log ||
        { cat backup.log >&2; exit 1; }
"#;

/// The operator's machine with the folder `c`, and three machines for servers.
struct Site {
    temp: TempDir,
    machines: [String; 3],
}

impl Site {
    fn new() -> Site {
        static NEXT: AtomicU8 = AtomicU8::new(1);
        let (process, site) = (std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let network =
            format!("127.{}.{}", 1 + process % 250, process / 250 % 25 * 10 + u32::from(site / 25));
        let machines = [0, 1, 2].map(|id| format!("{network}.{}{id}", 1 + site % 25));
        let site = Site { temp: tempfile::tempdir().unwrap(), machines };
        let bin = site.file("bin");
        fs::create_dir(&bin).unwrap();
        symlink(DIFATO, bin.join("difato")).unwrap();
        let names = ["ssh", "id", "sudo", "systemctl", "dpkg", "dpkg-deb", "back-up"];
        let scripts = [SSH, ID, SUDO, SYSTEMCTL, DPKG, DPKG_DEB, BACK_UP];
        for (name, script) in names.iter().zip(scripts) {
            fs::write(bin.join(name), format!("#!/bin/sh\n{script}")).unwrap();
            fs::set_permissions(bin.join(name), Permissions::from_mode(0o755)).unwrap();
        }
        site
    }

    fn file(&self, name: &str) -> PathBuf {
        self.temp.path().join(name)
    }

    /// Lets `ssh` run this script before its `$command`.
    fn hook(&self, script: &str) {
        fs::write(self.file("ssh-hook"), script).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.file(name)).unwrap_or_default()
    }

    /// A script on the operator's machine. `$M0` to `$M2` are the servers' machines, and `$M3` and
    /// `$M4` are spare ones.
    fn script(&self, script: &str) -> CommandLine {
        let (site, [m0, m1, m2]) = (path(self.temp.path()), &self.machines);
        let script = format!(
            "cd \"$SITE\"; unset XDG_CONFIG_HOME; PATH=$SITE/bin:$PATH M0={m0} M1={m1} M2={m2}\n\
             M3=${{M0%0}}3 M4=${{M0%0}}4\n\
             {script}"
        );
        CommandLine::new("bash", ["-ec", &script])
            .env("SITE", site)
            .env("HOME", site)
            .env("WALL", wall::flag())
    }

    fn run(&self, script: &str) -> CommandOutput {
        self.script(script).run()
    }

    /// Creates `c`, and returns what the command has printed.
    fn init(&self) -> String {
        self.run("difato cluster init c --machines $M0, $M1, $M2, --clients 4 --plain $WALL").done()
    }

    /// Installs all servers from the operator's folder `dir`.
    fn install(&self, dir: &str) -> CommandOutput {
        let install = |(id, machine)| {
            format!(
                "difato server export --dir {dir} --id {id} | \
                 ssh {machine} difato server install -\n"
            )
        };
        self.run(&String::from_iter(self.machines.iter().enumerate().map(install)))
    }

    fn start(&self, id: usize) -> Running {
        self.script(&format!("exec difato server run --dir $M{id}")).spawn()
    }

    /// Starts all servers, and waits until they serve the operator's folder `dir`.
    fn start_all(&self, dir: &str) -> Vec<Running> {
        let mut servers = Vec::from_iter((0..3).map(|id| self.start(id)));
        let mut printed = [0; 3];
        until_repaired(|| {
            // A test that fails shows the logs.
            for (server, printed) in servers.iter_mut().zip(&mut printed) {
                let (has_ended, log) = (server.has_ended(), server.stderr());
                print!("{}", log.get(std::mem::replace(printed, log.len())..).unwrap_or_default());
                assert!(!has_ended);
            }
            self.is_healthy(dir)
        });
        servers
    }

    fn is_healthy(&self, dir: &str) -> bool {
        let said = self.run(&format!("difato status --dir {dir}"));
        said.code == Some(0) && !said.stdout.contains("not all of its servers")
    }

    /// What an upgrade waits for. A server that has left its term alone votes when it is needed.
    fn all_serve(&self, dir: &str) -> bool {
        let said = self.run(&format!("difato status --dir {dir}"));
        let problems =
            said.stdout.lines().filter_map(|line| line.split_once("servers are healthy: "));
        let mut problems = problems.flat_map(|(_, all)| all.split("; ")).filter(|it| {
            ["server ", "servers ", "the host", "the disk"]
                .iter()
                .any(|start| it.starts_with(start))
        });
        said.code == Some(0) && problems.all(|it| it.contains("has left its term without"))
    }
}

/// After a restart, one server may have left its term alone, until rule U1 brings it back.
#[track_caller]
fn until_repaired(mut is_healthy: impl FnMut() -> bool) {
    let (patience, every) = (Duration::from_secs(150), Duration::from_millis(50));
    poll("all servers are healthy", patience, every, || is_healthy().then_some(()));
}

fn stop(server: Running) {
    server.stop(Signal::SIGTERM).done();
}

/// The files in a folder and below it, in order.
fn tree(folder: &Path) -> Vec<String> {
    let find = CommandLine::new("find", [path(folder), "-type", "f", "-printf", "%P\\n"]);
    let mut files = Vec::from_iter(find.run().done().lines().map(String::from));
    files.sort();
    files
}
