//! A cluster of virtual machines, made and removed by `vm/cluster`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{self, Command, Output};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use super::folder::{print_logs_on_failure, read_log};
use super::{path, poll};

/// The timeout for every wait. Emulated machines are slow.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// The timeout for a command.
const COMMAND_SECONDS: &str = "150";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits for a condition.
#[track_caller]
pub fn until<T>(what: &str, look: impl FnMut() -> Option<T>) -> T {
    poll(what, PATIENCE, POLL_INTERVAL, look)
}

/// The root of the repository.
pub fn sources() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("this crate is in the repository")
}

fn image(variable: &str, default: &str, made_by: &str) -> PathBuf {
    let path = std::env::var_os(variable).map_or_else(|| sources().join(default), PathBuf::from);
    assert!(path.join("initramfs").exists(), "no image in {}: run {made_by}", path.display());
    path
}

/// The image that guests boot.
pub fn clean_image() -> PathBuf {
    image("DIFATO_VM_IMAGE", "target/vm-image", "vm/build-image")
}

/// The image that the intruder boots.
pub fn intruder_image() -> PathBuf {
    image("DIFATO_VM_INTRUDER", "target/vm-intruder", "tests/vm/build-intruder")
}

/// Runs a command, asserts success and returns its output.
#[track_caller]
pub fn run(command: &[&str]) -> String {
    match try_run(command) {
        Ok(printed) => printed,
        Err(why) => panic!("{why}"),
    }
}

/// As [`run`], where it may fail.
pub fn try_run(command: &[&str]) -> Result<String, String> {
    let output = output(command);
    let said = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() {
        return Ok(said(&output.stdout));
    }
    let (out, err) = (said(&output.stdout), said(&output.stderr));
    Err(format!("{command:?}: {}\n{out}{err}", output.status))
}

fn output(command: &[&str]) -> Output {
    Command::new("timeout").arg(COMMAND_SECONDS).args(command).output().unwrap()
}

/// A cluster of three servers.
pub struct Machines {
    /// The prefix of its network namespaces.
    pub name: String,
    folder: TempDir,
}

impl Machines {
    /// Makes the networks and starts the host agents, and the guests if asked to. `options` are
    /// `vm/cluster up`'s.
    pub fn up(options: &[&str]) -> Machines {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let folder = tempfile::Builder::new().prefix("difato-vm-").tempdir().unwrap();
        fs::set_permissions(folder.path(), Permissions::from_mode(0o711)).unwrap();
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let this = Machines { name: format!("t{}{count}", process::id() % 100_000), folder };
        let image = clean_image();
        let accel = std::env::var("DIFATO_VM_ACCEL").unwrap_or_else(|_| "tcg".to_owned());
        let always = ["--name", &this.name, "--image", image.to_str().unwrap(), "--accel", &accel];
        this.script("up", &[&always, options].concat());
        this
    }

    /// The cluster's folder.
    pub fn dir(&self) -> PathBuf {
        self.folder.path().join("c")
    }

    /// Runs a subcommand of `vm/cluster`.
    #[track_caller]
    pub fn script(&self, subcommand: &str, args: &[&str]) -> String {
        self.try_script(subcommand, args).unwrap_or_else(|why| panic!("{why}"))
    }

    fn try_script(&self, subcommand: &str, args: &[&str]) -> Result<String, String> {
        let (script, dir) = (sources().join("vm/cluster"), self.dir());
        try_run(&[&[path(&script), subcommand, path(&dir)], args].concat())
    }

    /// Kills all guests and hosts at once.
    pub fn kill_all(&self) {
        let pids = |host| run(&["ip", "netns", "pids", &format!("{}-h{host}", self.name)]);
        until("all processes of the hosts end", || {
            let left: String = (0..3).map(pids).collect();
            if left.is_empty() {
                return Some(());
            }
            // Some may have ended by themselves meanwhile.
            let left: Vec<_> = left.lines().collect();
            let _ = try_run(&[&["kill", "-KILL"], &left[..]].concat());
            None
        });
    }

    /// Runs a command in one of its namespaces: `net`, `client`, `h0`, ...
    #[track_caller]
    pub fn inside(&self, space: &str, command: &[&str]) -> String {
        let space = format!("{}-{space}", self.name);
        run(&[&["ip", "netns", "exec", &space], command].concat())
    }

    /// Sends messages from a client on the payload network. Returns their order numbers.
    #[track_caller]
    pub fn send(&self, client: &str, messages: &[&str]) -> Vec<u64> {
        let (program, dir) = (self.dir().join("bin/difato"), self.dir());
        let send = [path(&program), "send", "--dir", path(&dir), "--client", client];
        let printed = self.inside("client", &[&send, messages].concat());
        printed.lines().map(|line| line.trim().parse().unwrap()).collect()
    }

    /// The status of all servers.
    pub fn status(&self) -> Vec<Value> {
        let (program, dir) = (self.dir().join("bin/difato"), self.dir());
        let (program, dir) = (path(&program), path(&dir));
        let space = format!("{}-client", self.name);
        let command = ["ip", "netns", "exec", &space, program, "status", "--dir", dir, "--json"];
        // It exits with 1 while the cluster cannot order, and prints the same.
        serde_json::from_slice(&output(&command).stdout).unwrap_or_default()
    }

    /// Waits until a server is active and has delivered the given order number.
    #[track_caller]
    pub fn until_active(&self, server: usize, delivered: u64) {
        until(&format!("guest {server} is active and has delivered {delivered}"), || {
            let status = self.status();
            let status = status.get(server)?;
            let active = status["up"] == true && status["catching_up"].is_null();
            (active && status["delivered"].as_u64() >= Some(delivered)).then_some(())
        });
    }

    /// The current contents of a log.
    pub fn log(&self, name: &str) -> String {
        read_log(&self.dir().join("logs").join(name))
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        print_logs_on_failure(&self.dir().join("logs"));
        if let Err(why) = self.try_script("down", &[])
            && !thread::panicking()
        {
            panic!("{why}");
        }
    }
}
