//! Tests the units in `vm/systemd` on a host that is upgraded with the commands under "Upgrade" in
//! `docs/tasks/upgrading.md`. The commands are read from that page.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use testing::processes::command::CommandLine;
use testing::processes::machines::{clean_image, sources};

/// The installation folder, which holds the programs that the units run.
const INSTALLED: &str = "/usr/lib/difato";

/// The commands of all units.
fn commands() -> Vec<String> {
    let units = fs::read_dir(sources().join("vm/systemd")).unwrap();
    let text: String =
        units.map(|unit| fs::read_to_string(unit.unwrap().path()).unwrap()).collect();
    let lines = text.lines().filter(|line| line.starts_with("Exec"));
    lines.map(|line| line.split_once('=').unwrap().1.to_owned()).collect()
}

/// Returns a host's `/usr` and `/etc` after the documented upgrade to the build in `image`. The
/// host starts with an earlier release, whose only host program is `difato`.
fn upgraded(image: &Path) -> TempDir {
    let host = tempfile::tempdir().unwrap();
    let docs = fs::read_to_string(sources().join("docs/tasks/upgrading.md")).unwrap();
    let (_, steps) = docs.split_once("```text\ncd /usr/lib/difato").expect("the upgrade commands");
    let (steps, _) = steps.split_once("```").unwrap();
    let steps = steps.replace("/etc/", "$host/etc/").replace("systemctl daemon-reload", "true");
    let script = format!(
        "set -e; host={host} new={host}/new; mkdir -p $host/usr/lib/difato $host/etc/systemd/system $new
         cp -r {image} $new/image; cp -r {vm} $new/vm
         cd $host/usr/lib/difato; mkdir image vm; touch difato image/difato
         true {steps}",
        host = host.path().display(),
        image = image.display(),
        vm = sources().join("vm").display(),
        steps = steps.replace("NEW/", "$new/"),
    );
    let done = Command::new("bash").args(["-c", &script]).output().unwrap();
    assert!(done.status.success(), "{steps}\n{}", String::from_utf8_lossy(&done.stderr));
    host
}

#[test]
fn units_start_what_an_upgrade_installs() {
    let image = tempfile::tempdir().unwrap();
    let list = ". vm/lib.sh; printf '%s\\n' \"${host_programs[@]}\"";
    let programs = Command::new("bash").args(["-c", list]).current_dir(sources()).output().unwrap();
    for program in String::from_utf8(programs.stdout).unwrap().lines() {
        File::create(image.path().join(program)).unwrap();
    }
    let host = upgraded(image.path());
    let commands = commands();
    let words = commands.iter().flat_map(|command| command.split(' '));
    let installed: Vec<_> = words.filter(|word| word.starts_with(INSTALLED)).collect();
    assert!(installed.len() > 6, "{commands:?}");
    for file in installed {
        assert!(host.path().join(&file[1..]).exists(), "{file} is not installed");
    }
    assert_eq!(fs::read_dir(host.path().join("etc/systemd/system")).unwrap().count(), 3);
}

/// Runs a unit's command for server 0 in its own network namespace, until it logs `words`.
#[track_caller]
fn run_until_logged(host: &Path, cluster: &Path, command: &str, words: &str) {
    let command = command.replace(INSTALLED, host.join(&INSTALLED[1..]).to_str().unwrap());
    let command = command.replace("/var/lib/difato", cluster.to_str().unwrap()).replace("%i", "0");
    let script = format!("ip link set lo up; exec {command}");
    let process = CommandLine::new("unshare", ["--net", "bash", "-c", &script]).spawn();
    let start = Instant::now();
    while !process.stderr().contains(words) && start.elapsed() < Duration::from_secs(20) {
        std::thread::sleep(Duration::from_millis(20));
    }
    let found = process.stderr();
    assert!(found.contains(words), "{command}: {found}");
}

/// Each program runs as far as it can without a network for the guest.
#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn the_units_start_the_hosts_programs() {
    let host = upgraded(&clean_image());
    let cluster = host.path().join("cluster");
    let difato = host.path().join("usr/lib/difato/difato");
    let init = Command::new(difato)
        .args(["cluster", "init"])
        .arg(&cluster)
        .arg("--application=echo-sized")
        .output()
        .unwrap();
    assert!(init.status.success(), "{init:?}");
    let commands = commands();
    for (program, words) in [
        ("host-agent", "host agent 0 started: listens on"),
        ("guard", "there is no network device difato-tap"),
    ] {
        let now = format!("{INSTALLED}/image/{program} ");
        let command = commands.iter().find(|command| command.starts_with(&now)).unwrap();
        run_until_logged(host.path(), &cluster, command, words);
    }
}
